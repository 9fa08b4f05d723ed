//! CPU profiles of the running process, in the format of pprof.
//!
//! ```no_run
//! let profile = etcd_rs_profile::CpuProfile::start()?;
//! std::thread::sleep(std::time::Duration::from_secs(10));
//! std::fs::write("cpu.pb.gz", profile.finish())?;
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! A timer interrupts a running thread 100 times for each second of CPU time. The signal handler only sends
//! the thread's registers and a copy of its stack to a socket. A thread of this crate finds the callers from
//! them, so nothing is allocated, locked or unwound in the handler. Without a profile there is no timer, and
//! no memory is used.
//!
//! ```text
//! sampler: timer ──► signal handler ──► socket ──► stacks: callers ──► names ──► pprof: encoding
//! ```

pub mod http;
mod names;
mod pprof;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod sampler;
#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
#[path = "unsupported.rs"]
mod sampler;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod stacks;

use std::collections::HashMap;
use std::ops::Range;
use std::thread::JoinHandle;
use std::time::{Instant, SystemTime};

use self::sampler::Sampler;

/// Samples for each second of CPU time, as in Go.
const FREQUENCY: u32 = 100;

/// What was recorded.
#[derive(Debug, Default)]
struct Samples {
    /// How often each stack was found. A stack begins with the innermost function.
    stacks: HashMap<Vec<u64>, i64>,
    /// The program is the first one.
    files: Vec<CodeFile>,
}

/// The program or a library.
#[derive(Debug)]
struct CodeFile {
    path: String,
    /// Where its code is in memory.
    addresses: Range<u64>,
    /// Where its code begins in the file.
    offset: u64,
    /// The difference between addresses in memory and those in the file's tables.
    base: u64,
    /// Identifies the build, in hexadecimal digits; may be empty.
    build_id: String,
}

/// Why a profile cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A process can have one CPU profile at a time.
    #[error("cpu profiling already in use")]
    Running,
    /// Only Linux on x86-64 and ARM64 is supported.
    #[error("cpu profiling is not supported on this platform")]
    Unsupported,
    /// The system refused a resource.
    #[error("cannot start a profile: {0}")]
    System(#[from] std::io::Error),
}

/// A result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A profile that is being recorded. If it is dropped, it ends without a result.
#[derive(Debug)]
pub struct CpuProfile {
    sampler: Sampler,
    reader: JoinHandle<Samples>,
    started: SystemTime,
    began: Instant,
}

impl CpuProfile {
    /// Starts to record.
    ///
    /// # Errors
    /// Another profile is being recorded, or the system has no free socket or thread.
    pub fn start() -> Result<Self> {
        let (sampler, reader) = Sampler::start()?;
        Ok(Self { sampler, reader, started: SystemTime::now(), began: Instant::now() })
    }

    /// Ends the profile. Returns it as pprof's message `Profile`, compressed with gzip. Finding the names of
    /// functions may take a second, and much of a CPU.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        let Self { sampler, reader, started, began } = self;
        let took = began.elapsed();
        drop(sampler);
        // Without the thread's result the profile is empty.
        let samples = reader.join().unwrap_or_default();
        pprof::encode(&samples, started, took)
    }
}

#[cfg(all(test, target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod tests {
    use std::hint::black_box;
    use std::io::Read as _;

    use prost::Message as _;

    use super::*;

    /// The CPU time of this thread, in hundredths of a second. On a busy machine it is far below the elapsed time.
    fn ticks() -> u64 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("Linux has this file");
        let field = stat.rsplit(") ").next().and_then(|fields| fields.split(' ').nth(11)?.parse().ok());
        field.expect("the file has the time")
    }

    #[inline(never)]
    fn busy_function() -> u64 {
        let mut sum = 0_u64;
        while ticks() < 50 {
            sum = (0..100_000).fold(sum, |sum, next| black_box(sum.wrapping_mul(31) ^ next));
        }
        sum
    }

    #[test]
    fn a_profile_has_the_busy_functions_and_their_callers() {
        let profile = CpuProfile::start().unwrap();
        assert!(matches!(CpuProfile::start(), Err(Error::Running)), "one profile at a time");
        let busy = std::thread::spawn(busy_function);
        black_box(busy.join().unwrap());
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&profile.finish()[..]).read_to_end(&mut bytes).unwrap();
        let profile = pprof::Profile::decode(&bytes[..]).unwrap();

        let stacks = profile.stacks();
        let has = |stack: &[&str], name: &str| stack.iter().any(|function| function.contains(name));
        let busy = |(stack, _): &&(Vec<&str>, i64)| has(stack, "busy_function") && has(stack, "thread_start");
        let found: i64 = stacks.iter().filter(busy).map(|(_, count)| count).sum();
        assert!(found >= 10, "{stacks:#?}");

        // The next one may start at once.
        drop(CpuProfile::start().unwrap());
        assert!(CpuProfile::start().is_ok());
    }
}
