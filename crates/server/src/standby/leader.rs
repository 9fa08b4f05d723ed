//! The work of the leader of a standby: it proposes the changes of the source, and keeps the source free of obsolete
//! fences.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::AlarmType;
use api::internal::StandbyRecord;
use api::internal::standby_command::Step;
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use api::{MemberId, status};
use changes::{Discontinuity, Follower, Position, Record, Revision, Update};
use futures_util::FutureExt as _;
use mvcc::ChangeKind;
use prost::Message as _;
use state::Command;
use state::standby::{Fence, FenceKind, Phase, SourceNotes};
use tokio::time::Instant;

use super::link::SourceMember;
use super::users::USERS_TICKS;
use super::{RETRY, Standby, cause, within};
use crate::grpc::{Failure, blocking};

/// An entry takes further revisions until it has this size.
const ENTRY_BYTES: usize = 512 * 1024;
/// A larger revision, such as the delete of millions of keys, would not fit into a message between members.
pub(super) const REVISION_BYTES_MAX: usize = 128 << 20;
/// The number of its own last revisions that a new leader compares with the source's revisions.
const COMPARED_REVISIONS: i64 = 16;
/// The interval at which the data is compared.
const COMPARISON_SECONDS: usize = 3600;
/// The longest pause after work that reads all data of the source has failed.
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// A pause is also at most this many times as long as the failed work, or as a tick. So work that fails at once, as for
/// lack of space, is repeated soon after the repair.
const BACKOFF_FACTOR: u32 = 20;

impl Standby {
    /// Does the leader's work in each term that this member leads, until the log stops.
    pub(super) async fn lead(&self, generation: u64) {
        let mut leadership = self.node.leadership();
        let mut applied = self.node.applied();
        while let Ok(term) = leadership.wait_for(|now| now.is_leader).await.map(|now| now.term) {
            let work = async {
                // Once it has applied an entry of its own term, this member has all revisions that its predecessors
                // have committed.
                drop(applied.wait_for(|_| self.member.applied.term() == term).await);
                tokio::join!(
                    self.repeat(generation, RETRY, |member| self.follow_or_bridge(member, term)),
                    self.repeat(generation, self.tick, |member| self.watch_fences(member)),
                    self.repeat(generation, USERS_TICKS * self.tick, |member| self.check_users(member)),
                    self.repeat(generation, USERS_TICKS * self.tick, |member| self.check_data(member)),
                )
            };
            tokio::select! {
                biased;
                () = leadership.wait_for(|now| !now.is_leader || now.term != term).map(drop) => {}
                _ = work => {}
            }
            self.gap_problem.send_replace(None);
        }
    }

    /// Repeats some work with the current member of the source. Each failure doubles the pause.
    async fn repeat<F>(&self, generation: u64, shortest: Duration, work: impl Fn(Arc<SourceMember>) -> F)
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let mut pause = shortest;
        loop {
            let member = self.link.member(generation).await;
            let began = Instant::now();
            let result = tokio::select! {
                biased;
                result = Box::pin(work(Arc::clone(&member))) => result,
                failure = self.falls_silent(&member) => Err(failure),
            };
            let longest = (BACKOFF_FACTOR * began.elapsed().max(self.tick)).min(BACKOFF_MAX);
            pause = if result.is_ok() { shortest } else { (2 * pause).max(self.tick).min(longest) };
            result.unwrap_or_else(|failure| self.report(&member, &failure));
            tokio::time::sleep(pause).await;
        }
    }

    fn report(&self, member: &SourceMember, failure: &Failure) {
        self.link.report(format!("{}: {}", member.url, cause(failure)));
    }

    /// Waits until a member of the source stops responding. The link also drops a slow member, but restarting the work
    /// each time would keep the source slow.
    async fn falls_silent(&self, member: &Arc<SourceMember>) -> Failure {
        self.link.loses(member).await;
        loop {
            if let Err(failure) = within(self.request_timeout, member.source.client().status()).await {
                return failure;
            }
            tokio::time::sleep(self.tick).await;
        }
    }

    /// Runs cheap and urgent work while the link has this member. A failure is only reported, and so causes no backoff.
    async fn urgently(
        &self,
        member: &Arc<SourceMember>,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> bool {
        tokio::select! {
            biased;
            () = self.link.loses(member) => false,
            result = work => result.inspect_err(|failure| self.report(member, failure)).is_ok(),
        }
    }

    async fn follow_or_bridge(&self, member: Arc<SourceMember>, term: u64) -> Result<(), Failure> {
        if self.urgently(&member, self.follow(&member, term)).await {
            let bridged = self.bridge_gap(&member).await;
            self.gap_problem.send_replace(bridged.as_ref().err().map(|failure| cause(failure).to_owned()));
            bridged?;
        }
        Ok(())
    }

    /// Proposes the records of the source from this member's revision on, until the next one is compacted.
    async fn follow(&self, member: &SourceMember, term: u64) -> Result<(), Failure> {
        self.record_where(|record| record.stopped.is_empty()).await;
        // An observation of an earlier leader must not replace a later one.
        let propose = |step| {
            let command = Command::standby(member.generation, step).own("standby").in_term(term);
            self.member.proposals.propose(command)
        };
        let reader = self.member.reader.clone();
        let cluster = member.source.cluster();
        let position = blocking(self.member.host, move || position(&reader, cluster)).await??;
        let (life, is_same) = self.life_of(&member.source, member.generation).await?;
        let mut notes =
            (!life.is_empty()).then(|| SourceNotes { life: Some(life), ..SourceNotes::default() });
        let error = match Follower::resume(member.source.client(), &member.url, position, self.tick).await {
            Ok(mut follower) => {
                // A restore may have lost nothing. The follower alone cannot tell that at the compacted revision.
                if is_same == Some(false) {
                    self.verify(member).await?;
                }
                loop {
                    let (steps, error) = next_steps(&mut follower).await;
                    // The follower has compared the histories before its first record.
                    for step in notes
                        .take_if(|_| !steps.is_empty())
                        .map(SourceNotes::into_step)
                        .into_iter()
                        .chain(steps)
                    {
                        propose(step).await?;
                    }
                    if let Some(error) = error {
                        break error;
                    }
                }
            }
            Err(error) => error,
        };
        match &error {
            changes::Error::Discontinued(Discontinuity::Compacted(_)) => return Ok(()),
            // Another URL may lead to the right cluster.
            changes::Error::Discontinued(reason) if !matches!(reason, Discontinuity::OtherCluster(_)) => {
                propose(Step::Stop(reason.to_string())).await?;
            }
            _ => {}
        }
        Err(error.into())
    }

    /// A request to raise a fence may reach the source at any time after its attempt was aborted.
    async fn watch_fences(&self, member: Arc<SourceMember>) -> Result<(), Failure> {
        let disarmed = async {
            if !self.fences_of(&member.source).await?.is_empty() {
                self.disarm(&member).await?;
            }
            Ok(())
        };
        if self.record().fences > 0 {
            self.urgently(&member, disarmed).await;
        }
        Ok(())
    }

    /// Disarms the obsolete fences of this cluster at the source.
    pub(super) async fn disarm(&self, member: &SourceMember) -> Result<(), Failure> {
        let client = member.source.client();
        let alarms = within(self.request_timeout, client.alarms()).await?.alarms;
        let record = self.record();
        if record.generation != member.generation {
            return Err(status::STANDBY_ROLE_CHANGED.into());
        }
        let mut fences: Vec<_> = alarms.iter().filter_map(Fence::of).collect();
        fences.retain(|fence| fence.is_obsolete(&record));
        // The source has not seen the renewals that this cluster has served. It stays fenced until it has made up for them.
        if fences.iter().any(|fence| fence.kind == FenceKind::Handover) {
            let leader =
                self.leader_of(&member.source, &record.source.clone().unwrap_or_default().urls).await;
            tokio::select! {
                biased;
                never = self.keep_leases(&leader) => match never {},
                renewed = self.renew_all(&leader) => renewed?,
            };
        }
        for fence in fences {
            within(self.request_timeout, client.force_disarm(MemberId::new(fence.id()), AlarmType::Corrupt))
                .await?;
            tracing::info!(fence = format!("{:x}", fence.id()), "disarmed a fence at the source");
        }
        Ok(())
    }

    async fn following(&self) -> Arc<StandbyRecord> {
        self.record_where(|record| record.phase() == Phase::Following && record.stopped.is_empty()).await
    }

    /// Copies the users if they have changed.
    async fn check_users(&self, member: Arc<SourceMember>) -> Result<(), Failure> {
        self.following().await;
        tokio::select! {
            biased;
            () = self.link.loses(&member) => return Ok(()),
            () = self.lacks_users() => {}
        }
        // The link reports a source that does not respond, which is no reason for a backoff.
        if self.has_users_at(&member).await == Ok(Some(false)) {
            self.copy_users(&member).await?;
        }
        Ok(())
    }

    /// Compares the data if that is due, and then also copies the users of a source that does not show their changes.
    async fn check_data(&self, member: Arc<SourceMember>) -> Result<(), Failure> {
        let last = self.following().await.comparison;
        let interval = self.member.host.limit("standby comparison seconds", COMPARISON_SECONDS) as u64;
        if last.is_some_and(|last| last.time.abs_diff(self.unix_seconds()) < interval) {
            return Ok(());
        }
        if last.is_some() && self.has_users_at(&member).await?.is_none() {
            self.copy_users(&member).await?;
        }
        self.verify(&member).await
    }
}

/// Waits for records, and takes all that have arrived. Also returns the error that has ended the follower.
async fn next_steps(follower: &mut Follower) -> (Vec<Step>, Option<changes::Error>) {
    let mut steps = Vec::new();
    let mut revisions = Vec::new();
    let end_entry = |steps: &mut Vec<Step>, revisions: &mut Vec<u8>| {
        steps.extend((!revisions.is_empty()).then(|| Step::Revisions(std::mem::take(revisions).into())));
    };
    let mut next = Some(follower.next().await);
    while let Some(Ok(Update::Records(records))) = next.take_if(|next| next.is_ok()) {
        for record in records {
            match record {
                Record::Observation(observation) if observation.is_idle() => {}
                Record::Observation(observation) => {
                    end_entry(&mut steps, &mut revisions);
                    steps.push(Step::Observation(observation.encode_to_vec().into()));
                }
                revision => {
                    let before = revisions.len();
                    revision.write(&mut revisions);
                    if revisions.len() - before > REVISION_BYTES_MAX {
                        revisions.truncate(before);
                        end_entry(&mut steps, &mut revisions);
                        let limit = REVISION_BYTES_MAX >> 20;
                        steps
                            .push(Step::Stop(format!("a revision of the source is larger than {limit} MiB")));
                        return (steps, None);
                    }
                }
            }
            if revisions.len() >= ENTRY_BYTES {
                end_entry(&mut steps, &mut revisions);
            }
        }
        if steps.is_empty() {
            next = follower.next().now_or_never();
        }
    }
    end_entry(&mut steps, &mut revisions);
    (steps, next.and_then(Result::err))
}

/// The position of this member in the history of the source, with its last revisions.
fn position(reader: &mvcc::Reader, cluster: u64) -> Result<Position, Failure> {
    let last = reader.revision();
    let before = (last - COMPARED_REVISIONS).max(reader.compact_revision()).clamp(1, last);
    let mut position = Position::new(cluster, before, 0);
    for revision in before + 1..=last {
        let changes = reader.changes(revision, 1, usize::MAX)?.into_iter().filter(|one| one.main == revision);
        let events = changes.flat_map(|one| one.changes).map(|change| {
            let kind = if change.kind == ChangeKind::Put { EventType::Put } else { EventType::Delete };
            let kv = KeyValue::decode(change.kv).map_err(|error| Failure::internal(error.to_string()))?;
            Ok(Event { r#type: kind.into(), kv: Some(kv), prev_kv: None })
        });
        let events: Vec<_> = events.collect::<Result<_, Failure>>()?;
        if events.is_empty() {
            // The source was restored by prefix. Its watch skips this revision, so only later ones can be compared.
            position = Position::new(cluster, revision, 0);
        } else {
            let record = Record::Revision(Revision::new(revision, events));
            assert!(position.advance(&record), "the revisions are consecutive");
        }
    }
    Ok(position)
}
