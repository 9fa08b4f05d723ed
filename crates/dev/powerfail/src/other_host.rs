//! Properties of hosts that the tests do not have.
//!
//! | variable | effect |
//! |---|---|
//! | `POWERFAIL_CORES=N` | The program finds this number of cores. |
//! | `POWERFAIL_TASKS=N` | The program gets no more threads than this, as under a limit that it cannot see. |
//! | `POWERFAIL_NFS=1` | `flock` acts as on NFS, where each process is on a host of its own. |

use std::ffi::{c_int, c_void};
use std::sync::Mutex;

fn number(name: &str) -> Option<usize> {
    std::env::var(name).ok()?.parse().ok()
}

fn failed(error: c_int) -> c_int {
    // SAFETY: every thread has a place for its last error.
    unsafe { *libc::__errno_location() = error };
    -1
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(process: libc::pid_t, bytes: usize, set: *mut u8) -> c_int {
    // SAFETY: the caller provides a set of this size.
    let set = unsafe { std::slice::from_raw_parts_mut(set, bytes) };
    set.fill(0);
    let Some(cores) = number("POWERFAIL_CORES") else {
        // SAFETY: the arguments go to the kernel as the program gave them, and it checks them.
        let result = unsafe { libc::syscall(libc::SYS_sched_getaffinity, process, bytes, set.as_mut_ptr()) };
        return if result < 0 { -1 } else { 0 };
    };
    (0..cores.min(8 * bytes)).for_each(|core| set[core / 8] |= 1 << (core % 8));
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: *mut c_void,
    attributes: *const c_void,
    run: *const c_void,
    argument: *mut c_void,
) -> c_int {
    type Create = unsafe extern "C" fn(*mut c_void, *const c_void, *const c_void, *mut c_void) -> c_int;
    static COUNTING: Mutex<()> = Mutex::new(());
    let limit = number("POWERFAIL_TASKS").map(|limit| (limit, COUNTING.lock()));
    let is_reached = |limit| std::fs::read_dir("/proc/self/task").is_ok_and(|tasks| tasks.count() >= limit);
    if limit.as_ref().is_some_and(|(limit, _)| is_reached(*limit)) {
        return libc::EAGAIN;
    }
    // SAFETY: the C library has this function, with this signature. It gets the arguments of the program.
    unsafe {
        let create = libc::dlsym(libc::RTLD_NEXT, c"pthread_create".as_ptr());
        std::mem::transmute::<*mut c_void, Create>(create)(thread, attributes, run, argument)
    }
}

#[unsafe(no_mangle)]
extern "C" fn flock(fd: c_int, operation: c_int) -> c_int {
    if number("POWERFAIL_NFS").is_some() {
        // The server never learns of the lock of a directory.
        if crate::borrowed(fd).metadata().is_ok_and(|found| found.is_dir()) {
            return 0;
        }
        // SAFETY: a call with numbers alone.
        let mode = unsafe { libc::fcntl(fd, libc::F_GETFL) } & libc::O_ACCMODE;
        if let (libc::LOCK_EX, libc::O_RDONLY) | (libc::LOCK_SH, libc::O_WRONLY) =
            (operation & !libc::LOCK_NB, mode)
        {
            return failed(libc::EBADF);
        }
    }
    // SAFETY: a call with numbers alone.
    c_int::try_from(unsafe { libc::syscall(libc::SYS_flock, fd, operation) }).unwrap_or(-1)
}
