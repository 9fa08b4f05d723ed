//! A standby: a cluster that follows another one, its *source*, and can be promoted to replace it.
//!
//! ```text
//! client ── write ──► any member ── forward ──► source
//!    ▲                    │                        │ watch and polls
//!    └── response, once this member has applied ◄── log ◄── leader
//! ```
//!
//! | file | job |
//! |---|---|
//! | `first_copy` | creates the state of the first member from a snapshot of the source |
//! | `dialer`, `link` | connects to the source, and keeps one member of it that responds |
//! | `forward` | reads, writes and renewals of clients |
//! | `alarms` | shows the alarms of the source, and protects the fences of this cluster |
//! | `leader`, `gap` | proposes the changes of the source, and disarms obsolete fences |
//! | `users` | copies the users, and knows when the copy is too old |
//! | `snapshot_file` | writes snapshots without filling the disk |
//! | `compare` | compares the data |
//! | `renewals` | keeps the leases of a fenced source alive |
//! | `obstacles`, `promote` | promotes the standby |
//! | `guard`, `key_sample` | recognizes the old source, and keeps it fenced |
//! | `handover` | fences this cluster, and makes it a standby again |
//!
//! # Requests to a standby
//!
//! | request | the standby | if the source is unreachable |
//! |---|---|---|
//! | watch, serializable read | serves it locally | stale data; watches that require a leader end |
//! | linearizable read | catches up to the source's revision, then serves it locally | fails |
//! | write, compaction, lease request | checks permissions, then forwards it as its own user | fails |
//! | login | issues a token that is valid only in this cluster | works |
//! | `alarm list`, `alarm disarm` | includes the source's alarms, except fences | local alarms only |
//! | defragmentation | does not forward it | works |
//! | change of a user, role or quota | rejects it | fails |
//!
//! For a user other than root, the check of a write's permissions costs another round trip to the source. The check
//! misses a key that is concurrently attached to the write's lease.
//!
//! # Why only one cluster takes writes
//!
//! The [role](state::standby) is replicated state. A standby becomes primary only by the step `promote` of an attempt
//! whose fence the source has acknowledged. A fence is disarmed only after its attempt was aborted, or after the cluster
//! has become a standby again, and the log decides between `promote` and `abort`. Each attempt has its own fence, so a
//! late request to disarm cannot hit a later attempt. Of two standbys of one source, at least one finds the fence of the
//! other, and gives up. Timers only decide when an attempt is aborted, so pauses and late messages cost time alone.

mod alarms;
mod compare;
mod dialer;
pub(crate) mod first_copy;
mod forward;
mod gap;
mod guard;
mod handover;
mod key_sample;
mod leader;
mod link;
mod obstacles;
mod promote;
mod renewals;
mod snapshot_file;
mod users;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::internal::StandbyRecord;
use api::internal::standby_command::Step;
use api::status::{self, Status};
use config::Config;
use futures_util::{FutureExt as _, future};
use raftlog::Node;
use state::standby::Phase;
use state::{Command, Output};
use tokio::sync::watch;

pub(crate) use self::dialer::SourceDialer;
pub(crate) use self::forward::Forwarded;
use self::link::Link;
use self::users::OldUsers;
use crate::grpc::Failure;
use crate::member::MemberState;
use crate::propose;

/// The pause before a call to the source is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// What a member does for a standby. While the cluster is none, its task waits for a change of the role.
pub(crate) struct Standby {
    member: Arc<MemberState>,
    node: Node,
    link: Link,
    request_timeout: Duration,
    /// The interval of polls: an election timeout.
    tick: Duration,
    /// The number of the last attempt to promote whose command has ended on this member.
    abandoned: watch::Sender<u32>,
    /// What is wrong with the old source.
    breach: watch::Sender<Option<String>>,
    /// Whether this member has long been waiting for the source without any progress.
    is_cut_off: watch::Sender<bool>,
    /// The earliest change of the source's users that this member has seen and may lack.
    old_users: watch::Sender<Option<OldUsers>>,
    /// Why this member, as the leader, has failed to bridge the current gap.
    gap_problem: watch::Sender<Option<String>>,
}

/// The result of a command that changes the role.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoleChange {
    /// False if the cluster had the role already.
    pub(crate) is_new: bool,
    pub(crate) revision: i64,
}

impl Standby {
    pub(crate) fn new(config: &Config, member: Arc<MemberState>, node: Node, dialer: SourceDialer) -> Self {
        let link = Link::new(dialer, member.clock, 2 * config.election_timeout);
        let request_timeout = config.request_timeout();
        let tick = config.election_timeout;
        let (abandoned, breach, is_cut_off, old_users, gap_problem) = Default::default();
        Self {
            member,
            node,
            link,
            request_timeout,
            tick,
            abandoned,
            breach,
            is_cut_off,
            old_users,
            gap_problem,
        }
    }

    /// Runs until the member stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut has_followed = false;
        loop {
            let record = self.record_where(|record| record.generation > 0).await;
            // Members spread their writes over the members of the source.
            let first = usize::try_from(self.member.member_id.get() % 255).unwrap_or(0);
            let work = async {
                if record.phase() == Phase::Primary {
                    return self.guard(&record, has_followed).await;
                }
                has_followed = true;
                tokio::join!(
                    self.keep_link(&record, first),
                    self.watch_alarms(&record),
                    self.watch_users(record.generation),
                    self.measure_lag(record.generation),
                    self.abort_stalled_attempts(),
                    self.lead(record.generation),
                );
            };
            // The guard may end long before the role changes.
            let work = Box::pin(work.then(|()| future::pending::<()>()));
            tokio::select! {
                biased;
                _ = self.record_where(|now| now.generation != record.generation) => self.link.reset(),
                () = work => {}
            }
            self.breach.send_replace(None);
            self.old_users.send_replace(None);
            self.gap_problem.send_replace(None);
            self.set_cut_off(false);
        }
    }

    /// Keeps the link, and stops the standby if the source was restored to an earlier state.
    async fn keep_link(&self, record: &StandbyRecord, first: usize) {
        let revision = self.link.run(record, &self.member.reader, first).await;
        while self.record().stopped.is_empty() {
            let reason = format!("the source has gone back to revision {revision}");
            drop(self.propose(record.generation, Step::Stop(reason)).await);
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Waits for a revision of the source once a tick. That also shows the link whether its connection works.
    async fn measure_lag(&self, generation: u64) {
        loop {
            let mut measured =
                pin!(self.link.measure(async { self.reach(self.link.revision(generation).await).await }));
            loop {
                let before = self.member.reader.revision();
                match tokio::time::timeout(self.request_timeout, &mut measured).await {
                    Ok(Ok(())) => break self.set_cut_off(false),
                    Ok(Err(_)) => return,
                    Err(_) => self.set_cut_off(self.member.reader.revision() == before),
                }
            }
            tokio::time::sleep(self.tick).await;
        }
    }

    fn set_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.send_if_modified(|now| std::mem::replace(now, is_cut_off) != is_cut_off);
    }

    /// Waits until this member gets no more changes from its source. It is then like a member without a leader.
    pub(crate) fn cut_off(&self) -> impl Future<Output = ()> + use<> {
        let mut is_cut_off = self.is_cut_off.subscribe();
        async move { drop(is_cut_off.wait_for(|is_cut_off| *is_cut_off).await) }
    }

    /// The last revision that this member has seen at the source, and how long the member needs to reach one.
    pub(crate) fn lag(&self) -> (i64, Duration) {
        self.link.lag()
    }

    /// What an operator should know, although it would not stop a promotion.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let kept = self.member.standby.notes(self.record().generation).kept;
        kept.into_iter().chain(self.users_warning()).collect()
    }

    fn record(&self) -> Arc<StandbyRecord> {
        self.member.standby.record()
    }

    /// Waits until the record has a property.
    async fn record_where(&self, has_it: impl Fn(&StandbyRecord) -> bool) -> Arc<StandbyRecord> {
        let mut changes = self.member.signals.standby.subscribe();
        loop {
            let record = self.record();
            if has_it(&record) {
                return record;
            }
            changes.changed().await.expect("the member has the sender");
        }
    }

    /// Waits until no attempt to promote is in progress.
    pub(crate) async fn settled(&self) -> Arc<StandbyRecord> {
        self.record_where(|record| record.phase() != Phase::Promoting).await
    }

    /// Waits until this member has a revision.
    async fn reach(&self, revision: i64) -> Result<(), Failure> {
        let mut applied = self.node.applied();
        let reached = applied.wait_for(|_| self.member.reader.revision() >= revision).await.is_ok();
        if reached { Ok(()) } else { Err(status::STOPPED.into()) }
    }

    /// Waits until this member knows each change of the role that was committed before.
    async fn learn_role(&self) -> Result<Arc<StandbyRecord>, Failure> {
        propose::read::barrier(&self.node, self.request_timeout).await?;
        Ok(self.record())
    }

    async fn propose(&self, generation: u64, step: Step) -> Result<Output, Status> {
        self.member.proposals.propose(Command::standby(generation, step).own("standby")).await
    }
}

/// Limits the time of a call.
async fn within<T, E: Into<Failure>>(
    limit: Duration,
    call: impl IntoFuture<Output = Result<T, E>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(status::TIMEOUT.into()),
    }
}

/// The text of a failure, for use inside another message.
fn cause(failure: &Failure) -> &str {
    failure.text.trim_start_matches("etcd-rs: ")
}
