//! Kills the program before one of its file operations. `POWERFAIL_KILL_AT` has the number of that operation, from 1.
//!
//! Writes, truncations, renames, removals and new directories count, in all threads. Syncs do not, because they change
//! nothing that the next process sees.

use std::ffi::{c_char, c_int};
use std::sync::atomic::{AtomicI64, Ordering};

/// The number of operations up to the fatal one; not positive if there is none.
static LEFT: AtomicI64 = AtomicI64::new(0);

pub(crate) fn begin() {
    let number = std::env::var("POWERFAIL_KILL_AT").ok().and_then(|text| text.parse().ok());
    LEFT.store(number.unwrap_or(0), Ordering::Relaxed);
}

/// Counts an operation that is about to begin.
pub(crate) fn count() {
    if LEFT.fetch_sub(1, Ordering::Relaxed) == 1 {
        // SAFETY: a call with a number alone.
        unsafe { libc::raise(libc::SIGKILL) };
    }
}

/// Counts an operation if its descriptor is a file, and not a pipe or a socket.
pub(crate) fn count_on(fd: c_int) {
    if LEFT.load(Ordering::Relaxed) > 0 && crate::borrowed(fd).metadata().is_ok_and(|found| found.is_file()) {
        count();
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(name: *const c_char, mode: libc::mode_t) -> c_int {
    count();
    // SAFETY: the arguments go to the kernel as the program gave them, and it checks them.
    c_int::try_from(unsafe { libc::syscall(libc::SYS_mkdirat, libc::AT_FDCWD, name, mode) }).unwrap_or(-1)
}
