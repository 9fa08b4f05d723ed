//! The memory allocator of the programs. Linking this crate makes mimalloc the allocator of Rust and of C++, so
//! no library may use it.

use std::ffi::c_long;
use std::thread;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay`, for which the bindings have no name.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
/// How long a busy process keeps free memory. With mimalloc's one second, the next buffers fault it in again, and a
/// large put costs a quarter more CPU time.
const KEEP_MILLIS: c_long = 30_000;
const INTERVAL: Duration = Duration::from_secs(1);
/// A process is quiet if it uses less CPU time than this in an interval.
const QUIET_MILLIS: usize = 100;

/// Starts a thread that returns free memory to the system: rarely while the process is busy, and at once when it is
/// quiet. mimalloc does so only when more memory is freed, so a quiet process would keep the memory of its last peak.
#[expect(unsafe_code, reason = "mimalloc has no safe functions for this")]
pub fn release_free_memory() {
    // SAFETY: This sets one aligned number, and each value of it is valid.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, KEEP_MILLIS) };
    let release = || {
        loop {
            let before = cpu_millis();
            thread::sleep(INTERVAL);
            let is_quiet = cpu_millis().saturating_sub(before) < QUIET_MILLIS;
            // SAFETY: Any thread may call both functions at any time, and they touch no memory that is in use.
            unsafe {
                libmimalloc_sys::mi_thread_init();
                libmimalloc_sys::mi_collect(is_quiet);
            }
        }
    };
    // Without the thread, the process only takes more memory.
    drop(thread::Builder::new().name("allocator".to_owned()).spawn(release));
}

/// The CPU time of this process so far.
#[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
fn cpu_millis() -> usize {
    let (mut user, mut system, none) = (0, 0, std::ptr::null_mut());
    // SAFETY: The function writes only to the pointers that are not null.
    unsafe {
        libmimalloc_sys::mi_process_info(none, &raw mut user, &raw mut system, none, none, none, none, none);
    };
    user + system
}
