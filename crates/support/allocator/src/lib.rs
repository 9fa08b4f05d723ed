//! The memory allocator of the programs. Linking this crate makes mimalloc the allocator of Rust, and on Linux of
//! C++, so no library may use it.

use std::ffi::c_long;
use std::thread;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay`, for which the bindings have no name.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
/// How long a busy process keeps free memory. With mimalloc's one second, the next buffers fault it in again, and a
/// large put costs a quarter more CPU time.
const KEEP_MILLIS: c_long = 30_000;
const INTERVAL: Duration = Duration::from_secs(1);
/// A process that faults in this many pages in an interval needs its free memory again. That is 1 MiB on x86-64.
const BUSY_FAULTS: c_long = 256;
/// The number of intervals for which such a process releases nothing.
const PAUSE_INTERVALS: u32 = 30;
/// Within one interval, the free memory of a busy process may grow by about half of this.
const MARGIN_BYTES: usize = 128 << 20;

/// Starts a thread that returns free memory to the system: every 30 s while the process keeps needing it again, and
/// otherwise each second. mimalloc does so only when more memory is freed, so a quiet process would keep the memory of
/// its last peak.
///
/// Once the process has come near its memory limit, it keeps no free memory at all. The limit is read every few seconds.
#[expect(unsafe_code, reason = "mimalloc has no safe functions for this")]
pub fn release_free_memory(read_limit: impl Fn() -> Option<usize> + Send + 'static) {
    let mut limit = read_limit();
    let keep_unless = |is_near| {
        // SAFETY: This sets one aligned number, and each value of it is valid.
        unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, if is_near { 0 } else { KEEP_MILLIS }) };
    };
    keep_unless(Usage::of_process().was_near(limit));
    let release = move || {
        let mut pace = Pace::START;
        for round in (0..4).cycle() {
            thread::sleep(INTERVAL);
            if round == 0 {
                limit = read_limit().or(limit);
            }
            let usage = Usage::of_process();
            let is_near = usage.was_near(limit);
            let is_due = pace.is_release_due(usage.page_faults) || is_near;
            // SAFETY: Any thread may call both functions at any time, and they touch no memory that is in use.
            unsafe {
                libmimalloc_sys::mi_thread_init();
                libmimalloc_sys::mi_collect(is_due);
            }
            keep_unless(is_near);
        }
    };
    // Without the thread, the process only takes more memory.
    drop(thread::Builder::new().name("allocator".to_owned()).spawn(release));
}

/// Page faults are the cost of a release, for writes and reads alike. So they decide when the next one is due.
struct Pace {
    page_faults: c_long,
    /// The intervals until the next release.
    pause: u32,
}

impl Pace {
    /// The faults of the start are not caused by a release, so the first interval ends with one.
    const START: Self = Self { page_faults: 0, pause: 1 };

    /// Takes the page faults since the start of the process, at the end of each interval.
    fn is_release_due(&mut self, page_faults: c_long) -> bool {
        let is_busy = page_faults.wrapping_sub(self.page_faults) >= BUSY_FAULTS;
        self.page_faults = page_faults;
        self.pause = match self.pause {
            0 if is_busy => PAUSE_INTERVALS - 1,
            pause => pause.saturating_sub(1),
        };
        self.pause == 0
    }
}

/// What a process has used since its start.
struct Usage {
    page_faults: c_long,
    peak_bytes: usize,
}

impl Usage {
    fn was_near(&self, limit: Option<usize>) -> bool {
        limit.is_some_and(|limit| self.peak_bytes + MARGIN_BYTES + limit / 4 > limit)
    }

    fn of_process() -> Self {
        let usage = getrusage(UsageWho::RUSAGE_SELF).expect("each process can read its own usage");
        let unit = if cfg!(target_os = "macos") { 1 } else { 1024 };
        let peak_bytes = usize::try_from(usage.max_rss()).unwrap_or_default() * unit;
        Self { page_faults: usage.minor_page_faults(), peak_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The intervals that end with a release, if the process has this number of faults in each.
    fn releases(faults: impl Fn(u32) -> c_long) -> Vec<u32> {
        let mut pace = Pace::START;
        let mut total = 0;
        let is_due = |interval: &u32| {
            total += faults(*interval);
            pace.is_release_due(total)
        };
        (0..64).filter(is_due).collect()
    }

    #[test]
    fn a_process_with_few_faults_releases_memory_each_second_from_its_start() {
        let faults = |interval| if interval == 0 { 10_000 } else { BUSY_FAULTS - 1 };
        assert_eq!(releases(faults), Vec::from_iter(0..64));
    }

    #[test]
    fn a_process_that_needs_its_memory_again_releases_it_rarely() {
        assert_eq!(releases(|_| 10_000), [0, 30, 60]);
        // While it keeps its memory, it has no faults.
        assert_eq!(releases(|interval| if interval % 30 == 1 { 10_000 } else { 0 }), [0, 30, 60]);
    }

    #[test]
    fn the_memory_of_a_burst_is_released_after_one_pause() {
        let faults = |interval| if (1..20).contains(&interval) { 10_000 } else { 0 };
        assert_eq!(releases(faults), Vec::from_iter([0].into_iter().chain(30..64)));
    }

    #[test]
    fn only_a_process_near_its_limit_keeps_no_memory() {
        let was_near = |peak: usize, limit: Option<usize>| {
            Usage { page_faults: 0, peak_bytes: peak << 20 }.was_near(limit.map(|mib| mib << 20))
        };
        assert!(was_near(0, Some(128)) && was_near(700, Some(1024)));
        assert!(!was_near(600, Some(1024)) && !was_near(3000, None));
    }

    #[test]
    fn new_memory_raises_the_page_faults_and_the_peak_in_bytes() {
        let before = Usage::of_process();
        let used = std::hint::black_box(vec![1_u8; 32 << 20]);
        let after = Usage::of_process();
        assert!(after.page_faults > before.page_faults && after.peak_bytes >= used.len());
    }

    /// `.cargo/config.toml` disables them. In a large page, this buffer would have the size class of 320 KiB.
    #[test]
    #[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
    fn mimalloc_is_compiled_without_large_pages() {
        // SAFETY: This only computes a size.
        assert!(unsafe { libmimalloc_sys::mi_good_size(260 << 10) } < 320 << 10);
    }

    #[test]
    #[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
    fn the_number_of_the_option_still_means_the_delay_of_one_second() {
        // SAFETY: No other test touches an option.
        assert_eq!(unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) }, 1000);
    }
}
