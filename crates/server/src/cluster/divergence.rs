//! Detects members whose data differs from the majority's data.
//!
//! ```text
//! follower   applies entries ── newest hashes in each heartbeat response ──┐
//! leader     compares them with its own ◄───────────────────────────────────┘
//!            │ on a difference: gets all known hashes from all members, and compares them
//!            ├─ a majority agrees ──► tells the diverged members, which stop and do not start again
//!            └─ no majority for 3 s ─► CORRUPT alarm: writes are rejected until a client disarms it
//! ```
//!
//! These hashes cover the applied entries and their effects, but not values that changed on disk later. As in
//! etcd, flags enable comparisons of the members' HashKV, which reads the whole history: before a restarted
//! member serves clients, periodically, and after compactions. A difference raises the CORRUPT alarm.
//!
//! Only voters form the majority. A learner is compared with them, but never causes an alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType, HashKvRequest, Member};
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{Diverged, Fenced};
use bytes::Bytes;
use config::Config;
use mvcc::KvHash;
use raftlog::Node;
use state::{Command, Hashes};

use crate::cluster::peer_client::PeerClient;
use crate::error::{Error, Result};
use crate::member::MemberState;

/// The pause before the next comparison.
const PAUSE: Duration = Duration::from_millis(500);
/// How long there may be no majority before the alarm is raised.
const NO_MAJORITY_MAX: Duration = Duration::from_secs(3);

/// Compares the hashes in a member's heartbeat response with this member's.
pub(crate) fn check_heartbeat(member: &MemberState, beacon: Bytes) {
    if member.applied.differs(&Hashes::decode(beacon)) {
        member.suspected.notify_one();
    }
}

/// Compares the members.
#[derive(Clone)]
pub(crate) struct Checker {
    pub(crate) member: Arc<MemberState>,
    pub(crate) node: Node,
    pub(crate) peer_client: PeerClient,
}

impl Checker {
    /// Runs all comparisons that are enabled. Only the leader compares.
    pub(crate) async fn run(self, config: Arc<Config>) {
        let periodically = async {
            let interval = config.corrupt_check_time;
            tracing::info!(?interval, "enabled corruption checking");
            loop {
                self.turn(interval).await;
                if let Ok(own) = self.own().await {
                    self.compare(&own).await;
                    tracing::info!("finished peer corruption check");
                }
            }
        };
        let after_compactions = async {
            let mut checked = -1;
            loop {
                self.turn(config.compact_hash_check_time).await;
                self.compare_compactions(&mut checked).await;
            }
        };
        tokio::select! {
            () = self.follow_heartbeats() => {}
            () = periodically, if !config.corrupt_check_time.is_zero() => {}
            () = after_compactions, if config.compact_hash_check => {}
        }
    }

    /// Returns after the next interval at whose end this member is the leader.
    async fn turn(&self, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            if self.node.leadership().borrow().is_leader {
                return;
            }
        }
    }

    /// Compares the rolling hashes of all members after each suspicion.
    async fn follow_heartbeats(&self) {
        let mut no_majority_since = None;
        loop {
            self.member.suspected.notified().await;
            if !self.node.leadership().borrow().is_leader {
                no_majority_since = None;
                continue;
            }
            let members = self.member.members.list();
            let asked = members.iter().map(|peer| async {
                Some((peer.id, Hashes::of(&self.peer_client.status(peer).await?.hashes)))
            });
            let known = futures_util::future::join_all(asked).await.into_iter().flatten().collect();
            match judge(&known, &voters(&members)) {
                Verdict::Same => no_majority_since = None,
                Verdict::Diverged(members) => {
                    no_majority_since = None;
                    for (peer, diverged) in members {
                        self.tell(peer, diverged).await;
                    }
                }
                Verdict::NoMajority => {
                    let now = self.member.clock.now();
                    if now.saturating_sub(*no_majority_since.get_or_insert(now)) >= NO_MAJORITY_MAX {
                        tracing::error!(
                            "members have applied different entries, and no majority has the same"
                        );
                        self.raise_corrupt(0).await;
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Tells a member that it has diverged.
    ///
    /// A failed call raises no alarm: a member refuses calls while it starts or stops, also while it stops because
    /// of an earlier notice, and the alarm would block the writes of the healthy majority. If the member goes on, its
    /// next heartbeat response leads here again.
    async fn tell(&self, member: u64, diverged: Diverged) {
        tracing::error!(
            member_id = format!("{member:x}"),
            index = diverged.index,
            hash = format!("{:016x}", diverged.hash),
            hash_of_the_majority = format!("{:016x}", diverged.majority),
            "a member has diverged"
        );
        // A response without `is_fenced` means that the state of the member was replaced since.
        if let Err(error) = self.peer_client.ask(member, Request::Diverged(diverged)).await {
            tracing::warn!(member_id = format!("{member:x}"), %error, "cannot notify the diverged member");
        }
    }

    /// The hash of this member's keyspace.
    async fn own(&self) -> mvcc::Result<KvHash> {
        let reader = self.member.reader.clone();
        self.member.host.blocking(move || reader.hash_kv(0)).await.unwrap_or(Err(mvcc::Error::Compacted))
    }

    /// The hashes of this member and of `members` at the revision of this member's hash. Those that cannot be
    /// compared are missing.
    async fn all(&self, own: &KvHash, members: Vec<Member>) -> BTreeMap<u64, u32> {
        let own_id = self.member.member_id.get();
        let revision = own.hash_revision;
        let others = members.into_iter().filter(|peer| peer.id != own_id);
        let peer_client = &self.peer_client.for_hash_of(self.member.reader.live_bytes());
        let asked = others.map(|peer| async move {
            match peer_client.ask(peer.id, Request::HashKv(HashKvRequest { revision })).await {
                Ok(Response::HashKv(other)) => ((other.hash_revision, other.compact_revision)
                    == (revision, own.compact_revision))
                    .then_some((peer.id, other.hash)),
                Ok(_) => None,
                Err(error) => {
                    let remote_peer_id = format!("{:x}", peer.id);
                    tracing::warn!(remote_peer_id, %error, "failed hash kv request");
                    None
                }
            }
        });
        let others = futures_util::future::join_all(asked).await.into_iter().flatten();
        others.chain([(own_id, own.hash)]).collect()
    }

    /// Compares the hash of a restarted member with the voters before it serves clients.
    ///
    /// # Errors
    /// Fails if a voter has a different hash.
    pub(crate) async fn check_initially(&self) -> Result<()> {
        let Ok(own) = self.own().await else { return Ok(()) };
        let mut voters = self.member.members.list();
        voters.retain(|voter| !voter.is_learner);
        let local = self.member.member_id;
        let hashes = self.all(&own, voters).await;
        if let Some((id, hash)) = hashes.iter().find(|(_, hash)| **hash != own.hash) {
            tracing::warn!(
                local_member_id = local.to_string(),
                local_member_hash = own.hash,
                remote_peer_id = format!("{id:x}"),
                remote_peer_hash = hash,
                "found different hash values from remote peer"
            );
            return Err(Error::DataDir(format!(
                "checkInitialHashKV failed: {local} found data inconsistency with peers"
            )));
        }
        tracing::info!(
            local_member_id = local.to_string(),
            "initial corruption checking passed; no corruption"
        );
        Ok(())
    }

    /// Compares the newest compaction that was not compared yet and for which all members have a hash.
    async fn compare_compactions(&self, checked: &mut i64) {
        let mut hashes = self.member.reader.compaction_hashes();
        hashes.retain(|own| own.hash_revision > *checked);
        let mut number_of_hashes_checked = 0;
        for own in hashes.into_iter().rev() {
            number_of_hashes_checked += 1;
            if self.compare(&own).await {
                *checked = own.hash_revision;
                break;
            }
        }
        // Scripts wait for this line of etcd.
        tracing::info!(number_of_hashes_checked, "finished compaction hash check");
    }

    /// Compares all members, and raises the alarm for the voters that differ. Returns true if all voters could be
    /// compared, or at least one differs.
    async fn compare(&self, own: &KvHash) -> bool {
        let members = self.member.members.list();
        let voters = voters(&members);
        let ask = async || -> (BTreeMap<u64, u32>, BTreeMap<u64, u32>) {
            self.all(own, members.clone()).await.into_iter().partition(|(id, _)| voters.contains(id))
        };
        let (mut hashes, mut learners) = ask().await;
        if hashes.len() < voters.len() && minority(&hashes, voters.len()).contains(&0) {
            // A voter that has not yet applied the compaction may decide which member differs.
            tokio::time::sleep(NO_MAJORITY_MAX).await;
            let again = ask().await;
            hashes.extend(again.0);
            learners.extend(again.1);
        }
        let corrupt = minority(&hashes, voters.len());
        let revision = own.hash_revision;
        if corrupt.is_empty() && hashes.len() == voters.len() {
            tracing::info!(revision, "successfully checked hash on whole cluster");
        }
        for (id, _) in learners.iter().filter(|(_, hash)| corrupt.is_empty() && **hash != own.hash) {
            let corrupted_member_id = format!("{id:x}");
            tracing::error!(revision, corrupted_member_id, "the hash of a learner differs; replace it");
        }
        for id in &corrupt {
            let corrupted_member_id = format!("{id:x}");
            tracing::error!(revision, corrupted_member_id, "the hash of a member differs");
            self.raise_corrupt(*id).await;
        }
        !corrupt.is_empty() || hashes.len() == voters.len()
    }

    /// Raises the CORRUPT alarm for a member, unless it is already raised.
    async fn raise_corrupt(&self, member_id: u64) {
        let raised = self.member.alarms.list(AlarmType::Corrupt);
        if raised.iter().any(|alarm| alarm.member_id == member_id) {
            return;
        }
        let alarm = i32::from(AlarmType::Corrupt);
        let request = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm };
        // If this fails, the next comparison tries again.
        drop(self.member.proposals.propose(Command::alarm(&request).own("alarm")).await);
    }
}

fn voters(members: &[Member]) -> BTreeSet<u64> {
    members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}

/// The result of comparing the members' hashes.
#[derive(Debug, PartialEq)]
enum Verdict {
    /// There are no differences.
    Same,
    /// These members differ from a majority of all voters.
    Diverged(BTreeMap<u64, Diverged>),
    /// There are differences between voters, but no majority has the same hash.
    NoMajority,
}

/// Compares each member with the majority, at the newest index at which there is a majority and the member
/// has a hash.
fn judge(known: &BTreeMap<u64, Hashes>, voters: &BTreeSet<u64>) -> Verdict {
    let counted = || known.iter().filter(|(id, _)| voters.contains(id)).map(|(_, hashes)| hashes);
    let indexes: BTreeSet<u64> = counted().flat_map(|hashes| hashes.iter().map(|(index, _)| index)).collect();
    let majority = |index: u64| {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        counted()
            .filter_map(|hashes| hashes.at(index))
            .for_each(|hash| *counts.entry(hash).or_default() += 1);
        counts.into_iter().find(|(_, count)| *count > voters.len() / 2).map(|(hash, _)| (index, hash))
    };
    let majorities: Vec<(u64, u64)> = indexes.into_iter().rev().filter_map(majority).collect();
    let newest = |hashes: &Hashes| {
        let both = |&(index, majority)| Some(Diverged { index, hash: hashes.at(index)?, majority });
        majorities.iter().find_map(both).filter(|found| found.hash != found.majority)
    };
    let diverged: BTreeMap<u64, Diverged> =
        known.iter().filter_map(|(id, hashes)| Some((*id, newest(hashes)?))).collect();
    if !diverged.is_empty() {
        return Verdict::Diverged(diverged);
    }
    let mut pairs = counted().flat_map(|one| counted().map(move |other| (one, other)));
    if pairs.any(|(one, other)| one.difference(other).is_some()) {
        Verdict::NoMajority
    } else {
        Verdict::Same
    }
}

/// The members whose value differs from the value of a majority of all `members`. Returns only 0 if values differ
/// but none has a majority, and no member if all values are equal.
fn minority(values: &BTreeMap<u64, u32>, members: usize) -> BTreeSet<u64> {
    let mut counts: BTreeMap<&u32, usize> = BTreeMap::new();
    values.values().for_each(|value| *counts.entry(value).or_default() += 1);
    if counts.len() < 2 {
        return BTreeSet::new();
    }
    let majority = counts.into_iter().find(|(_, count)| *count > members / 2);
    let Some((majority, _)) = majority else { return BTreeSet::from([0]) };
    values.iter().filter(|(_, value)| *value != majority).map(|(id, _)| *id).collect()
}

/// Handles the message that this member has diverged: it stops, and does not start again with this data.
pub(crate) async fn told(member: &Arc<MemberState>, diverged: Diverged) -> Fenced {
    let Diverged { index, hash, majority } = diverged;
    if hash == majority || member.applied.hashes().at(index) != Some(hash) {
        return Fenced { is_fenced: false };
    }
    let id = member.member_id;
    let why = format!(
        "member {id} has diverged from the majority: its rolling hash at entry {index} is \
         {hash:016x}, theirs is {majority:016x}; it stops serving clients. Run `etcd-rs-ctl member remove {id}` on \
         another member, move {} aside, and add this member again. If its data is the right one, see docs/recovery.md",
        member.data_dir.display()
    );
    stop_for_good(member, why).await;
    Fenced { is_fenced: true }
}

/// Stops the member, and records the reason in its data directory. Only `--force-new-cluster` starts it again.
pub(crate) async fn stop_for_good(member: &MemberState, why: String) {
    let data_dir = member.data_dir.clone();
    let record = why.clone();
    let recorded = member.host.blocking(move || datadir::data_dir::fence(&data_dir, &record)).await;
    if let Ok(Err(error)) = recorded {
        tracing::error!(%error, "cannot record why this member stops");
    }
    member.diverged.send_replace(Some(why));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members are numbered from 1, and the first `voters` of them vote.
    fn judged(voters: u64, known: &[&[(u64, u64)]]) -> Verdict {
        let hashes = |known: &&[(u64, u64)]| {
            let mut hashes = Hashes::default();
            known.iter().for_each(|(index, hash)| hashes.push(*index, *hash));
            hashes
        };
        judge(&(1..).zip(known.iter().map(hashes)).collect(), &(1..=voters).collect())
    }

    fn diverged(member: u64, index: u64, hash: u64, majority: u64) -> Verdict {
        Verdict::Diverged(BTreeMap::from([(member, Diverged { index, hash, majority })]))
    }

    #[test]
    fn a_member_that_differs_from_the_majority_has_diverged() {
        assert_eq!(judged(3, &[]), Verdict::Same);
        assert_eq!(judged(3, &[&[(64, 1)], &[(64, 1)], &[(64, 1)]]), Verdict::Same);
        assert_eq!(judged(3, &[&[(64, 1), (128, 2)], &[(64, 1)], &[(64, 1), (128, 2)]]), Verdict::Same);
        assert_eq!(judged(3, &[&[(64, 1)], &[(64, 9)], &[(64, 1)]]), diverged(2, 64, 9, 1));
        let lagging: [&[_]; 3] = [&[(64, 1), (128, 2)], &[(64, 9)], &[(64, 1), (128, 2)]];
        assert_eq!(judged(3, &lagging), diverged(2, 64, 9, 1));
        assert_eq!(judged(5, &[&[(64, 1)], &[(64, 1)], &[(64, 1)], &[(64, 2)]]), diverged(4, 64, 2, 1));
    }

    #[test]
    fn learners_are_compared_with_the_voters_but_form_no_majority() {
        assert_eq!(judged(1, &[&[(64, 1)], &[(64, 9)]]), diverged(2, 64, 9, 1));
        let outnumbered = judged(1, &[&[(64, 1)], &[(64, 9)], &[(64, 9)]]);
        assert!(matches!(outnumbered, Verdict::Diverged(members) if members.keys().eq(&[2, 3])));
        assert_eq!(judged(3, &[&[(64, 1)], &[], &[], &[(64, 9)]]), Verdict::Same);
        assert_eq!(judged(2, &[&[(64, 1)], &[(64, 2)], &[(64, 2)]]), Verdict::NoMajority);
    }

    #[test]
    fn a_member_with_a_corrected_state_has_not_diverged() {
        let known: [&[_]; 3] = [&[(64, 1), (128, 2)], &[(64, 9), (128, 2)], &[(64, 1), (128, 2)]];
        assert_eq!(judged(3, &known), Verdict::Same, "although it still has an old hash");
    }

    #[test]
    fn without_a_majority_no_member_counts_as_diverged() {
        assert_eq!(judged(2, &[&[(64, 1)], &[(64, 2)]]), Verdict::NoMajority);
        assert_eq!(judged(3, &[&[(64, 1)], &[(64, 2)], &[(64, 3)]]), Verdict::NoMajority);
        assert_eq!(judged(3, &[&[(128, 2)], &[(128, 9)], &[(64, 1)]]), Verdict::NoMajority);
        assert_eq!(judged(5, &[&[(64, 1)], &[(64, 1)], &[(64, 2)]]), Verdict::NoMajority);
    }

    #[test]
    fn members_with_another_hash_than_the_majority_are_corrupt() {
        let corrupt = |hashes: &[u32], members| -> Vec<u64> {
            minority(&(1..).zip(hashes.iter().copied()).collect(), members).into_iter().collect()
        };
        assert!(corrupt(&[7, 7, 7], 3).is_empty());
        assert_eq!(corrupt(&[7, 8, 7], 3), [2]);
        assert_eq!(corrupt(&[7, 8], 3), [0], "no majority agrees");
        assert!(corrupt(&[7], 3).is_empty());
    }
}
