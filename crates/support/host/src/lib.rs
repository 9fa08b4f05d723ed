//! The threads, wall clock and random numbers of a member, real or simulated.
//!
//! A member gets these from a [`Host`], and its monotonic clock and timers from its tokio runtime. So the same code
//! runs in production and in a deterministic simulation:
//!
//! | call | on [`Host::REAL`] | in a simulation |
//! |---|---|---|
//! | [`worker`](Host::worker) | a thread that runs one future | a task |
//! | [`blocking`](Host::blocking) | tokio's threads for blocking work | a task, after a delay |
//! | [`stall`](Host::stall) | returns at once | a delay, in which the member may crash |
//! | [`limit`](Host::limit) | the given value | often a smaller one |
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
//! let worker = etcd_rs_host::Host::REAL.worker("sum", async { 1 + 2 })?;
//! assert_eq!(worker.join().await?, 3);
//! # Ok::<(), std::io::Error>(())
//! # })?;
//! # Ok::<(), std::io::Error>(())
//! ```

mod deleted_file;
mod disk;
mod joined_thread;
mod thread;
mod worker;

use std::fmt;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::task::JoinHandle;

pub use deleted_file::free_deleted_file;
pub use disk::free_disk_bytes;
pub use joined_thread::JoinedThread;
pub use thread::block_on;
pub use worker::Worker;

/// The machine on which a member runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Host {
    simulation: Option<&'static dyn Simulation>,
}

/// Decides what a real machine leaves to chance.
pub trait Simulation: fmt::Debug + Send + Sync {
    /// How long this work takes now.
    fn delay(&self, work: Work) -> Duration;

    /// The time since 1970.
    fn unix_time(&self) -> Duration;

    /// A random number.
    fn random(&self) -> u64;

    /// The value of a limit that is `real` in production: from 1 to `real`, and the same in each call.
    fn limit(&self, name: &'static str, real: usize) -> usize;

    /// How long a synced write of the log takes now.
    fn sync_delay(&self) -> Duration {
        self.delay(Work::Disk)
    }

    /// The free space of the disks, unless the file system shall tell it.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether the member stands in for an etcd, which serves reads and renewals behind a fence.
    fn acts_as_etcd(&self) -> bool {
        false
    }
}

/// Work that takes time on a real machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Work {
    /// A thread waits for a processor, or computes.
    Processor,
    /// A thread writes and syncs, or reads much.
    Disk,
}

impl Host {
    /// The machine on which this process runs.
    pub const REAL: Self = Self { simulation: None };

    /// A simulated machine. It starts no thread, and needs a tokio runtime with timers.
    #[must_use]
    pub fn simulated(simulation: &'static dyn Simulation) -> Self {
        Self { simulation: Some(simulation) }
    }

    /// Whether the machine is simulated.
    #[must_use]
    pub const fn is_simulated(self) -> bool {
        self.simulation.is_some()
    }

    /// See [`Simulation::acts_as_etcd`]. It switches a fence off, so it is always false in a release build.
    #[must_use]
    pub fn acts_as_etcd(self) -> bool {
        cfg!(debug_assertions) && self.simulation.is_some_and(Simulation::acts_as_etcd)
    }

    /// Runs `work` on a thread of its own, where it may block. `work` is outside any tokio runtime: it may use
    /// tokio's channels, but only the timers of this host.
    ///
    /// # Errors
    /// Fails if the system starts no thread.
    pub fn worker<T: Send + 'static>(
        self,
        name: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<Worker<T>> {
        match self.simulation {
            None => Worker::on_thread(name, work),
            Some(_) => Ok(Worker::in_task(work)),
        }
    }

    /// Starts work that may block. It continues if the handle is dropped. It must not wait for a task, which could
    /// not run meanwhile in a simulation; such work needs a [`worker`](Self::worker).
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn blocking<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        if self.simulation.is_none() {
            return tokio::task::spawn_blocking(work);
        }
        tokio::spawn(async move {
            self.stall(Work::Disk).await;
            work()
        })
    }

    /// Marks a place where a worker takes time, while the other threads of the member continue.
    pub async fn stall(self, work: Work) {
        pause(self.simulation.map(|simulation| simulation.delay(work))).await;
    }

    /// Like [`stall`](Self::stall), for a synced write of the log.
    pub async fn sync(self) {
        pause(self.simulation.map(Simulation::sync_delay)).await;
    }

    /// Waits for a future that a thread of another library completes. The time of a simulation stands still meanwhile.
    pub async fn foreign<T>(self, future: impl Future<Output = T>) -> T {
        if self.is_simulated() { block_on(future) } else { future.await }
    }

    /// See [`Simulation::free_bytes`].
    #[must_use]
    pub fn free_bytes(self) -> Option<u64> {
        self.simulation?.free_bytes()
    }

    /// Waits for `future` in a [`worker`](Self::worker), for at most `duration`.
    pub async fn timeout<T>(self, duration: Duration, future: impl Future<Output = T>) -> Option<T> {
        match self.simulation {
            None => thread::timeout(duration, future).await,
            Some(_) => tokio::time::timeout(duration, future).await.ok(),
        }
    }

    /// Pauses a [`worker`](Self::worker).
    pub async fn sleep(self, duration: Duration) {
        self.timeout(duration, std::future::pending::<()>()).await;
    }

    /// The time since 1970. It may be set back or forward, so it is only for values that outlive the process or are
    /// read outside it.
    #[must_use]
    pub fn unix_time(self) -> Duration {
        match self.simulation {
            None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            Some(simulation) => simulation.unix_time(),
        }
    }

    /// A random number, not fit for secrets.
    #[must_use]
    pub fn random(self) -> u64 {
        self.simulation.map_or_else(|| fastrand::u64(..), Simulation::random)
    }

    /// The number of cores that this process may use. A simulated machine has two.
    #[must_use]
    pub fn cores(self) -> usize {
        match self.simulation {
            None => std::thread::available_parallelism().map_or(1, usize::from),
            Some(_) => 2,
        }
    }

    /// The size of a queue, cache or batch. A simulation lowers it, so that little load reaches it.
    #[must_use]
    pub fn limit(self, name: &'static str, real: usize) -> usize {
        self.simulation.map_or(real, |simulation| simulation.limit(name, real))
    }
}

async fn pause(delay: Option<Duration>) {
    match delay {
        None => {}
        Some(Duration::ZERO) => tokio::task::yield_now().await,
        // The box keeps the futures of the callers small.
        Some(delay) => Box::pin(tokio::time::sleep(delay)).await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use tokio::sync::oneshot;
    use tokio::time::Instant;

    use super::*;

    #[derive(Debug)]
    struct SlowMachine;

    impl Simulation for SlowMachine {
        fn delay(&self, _: Work) -> Duration {
            Duration::from_secs(60)
        }

        fn unix_time(&self) -> Duration {
            Duration::ZERO
        }

        fn random(&self) -> u64 {
            4
        }

        fn limit(&self, _: &'static str, _: usize) -> usize {
            1
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_simulated_host_works_on_the_thread_of_its_runtime_in_virtual_time() {
        let host = Host::simulated(&SlowMachine);
        let start = Instant::now();
        let worker = host.worker("worker", async move {
            host.stall(Work::Disk).await;
            host.sleep(Duration::from_secs(1)).await;
            thread::current().id()
        });
        assert_eq!(worker.unwrap().join().await.unwrap(), thread::current().id());
        assert_eq!(host.blocking(|| thread::current().id()).await.unwrap(), thread::current().id());
        assert_eq!(start.elapsed(), Duration::from_secs(121));
    }

    /// An application may use a runtime of its own while it applies entries.
    #[tokio::test]
    async fn a_real_worker_is_outside_the_runtime() {
        let worker = Host::REAL.worker("worker", async { tokio::runtime::Handle::try_current().is_err() });
        assert!(worker.unwrap().join().await.unwrap());
    }

    #[test]
    fn the_shorter_of_two_nested_timeouts_ends_the_wait() {
        let host = Host::REAL;
        let short = Duration::from_millis(1);
        let long = Duration::MAX;
        assert_eq!(block_on(host.timeout(long, host.sleep(short))), Some(()));
        assert_eq!(block_on(host.timeout(short, host.sleep(long))), None);
    }

    /// Channels of the standard library park the thread, too, and so consume its token.
    #[test]
    fn a_worker_that_blocks_misses_no_wakeup() {
        let (wake, mut woken) = oneshot::channel();
        let (go_on, told) = mpsc::channel();
        let (polled, was_polled) = mpsc::channel();
        let work = std::future::poll_fn(move |context| {
            let result = std::pin::Pin::new(&mut woken).poll(context);
            if result.is_pending() {
                polled.send(()).unwrap();
                told.recv().unwrap();
            }
            result
        });
        let worker = Host::REAL.worker("worker", work).unwrap();
        was_polled.recv().unwrap();
        wake.send(7).unwrap();
        go_on.send(()).unwrap();
        assert_eq!(block_on(worker.join()).unwrap(), Ok(7));
    }

    #[test]
    fn joining_reports_a_panic() {
        let worker: Worker = Host::REAL.worker("worker", async { panic!("for the test") }).unwrap();
        assert!(block_on(worker.join()).is_err());
    }
}
