//! Parses the modules of the libraries, and follows `use` from a name to its definition.

use std::collections::BTreeMap;

use quote::ToTokens as _;
use syn::{Attribute, Item, UseTree, Visibility};

use super::Result;
use crate::tidy::File;

/// No chain of imports is longer. The limit ends circles of `use ..::*`.
const IMPORTS_MAX: u32 = 8;

/// What a name stands for.
pub(super) enum Definition<'a> {
    /// The path of a module, from the name of its crate.
    Module(String),
    /// An item, and the path at which it is defined.
    Item(String, &'a Item),
}

/// The items of each module, without tests and hidden items.
#[derive(Default)]
pub(super) struct Modules(pub(super) BTreeMap<String, Vec<Item>>);

impl Modules {
    /// Adds the module in `file`, and its children from `folder`.
    pub(super) fn read(&mut self, files: &[File], module: &str, file: &str, folder: &str) -> Result<()> {
        let found = files.iter().find(|known| known.path == file || known.path == format!("{folder}/mod.rs"));
        let parsed = syn::parse_file(&found.ok_or_else(|| format!("{file} is missing"))?.text);
        self.add(files, module, parsed.map_err(|error| format!("{file}: {error}"))?.items, folder)
    }

    fn add(&mut self, files: &[File], module: &str, mut items: Vec<Item>, folder: &str) -> Result<()> {
        items.retain(|item| head(item).is_none_or(|(_, _, attributes)| !is_hidden(attributes)));
        for item in &mut items {
            match item {
                Item::Mod(child) if !has(&child.attrs, "path") => {
                    let (path, folder) =
                        (format!("{module}::{}", child.ident), format!("{folder}/{}", child.ident));
                    match child.content.take() {
                        Some((_, items)) => self.add(files, &path, items, &folder)?,
                        None => self.read(files, &path, &format!("{folder}.rs"), &folder)?,
                    }
                }
                // `generated!(NAME, "FILE")` of the crate `api`.
                Item::Macro(call) if call.mac.path.is_ident("generated") => {
                    let words: Vec<String> =
                        call.mac.tokens.clone().into_iter().map(|word| word.to_string()).collect();
                    let [.., name, _, file] = &words[..] else {
                        return Err(format!("{module}: unknown generated!"));
                    };
                    let file = format!("crates/api/src/generated/{}", file.trim_matches('"'));
                    self.read(files, &format!("{module}::{name}"), &file, folder)?;
                    *item = syn::parse_str(&format!("pub mod {name};")).map_err(|error| error.to_string())?;
                }
                _ => {}
            }
        }
        self.0.insert(module.to_owned(), items);
        Ok(())
    }

    /// The definitions of a path in `module`. There are none for names from other projects and from macros.
    pub(super) fn resolve(&self, module: &str, path: &str) -> Vec<Definition<'_>> {
        self.follow(module, path, IMPORTS_MAX)
    }

    fn follow(&self, module: &str, path: &str, steps: u32) -> Vec<Definition<'_>> {
        let Some((before, name)) = path.rsplit_once("::") else {
            let found = self.find(module, path, steps);
            return if found.is_empty() { self.find("", path, steps) } else { found };
        };
        let inside = |parent| match parent {
            Definition::Module(parent) => Some(self.find(&parent, name, steps)),
            Definition::Item(..) => None,
        };
        self.follow(module, before, steps).into_iter().find_map(inside).unwrap_or_default()
    }

    /// The definitions of one name in a module. The module "" contains the crates.
    fn find(&self, module: &str, name: &str, steps: u32) -> Vec<Definition<'_>> {
        let special = match name {
            "" => Some(""),
            "self" => Some(module),
            "crate" => module.split("::").next(),
            "super" => module.rsplit_once("::").map(|(parent, _)| parent),
            _ => (module.is_empty() && self.0.contains_key(name)).then_some(name),
        };
        if let Some(special) = special {
            return vec![Definition::Module(special.to_owned())];
        }
        let (mut found, items) = (Vec::new(), self.0.get(module).map_or(&[][..], Vec::as_slice));
        for item in items.iter().filter(|item| head(item).is_some_and(|(own, ..)| own == name)) {
            let path = format!("{module}::{name}");
            found.push(if matches!(item, Item::Mod(_)) {
                Definition::Module(path)
            } else {
                Definition::Item(path, item)
            });
        }
        for wanted in [name, "*"] {
            for (_, path) in items.iter().flat_map(imports).filter(|(own, _)| own == wanted && steps > 0) {
                found.extend(self.follow(module, &path.replace('*', name), steps - 1));
            }
            if !found.is_empty() {
                break;
            }
        }
        found
    }
}

/// The name of an item, whether it is public, and its attributes. `use` and `impl` have an empty name.
pub(super) fn head(item: &Item) -> Option<(String, bool, &[Attribute])> {
    let (name, visibility, attributes) = match item {
        Item::Const(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Enum(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Fn(item) => (&item.sig.ident, &item.vis, &item.attrs),
        Item::Mod(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Static(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Struct(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Trait(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Type(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Use(item) => return Some((String::new(), is_public(&item.vis), &item.attrs)),
        Item::Impl(item) => return Some((String::new(), false, &item.attrs)),
        _ => return None,
    };
    Some((name.to_string(), is_public(visibility), attributes))
}

/// The names that a `use` imports, each with its path.
pub(super) fn imports(item: &Item) -> Vec<(String, String)> {
    fn leaves(tree: &UseTree, before: &str, parent: &str) -> Vec<(String, String)> {
        match tree {
            UseTree::Path(path) => {
                leaves(&path.tree, &format!("{before}{}::", path.ident), &path.ident.to_string())
            }
            UseTree::Name(leaf) if leaf.ident == "self" => vec![(parent.to_owned(), format!("{before}self"))],
            UseTree::Name(leaf) => vec![(leaf.ident.to_string(), format!("{before}{}", leaf.ident))],
            UseTree::Rename(leaf) => vec![(leaf.rename.to_string(), format!("{before}{}", leaf.ident))],
            UseTree::Glob(_) => vec![("*".to_owned(), format!("{before}*"))],
            UseTree::Group(group) => {
                group.items.iter().flat_map(|tree| leaves(tree, before, parent)).collect()
            }
        }
    }
    let Item::Use(import) = item else { return Vec::new() };
    leaves(&import.tree, if import.leading_colon.is_some() { "::" } else { "" }, "")
}

pub(super) fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub(super) fn has(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name))
}

/// Whether an item is only for tests and fuzzers.
pub(super) fn is_hidden(attributes: &[Attribute]) -> bool {
    attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok()).any(|list| {
        let text = list.to_token_stream().to_string().replace(' ', "");
        ["doc(hidden)", "cfg(test)", r#"cfg(any(test,feature="fuzzing"))"#].contains(&text.as_str())
    })
}
