//! The memory allocator of the programs. Linking this crate makes mimalloc the allocator of Rust and of C++, so
//! no library may use it.

use std::thread;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How often free memory is returned. mimalloc keeps it for a second in any case. Returning memory at once saves
/// about 20 MiB, but costs 5 % more CPU time for each put.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a thread that returns free memory to the system. mimalloc does so only when more memory is freed, so
/// a quiet process would keep all that it needed at its last peak.
pub fn release_free_memory() {
    let release = || {
        loop {
            thread::sleep(RELEASE_INTERVAL);
            #[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
            // SAFETY: Any thread may call both functions at any time, and they touch no memory that is in use.
            unsafe {
                libmimalloc_sys::mi_thread_init();
                libmimalloc_sys::mi_collect(false);
            }
        }
    };
    // Without the thread, the process only takes more memory.
    drop(thread::Builder::new().name("allocator".to_owned()).spawn(release));
}
