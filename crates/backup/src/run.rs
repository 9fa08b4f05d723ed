//! Follows a source and saves what it yields.
//!
//! One loop owns all state. Whatever waits for the source or the store is a job beside the loop, so a store that is
//! down does not stop the watch, and a snapshot does not delay the segments.
//!
//! ```text
//! follower ──records──► open chain ──sealed segments──► spool ──► job: save a segment ──► store
//!     └──────snapshot, in a temporary file──────────────────────► job: save a snapshot ─────┘
//! ```

mod jobs;
mod monitor;
mod open_chain;
mod spool;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::status;
use changes::{Follower, Record, Snapshot, Update};
use client::Client;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use self::jobs::{Done, Jobs};
use self::monitor::Side;
pub use self::monitor::{Level, Monitor};
use self::open_chain::OpenChain;
use self::spool::Spool;
use crate::name::{ChainId, Kind, Name};
use crate::{Backup, Error, Result, joined, times};

/// How often the source's `HashKV` is recorded, and old objects are deleted.
const HOUR: Duration = Duration::from_secs(3600);
/// How long a stop waits for the source and the store.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The observations that a stop waits for. The polls of the first two may have begun before the request to stop.
const STOP_OBSERVATIONS: u8 = 3;
/// The pause after a snapshot is this many times its duration, so that the source spends at most a tenth on snapshots.
const SNAPSHOT_PAUSE_FACTOR: u32 = 9;

/// The settings of [`Backup::run`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RunOptions {
    /// How often changes are saved; not zero.
    pub interval: Duration,
    /// The longest time between two snapshots.
    pub snapshot_interval: Duration,
    /// How far back a restore must be possible; `None` deletes nothing.
    pub retention: Option<Duration>,
    /// The temporary space for segments that wait for the store. While it is full, the source is not followed.
    pub spool_bytes: u64,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            snapshot_interval: 24 * HOUR,
            retention: None,
            spool_bytes: 1 << 30,
        }
    }
}

impl RunOptions {
    /// The time between two polls of the source.
    fn tick(&self) -> Duration {
        (self.interval / 2).clamp(Duration::from_millis(1), Duration::from_secs(1))
    }
}

/// There is at most one snapshot at a time, which bounds the temporary space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotState {
    /// The next one may be requested at this time.
    Idle(Instant),
    /// It was requested at this time.
    Receiving(Instant),
    /// It belongs to this chain, and the next one may be requested at this time.
    Saving(ChainId, Instant),
}

struct Run {
    backup: Backup,
    options: RunOptions,
    monitor: Arc<Monitor>,
    jobs: Jobs,
    running: JoinSet<Done>,
    follower: Option<Follower>,
    /// The number of followers that were opened. Each takes the next endpoint.
    opened: usize,
    is_opening: bool,
    is_saving: bool,
    is_tidying: bool,
    /// Whether this process has saved a snapshot or a segment.
    has_saved: bool,
    chain: Option<OpenChain>,
    spool: Spool,
    snapshot: SnapshotState,
    next_hash: Instant,
    next_tidy: Instant,
    /// After the request to stop: the number of later observations to wait for.
    stopping: Option<u8>,
    stop_time: i64,
}

impl Backup {
    /// Saves the changes of a cluster until `stop` is ready, and then what has happened up to that moment. It continues
    /// the newest chain if the source still has that history. Failures of the source and the store are reported to the
    /// monitor, and the calls are repeated.
    ///
    /// # Errors
    /// At the start, the store cannot be listed or the source refuses the user. The temporary directory failed. At the
    /// stop, the store did not take the last changes.
    pub async fn run(
        &self,
        client: &Client,
        options: RunOptions,
        monitor: Arc<Monitor>,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        let (mut stop, now) = (pin!(stop), Instant::now());
        let spool = Spool::new(self.temp_file()?);
        let chain = tokio::select! {
            chain = OpenChain::newest(self, &monitor) => chain?,
            () = &mut stop => return Ok(()),
        };
        let mut run = Run {
            backup: self.clone(),
            jobs: Jobs {
                backup: self.clone(),
                client: client.clone(),
                monitor: monitor.clone(),
                tick: options.tick(),
            },
            options,
            monitor,
            running: JoinSet::new(),
            follower: None,
            opened: 0,
            is_opening: false,
            is_saving: false,
            is_tidying: false,
            has_saved: false,
            chain,
            spool,
            snapshot: SnapshotState::Idle(now),
            next_hash: now,
            next_tidy: now,
            stopping: None,
            stop_time: i64::MAX,
        };
        run.until(stop).await?;
        (run.stopping, run.stop_time) = (Some(STOP_OBSERVATIONS), times::now());
        run.until(tokio::time::sleep(STOP_TIMEOUT)).await?;
        run.warn_of_omissions();
        match run.is_drained() && run.chain.as_ref().is_none_or(|chain| !chain.is_changed()) {
            true => Ok(()),
            false => {
                Err(Error::Store(format!("the last changes were not saved to {}", self.store.location())))
            }
        }
    }
}

impl Run {
    /// Works until `end` is ready, or until a stop is complete.
    async fn until(&mut self, end: impl Future<Output = ()>) -> Result<()> {
        let (mut end, mut ticks) = (pin!(end), tokio::time::interval(self.options.interval));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !(self.stopping.is_some() && self.follower.is_none() && self.is_drained() && !self.is_tidying) {
            self.start_jobs()?;
            tokio::select! {
                () = &mut end => break,
                update = next(&mut self.follower) => self.take(update).await?,
                Some(done) = self.running.join_next() => self.finish(joined(done)).await?,
                _ = ticks.tick() => self.seal(OpenChain::is_due).await?,
            }
        }
        Ok(())
    }

    /// Says what a stop has left out. That is no error: the source may have stopped first, or be lost.
    fn warn_of_omissions(&self) {
        let Some(chain) = &self.chain else { return };
        if self.stopping != Some(0) {
            let (revision, time) = (chain.position.revision, times::format(chain.position.time));
            self.monitor.warn(&format!(
                "the source was not followed up to the stop; changes after revision {revision} ({time}) are not saved"
            ));
        }
        if chain.lacks_users() {
            self.monitor.warn("the last change of users or roles is not saved");
        }
    }

    fn is_drained(&self) -> bool {
        self.spool.is_empty() && !matches!(self.snapshot, SnapshotState::Saving(..))
    }

    fn start_jobs(&mut self) -> Result<()> {
        let now = Instant::now();
        self.monitor.update(|status| status.spooled_bytes = self.spool.bytes());
        if !self.is_saving
            && let Some((name, object)) = self.spool.first().map_err(self.backup.temp_error())?
        {
            self.is_saving = true;
            self.running.spawn(self.jobs.clone().save_segment(name, object));
        }
        if self.stopping.is_some() {
            return Ok(());
        }
        if self.follower.is_none() && !self.is_opening && self.spool.bytes() < self.options.spool_bytes {
            self.is_opening = true;
            let position = self.chain.as_ref().map(|chain| chain.position.clone());
            self.running.spawn(self.jobs.clone().open(self.opened, position));
            self.opened += 1;
        }
        let (Some(follower), Some(chain)) = (&self.follower, &self.chain) else { return Ok(()) };
        if matches!(self.snapshot, SnapshotState::Idle(earliest) if earliest <= now)
            && let Some(reason) = chain.needs_snapshot(self.options.snapshot_interval)
        {
            self.monitor.info(&format!("taking a snapshot, because {reason}"));
            follower.request_snapshot(self.backup.temp_file()?);
            self.snapshot = SnapshotState::Receiving(now);
        }
        if chain.has_snapshot() && self.next_hash <= now {
            follower.request_hash();
            self.next_hash = now + HOUR;
        }
        if chain.has_snapshot() && self.next_tidy <= now && !self.is_tidying {
            (self.next_tidy, self.is_tidying) = (now + HOUR, true);
            self.running.spawn(self.jobs.clone().tidy(chain.id, self.options.clone()));
        }
        Ok(())
    }

    async fn take(&mut self, update: changes::Result<Update>) -> Result<()> {
        match update {
            Ok(Update::Records(records)) => self.add(&records).await,
            Ok(Update::Snapshot(snapshot)) => self.received(snapshot).await,
            Ok(_) => Ok(()),
            Err(error) => self.lost(error).await,
        }
    }

    async fn add(&mut self, records: &[Record]) -> Result<()> {
        for record in records {
            let is_drained = self.is_drained();
            let Some(chain) = &mut self.chain else { break };
            chain.add(record);
            if let Record::Observation(observation) = record {
                if is_drained && chain.has_snapshot() && !chain.is_changed() {
                    self.monitor.saved(chain.position.revision, observation.time);
                }
                self.stopping =
                    self.stopping.map(|left| left.saturating_sub((observation.time > self.stop_time).into()));
            }
            self.seal(OpenChain::is_full).await?;
        }
        if self.chain.as_ref().is_some_and(|chain| times::is_future(chain.position.time)) {
            self.monitor.warn("a new chain begins, because the clock was set back");
            self.unfollow().await?;
            self.chain = None;
        } else if self.spool.bytes() >= self.options.spool_bytes {
            self.monitor
                .warn("the spool is full; the source is followed again when the store has taken the spool");
            self.unfollow().await?;
        } else if self.stopping == Some(0) && !matches!(self.snapshot, SnapshotState::Receiving(_)) {
            self.unfollow().await?;
        }
        Ok(())
    }

    /// Moves the open segment to the spool if a condition holds.
    async fn seal(&mut self, when: fn(&OpenChain) -> bool) -> Result<()> {
        let Some(chain) = self.chain.as_mut().filter(|chain| when(chain)) else { return Ok(()) };
        let (name, object) = chain.seal(&self.backup).await;
        // A segment without its snapshot would look as if the snapshot were lost.
        self.spool.push(name, &object, !chain.has_snapshot()).map_err(self.backup.temp_error())
    }

    async fn received(&mut self, snapshot: changes::Result<Snapshot>) -> Result<()> {
        let (SnapshotState::Receiving(requested), Some(chain)) = (self.snapshot, &mut self.chain) else {
            return Ok(());
        };
        let earliest =
            Instant::now() + (requested.elapsed() * SNAPSHOT_PAUSE_FACTOR).max(self.options.interval);
        match snapshot {
            Ok(Snapshot { file, revision, users, since, until, .. }) => {
                let name = Name {
                    chain: chain.id,
                    start: revision,
                    since,
                    last: revision,
                    until,
                    kind: Kind::Snapshot,
                };
                self.snapshot = SnapshotState::Saving(chain.id, earliest);
                self.running.spawn(self.jobs.clone().save_snapshot(name, file, users));
                chain.snapshot_received();
                // A later `run` continues the chain only if the segments reach the snapshot.
                self.seal(OpenChain::has_records).await
            }
            Err(error) => {
                self.snapshot = SnapshotState::Idle(earliest);
                self.source_failed("cannot take a snapshot", error)
            }
        }
    }

    /// Handles the end of a follower, or the failure to open one.
    async fn lost(&mut self, error: changes::Error) -> Result<()> {
        self.unfollow().await?;
        let changes::Error::Discontinued(reason) = error else {
            return self.source_failed("cannot follow the source", error);
        };
        self.monitor.warn(&format!("a new chain begins, because {reason}"));
        self.chain = None;
        Ok(())
    }

    fn source_failed(&self, what: &str, error: changes::Error) -> Result<()> {
        let refusals = [status::PERMISSION_DENIED, status::USER_EMPTY, status::AUTH_FAILED];
        if let changes::Error::Source(error) = &error
            && !self.has_saved
            && refusals.into_iter().any(|refusal| error.is(refusal))
        {
            return Err(Error::Invalid(format!("{what}: {error}; a backup needs a user with the role root")));
        }
        self.monitor.failed(Side::Source, &format!("{what}: {error}"));
        Ok(())
    }

    /// Drops the follower, and with it a snapshot that is being received. A chain that has no other snapshot ends.
    async fn unfollow(&mut self) -> Result<()> {
        self.follower = None;
        self.seal(OpenChain::is_changed).await?;
        if let SnapshotState::Receiving(_) = self.snapshot {
            self.snapshot = SnapshotState::Idle(Instant::now());
        }
        let is_saving = |id| matches!(self.snapshot, SnapshotState::Saving(saving, _) if saving == id);
        if let Some(chain) = self.chain.take_if(|chain| !chain.has_snapshot() && !is_saving(chain.id)) {
            self.spool.release(chain.id, |_| false).map_err(self.backup.temp_error())?;
        }
        Ok(())
    }

    async fn finish(&mut self, done: Done) -> Result<()> {
        match done {
            Done::Opened(endpoint, result) => {
                self.is_opening = false;
                match result {
                    Ok(_) if self.stopping.is_some() => {}
                    Ok(follower) => self.follow(&endpoint, *follower),
                    Err(error) => return self.lost(error).await,
                }
            }
            Done::Segment(name) => {
                (self.is_saving, self.has_saved) = (false, true);
                self.monitor.saved(name.last, name.until);
                self.spool.pop().map_err(self.backup.temp_error())?;
            }
            Done::Snapshot(object, users) => {
                let name = object.name;
                if let SnapshotState::Saving(_, earliest) = self.snapshot {
                    self.snapshot = SnapshotState::Idle(earliest);
                }
                (self.has_saved, self.next_tidy) = (true, Instant::now());
                self.monitor.info(&format!("saved a snapshot of {} bytes: {}", object.bytes, name.end()));
                self.monitor.saved(name.last, name.until);
                self.monitor.update(|status| status.snapshot_time = name.until);
                self.spool
                    .release(name.chain, |held| held.goes_beyond(&name))
                    .map_err(self.backup.temp_error())?;
                if let Some(chain) = self.chain.as_mut().filter(|chain| chain.id == name.chain) {
                    chain.snapshot_saved(object, users);
                }
            }
            Done::Tidied(broken) => {
                self.is_tidying = false;
                self.chain
                    .iter_mut()
                    .filter(|chain| Some(chain.id) == broken)
                    .for_each(OpenChain::mark_broken);
            }
        }
        Ok(())
    }

    fn follow(&mut self, endpoint: &str, follower: Follower) {
        let chain = self.chain.get_or_insert_with(|| {
            self.monitor.update(|status| status.chains += 1);
            OpenChain::new(follower.start().clone())
        });
        let (revision, time) = (chain.position.revision, times::format(chain.position.time));
        self.monitor
            .info(&format!("following {endpoint} after revision {revision} ({time}) in chain {}", chain.id));
        self.follower = Some(follower);
    }
}

/// The next update; never without a follower.
async fn next(follower: &mut Option<Follower>) -> changes::Result<Update> {
    match follower {
        Some(follower) => follower.next().await,
        None => std::future::pending().await,
    }
}
