//! The work of the leader of a standby: it proposes the changes of the source, and keeps the source free of obsolete
//! fences.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ::state::Command;
use ::state::standby::{Fence, FenceKind, Phase};
use api::etcdserverpb::AlarmType;
use api::internal::standby_command::Step;
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use api::{MemberId, status};
use changes::{Discontinuity, Follower, Position, Record, Revision, Source, Update, UsersVersion};
use futures_util::FutureExt as _;
use mvcc::ChangeKind;
use prost::Message as _;

use super::link::SourceMember;
use super::{RETRY, Standby, cause, dialer, within};
use crate::grpc::{Failure, blocking};

/// An entry takes further revisions until it has this size.
const ENTRY_BYTES: usize = 512 * 1024;
/// A larger revision, such as the delete of millions of keys, would not fit into a message between members.
const REVISION_BYTES_MAX: usize = 128 << 20;
/// The number of its own last revisions that a new leader compares with those of the source.
const COMPARED_REVISIONS: i64 = 16;
/// The users are compared once in this many ticks, because `AuthStatus` is an entry in etcd's log.
const USERS_TICKS: u32 = 5;
/// The interval at which the data is compared. Each side then reads its whole history.
const COMPARISON_SECONDS: usize = 3600;

impl Standby {
    /// Does the leader's work in each term that this member leads, until the log stops.
    pub(super) async fn lead(&self, generation: u64) {
        let (mut leadership, mut applied) = (self.node.leadership(), self.node.applied());
        while let Ok(term) = leadership.wait_for(|now| now.is_leader).await.map(|now| now.term) {
            let work = async {
                // Then this member has all revisions that its predecessors have committed.
                drop(applied.wait_for(|_| self.member.applied.term() == term).await);
                let follow = |member| self.follow(member, term).map(|Err(failure)| Err(failure));
                tokio::join!(
                    self.repeat(generation, RETRY, follow),
                    self.repeat(generation, self.tick, |member| self.watch_fences(member)),
                    self.repeat(generation, USERS_TICKS * self.tick, |member| self.check_copy(member)),
                )
            };
            tokio::select! {
                biased;
                () = leadership.wait_for(|now| !now.is_leader || now.term != term).map(drop) => {}
                _ = work => {}
            }
        }
    }

    /// Repeats some work with the current member of the source.
    async fn repeat<F>(&self, generation: u64, pause: Duration, work: impl Fn(Arc<SourceMember>) -> F)
    where
        F: Future<Output = Result<(), Failure>>,
    {
        loop {
            let member = self.link.member(generation).await;
            tokio::select! {
                biased;
                () = self.link.loses(&member) => continue,
                result = Box::pin(work(Arc::clone(&member))) => {
                    result.unwrap_or_else(|failure| self.link.report(format!("{}: {}", member.url, cause(&failure))));
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Proposes the records of the source until something fails. The next attempt begins at this member's revision.
    async fn follow(&self, member: Arc<SourceMember>, term: u64) -> Result<Infallible, Failure> {
        self.record_where(|record| record.stopped.is_empty()).await;
        // An observation of an earlier leader must not replace a later one.
        let propose = |step| {
            let command = Command::standby(member.generation, step).own("standby").in_term(term);
            self.member.proposals.propose(command)
        };
        let (reader, cluster) = (self.member.reader.clone(), member.source.cluster());
        let position = blocking(self.member.host, move || position(&reader, cluster)).await??;
        let error = match Follower::resume(member.source.client(), &member.url, position, self.tick).await {
            Ok(mut follower) => loop {
                let (steps, error) = next_steps(&mut follower).await;
                for step in steps {
                    propose(step).await?;
                }
                if let Some(error) = error {
                    break error;
                }
            },
            Err(error) => error,
        };
        // Another URL may lead to the right cluster.
        if let changes::Error::Discontinued(reason) = &error
            && !matches!(reason, Discontinuity::OtherCluster(_))
        {
            propose(Step::Stop(reason.to_string())).await?;
        }
        Err(error.into())
    }

    /// A request to raise a fence may reach the source at any time after its attempt was aborted.
    async fn watch_fences(&self, member: Arc<SourceMember>) -> Result<(), Failure> {
        if self.record().fences > 0 && !self.fences_of(&member.source).await?.is_empty() {
            self.disarm(&member).await?;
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
        for fence in alarms.iter().filter_map(Fence::of).filter(|fence| fence.is_obsolete(&record)) {
            // The source has not seen the renewals that this cluster served since its snapshot.
            if fence.kind == FenceKind::Handover
                && let Err(failure) = self.renew_all(&member.source).await
            {
                tracing::warn!(error = cause(&failure), "cannot renew the leases at the source");
            }
            within(self.request_timeout, client.disarm(MemberId::new(fence.id()), AlarmType::Corrupt))
                .await?;
            tracing::info!(fence = format!("{:x}", fence.id()), "disarmed a fence at the source");
        }
        Ok(())
    }

    /// Copies the users if they have changed, and compares the data if that is due.
    async fn check_copy(&self, member: Arc<SourceMember>) -> Result<(), Failure> {
        let record =
            self.record_where(|record| record.phase() == Phase::Following && record.stopped.is_empty()).await;
        let interval = self.member.host.limit("standby comparison seconds", COMPARISON_SECONDS) as u64;
        let is_due = record.comparison.is_none_or(|last| last.time.abs_diff(self.unix_seconds()) >= interval);
        if self.has_users_of(&member.source).await?.map_or(is_due && record.comparison.is_some(), |has| !has)
        {
            self.copy_users(&member).await?;
        }
        if is_due {
            self.verify(&member).await?;
        }
        Ok(())
    }

    /// Whether the users and roles are those of the source; `None` for etcd 3.4, which does not tell.
    pub(super) async fn has_users_of(&self, source: &Source) -> Result<Option<bool>, Failure> {
        let found = source.users().await?;
        let rules = self.member.users.rules();
        Ok(found.map(|found| found == UsersVersion { revision: rules.revision(), enabled: rules.enabled() }))
    }

    /// Replaces the users and roles. Only a snapshot has the hashes of the passwords.
    pub(super) async fn copy_users(&self, member: &SourceMember) -> Result<(), Failure> {
        let snapshot = dialer::snapshot(&member.source, self.member.host, &self.member.data_dir).await?;
        let users = blocking(self.member.host, move || ::migrate::standby::users(snapshot.file)).await?;
        let users = users.map_err(|error| Failure::unknown(error.to_string()))?;
        self.propose(member.generation, Step::Users(users)).await?;
        Ok(())
    }
}

/// Waits for records, and takes all that have arrived. Also returns the error that has ended the follower.
async fn next_steps(follower: &mut Follower) -> (Vec<Step>, Option<changes::Error>) {
    let (mut steps, mut revisions) = (Vec::new(), Vec::new());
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
        let record = Record::Revision(Revision::new(revision, events.collect::<Result<_, Failure>>()?));
        assert!(position.advance(&record), "the revisions are consecutive");
    }
    Ok(position)
}
