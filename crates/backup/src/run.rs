//! Follows a source and saves what it yields.
//!
//! One loop owns all state. Whatever waits for the source or the store is a job beside the loop, so a store that is
//! down does not stop the watch, and a snapshot does not delay the segments.
//!
//! ```text
//! follower ──records──► open chain ──sealed segments──► spool ──► job: save a segment ──► store
//!     └──────snapshot, in a temporary file──────────────────────► job: save a snapshot ─────┘
//! ```
//!
//! A state is reported as saved only while audits find the open chain whole, and the source is not fenced. A chain that
//! fails its audit ends, and a new one begins.

mod audit;
mod jobs;
mod link;
mod monitor;
mod neighbours;
mod open_chain;
mod policy;
mod spool;
mod tenure;

use std::fs::File;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::status;
use changes::{Discontinuity, Record, Snapshot, Update, UsersVersion};
use client::Client;
use futures_util::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, sleep_until, timeout, timeout_at};

use self::audit::{Audit, Tail};
use self::jobs::Jobs;
use self::link::{Link, Origin, Predecessor};
use self::monitor::Side;
pub use self::monitor::{Level, Monitor};
use self::neighbours::{Neighbours, is_overlapped};
use self::open_chain::{Countdown, OpenChain};
use self::policy::{Policy, check_encryption};
use self::spool::Spool;
use self::tenure::Tenure;
use crate::name::{ChainId, Kind, Name, Object};
use crate::{Backup, Error, Point, Result, joined, times};

/// How often the source's `HashKV` is recorded, and old objects are deleted.
const HOUR: Duration = Duration::from_secs(3600);
/// How long a stop waits for the source and the store.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The part of that time which is left for the store alone, and the longest wait for the source's users.
const STOP_RESERVE: Duration = Duration::from_secs(4);
/// The pause after a snapshot is this many times its duration, so that the source spends at most a tenth on snapshots.
const SNAPSHOT_PAUSE_FACTOR: u32 = 9;
/// The time between two log lines about the progress of a snapshot.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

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
    /// Whether `retention` holds only for a new backup. An existing backup then keeps the retention that it records. If
    /// it records none, nothing is deleted.
    pub inherit_retention: bool,
    /// The temporary space for segments that wait for the store. While it is full, the source is not followed.
    pub spool_bytes: u64,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            snapshot_interval: 24 * HOUR,
            retention: None,
            inherit_retention: false,
            spool_bytes: 1 << 30,
        }
    }
}

impl RunOptions {
    /// The time between two polls of the source.
    fn tick(&self) -> Duration {
        (self.interval / 2).clamp(Duration::from_millis(1), Duration::from_secs(1))
    }

    /// The time between two audits. Each lists up to a day of segments, and clouds charge for that.
    fn audit_interval(&self) -> Duration {
        self.interval.saturating_mul(6).min(Duration::from_secs(30))
    }
}

/// There is at most one snapshot at a time, which bounds the temporary space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotState {
    /// The next one may be requested at this time.
    Idle(Instant),
    /// The snapshot was requested at this time.
    Receiving(Instant),
    /// The snapshot belongs to this chain, and the next snapshot may be requested at this time.
    Saving(ChainId, Instant),
}

/// The result of a job.
#[derive(Debug)]
enum Done {
    Opened(Result<Box<Link>>),
    Segment(Result<Name>),
    Snapshot(Result<Object>, UsersVersion),
    /// The jobs have the keys that the key file has now.
    Audited(ChainId, Box<Jobs>, Result<Audit>),
    Tidied(Result<Neighbours>),
}

/// What a stop still waits for.
#[derive(Clone, Copy, Debug)]
struct Stopping {
    countdown: Countdown,
    /// The users at the stop, until an observation records them. Most polls do not ask for the users.
    users: Option<UsersVersion>,
    /// Whether the stop has requested its one snapshot.
    has_requested: bool,
}

struct Run {
    options: RunOptions,
    monitor: Arc<Monitor>,
    jobs: Jobs,
    running: JoinSet<Done>,
    link: Option<Link>,
    /// The number of the next link, which selects its endpoint.
    opened: usize,
    is_opening: bool,
    is_saving: bool,
    is_tidying: bool,
    is_auditing: bool,
    /// Whether this process has saved a snapshot or a segment.
    has_saved: bool,
    chain: Option<OpenChain>,
    predecessor: Option<Predecessor>,
    /// The other clusters in the last listing.
    neighbours: Neighbours,
    /// Why the last chain cannot be restored, until a new chain has a snapshot.
    damage: Option<Error>,
    spool: Spool,
    snapshot: SnapshotState,
    /// The file of the snapshot that is being received.
    receiving: Option<File>,
    next_report: Instant,
    next_hash: Instant,
    next_tidy: Instant,
    /// The earliest time at which a failed write starts the retention.
    next_rescue: Instant,
    next_audit: Instant,
    stopping: Option<Stopping>,
}

impl Backup {
    /// Saves the changes of a cluster until `stop` is ready, and then what has happened up to that moment. It continues
    /// the newest chain if the source still has that history. Failures of the source and the store are reported to the
    /// monitor, and the calls are repeated.
    ///
    /// # Errors
    /// At the start, the store cannot be listed or the source refuses the user. The backup is encrypted, and there is no
    /// key. Another cluster holds the location. The temporary directory failed. At the stop, the store did not take the
    /// last changes, or has lost objects.
    pub async fn run(
        &self,
        client: &Client,
        options: RunOptions,
        monitor: Arc<Monitor>,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        let mut stop = pin!(stop);
        loop {
            let mut run = tokio::select! {
                run = Box::pin(self.begin_run(client, options.clone(), Arc::clone(&monitor))) => run?,
                () = &mut stop => return Ok(()),
            };
            match run.until(&mut stop).await {
                Ok(()) => return Box::pin(run.stop()).await,
                Err(error @ Error::Overtaken(_)) => monitor.warn(&format!("starting over, because {error}")),
                Err(error) => return Err(error),
            }
        }
    }

    /// Surveys the location, and finds the chain to continue.
    async fn begin_run(&self, client: &Client, options: RunOptions, monitor: Arc<Monitor>) -> Result<Run> {
        let now = Instant::now();
        let spool = Spool::new(self.temp_file()?);
        let listed = times::now();
        let outline = self.store.outline().await?;
        check_encryption(self, &outline).await?;
        for chain in &outline.chains {
            // The folder may belong to another user, and that must not end the backup.
            if let Err(error) = self.store.close_if_plain(chain).await {
                monitor.warn(&error.to_string());
            }
        }
        let newest = outline.chains.iter().rfind(|chain| !times::is_future(chain.last_time()));
        // A restore must be told to choose a chain that overlaps another cluster. A new chain needs no choice.
        let chain = match newest.filter(|newest| !is_overlapped(&outline, newest)) {
            Some(newest) => OpenChain::resume(self, newest, &monitor).await?,
            None => None,
        };
        let predecessor = outline.chains.last().map(|last| Predecessor { chain: last.id, end: None });
        let neighbours = Neighbours::find(&outline, None, times::now());
        let policy = Policy::new(self, &outline, &options).await?;
        policy.log(&monitor);
        Ok(Run {
            jobs: Jobs {
                backup: self.clone(),
                client: client.clone(),
                monitor: monitor.clone(),
                tick: options.tick(),
                policy: Arc::new(policy),
                readable: Arc::default(),
                tenure: Arc::new(Tenure::new(&outline, listed, 2 * options.audit_interval())),
            },
            options,
            monitor,
            running: JoinSet::new(),
            link: None,
            opened: 0,
            is_opening: false,
            is_saving: false,
            is_tidying: false,
            is_auditing: false,
            has_saved: false,
            chain,
            predecessor,
            neighbours,
            damage: None,
            spool,
            snapshot: SnapshotState::Idle(now),
            receiving: None,
            next_report: now,
            next_hash: now,
            next_tidy: now,
            next_rescue: now,
            next_audit: now,
            stopping: None,
        })
    }
}

impl Run {
    /// Saves what has happened up to now, and checks that it can be restored.
    async fn stop(&mut self) -> Result<()> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        let countdown = Countdown::start();
        let source = self.link.as_ref().map(|link| link.source.clone());
        let users = timeout(STOP_RESERVE, async { source?.users().await.ok()? }).await.ok().flatten();
        self.stopping = Some(Stopping { countdown, users, has_requested: false });
        self.until(sleep_until(deadline - STOP_RESERVE)).await?;
        self.unfollow().await?;
        self.until(sleep_until(deadline)).await?;
        self.warn_of_omissions();
        if !self.is_drained() {
            let location = self.jobs.backup.store.location();
            return Err(Error::Store(format!("the last changes were not saved to {location}")));
        }
        // Idle observations prove the revision of a time. Without them no change is lost, so this upload may fail.
        self.seal(OpenChain::lacks_last_segment).await?;
        self.until(sleep_until(deadline.min(Instant::now() + STOP_RESERVE))).await?;
        if let Some(tail) = self.chain.as_ref().and_then(|chain| chain.tail)
            && let Ok(done) = timeout_at(deadline, self.audit_job(tail)).await
        {
            self.finish(done).await?;
        }
        self.damage.take().map_or(Ok(()), Err)
    }

    /// Works until `end` is ready, or until a stop is complete.
    async fn until(&mut self, end: impl Future<Output = ()>) -> Result<()> {
        let mut end = pin!(end);
        let mut ticks = tokio::time::interval(self.options.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !(self.stopping.is_some() && self.link.is_none() && self.is_drained() && !self.is_tidying) {
            self.log_progress();
            self.start_jobs()?;
            tokio::select! {
                () = &mut end => break,
                update = next(&mut self.link) => self.take(update).await?,
                Some(done) = self.running.join_next() => self.finish(joined(done)).await?,
                _ = ticks.tick() => self.seal(OpenChain::is_due).await?,
            }
        }
        Ok(())
    }

    fn log_progress(&mut self) {
        // The file takes disk space while it is open.
        self.receiving.take_if(|_| !matches!(self.snapshot, SnapshotState::Receiving(_)));
        if matches!(self.snapshot, SnapshotState::Idle(_)) || Instant::now() < self.next_report {
            return;
        }
        self.next_report = Instant::now() + REPORT_INTERVAL;
        let step = self.jobs.backup.step();
        self.monitor.info(&match &self.receiving {
            Some(file) => {
                format!("receiving the snapshot: {} bytes", file.metadata().map_or(0, |file| file.len()))
            }
            None => format!("saving the snapshot: {} of {} bytes", step.done, step.total),
        });
    }

    /// Says what a stop has left out. That is no error: the source may have stopped first, or be lost.
    fn warn_of_omissions(&self) {
        let Some(chain) = &self.chain else { return };
        if !self.stopping.is_some_and(|stopping| stopping.countdown.is_over()) {
            let revision = chain.position.revision;
            let time = times::format(chain.position.time);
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

    fn audit_job(&self, tail: Tail) -> impl Future<Output = Done> + use<> {
        let mut jobs = Box::new(self.jobs.clone());
        // An idle cluster has few uploads, so its audits show that the process is present.
        let observed = self.link.as_ref().and(self.chain.as_ref()).map(|chain| chain.position.time);
        async move {
            let audit = Box::pin(jobs.audit_in_tenure(tail, observed)).await;
            Done::Audited(tail.end.chain, jobs, audit)
        }
    }

    fn start_jobs(&mut self) -> Result<()> {
        let now = Instant::now();
        self.monitor.update(|status| status.spooled_bytes = self.spool.bytes());
        if !self.is_saving
            && let Some((name, object)) = self.spool.first().map_err(self.jobs.backup.temp_error())?
        {
            self.is_saving = true;
            self.running.spawn(self.jobs.clone().save_segment(name, object).map(Done::Segment));
        }
        if let (Some(link), Some(chain), SnapshotState::Idle(earliest)) =
            (&self.link, &self.chain, self.snapshot)
            && (self.stop_needs_snapshot() || self.stopping.is_none() && earliest <= now)
            && let Some(reason) = chain.needs_snapshot(self.options.snapshot_interval)
        {
            self.monitor.info(&format!("taking a snapshot, because {reason}"));
            let file = self.jobs.backup.temp_file()?;
            self.receiving = file.try_clone().ok();
            self.next_report = now + REPORT_INTERVAL;
            link.follower.request_snapshot(file);
            self.snapshot = SnapshotState::Receiving(now);
            self.stopping = self.stopping.map(|stopping| Stopping { has_requested: true, ..stopping });
        }
        if self.stopping.is_some() {
            return Ok(());
        }
        let tail = self.chain.as_ref().and_then(|chain| chain.tail);
        if self.link.is_none() && !self.is_opening && self.spool.bytes() < self.options.spool_bytes {
            self.is_opening = true;
            let origin = match &self.chain {
                Some(chain) => Origin::Chain(chain.position.clone(), tail.filter(|_| self.opened > 0)),
                None => Origin::After(self.predecessor),
            };
            self.running.spawn(self.jobs.clone().open(self.opened, origin).map(Done::Opened));
            self.opened += 1;
        }
        if let Some(tail) = tail.filter(|_| self.next_audit <= now && !self.is_auditing) {
            self.is_auditing = true;
            self.running.spawn(self.audit_job(tail));
        }
        if let Some(link) = self.link.as_ref().filter(|_| tail.is_some() && self.next_hash <= now) {
            link.request_hash();
            self.next_hash = now + HOUR;
        }
        self.start_tidying(now);
        Ok(())
    }

    /// Starts the retention if it is due, or if the store refuses writes and so may be full.
    fn start_tidying(&mut self, now: Instant) {
        let is_audited = self.chain.as_ref().is_some_and(|chain| chain.is_confirmed && chain.is_audited());
        let is_due = is_audited && self.link.is_some() && self.next_tidy <= now;
        let may_be_full = || self.monitor.update(|status| std::mem::take(&mut status.has_refused_write));
        if !self.is_tidying && (is_due || self.next_rescue <= now && may_be_full()) {
            self.next_tidy = now + HOUR;
            self.is_tidying = true;
            let own = self.chain.as_ref().map(|chain| chain.id);
            let tidy = self.jobs.clone().tidy(own, self.options.snapshot_interval, is_audited);
            self.running.spawn(tidy.map(Done::Tidied));
        }
    }

    fn stop_needs_snapshot(&self) -> bool {
        self.stopping.is_some_and(|stopping| !stopping.has_requested)
            && self.chain.as_ref().is_some_and(|chain| !chain.has_snapshot() || chain.lacks_users())
    }

    async fn take(&mut self, update: Result<Update>) -> Result<()> {
        match update {
            Ok(Update::Records(records)) => self.add(records).await,
            Ok(Update::Snapshot(snapshot)) => self.received(snapshot).await,
            Ok(_) => Ok(()),
            Err(error) => self.lost(error).await,
        }
    }

    async fn add(&mut self, records: Vec<Record>) -> Result<()> {
        for mut record in records {
            let is_drained = self.is_drained();
            let Some(chain) = &mut self.chain else { break };
            if let (Record::Observation(observation), Some(stopping)) = (&mut record, &mut self.stopping) {
                stopping.countdown.observe(observation.time);
                let polled = observation.users.or(chain.observed_users);
                let users = stopping.users.take_if(|_| stopping.countdown.is_over());
                let is_newer =
                    |new: &UsersVersion| polled.is_none_or(|old| old != *new && old.revision <= new.revision);
                observation.users = users.filter(is_newer).or(observation.users);
            }
            chain.add(&record);
            if chain.has_diverged() {
                self.monitor.reset(0, 0);
                return self.end_chain("another process has saved another history in this one", false).await;
            }
            if is_drained && !chain.is_changed() && chain.is_trusted() {
                self.monitor.saved(chain.position.revision, chain.position.time);
            }
            self.seal(OpenChain::is_full).await?;
        }
        if self.chain.as_ref().is_some_and(|chain| times::is_future(chain.position.time)) {
            self.end_chain("the clock was set back", true).await?;
        } else if self.spool.bytes() >= self.options.spool_bytes {
            self.monitor
                .warn("the spool is full; the source is followed again when the store has taken the spool");
            self.unfollow().await?;
        } else if self.stopping.is_some_and(|stopping| stopping.countdown.is_over())
            && !self.stop_needs_snapshot()
            && !matches!(self.snapshot, SnapshotState::Receiving(_))
        {
            self.unfollow().await?;
        }
        Ok(())
    }

    /// Moves the open segment to the spool if a condition holds.
    async fn seal(&mut self, when: fn(&OpenChain) -> bool) -> Result<()> {
        let Some(chain) = self.chain.as_mut().filter(|chain| when(chain)) else { return Ok(()) };
        // A supervisor restarts a process within seconds. Another cluster must not take the location meanwhile.
        let hold_millis = self.stopping.map(|_| times::millis(self.options.audit_interval()));
        let (name, object) = chain.seal(&self.jobs.backup, self.jobs.policy.retention(), hold_millis).await;
        // A segment without its snapshot would look as if the snapshot were lost.
        self.spool.push(name, &object, !chain.has_snapshot()).map_err(self.jobs.backup.temp_error())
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
                let save = self.jobs.clone().save_snapshot(name, file);
                self.running.spawn(save.map(move |object| Done::Snapshot(object, users)));
                chain.snapshot_received();
                // A later `run` continues the chain only if the segments reach the snapshot.
                self.seal(OpenChain::has_records).await
            }
            Err(error) => {
                self.snapshot = SnapshotState::Idle(earliest);
                self.source_failed("cannot take a snapshot", &error.into())
            }
        }
    }

    /// Handles the end of a link, or the failure to open one.
    async fn lost(&mut self, error: Error) -> Result<()> {
        if let Error::Changes(changes::Error::Discontinued(reason)) = error {
            let goes_on = matches!(reason, Discontinuity::Compacted(_) | Discontinuity::FarBehind(_));
            if goes_on {
                // The new chain begins at this member. After a forced start, each other one would cost a timeout.
                self.opened += self.jobs.client.endpoints().len() - 1;
            }
            return self.end_chain(&reason.to_string(), goes_on).await;
        }
        self.unfollow().await?;
        self.source_failed("cannot follow the source", &error)
    }

    /// Ends the open chain. `goes_on` says whether the source still has the same history.
    async fn end_chain(&mut self, reason: &str, goes_on: bool) -> Result<()> {
        self.monitor.warn(&format!("a new chain begins, because {reason}"));
        self.unfollow().await?;
        let ended = self.chain.take().map(|chain| Predecessor {
            chain: chain.id,
            end: Some((chain.position.revision, chain.position.time)),
        });
        self.predecessor =
            ended.or(self.predecessor).map(|last| Predecessor { end: last.end.filter(|_| goes_on), ..last });
        Ok(())
    }

    fn source_failed(&self, what: &str, error: &Error) -> Result<()> {
        let refusals = [status::PERMISSION_DENIED, status::USER_EMPTY, status::AUTH_FAILED];
        if let Error::Changes(changes::Error::Source(error)) = error
            && !self.has_saved
            && refusals.into_iter().any(|refusal| error.is(refusal))
        {
            return Err(Error::Invalid(format!("{what}: {error}; a backup needs a user with the role root")));
        }
        self.monitor.failed(Side::Source, &format!("{what}: {error}"));
        Ok(())
    }

    /// Drops the link, and with it a snapshot that is being received. A chain that has no other snapshot ends.
    async fn unfollow(&mut self) -> Result<()> {
        if let (Some(_), Some(chain)) = (self.link.take(), &self.chain) {
            self.jobs.tenure.renew(chain.position.time);
        }
        self.seal(OpenChain::is_changed).await?;
        if let SnapshotState::Receiving(requested) = self.snapshot {
            // The snapshot may have overloaded the source, so the next one waits at least as long as this one took.
            let spent = requested.elapsed();
            let pause = (spent * SNAPSHOT_PAUSE_FACTOR).min(self.options.audit_interval()).max(spent);
            self.snapshot = SnapshotState::Idle(Instant::now() + pause);
        }
        let is_saving = |id| matches!(self.snapshot, SnapshotState::Saving(saving, _) if saving == id);
        if let Some(chain) = self.chain.take_if(|chain| !chain.has_snapshot() && !is_saving(chain.id)) {
            self.spool.release(chain.id, |_| false).map_err(self.jobs.backup.temp_error())?;
        }
        Ok(())
    }

    async fn finish(&mut self, done: Done) -> Result<()> {
        match done {
            Done::Opened(result) => {
                self.is_opening = false;
                match result {
                    Ok(_) | Err(Error::Overtaken(_)) if self.stopping.is_some() => {}
                    Ok(link) => self.follow(*link)?,
                    Err(error @ (Error::Occupied(_) | Error::Overtaken(_))) => return Err(error),
                    Err(error) => return self.lost(error).await,
                }
            }
            Done::Segment(name) => {
                let name = name?;
                self.is_saving = false;
                self.has_saved = true;
                self.stored(name.end());
                self.spool.pop().map_err(self.jobs.backup.temp_error())?;
            }
            Done::Snapshot(object, users) => {
                let object = object?;
                let name = object.name;
                if let SnapshotState::Saving(_, earliest) = self.snapshot {
                    self.snapshot = SnapshotState::Idle(earliest);
                }
                self.has_saved = true;
                self.next_tidy = Instant::now();
                self.monitor.info(&format!("saved a snapshot of {} bytes: {}", object.bytes, name.end()));
                self.monitor.update(|status| status.snapshot_time = name.until);
                self.spool
                    .release(name.chain, |held| held.goes_beyond(&name))
                    .map_err(self.jobs.backup.temp_error())?;
                if let Some(chain) = self.chain.as_mut().filter(|chain| chain.id == name.chain) {
                    if !chain.has_snapshot() {
                        self.damage = None;
                        self.next_audit = Instant::now() + self.options.audit_interval();
                        self.monitor.reset(name.last, name.until);
                    }
                    chain.snapshot_saved(object, users);
                }
                self.stored(name.end());
            }
            Done::Audited(chain, jobs, audit) => {
                self.is_auditing = false;
                self.next_audit = Instant::now() + self.options.audit_interval();
                self.jobs = *jobs;
                return self.audited(chain, audit).await;
            }
            Done::Tidied(result) => {
                self.is_tidying = false;
                self.next_rescue = Instant::now() + 2 * self.options.audit_interval();
                match result {
                    Ok(neighbours) => {
                        if neighbours.is_uncertain {
                            self.next_tidy = self.next_tidy.min(self.next_rescue);
                        }
                        self.neighbours = neighbours;
                    }
                    Err(error @ (Error::Invalid(_) | Error::Occupied(_))) => return Err(error),
                    Err(error) => self.monitor.failed(Side::Store, &error.to_string()),
                }
            }
        }
        Ok(())
    }

    /// Notes that the store has taken a point.
    fn stored(&mut self, point: Point) {
        let Some(chain) = self.chain.as_mut().filter(|chain| chain.id == point.chain) else { return };
        let (is_trusted, Some(tail)) = (chain.is_trusted(), &mut chain.tail) else { return };
        tail.end = tail.end.max(point);
        if is_trusted {
            self.monitor.saved(tail.end.revision, tail.end.time);
        }
    }

    async fn audited(&mut self, id: ChainId, audit: Result<Audit>) -> Result<()> {
        let Some(chain) = self.chain.as_mut().filter(|chain| chain.id == id) else { return Ok(()) };
        match audit {
            Ok(audit) => {
                chain.take_audit(audit);
                if let Some(tail) = chain.tail {
                    self.stored(tail.end);
                }
            }
            Err(error @ (Error::Occupied(_) | Error::Overtaken(_))) => return Err(error),
            Err(error) => {
                chain.audited = None;
                let Error::Broken { problem, restorable } = &error else {
                    self.monitor.failed(Side::Store, &error.to_string());
                    return Ok(());
                };
                let (revision, time) = restorable.map_or((0, 0), |point| (point.revision, point.time));
                self.monitor.reset(revision, time);
                let goes_on = chain.is_confirmed && self.link.is_some();
                self.end_chain(problem, goes_on).await?;
                self.damage = Some(Error::Store(format!("the last changes cannot be restored: {problem}")));
            }
        }
        Ok(())
    }

    fn follow(&mut self, link: Link) -> Result<()> {
        let cluster = link.follower.start().cluster;
        if !self.jobs.tenure.has_been_standby() {
            self.neighbours.admit(cluster, self.jobs.backup.store.location())?;
        }
        self.jobs.policy.consider_source(cluster, &self.monitor);
        if let Some(id) = link.new_chain {
            self.monitor.update(|status| status.chains += 1);
            self.chain = Some(OpenChain::new(id, link.follower.start().clone()));
        }
        // An audit may have ended the chain that the link was opened for.
        let Some(chain) = &mut self.chain else { return Ok(()) };
        chain.skip_to(link.follower.start());
        let endpoint = &link.endpoint;
        let revision = chain.position.revision;
        let time = times::format(chain.position.time);
        self.monitor
            .info(&format!("following {endpoint} after revision {revision} ({time}) in chain {}", chain.id));
        self.link = Some(link);
        Ok(())
    }
}

/// The next update; never without a link.
async fn next(link: &mut Option<Link>) -> Result<Update> {
    match link {
        Some(link) => link.next().await,
        None => std::future::pending().await,
    }
}
