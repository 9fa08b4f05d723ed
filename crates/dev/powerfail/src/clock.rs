//! A wall clock that a test can set while the program runs. `POWERFAIL_CLOCK` names a file whose first eight
//! bytes contain the offset in seconds, in native byte order.
//!
//! Only `clock_gettime(CLOCK_REALTIME)`, which `SystemTime` uses, returns the changed time. The monotonic
//! clock is not changed. Nor are the functions that RocksDB uses: it computes from them the times at which
//! the kernel wakes it.

use std::env;
use std::ffi::c_int;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;

/// Set before the program starts, if the environment names a clock file.
static OFFSET_FILE: OnceLock<File> = OnceLock::new();

/// Opens the clock file, if the environment names one.
pub(crate) fn begin() {
    let Some(path) = env::var_os("POWERFAIL_CLOCK") else { return };
    match File::open(path) {
        Ok(file) => drop(OFFSET_FILE.set(file)),
        Err(error) => crate::fail(&format!("cannot open the clock file: {error}")),
    }
}

/// The current offset of the clock in seconds.
fn offset_seconds() -> i64 {
    let mut seconds = [0; 8];
    let read = OFFSET_FILE.get().map(|file| file.read_exact_at(&mut seconds, 0));
    if let Some(Ok(())) = read { i64::from_ne_bytes(seconds) } else { 0 }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    // SAFETY: the arguments go to the kernel as the program gave them, and it checks them.
    let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
    if result == 0 && clock == libc::CLOCK_REALTIME {
        // SAFETY: the kernel has just written there.
        unsafe { (*time).tv_sec += offset_seconds() };
    }
    c_int::try_from(result).unwrap_or(-1)
}
