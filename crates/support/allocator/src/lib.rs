//! The memory allocator of the programs. Linking this crate makes mimalloc the allocator of Rust, and on Linux of
//! C++, so no library may use it.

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
/// Fewer quiet intervals are only a gap between two bursts.
const QUIET_INTERVALS: u32 = 5;
/// The free memory is about 50 MB. A process that has always been smaller than this cannot afford that.
const PEAK_BYTES_MIN: usize = 384 << 20;
/// Within one interval, the free memory of a busy process may grow by about half of this.
const MARGIN_BYTES: usize = 128 << 20;

/// Starts a thread that returns free memory to the system: rarely while the process is large and busy, and otherwise
/// each second. mimalloc does so only when more memory is freed, so a quiet process would keep the memory of its last peak.
pub fn release_free_memory() {
    release_free_memory_within(None);
}

/// Like [`release_free_memory`]. Once the process has come near its memory limit, it keeps no free memory at all.
pub fn release_free_memory_within(limit: Option<usize>) {
    release_free_memory_following(move || limit);
}

/// Like [`release_free_memory_within`], for a limit that may change. It is read every few seconds.
#[expect(unsafe_code, reason = "mimalloc has no safe functions for this")]
pub fn release_free_memory_following(read_limit: impl Fn() -> Option<usize> + Send + 'static) {
    let mut limit = read_limit();
    let keep_unless = |is_near| {
        // SAFETY: This sets one aligned number, and each value of it is valid.
        unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, if is_near { 0 } else { KEEP_MILLIS }) };
    };
    keep_unless(Usage::of_process().was_near(limit));
    let release = move || {
        let mut activity = Activity::default();
        for round in (0..4).cycle() {
            thread::sleep(INTERVAL);
            if round == 0 {
                limit = read_limit().or(limit);
            }
            let usage = Usage::of_process();
            let is_near = usage.was_near(limit);
            let is_due = activity.is_release_due(usage) || is_near;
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

#[derive(Default)]
struct Activity {
    cpu_millis: usize,
    quiet_intervals: u32,
}

impl Activity {
    /// Takes the usage at the end of each interval.
    fn is_release_due(&mut self, usage: Usage) -> bool {
        let is_quiet = usage.cpu_millis.saturating_sub(self.cpu_millis) < QUIET_MILLIS;
        self.cpu_millis = usage.cpu_millis;
        self.quiet_intervals = if is_quiet { self.quiet_intervals.saturating_add(1) } else { 0 };
        usage.peak_bytes < PEAK_BYTES_MIN || self.quiet_intervals >= QUIET_INTERVALS
    }
}

/// What a process has used since its start.
struct Usage {
    cpu_millis: usize,
    peak_bytes: usize,
}

impl Usage {
    fn was_near(&self, limit: Option<usize>) -> bool {
        limit.is_some_and(|limit| self.peak_bytes + MARGIN_BYTES + limit / 4 > limit)
    }

    #[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
    fn of_process() -> Self {
        let (mut user, mut system, mut peak_bytes, none) = (0, 0, 0, std::ptr::null_mut());
        // SAFETY: The function writes only to the pointers that are not null.
        unsafe {
            libmimalloc_sys::mi_process_info(
                none,
                &raw mut user,
                &raw mut system,
                none,
                &raw mut peak_bytes,
                none,
                none,
                none,
            );
        };
        Self { cpu_millis: user + system, peak_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes `#` for a busy interval, and returns `r` for a release.
    fn releases(peak_bytes: usize, intervals: &str) -> String {
        let (mut activity, mut cpu_millis) = (Activity::default(), 0);
        let end = |interval| {
            cpu_millis += if interval == '#' { 500 } else { 5 };
            if activity.is_release_due(Usage { cpu_millis, peak_bytes }) { 'r' } else { '.' }
        };
        intervals.chars().map(end).collect()
    }

    #[test]
    fn only_a_large_process_keeps_memory_and_only_between_bursts() {
        assert_eq!(releases(100 << 20, "##..#"), "rrrrr");
        assert_eq!(releases(1 << 30, "#..#......#"), "........rr.");
    }

    #[test]
    fn only_a_process_near_its_limit_keeps_no_memory() {
        let was_near = |peak: usize, limit: Option<usize>| {
            Usage { cpu_millis: 0, peak_bytes: peak << 20 }.was_near(limit.map(|mib| mib << 20))
        };
        assert!(was_near(0, Some(128)) && was_near(700, Some(1024)));
        assert!(!was_near(600, Some(1024)) && !was_near(3000, None));
    }

    #[test]
    fn the_peak_counts_bytes() {
        let used = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(Usage::of_process().peak_bytes >= used.len());
    }

    #[test]
    #[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
    fn the_number_of_the_option_still_means_the_delay_of_one_second() {
        // SAFETY: No other test touches an option.
        assert_eq!(unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) }, 1000);
    }
}
