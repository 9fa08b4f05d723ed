//! Reads the resource usage of a process from `/proc`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// The CPU time so far, user and system, of all threads.
    pub(crate) cpu: Duration,
    /// The bytes that the device of the data has written so far, if there is one. The count of a process is no
    /// substitute: it has a whole folio of the page cache, up to 2 MiB, for each small write.
    pub(crate) written: Option<u64>,
    /// The current resident memory in bytes.
    pub(crate) resident: u64,
}

impl Usage {
    /// Reads the usage of a process.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let path = format!("/proc/{pid}/status");
        let status = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        Ok(Self {
            cpu: cpu_clock(pid)?,
            written: None,
            resident: number_after(&status, "VmRSS:").context("no VmRSS in /proc/PID/status")? << 10,
        })
    }
}

/// Reads the CPU clock of a process. It counts nanoseconds, and includes the threads that have ended.
#[expect(unsafe_code, reason = "only the C library reads the clock of another process")]
pub(crate) fn cpu_clock(pid: u32) -> Result<Duration> {
    let id = pid.try_into()?;
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: Each call writes only to the variable to which its pointer refers.
    let is_read = unsafe {
        libc::clock_getcpuclockid(id, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(is_read, "cannot read the CPU clock of process {pid}");
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// The CPU time of all child processes that have ended and were waited for.
#[expect(unsafe_code, reason = "only the C library reads this time in microseconds")]
pub(crate) fn children_cpu() -> Result<Duration> {
    // SAFETY: `rusage` consists of integers, and the call writes only to it.
    let (is_read, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) == 0, usage)
    };
    ensure!(is_read, "cannot read the CPU time of child processes");
    let micros = |time: libc::timeval| time.tv_sec * 1_000_000 + time.tv_usec;
    Ok(Duration::from_micros((micros(usage.ru_utime) + micros(usage.ru_stime)).try_into()?))
}

/// How often each thread of a process has gone to sleep so far.
#[derive(Debug)]
pub(crate) struct Sleeps(BTreeMap<OsString, u64>);

impl Sleeps {
    /// Reads the voluntary context switches of all threads.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
        let counts = threads.filter_map(|thread| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            Some((thread.file_name(), number_after(&status, "\nvoluntary_ctxt_switches:")?))
        });
        Ok(Self(counts.collect()))
    }

    /// The wake-ups since an earlier reading. Those of threads that have ended are missing.
    pub(crate) fn since(&self, earlier: &Self) -> u64 {
        self.0.iter().map(|(thread, count)| count.saturating_sub(*earlier.0.get(thread).unwrap_or(&0))).sum()
    }
}

/// The bytes that the block device of a directory has written so far, for all processes; `None` if there is no device.
pub(crate) fn device_written(directory: &Path) -> Option<u64> {
    let device = fs::metadata(directory).ok()?.dev();
    let stat = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
    let sectors: u64 = fs::read_to_string(stat).ok()?.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * 512)
}

/// The CPU time so far of the thread with this name, if the process has one.
pub(crate) fn thread_cpu(pid: u32, name: &str) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    cpu(&stats.find(|stat| stat.contains(&format!(" ({name}) ")))?)
}

/// The highest memory use of a process since it started, or since [`forget_peak`].
pub(crate) fn peak(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    Ok(number_after(&status, "VmHWM:").context("no VmHWM in /proc/PID/status")? << 10)
}

/// The resident memory of a process without its code and its mapped files.
pub(crate) fn anonymous(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    Ok(number_after(&status, "RssAnon:").context("no RssAnon in /proc/PID/status")? << 10)
}

/// The bytes that the read calls of a process have returned so far, also from the page cache.
pub(crate) fn bytes_read(pid: u32) -> Result<u64> {
    number_after(&fs::read_to_string(format!("/proc/{pid}/io"))?, "rchar:")
        .context("no rchar in /proc/PID/io")
}

/// Resets [`peak`] to the current memory use.
pub(crate) fn forget_peak(pid: u32) -> Result<()> {
    let path = format!("/proc/{pid}/clear_refs");
    fs::write(&path, "5").with_context(|| format!("write {path}"))
}

/// The sum of fields 14 and 15 of `stat`, in ticks of 10 ms. The command name before them may contain blanks.
fn cpu(stat: &str) -> Option<Duration> {
    let after_name = stat.rsplit_once(") ")?.1;
    let mut fields = after_name.split(' ').skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_millis(10 * (user + system)))
}

fn number_after(text: &str, label: &str) -> Option<u64> {
    let rest = text.split_once(label)?.1;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_memory() {
        let usage = Usage::of(std::process::id()).unwrap();
        assert!(usage.resident > 100_000);
    }

    #[test]
    fn cpu_time_is_finer_than_the_ticks_of_the_kernel() {
        let read = || Usage::of(std::process::id()).unwrap().cpu;
        assert!((0..10).any(|_| read().subsec_nanos() % 1_000_000 != 0));
    }

    #[test]
    fn wake_ups_include_new_threads_and_survive_ended_ones() {
        let sleeps = |counts: [(&str, u64); 2]| Sleeps(counts.map(|(id, count)| (id.into(), count)).into());
        assert_eq!(sleeps([("1", 15), ("3", 2)]).since(&sleeps([("1", 10), ("2", 90)])), 7);
        assert!(
            Sleeps::of(std::process::id())
                .unwrap()
                .0
                .contains_key(&OsString::from(std::process::id().to_string()))
        );
    }

    #[test]
    fn a_thread_is_found_by_its_whole_name() {
        let find = || ["measured", "measure"].map(|name| thread_cpu(std::process::id(), name).is_some());
        let thread = std::thread::Builder::new().name("measured".to_owned()).spawn(find).unwrap();
        assert_eq!(thread.join().unwrap(), [true, false]);
    }

    #[test]
    fn a_command_name_with_blanks_is_skipped() {
        let stat = "7 (a ) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0";
        assert_eq!(cpu(stat), Some(Duration::from_secs(2)));
    }
}
