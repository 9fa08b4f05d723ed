//! The names of functions, from the symbols and the debug information of the program and its libraries.

use std::borrow::Cow;

use addr2line::{Loader, demangle_auto};

use crate::CodeFile;

/// Looks up addresses. A file is read when its first address is looked up, and freed with this.
pub(crate) struct Names<'a> {
    files: Vec<File<'a>>,
}

struct File<'a> {
    code: &'a CodeFile,
    /// `None` until it is needed, and `Some(None)` if the file cannot be read, as the kernel's code.
    loader: Option<Option<Loader>>,
}

/// A function at an address.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Function {
    pub(crate) name: String,
    /// The name as the linker knows it.
    pub(crate) system_name: String,
    pub(crate) file: String,
    pub(crate) line: u32,
}

impl<'a> Names<'a> {
    pub(crate) fn new(files: &'a [CodeFile]) -> Self {
        Self { files: files.iter().map(|code| File { code, loader: None }).collect() }
    }

    /// Returns the number of the file with this address, and the function there after those that were inlined
    /// into it. There is none if the file has no symbols.
    pub(crate) fn at(&mut self, address: u64) -> Option<(usize, Vec<Function>)> {
        let number = self.files.iter().position(|file| file.code.addresses.contains(&address))?;
        let File { code, loader } = &mut self.files[number];
        let loader = loader.get_or_insert_with(|| Loader::new(&code.path).ok());
        let found = loader.as_ref().map(|loader| functions(loader, address.wrapping_sub(code.base)));
        Some((number, found.unwrap_or_default()))
    }
}

fn functions(loader: &Loader, address: u64) -> Vec<Function> {
    let mut functions = Vec::new();
    if let Ok(mut frames) = loader.find_frames(address) {
        while let Ok(Some(frame)) = frames.next() {
            let name = frame.function.as_ref();
            let demangled = name.map(|name| name.demangle());
            let raw = name.map(|name| name.raw_name());
            let text = |name: Option<Result<Cow<'_, str>, _>>| {
                name.and_then(Result::ok).map(Cow::into_owned).unwrap_or_default()
            };
            let location = frame.location.as_ref();
            functions.push(Function {
                name: text(demangled),
                system_name: text(raw),
                file: location.and_then(|location| location.file).unwrap_or_default().to_owned(),
                line: location.and_then(|location| location.line).unwrap_or_default(),
            });
        }
    }
    // Debug information for lines has only the last part of a name.
    if let Some(symbol) = loader.find_symbol(address) {
        let outermost = functions.pop().unwrap_or_default();
        let name = demangle_auto(symbol.into(), None).into_owned();
        functions.push(Function { name, system_name: symbol.to_owned(), ..outermost });
    }
    functions
}
