//! Simulates power failures for a program that is started with this library in `LD_PRELOAD`: data that was
//! not synced is lost. It can also change the program's wall clock (`clock`), kill the program (`kill`), and
//! imitate NFS, many cores and a task limit (`other_host`).
//!
//! The library intercepts the program's calls that write, sync, rename and remove files. Each call still does
//! its work, and `Disk` records what a real disk would hold after a power failure. The next start of the
//! program finds only that. `settings` lists the environment variables.
//!
//! Unsynced data is also lost if the program exits normally before the next start, although a kernel would
//! have written it in the end.

#![expect(unsafe_code, reason = "functions of the C library are replaced by ones with the same signature")]

mod clock;
mod disk;
mod image;
mod kill;
mod other_host;
mod settings;

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::fs::File;
use std::ops::Range;
use std::os::fd::FromRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use disk::Disk;

/// Set before the program starts, if the environment names a directory.
static DISK: OnceLock<Mutex<Disk>> = OnceLock::new();

thread_local! {
    /// Whether this thread runs code of the `Disk`, whose calls are not intercepted.
    static INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// The loader calls this function before `main`, so that the program finds its directory restored.
#[used]
#[unsafe(link_section = ".init_array")]
static BEGIN: extern "C" fn() = begin;

extern "C" fn begin() {
    clock::begin();
    kill::begin();
    let Some(settings) = settings::from_environment() else { return };
    INSIDE.set(true);
    match Disk::open(settings) {
        Ok(disk) => drop(DISK.set(Mutex::new(disk))),
        Err(error) => fail(&format!("cannot open the image: {error}")),
    }
    INSIDE.set(false);
}

/// Ends the program at once: a test without a working disk would prove nothing.
#[expect(clippy::print_stderr, reason = "no caller can handle the error")]
fn fail(why: &str) -> ! {
    eprintln!("powerfail: {why}");
    std::process::abort()
}

/// Calls `work` with the disk. Returns `None` if there is no disk, or if the call comes from the disk itself.
fn with_disk<T>(work: impl FnOnce(&mut Disk) -> std::io::Result<T>) -> Option<T> {
    let disk = DISK.get()?;
    // In an ending thread the thread-local is gone; such a thread writes no files.
    if INSIDE.try_with(|inside| inside.replace(true)).unwrap_or(true) {
        return None;
    }
    let done = disk
        .lock()
        .map_err(|_| std::io::Error::other("an earlier call panicked"))
        .and_then(|mut disk| work(&mut disk));
    INSIDE.set(false);
    Some(done.unwrap_or_else(|error| fail(&error.to_string())))
}

/// The path of an open file or directory, if it is in the simulated directory.
fn simulated_path(fd: c_int) -> Option<PathBuf> {
    let disk = DISK.get()?;
    if INSIDE.try_with(Cell::get).unwrap_or(true) {
        return None;
    }
    // SAFETY: all zeros are a `stat`, and the call fills it or fails.
    let stat = unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        (libc::fstat(fd, &raw mut stat) == 0).then_some(stat)
    }?;
    if !matches!(stat.st_mode & libc::S_IFMT, libc::S_IFREG | libc::S_IFDIR) {
        return None;
    }
    let path = std::fs::read_link(format!("/proc/self/fd/{fd}")).ok()?;
    let kept = disk.lock().is_ok_and(|disk| disk.contains(&path));
    kept.then_some(path)
}

/// The program's descriptor as a `File` that does not close it.
fn borrowed(fd: c_int) -> std::mem::ManuallyDrop<File> {
    // SAFETY: the program's call that is at work here needs the descriptor open, and dropping never happens.
    std::mem::ManuallyDrop::new(unsafe { File::from_raw_fd(fd) })
}

/// Records that `written` bytes were written at `offset`, or before the current position of the file. Returns
/// the result for the program.
fn wrote(fd: c_int, written: c_long, offset: Option<i64>) -> isize {
    if let (Ok(written @ 1..), Some(path)) = (u64::try_from(written), simulated_path(fd)) {
        let start = offset.map_or_else(
            // SAFETY: a call with numbers alone.
            || u64::try_from(unsafe { libc::lseek(fd, 0, libc::SEEK_CUR) }).map(|end| end - written),
            u64::try_from,
        );
        if let Ok(start) = start {
            changed(fd, &path, start..start + written);
        }
    }
    isize::try_from(written).unwrap_or(-1)
}

fn changed(fd: c_int, path: &Path, range: Range<u64>) {
    let file = borrowed(fd);
    with_disk(|disk| disk.changed(&file, path, range));
}

/// Syncs only the image for files in the simulated directory: the machine itself keeps running. Other files
/// are synced by the kernel.
fn synced(fd: c_int, call: impl FnOnce() -> c_long) -> c_int {
    match simulated_path(fd).and_then(|path| with_disk(|disk| disk.sync(&borrowed(fd), &path))) {
        None => c_int::try_from(call()).unwrap_or(-1),
        Some(true) => 0,
        Some(false) => {
            // SAFETY: every thread has a place for its last error.
            unsafe { *libc::__errno_location() = libc::EIO };
            -1
        }
    }
}

/// Runs a call that changes names while the disk is locked, so that no sync sees a name without its file.
/// `before` are the names that may be removed or replaced.
fn names_change(before: &[(c_int, *const c_char)], call: impl FnOnce() -> c_long) -> c_int {
    kill::count();
    let mut call = Some(call);
    let mut run = || call.take().map_or(-1, |call| call());
    let result = with_disk(|disk| {
        let gone: Vec<_> = before.iter().filter_map(|(at, name)| file_named(*at, *name)).collect();
        let result = run();
        if result == 0 {
            disk.names_changed(&gone)?;
        }
        Ok(result)
    });
    c_int::try_from(result.unwrap_or_else(run)).unwrap_or(-1)
}

/// The file that currently has this name.
fn file_named(at: c_int, name: *const c_char) -> Option<disk::Named> {
    // SAFETY: the program gave it to a call that wants a string ending in a zero.
    let name = unsafe { CStr::from_ptr(name) }.to_str().ok()?;
    let path = if name.starts_with('/') || at == libc::AT_FDCWD {
        std::path::absolute(name).ok()?
    } else {
        std::fs::read_link(format!("/proc/self/fd/{at}")).ok()?.join(name)
    };
    let found = std::fs::symlink_metadata(&path).ok()?;
    let last_name = found.is_dir() || found.nlink() == 1;
    Some(disk::Named { path, number: found.ino(), last_name })
}

// The functions below replace those of the C library. The kernel does the work.
//
// SAFETY of all: the arguments go to the kernel as the program gave them, and it checks them.

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, count: usize) -> isize {
    kill::count_on(fd);
    // SAFETY: as above.
    wrote(fd, unsafe { libc::syscall(libc::SYS_write, fd, bytes, count) }, None)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, parts: *const libc::iovec, count: c_int) -> isize {
    kill::count_on(fd);
    // SAFETY: as above.
    wrote(fd, unsafe { libc::syscall(libc::SYS_writev, fd, parts, count) }, None)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite(fd: c_int, bytes: *const c_void, count: usize, offset: i64) -> isize {
    kill::count_on(fd);
    // SAFETY: as above.
    wrote(fd, unsafe { libc::syscall(libc::SYS_pwrite64, fd, bytes, count, offset) }, Some(offset))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, bytes: *const c_void, count: usize, offset: i64) -> isize {
    // SAFETY: as above.
    unsafe { pwrite(fd, bytes, count, offset) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate(fd: c_int, length: i64) -> c_int {
    kill::count_on(fd);
    let before = borrowed(fd).metadata().map_or(0, |metadata| metadata.len());
    // SAFETY: as above.
    let result = unsafe { libc::syscall(libc::SYS_ftruncate, fd, length) };
    if let (0, Ok(length), Some(path)) = (result, u64::try_from(length), simulated_path(fd)) {
        changed(fd, &path, length.min(before)..length.max(before));
    }
    c_int::try_from(result).unwrap_or(-1)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate64(fd: c_int, length: i64) -> c_int {
    // SAFETY: as above.
    unsafe { ftruncate(fd, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    // SAFETY: as above.
    synced(fd, || unsafe { libc::syscall(libc::SYS_fsync, fd) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    // SAFETY: as above.
    synced(fd, || unsafe { libc::syscall(libc::SYS_fdatasync, fd) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlinkat(at: c_int, name: *const c_char, flags: c_int) -> c_int {
    // SAFETY: as above.
    names_change(&[(at, name)], || unsafe { libc::syscall(libc::SYS_unlinkat, at, name, flags) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(name: *const c_char) -> c_int {
    // SAFETY: as above.
    unsafe { unlinkat(libc::AT_FDCWD, name, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rmdir(name: *const c_char) -> c_int {
    // SAFETY: as above.
    unsafe { unlinkat(libc::AT_FDCWD, name, libc::AT_REMOVEDIR) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn renameat2(
    from: c_int,
    old: *const c_char,
    to: c_int,
    new: *const c_char,
    flags: c_uint,
) -> c_int {
    // The file that had the new name is replaced. (RENAME_EXCHANGE is not supported; no program under test
    // uses it.)
    // SAFETY: as above.
    names_change(&[(to, new)], || unsafe { libc::syscall(libc::SYS_renameat2, from, old, to, new, flags) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn renameat(from: c_int, old: *const c_char, to: c_int, new: *const c_char) -> c_int {
    // SAFETY: as above.
    unsafe { renameat2(from, old, to, new, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rename(old: *const c_char, new: *const c_char) -> c_int {
    // SAFETY: as above.
    unsafe { renameat2(libc::AT_FDCWD, old, libc::AT_FDCWD, new, 0) }
}
