//! Runs the [protocol](super::protocol) of one member: passes it what happens, and carries out its actions.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use datadir::MemberRecord;
use datadir::takeover::{Layout, Record, Store};
use host::Host;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::child::Child;
use super::conversion::{Conversion, Converted, Lock, OldData};
use super::names::{self, Names};
use super::obstacles::{self, DataCheck};
use super::peers::Peers;
use super::port::{Event, Ports, Shared};
use super::protocol::{Action, Plan, Protocol, Wait};
use super::status::{Answer, Stage, Status};
use crate::error::{Error, Result};
use crate::startup::systemd;
use crate::transport::security::Security;

/// How often the log repeats what a member waits for.
pub(super) const REMINDER: Duration = Duration::from_secs(60);
/// After a log line with this text, a member does not go on by itself.
pub const HELD_BACK: &str = "is held back";
pub(super) const BY_HAND: &str = "follow \"Roll back to etcd\" in migration.md";
/// A child lists the members within this time, so shorter changes are not logged.
const SETTLING: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(100);
const OBSTACLE_CHECK: Duration = Duration::from_secs(15);
/// The members learn of a decision within this time, so a shorter mixture of both programs is not logged.
const MIXTURE_MAX: Duration = Duration::from_secs(5);
/// etcd would wait 7 s for open watches, and serve no new call meanwhile. An election takes less time.
const STOP_PATIENCE: Duration = Duration::from_millis(300);
/// The time limit of a stage allows for a slow disk.
const STAGE_MAX: Duration = Duration::from_secs(60);
const STAGES: u32 = 4;
const SLOW_BYTES_PER_SECOND: u64 = 2_000_000;
const EVENTS_MAX: usize = 1024;

/// What a parent knows at its start.
pub(super) struct Setup {
    pub(super) config: Config,
    pub(super) security: Security,
    pub(super) layout: Layout,
    /// The program that serves after the attempt: etcd-rs in a takeover, and etcd in a rollback.
    pub(super) target: Store,
    pub(super) members: Vec<MemberRecord>,
    /// The record of this member's conversion.
    pub(super) record: Option<Record>,
    /// etcd's tool for a restore, or an obstacle that lasts until a restart.
    pub(super) restore_tool: std::result::Result<PathBuf, String>,
    pub(super) data_check: DataCheck,
    /// Whether the etcd of a rollback accepts keys in its v2 store.
    pub(super) has_v2_store: bool,
    /// Whether a rollback of this cluster is final, because the operator has not asked for another takeover.
    pub(super) keeps_rollback: bool,
}

impl Setup {
    /// The setting that the other members need.
    const fn wanted_variable(&self) -> &'static str {
        match (self.target, self.data_check.has_consent) {
            (Store::Etcd, _) => "ETCD_TAKEOVER_TO=etcd",
            (Store::EtcdRs, true) => "ETCD_TAKEOVER_TO=etcd-rs",
            (Store::EtcdRs, false) => "no ETCD_TAKEOVER_TO=etcd",
        }
    }
}

/// Why no takeover begins: an obstacle of this member, and what it waits for.
type Reason = (Option<String>, Option<Wait>);

/// The result of a job on another thread.
enum Done {
    Read(Result<(OldData, Lock)>),
    Converted(Result<Converted>),
}

pub(super) struct Parent {
    setup: Setup,
    protocol: Protocol,
    child: Child,
    ports: Ports,
    shared: Shared,
    status: watch::Sender<Arc<Status>>,
    record: watch::Sender<Option<Record>>,
    events: mpsc::Receiver<Event>,
    pollers: JoinSet<()>,
    /// At most one job. It may belong to an abandoned attempt.
    work: JoinSet<Done>,
    work_dir: PathBuf,
    old_data: Option<OldData>,
    lock: Option<Lock>,
    began: Instant,
    child_started: Instant,
    obstacle: Option<String>,
    next_check: Instant,
    /// A member that serves as the target while this one does not, and since when.
    ahead: Option<(u64, Instant)>,
    /// Why the last attempt has failed.
    failure: String,
    /// Whether this process has seen etcd serve after a rollback.
    is_rollback_complete: bool,
    /// When etcd-rs has failed as the child, unless it has been started since.
    failed: Option<Instant>,
    /// The last reason that was logged, and when.
    logged: Option<(Reason, Instant)>,
}

impl Parent {
    pub(super) fn new(setup: Setup, mut protocol: Protocol, child: Child) -> Self {
        protocol.set_members(Some(setup.members.iter().map(|member| member.id).collect()));
        protocol.names = Names::of(&setup.members);
        let status = watch::Sender::default();
        let record = watch::Sender::new(setup.record.clone());
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        Self {
            shared: Shared { status: status.subscribe(), events: sender, offered: Arc::default() },
            is_rollback_complete: false,
            setup,
            protocol,
            child,
            ports: Ports::default(),
            status,
            record,
            events,
            pollers: JoinSet::new(),
            work: JoinSet::new(),
            work_dir: PathBuf::new(),
            old_data: None,
            lock: None,
            began: Instant::now(),
            child_started: Instant::now(),
            obstacle: None,
            next_check: Instant::now(),
            ahead: None,
            failure: String::new(),
            failed: None,
            logged: None,
        }
    }

    /// Returns when the process must end. After a decision, the process starts this binary again instead.
    pub(super) async fn run(mut self) -> ExitCode {
        self.check_obstacles();
        self.publish();
        self.poll_members();
        let mut action = None;
        if self.stage() == Stage::Serving {
            action = Some(Action::Serve(None));
        } else {
            if self.stage() == Stage::Greeting && self.setup.members.len() > 1 {
                tracing::info!("waiting up to 30 s until another member calls and learns of this one");
            }
            self.listen();
        }
        loop {
            if let Some(action) = action {
                match self.act(action).await {
                    Ok(ControlFlow::Continue(())) => {}
                    Ok(ControlFlow::Break(())) => return self.restart().await,
                    // The directory tells the next start how far this step got.
                    Err(error) => {
                        tracing::error!(%error, "a step of the {} has failed", names::change(self.setup.target));
                        return ExitCode::FAILURE;
                    }
                }
            } else {
                self.log_wait();
                tokio::select! {
                    status = self.child.ended() => {
                        if self.setup.target == Store::EtcdRs || self.child.is_ending || status.success() {
                            return self.child.exit_like(status);
                        }
                        self.outlive_child();
                    }
                    Some(event) = self.events.recv() => self.hear(event),
                    Some(done) = self.work.join_next() => self.take(done),
                    () = tokio::time::sleep(TICK) => {}
                }
            }
            while let Ok(event) = self.events.try_recv() {
                self.hear(event);
            }
            self.check_obstacles();
            let now = self.began.elapsed();
            let random = Host::REAL.random().max(1);
            action = if self.child.is_ending {
                None
            } else {
                self.protocol.next(now, random).or_else(|| self.revive_child())
            };
            self.publish();
        }
    }

    /// A rollback must also work if etcd-rs does not.
    fn outlive_child(&mut self) {
        tracing::warn!("etcd-rs has failed, and this member waits a minute for the rollback");
        self.failed = Some(Instant::now());
        self.listen();
        // The logs will show if this list is outdated.
        let members = &self.setup.members;
        let are_voters = members.iter().all(|member| !member.is_learner);
        self.protocol.set_members(are_voters.then(|| members.iter().map(|member| member.id).collect()));
    }

    /// Starts a failed etcd-rs again if no rollback has begun. No supervisor would, because this process lives.
    fn revive_child(&mut self) -> Option<Action> {
        let is_waiting = self.stage() == Stage::Serving && !self.child.is_running();
        self.failed.take_if(|failed| is_waiting && failed.elapsed() >= REMINDER).map(|_| Action::Serve(None))
    }

    fn stage(&self) -> Stage {
        self.protocol.status().stage
    }

    /// Whether a rollback has created this cluster of etcd.
    fn is_rolled_back(&self) -> bool {
        self.setup.target == Store::EtcdRs && self.protocol.status().finished != 0
    }

    fn stays_etcd(&self) -> bool {
        self.is_rolled_back() && self.setup.keeps_rollback
    }

    fn publish(&self) {
        if **self.status.borrow() != *self.protocol.status() {
            self.status.send_replace(Arc::new(self.protocol.status().clone()));
        }
    }

    fn check_obstacles(&mut self) {
        if self.stage() > Stage::Serving {
            return;
        }
        if Instant::now() >= self.next_check {
            let Setup { config, layout, members, target, restore_tool, data_check, .. } = &mut self.setup;
            let checked = restore_tool.clone().and_then(|_| obstacles::now(config, layout, members, *target));
            let check_data = |()| if *target == Store::EtcdRs { data_check.now(layout) } else { Ok(()) };
            self.obstacle = checked.and_then(check_data).err();
            self.next_check = Instant::now() + OBSTACLE_CHECK;
        }
        let is_idle = self.work.is_empty() && !self.child.is_ending;
        self.protocol.set_ready(is_idle && self.obstacle.is_none() && !self.stays_etcd());
    }

    fn poll_members(&mut self) {
        self.pollers = JoinSet::new();
        self.ahead = None;
        let peers = self.peers();
        let own = self.protocol.status().id;
        let mut members = self.setup.members.clone();
        members.sort_by_key(|member| member.id != own);
        for member in &mut members {
            if member.id == own {
                member.peer_urls.extend_from_slice(&self.setup.config.listen_peer_urls);
            } else {
                self.pollers.spawn(peers.clone().poll(
                    member.clone(),
                    self.shared.clone(),
                    self.record.subscribe(),
                ));
            }
        }
        self.pollers.spawn(peers.list(members, self.shared.clone()));
    }

    fn peers(&self) -> Peers {
        Peers(Arc::clone(&self.setup.security.dial))
    }

    fn hear(&mut self, event: Event) {
        let now = self.began.elapsed();
        match event {
            Event::Touched => self.protocol.touched(now),
            Event::Told(status) => self.protocol.told(&status, now),
            Event::Answered { id, asked, answer } => {
                self.ahead = if matches!(answer, Answer::New(_)) {
                    self.ahead.or(Some((id, Instant::now())))
                } else {
                    self.ahead.filter(|(ahead, _)| *ahead != id)
                };
                self.protocol.answered(id, &asked, &answer, now);
            }
            Event::Members(members) if self.stage() == Stage::Serving => {
                let are_voters =
                    members.iter().all(|member| !member.is_learner && !member.client_urls.is_empty());
                self.protocol
                    .set_members(are_voters.then(|| members.iter().map(|member| member.id).collect()));
                // A restored member has no client URLs until its etcd has committed them with a quorum.
                let own = self.protocol.status().id;
                if self.is_rolled_back()
                    && !self.is_rollback_complete
                    && members.iter().any(|member| member.id == own && !member.client_urls.is_empty())
                {
                    self.complete_rollback();
                }
                if members != self.setup.members {
                    self.protocol.names = Names::of(&members);
                    self.setup.members = members;
                    self.next_check = Instant::now();
                    self.poll_members();
                }
            }
            Event::Members(_) => {}
        }
    }

    /// The operator may deploy etcd's image next, so this is the last chance to remove the data of etcd-rs.
    fn complete_rollback(&mut self) {
        self.is_rollback_complete = true;
        // Otherwise the replacement of all machines would begin a second takeover.
        if self.setup.layout.finished().is_none() {
            let record =
                Record { attempt: self.protocol.status().finished, target: Store::Etcd, ..self.new_record() };
            if let Err(error) = self.setup.layout.adopt_rollback(&record) {
                tracing::warn!(%error, "cannot record that this cluster was rolled back");
            }
        }
        match self.setup.layout.remove_old_copies() {
            Ok(paths) if paths.is_empty() => {}
            Ok(paths) => tracing::warn!(?paths, "etcd serves, so the superseded data of etcd-rs was removed"),
            Err(error) => tracing::warn!(%error, "cannot remove the superseded data of etcd-rs"),
        }
        if self.stays_etcd() {
            tracing::warn!(
                "the rollback is complete; put the old image back, or set ETCD_TAKEOVER_TO=etcd-rs to take over again"
            );
        }
    }

    /// Breaks if the directory has changed. Each stage is logged as a warning, because it changes how the cluster serves.
    async fn act(&mut self, action: Action) -> Result<ControlFlow<()>> {
        let attempt = format!("{:016x}", self.protocol.status().attempt);
        let change = names::change(self.setup.target);
        match action {
            Action::Serve(failure) => {
                if let Some(error) = failure {
                    tracing::warn!(
                        attempt,
                        error,
                        "the attempt has failed, and this member serves as before"
                    );
                    self.failure = error;
                }
                self.serve().await?;
            }
            Action::Call => {
                tracing::warn!(attempt, "stopping this member for a roll call");
                self.child.stop(STOP_PATIENCE).await;
                self.listen();
            }
            Action::Stop => {
                tracing::warn!(attempt, "stopping this member for the {change}");
                self.stop().await;
            }
            Action::Convert(plan) => {
                tracing::warn!(attempt, source = self.protocol.names.one(plan.source), "converting the data");
                self.convert(plan);
            }
            Action::Swap => {
                self.setup.layout.swap()?;
                self.protocol.swapped();
            }
            Action::Undo => {
                self.setup.layout.swap()?;
                self.setup.layout.clear_work();
                tracing::warn!(
                    attempt,
                    "the attempt has found no majority, and this member serves as before"
                );
                return Ok(ControlFlow::Break(()));
            }
            Action::Finish => {
                self.setup
                    .layout
                    .finish(self.record.borrow().as_ref().expect("a swap follows a conversion"))?;
                let previous = self.setup.layout.previous().display().to_string();
                if self.setup.target == Store::Etcd {
                    tracing::warn!(attempt, "the members have decided on the rollback, and etcd starts");
                } else {
                    tracing::warn!(
                        attempt,
                        previous,
                        "the takeover is complete; etcd's data stays until the next defragmentation"
                    );
                }
                return Ok(ControlFlow::Break(()));
            }
            Action::Discard => {
                self.record.send_replace(None);
                if let Err(error) = self.setup.layout.discard() {
                    tracing::warn!(%error, "cannot remove an unused conversion");
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn serve(&mut self) -> Result<()> {
        // A job that reads the old data holds its lock, so wait for that job. A conversion has handed the lock
        // over, and ends in the background.
        if self.lock.is_none() && !self.child.is_running() {
            drop(self.work.join_next().await);
        }
        self.old_data = None;
        self.lock = None;
        *self.shared.offered.lock() = None;
        self.ports.close().await;
        self.child.start().map_err(Error::io("start the child"))?;
        // The delay begins when the child lists the members.
        self.protocol.set_members(None);
        self.child_started = Instant::now();
        if self.work.is_empty() {
            self.setup.layout.clear_work();
        }
        Ok(())
    }

    async fn stop(&mut self) {
        self.child.stop(STOP_PATIENCE).await;
        self.listen();
        if let Err(error) = self.ports.hold_clients(&self.setup.config, &self.setup.security) {
            tracing::warn!(%error, "clients are refused during the conversion");
        }
        let layout = self.setup.layout.clone();
        let target = self.setup.target;
        let seconds = obstacles::data_bytes(&layout.data_dir) / SLOW_BYTES_PER_SECOND;
        self.protocol.stage_max = STAGE_MAX + Duration::from_secs(seconds);
        // Without a quorum, systemd is still waiting for the start, and would kill the conversion.
        drop(systemd::extend_start(self.protocol.stage_max * STAGES));
        match layout.begin_work(self.protocol.status().attempt) {
            Ok(dir) => {
                self.work_dir.clone_from(&dir);
                self.work.spawn_blocking(move || Done::Read(OldData::read(&layout, target, &dir)));
            }
            Err(error) => self.protocol.read(Err(error.to_string())),
        }
    }

    /// The record of the current attempt.
    fn new_record(&self) -> Record {
        let status = self.protocol.status();
        Record {
            attempt: status.attempt,
            target: self.setup.target,
            member_id: status.id,
            cluster_id: status.cluster_id,
            new_cluster_id: status.cluster_id,
            log_end: status.report.as_ref().map_or((0, 0), |report| report.log_end),
            members: self.setup.members.clone(),
        }
    }

    fn convert(&mut self, plan: Plan) {
        let conversion = Conversion {
            layout: self.setup.layout.clone(),
            work: self.work_dir.clone(),
            plan,
            record: self.new_record(),
            restore_tool: self.setup.restore_tool.clone().unwrap_or_default(),
            data_check: self.setup.data_check,
            has_v2_store: self.setup.has_v2_store,
            quota: self.setup.config.quota_backend_bytes,
            peers: self.peers(),
            shared: self.shared.clone(),
        };
        let old_data = self.old_data.take().expect("a member reads before it converts");
        self.record.send_replace(None);
        self.work.spawn_blocking(move || Done::Converted(conversion.run(old_data)));
    }

    fn take(&mut self, done: std::result::Result<Done, tokio::task::JoinError>) {
        // Otherwise each restart of another member would pause the cluster for an attempt that must fail.
        if let Ok(Done::Converted(Ok(Converted::Unfit(why)))) = &done {
            self.setup.restore_tool = Err(why.clone());
            self.next_check = Instant::now();
        }
        if self.stage() <= Stage::Serving {
            drop(done);
            self.setup.layout.clear_work();
            return;
        }
        match done {
            Ok(Done::Read(read)) => {
                let status = self.protocol.status();
                let report = read.and_then(|(data, lock)| {
                    let report = data.report(status.id, status.cluster_id);
                    self.old_data = Some(data);
                    self.lock = Some(lock);
                    report
                });
                self.protocol.read(report.map_err(|error| error.to_string()));
            }
            Ok(Done::Converted(converted)) => {
                let digest = converted.and_then(|converted| match converted {
                    Converted::Sealed { path, record, digest } => {
                        self.setup.layout.prepare(&path)?;
                        self.record.send_replace(Some(record));
                        Ok(digest)
                    }
                    Converted::Unfit(why) => Err(Error::DataDir(why)),
                });
                self.protocol.converted(digest.map_err(|error| error.to_string()));
            }
            // In any stage, this error ends the attempt.
            Err(error) => self.protocol.read(Err(error.to_string())),
        }
    }

    /// Without its port, this member is silent, and the others give up.
    fn listen(&mut self) {
        if let Err(error) = self.ports.open(&self.setup.config, &self.setup.security, &self.shared) {
            tracing::warn!(%error, "cannot listen for the other members");
        }
    }

    async fn restart(mut self) -> ExitCode {
        self.ports.close().await;
        self.child.restart_parent().await
    }

    /// Logs what this member waits for, when that changes, and once a minute.
    fn log_wait(&mut self) {
        let now = self.began.elapsed();
        let target = self.setup.target;
        let reason = match (self.stage(), self.ahead) {
            (Stage::Swapped, _) => {
                (self.protocol.overdue_votes(now).map(|ids| undecided(&ids, target)), None)
            }
            (Stage::Serving, Some((id, since))) if since.elapsed() >= MIXTURE_MAX => {
                (Some(stranded(&self.protocol.names.one(id), target)), None)
            }
            (Stage::Serving, None) if self.stays_etcd() => return,
            (Stage::Serving, None) if self.obstacle.is_some() => (self.obstacle.clone(), None),
            (Stage::Serving, None) => (None, self.protocol.logged_wait(now)),
            _ => return,
        };
        let is_same = |logged: &Reason| match (&logged.1, &reason.1) {
            (Some(Wait::Delay(one)), Some(Wait::Delay(other))) => one.abs_diff(*other) < SETTLING,
            _ => *logged == reason,
        };
        let is_starting = reason.1 == Some(Wait::Members) && self.child_started.elapsed() < SETTLING;
        if is_starting
            || self.logged.as_ref().is_some_and(|(logged, at)| is_same(logged) && at.elapsed() < REMINDER)
        {
            return;
        }
        let change = names::change(target);
        match &reason {
            (Some(reason), _) => held_back(target, reason),
            (None, Some(Wait::Delay(due))) => {
                let in_seconds = due.saturating_sub(now).as_secs();
                let doubt = match self.protocol.may_begin_early() {
                    true => ", or earlier if a member that has not told its delay has a shorter one",
                    false => "",
                };
                tracing::warn!(
                    in_seconds,
                    "all members are ready, and the {change} begins after the delay{doubt}"
                );
            }
            (None, Some(wait @ Wait::Restart)) => held_back(target, &self.describe(wait)),
            (None, Some(wait)) => tracing::warn!(reason = self.describe(wait), "the {change} waits"),
            (None, None) => {}
        }
        self.logged = Some((reason, Instant::now()));
    }

    fn describe(&self, wait: &Wait) -> String {
        let names = &self.protocol.names;
        let text = match wait {
            Wait::Members => {
                "all members must be voters that have started, and one must list them".to_owned()
            }
            Wait::Ready(ids) => format!(
                "these members are not known to be ready: {}. Start them with the same binary, ETCD_TAKEOVER_FROM and \
                 {}. If they have those, read their logs and restart them",
                names.list(ids.iter().copied()),
                self.setup.wanted_variable()
            ),
            Wait::Answers(ids) => {
                format!(
                    "these members do not answer: {}. Start or remove them",
                    names.list(ids.iter().copied())
                )
            }
            Wait::Restart if self.failure.is_empty() => {
                "an attempt has failed. Restart one member".to_owned()
            }
            Wait::Restart => {
                format!("an attempt has failed: {}. Remove the cause, and restart one member", self.failure)
            }
            Wait::Delay(_) => "the delay has not ended".to_owned(),
        };
        if self.setup.target == Store::Etcd {
            format!("{text}. If that is impossible, {BY_HAND}")
        } else {
            text
        }
    }
}

pub(super) fn held_back(target: Store, reason: &str) {
    tracing::warn!(reason, "the {} {HELD_BACK}", names::change(target));
}

fn undecided(missing: &str, target: Store) -> String {
    let old = if target == Store::Etcd { Store::EtcdRs } else { Store::Etcd };
    format!(
        "this member waits for the votes of these members: {missing}. Start them. If they are lost, restart this member with \
         ETCD_TAKEOVER_TO={old}"
    )
}

fn stranded(member: &str, target: Store) -> String {
    format!(
        "member {member} runs {target}. If both still run different programs in a minute, ask each for a linearizable read. \
         Keep the members that answer it. Remove the others from that cluster, move their data directories aside, and add \
         them again"
    )
}
