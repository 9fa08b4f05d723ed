//! The connection of this member to its source, and the rounds that read the source's revision.
//!
//! One task owns the connection, so no client can hold it up. The task moves to the next URL when a round fails. As with
//! the read index, one round serves all reads that began before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::Method;
use api::etcdserverpb::{AlarmMember, RangeRequest, RangeResponse};
use api::internal::StandbyRecord;
use api::status;
use changes::Source;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, watch};

use super::{RETRY, SourceDialer, cause, within};
use crate::clock::Clock;
use crate::grpc::Failure;

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a refusal, such as for a wrong password, whose check is expensive for the source.
pub(super) const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// A member of the source that has responded.
#[derive(Debug)]
pub(super) struct SourceMember {
    pub(super) source: Source,
    pub(super) url: String,
    /// The generation of the record that names this source.
    pub(super) generation: u64,
}

/// The result of the last round that has succeeded.
#[derive(Clone, Copy, Debug, Default)]
struct SourceRound {
    number: u64,
    generation: u64,
    revision: i64,
}

/// What an operator is told.
#[derive(Debug, Default)]
struct LinkHealth {
    /// The last failure, until a round succeeds.
    problem: Option<String>,
    warned: Option<Duration>,
    /// The duration of the last measurement, and the start of the current one.
    lag: Duration,
    measuring: Option<Duration>,
}

pub(super) struct Link {
    pub(super) dialer: SourceDialer,
    clock: Clock,
    /// The time after which a member of the source counts as silent.
    pub(super) patience: Duration,
    member: watch::Sender<Option<Arc<SourceMember>>>,
    /// The number of rounds that have begun.
    begun: AtomicU64,
    wanted: Notify,
    round: watch::Sender<SourceRound>,
    /// Whether another standby has fenced the source.
    pub(super) is_superseded: AtomicBool,
    /// The alarms of the source, except fences.
    pub(super) alarms: watch::Sender<Vec<AlarmMember>>,
    /// The source's refusal of the credentials, until it accepts them.
    pub(super) refusal: watch::Sender<Option<Failure>>,
    /// Held only briefly.
    health: Mutex<LinkHealth>,
}

impl Link {
    pub(super) fn new(dialer: SourceDialer, clock: Clock, patience: Duration) -> Self {
        let (member, round, alarms, refusal, health) = Default::default();
        Self {
            dialer,
            clock,
            patience,
            member,
            begun: AtomicU64::new(0),
            wanted: Notify::new(),
            round,
            is_superseded: AtomicBool::new(false),
            alarms,
            refusal,
            health,
        }
    }

    /// Forgets the source of a generation that has ended.
    pub(super) fn reset(&self) {
        self.member.send_replace(None);
        self.round.send_replace(SourceRound::default());
        self.is_superseded.store(false, Ordering::SeqCst);
        self.alarms.send_replace(Vec::new());
        self.refusal.send_replace(None);
        *self.health.lock() = LinkHealth::default();
    }

    /// Keeps a connection to the source of this record, beginning with the URL number `first`. Returns only if the
    /// source has gone back behind this member, with the source's revision.
    pub(super) async fn run(&self, record: &StandbyRecord, reader: &mvcc::Reader, first: usize) -> i64 {
        for url in record.source.iter().flat_map(|source| &source.urls).cycle().skip(first) {
            let result = self.serve(record, reader, url).await;
            self.member.send_replace(None);
            let failure = match result {
                Ok(revision) => return revision,
                Err(failure) => failure,
            };
            self.report(format!("{url}: {}", cause(&failure)));
            let pause = if is_refusal(&failure) {
                self.refusal.send_replace(Some(explained(failure)));
                REFUSED_PAUSE
            } else {
                RETRY
            };
            tokio::time::sleep(pause).await;
        }
        std::future::pending().await
    }

    /// Runs rounds at one member until one fails, or finds a revision that this member has passed.
    async fn serve(&self, record: &StandbyRecord, reader: &mvcc::Reader, url: &str) -> Result<i64, Failure> {
        let generation = record.generation;
        let source = self.dialer.connect(url).await?;
        let cluster_id = record.source.as_ref().map_or(0, |source| source.cluster_id);
        check_cluster(source.cluster(), cluster_id)?;
        self.refusal.send_replace(None);
        let member = Arc::new(SourceMember { source, url: url.to_owned(), generation });
        let publish = || self.member.send_if_modified(|now| now.replace(Arc::clone(&member)).is_none());
        // Unlike `Source::revision`, this read fails at an etcd-rs after the promotion of another standby.
        let request =
            RangeRequest { key: "\0".into(), keys_only: true, ..RangeRequest::default() }.encode_to_vec();
        loop {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let own = reader.revision();
            let read = member.source.client().call_encoded(Method::Range.path(), request.clone().into());
            let response = within(self.patience, read).await;
            let response = match response.and_then(|response| self.check_fences().map(|()| response)) {
                // The promotion of this standby needs the connection.
                Err(failure) if failure == status::FENCED.into() => {
                    self.health.lock().problem = Some(format!("{url}: {}", cause(&failure)));
                    publish();
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                response => RangeResponse::decode(response?).map_err(|error| Failure::undecodable(&error))?,
            };
            let header = response.header.unwrap_or_default();
            check_cluster(header.cluster_id, cluster_id)?;
            if header.revision < own {
                return Ok(header.revision);
            }
            self.health.lock().problem = None;
            publish();
            self.round.send_replace(SourceRound { number, generation, revision: header.revision });
            self.wanted.notified().await;
        }
    }

    /// Fails if another standby has fenced the source. An etcd would serve its old data.
    pub(super) fn check_fences(&self) -> Result<(), Failure> {
        if self.is_superseded.load(Ordering::SeqCst) { Err(status::FENCED.into()) } else { Ok(()) }
    }

    /// Records a failure of the work with the source, and logs some of them.
    pub(super) fn report(&self, problem: String) {
        let now = self.clock.now();
        let mut health = self.health.lock();
        if health.warned.is_none_or(|warned| now >= warned + WARNING_INTERVAL) {
            health.warned = Some(now);
            tracing::warn!(error = problem, "a call to the source of the standby failed");
        }
        health.problem = Some(problem);
    }

    /// Why the source cannot be used, as far as that is known.
    pub(super) fn problem(&self) -> Option<String> {
        self.health.lock().problem.clone()
    }

    /// Waits for a member of the source of this generation.
    pub(super) async fn member(&self, generation: u64) -> Arc<SourceMember> {
        let mut members = self.member.subscribe();
        let found =
            members.wait_for(|now| now.as_ref().is_some_and(|member| member.generation == generation));
        found.await.ok().and_then(|member| member.clone()).expect("the link has the sender")
    }

    /// The member of the source, if one responds.
    pub(super) fn current(&self) -> Option<Arc<SourceMember>> {
        self.member.borrow().clone()
    }

    /// Waits until the source refuses the credentials.
    pub(super) async fn refused(&self) -> Failure {
        let mut refusals = self.refusal.subscribe();
        refusals
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|refusal| refusal.clone())
            .expect("the link has the sender")
    }

    /// Waits until the link has given up this member.
    pub(super) async fn loses(&self, member: &Arc<SourceMember>) {
        let mut members = self.member.subscribe();
        drop(members.wait_for(|now| !now.as_ref().is_some_and(|now| Arc::ptr_eq(now, member))).await);
    }

    /// Starts a round, because a call has failed.
    pub(super) fn doubt(&self) {
        self.wanted.notify_one();
    }

    /// Waits for a revision that the source of this generation has had since the call began.
    pub(super) async fn revision(&self, generation: u64) -> i64 {
        let next = self.begun.load(Ordering::SeqCst) + 1;
        let mut rounds = self.round.subscribe();
        self.wanted.notify_one();
        let found = rounds.wait_for(|round| round.number >= next && round.generation == generation);
        found.await.expect("the link has the sender").revision
    }

    /// Takes the duration of `work` as the lag.
    pub(super) async fn measure<T>(&self, work: impl Future<Output = T>) -> T {
        let began = self.clock.now();
        self.health.lock().measuring = Some(began);
        let result = work.await;
        let mut health = self.health.lock();
        health.lag = self.clock.now().saturating_sub(began);
        health.measuring = None;
        result
    }

    /// The revision of the last round, and the lag.
    pub(super) fn lag(&self) -> (i64, Duration) {
        // The tuple holds both locks at once, so the revision and the lag are from one moment.
        let (revision, health) = (self.round.borrow().revision, self.health.lock());
        let waited = health.measuring.map_or(Duration::ZERO, |began| self.clock.now().saturating_sub(began));
        (revision, health.lag.max(waited))
    }
}

/// Fails unless a response is from the source.
pub(super) fn check_cluster(found: u64, expected: u64) -> Result<(), Failure> {
    if found == expected {
        return Ok(());
    }
    Err(Failure::unavailable(format!(
        "etcd-rs: cluster {found:x} responds instead of the source, {expected:x}"
    )))
}

/// Whether the source has refused the standby's own user.
pub(super) fn is_refusal(failure: &Failure) -> bool {
    [status::AUTH_FAILED, status::AUTH_NO_PASSWORD_USER, status::USER_EMPTY, status::PERMISSION_DENIED]
        .iter()
        .any(|refusal| failure.text == refusal.text())
}

/// Rewords a refusal, which a client would take for one of its own user.
pub(super) fn explained(failure: Failure) -> Failure {
    if !is_refusal(&failure) {
        return failure;
    }
    Failure::unavailable(format!(
        "{} ({}); check --standby-user, --standby-password and --standby-cert",
        status::SOURCE_REFUSES_STANDBY,
        failure.text.trim_start_matches("etcdserver: ")
    ))
}
