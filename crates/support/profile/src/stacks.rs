//! Finds the callers of an interrupted function.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use framehop::{
    CacheNative, ExplicitModuleSectionInfo, MayAllocateDuringUnwind, Module, UnwindRegsNative, Unwinder as _,
    UnwinderNative,
};
use object::read::{Object as _, ObjectSection as _, ObjectSegment as _, ReadCache, ReadRef};

use crate::CodeFile;
use crate::sampler::Registers;

/// The maximum number of functions in a stack.
const DEPTH_MAX: usize = 256;

/// Knows the unwind tables of the program and its libraries.
pub(crate) struct Unwinder {
    modules: UnwinderNative<Vec<u8>, MayAllocateDuringUnwind>,
}

impl Unwinder {
    /// Also returns the files with code. Those without tables are assumed to use frame pointers.
    pub(crate) fn new() -> (Self, Vec<CodeFile>) {
        let mut modules = UnwinderNative::new();
        let mut files = Vec::new();
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
        for (path, addresses, offset) in code(&maps) {
            if let Some((file, module)) = module(path, addresses, offset) {
                files.push(file);
                modules.add_module(module);
            }
        }
        (Self { modules }, files)
    }

    /// Returns the addresses of the function and its callers. `stack` begins at the stack pointer.
    pub(crate) fn callers(&self, registers: Registers, stack: &[u8]) -> Vec<u64> {
        let mut read = |address: u64| {
            let at = usize::try_from(address.wrapping_sub(registers.sp)).map_err(drop)?;
            let word = stack.get(at..).and_then(<[u8]>::first_chunk).ok_or(())?;
            Ok(u64::from_ne_bytes(*word))
        };
        let mut cache = CacheNative::new();
        let start = unwind_registers(&self.modules, registers);
        let mut frames = self.modules.iter_frames(registers.pc, start, &mut cache, &mut read);
        let mut callers = Vec::new();
        while callers.len() < DEPTH_MAX
            && let Ok(Some(frame)) = frames.next()
        {
            callers.push(frame.address_for_lookup());
        }
        callers
    }
}

#[cfg(target_arch = "x86_64")]
fn unwind_registers<T>(_: &T, registers: Registers) -> UnwindRegsNative {
    UnwindRegsNative::new(registers.pc, registers.sp, registers.fp)
}

/// Return addresses may be signed. The signature is in the bits that no address uses.
#[cfg(target_arch = "aarch64")]
fn unwind_registers(
    modules: &UnwinderNative<Vec<u8>, MayAllocateDuringUnwind>,
    registers: Registers,
) -> UnwindRegsNative {
    let mask = framehop::aarch64::PtrAuthMask::from_max_known_address(modules.max_known_code_address());
    UnwindRegsNative::new_with_ptr_auth_mask(mask, registers.lr, registers.sp, registers.fp)
}

/// The files with code, each with the addresses of its first executable part and that part's offset.
fn code(maps: &str) -> Vec<(&str, Range<u64>, u64)> {
    let mut code: Vec<(&str, Range<u64>, u64)> = Vec::new();
    for line in maps.lines() {
        let mut fields = line.splitn(6, ' ');
        let mut field = || fields.next().unwrap_or_default();
        let addresses = field();
        let rights = field();
        let offset = field();
        let _device = field();
        let _inode = field();
        let path = field().trim_start();
        let hex = |text| u64::from_str_radix(text, 16).unwrap_or_default();
        if let Some((start, end)) = addresses.split_once('-')
            && rights.contains('x')
            && !path.is_empty()
            && code.iter().all(|(known, ..)| *known != path)
        {
            code.push((path, hex(start)..hex(end), hex(offset)));
        }
    }
    code
}

fn module(path: &str, addresses: Range<u64>, offset: u64) -> Option<(CodeFile, Module<Vec<u8>>)> {
    if path == "[vdso]" {
        // The kernel's functions, such as those for the time, have no file.
        let mut image = vec![0; usize::try_from(addresses.end - addresses.start).ok()?];
        File::open("/proc/self/mem").ok()?.read_exact_at(&mut image, addresses.start).ok()?;
        return sections(path, addresses, offset, &image[..]);
    }
    sections(path, addresses, offset, &ReadCache::new(File::open(path).ok()?))
}

fn sections<'a>(
    path: &str,
    addresses: Range<u64>,
    offset: u64,
    data: impl ReadRef<'a>,
) -> Option<(CodeFile, Module<Vec<u8>>)> {
    let file = object::File::parse(data).ok()?;
    let segment = file.segments().find(|segment| segment.permissions().executable())?;
    // The address in the file of what begins at `addresses.start` in memory.
    let stated = segment.address().checked_sub(segment.file_range().0)?.checked_add(offset)?;
    let base = addresses.start.checked_sub(stated)?;
    let section = |name: &str| file.section_by_name(name);
    let range = |name| section(name).map(|section| section.address()..section.address() + section.size());
    let bytes = |name| Some(section(name)?.uncompressed_data().ok()?.into_owned());
    let info = ExplicitModuleSectionInfo {
        text_svma: range(".text"),
        got_svma: range(".got"),
        eh_frame_svma: range(".eh_frame"),
        eh_frame: bytes(".eh_frame"),
        eh_frame_hdr_svma: range(".eh_frame_hdr"),
        eh_frame_hdr: bytes(".eh_frame_hdr"),
        ..ExplicitModuleSectionInfo::default()
    };
    let build_id = file.build_id().ok().flatten().unwrap_or_default();
    let build_id = build_id.iter().map(|byte| format!("{byte:02x}")).collect();
    let module = Module::new(path.to_owned(), addresses.clone(), base, info);
    Some((CodeFile { path: path.to_owned(), addresses, offset, base, build_id }, module))
}
