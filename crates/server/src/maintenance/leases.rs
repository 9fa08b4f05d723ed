//! The leader's part of leases: expiry, renewal and checkpoints.
//!
//! A lease ends only through a log entry that the leader proposes, never by a member's own decision. Leases
//! that expire together are revoked together, as many as fit into an entry of reasonable size, so that a mass
//! expiry is handled quickly.
//!
//! A leader may have been replaced without knowing it. So it answers a request about a lease only after a quorum has
//! [`confirmed`] it, as for a linearizable read. The next leader is then elected after the request began,
//! and starts the TTL of each lease again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::LeaseId;
use api::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use api::internal::LeaseExpire;
use api::status::{self, Status};
use parking_lot::Mutex;
use raftlog::{Leadership, Node};
use state::Command;
use state::standby::Phase;

use crate::grpc::Failure;
use crate::member::MemberState;

/// How long a request about a lease waits until this member has applied the committed entries.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of leases revoked by one entry.
const EXPIRE_MAX: usize = 1000;
/// The maximum number of checkpoints in one entry, as in etcd.
const CHECKPOINTS_MAX: usize = 1000;
/// How often to check for expired leases when none is known to expire earlier. No TTL is shorter, so a lease that is
/// granted or renewed meanwhile does not expire before the next check.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a leader checks whether the TTLs of its leases run again, and retries a checkpoint.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Measures the TTL of leases while this member is the leader.
pub(crate) struct LeaseExpirer {
    member: Arc<MemberState>,
    node: Node,
    /// Held only during a step. Lock order: this before the lessor's lock.
    leader_term: Mutex<LeaderTerm>,
}

impl LeaseExpirer {
    /// Creates the expirer and takes the first step.
    pub(crate) fn new(member: Arc<MemberState>, node: Node, election_timeout: Duration) -> Arc<Self> {
        let leader_term = Mutex::new(LeaderTerm {
            term: 0,
            generation: 0,
            stepped: Duration::ZERO,
            extend: election_timeout,
        });
        let this = Self { member, node, leader_term };
        this.step();
        Arc::new(this)
    }

    /// Updates the lessor after a change of leadership. Returns the term if this member is the primary
    /// lessor.
    fn step(&self) -> Option<u64> {
        let mut leader_term = self.leader_term.lock();
        // Read under the lock, so that the last step uses the newest leadership.
        let leadership = *self.node.leadership().borrow();
        leader_term.step(&self.member, leadership, self.member.lease_clock.now())
    }

    /// Follows the leadership until the log stops.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut leadership = self.node.leadership();
        let mut applied = self.node.applied();
        loop {
            let is_leader = leadership.borrow_and_update().is_leader;
            let is_new = self.step().is_none() && is_leader;
            let changed = tokio::select! {
                changed = leadership.changed() => changed,
                // A new leader becomes the primary lessor when it has applied the first entry of its term;
                // clients wait for that.
                changed = applied.changed(), if is_new => changed,
                // The next step reads the clock. `expire` cannot do that regularly, because it waits for the disk.
                () = self.member.lease_clock.tick(), if is_leader => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

/// The state of the lessor with respect to the current term.
#[derive(Debug)]
struct LeaderTerm {
    /// The newest known term.
    term: u64,
    /// The newest known generation of the standby's record.
    generation: u64,
    /// The time of the last step.
    stepped: Duration,
    /// How much each lease is extended when this member becomes the leader, so that clients have time to find it.
    /// It is at least an election timeout.
    extend: Duration,
}

impl LeaderTerm {
    /// Updates the lessor after a change of leadership. Returns the term if this member is the primary
    /// lessor.
    ///
    /// A leader starts when it has applied an entry of its own term. That entry follows all that its
    /// predecessors acknowledged; before, the leader may not know a new lease, or still have a revoked one.
    /// It starts only once in a term: if it loses its quorum for a while and is still the leader afterwards,
    /// the leases resume with the remaining TTLs from before.
    fn step(&mut self, member: &MemberState, leadership: Leadership, now: Duration) -> Option<u64> {
        let lessor = &member.lessor;
        let term = leadership.term;
        if self.term != term {
            // Another leader may have renewed leases that are expired by this member's clock.
            lessor.demote();
            self.term = term;
        }
        let standby = member.standby.record();
        if std::mem::replace(&mut self.generation, standby.generation) != standby.generation {
            // The source has renewed leases meanwhile.
            lessor.demote();
        }
        // Behind a fence the holders may be unable to renew, so the time since the last step does not count.
        let stepped = std::mem::replace(&mut self.stepped, now);
        if !member.alarms.fences().is_empty() && !member.host.acts_as_etcd() {
            lessor.pause(stepped);
        }
        // The source of a standby measures the TTLs.
        if !leadership.is_leader || member.applied.term() != term || standby.phase() != Phase::Primary {
            lessor.pause(now);
            return None;
        }
        if !lessor.resume(now) {
            lessor.promote(now, self.extend);
        }
        Some(term)
    }
}

/// Proposes the revocation of expired leases and the due checkpoints, until the member stops.
pub(crate) async fn expire(expirer: Arc<LeaseExpirer>) {
    let member = &expirer.member;
    let mut leadership = expirer.node.leadership();
    let mut alarms = member.signals.alarms();
    loop {
        let now = member.lease_clock.now();
        let leads = leadership.borrow_and_update().is_leader;
        // Bind the proposals to the term: the next leader may have renewed a lease that expired by this
        // leader's clock.
        let Some(term) = expirer.step() else {
            // The lessor of a follower stays paused until the leadership changes.
            if leads || leadership.changed().await.is_err() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            continue;
        };
        let expired = member.lessor.expired(now, EXPIRE_MAX);
        if !expired.is_empty() {
            let ids = expired.iter().map(|id| id.get()).collect();
            // If this fails, the lessor returns these leases again later.
            let mut command = Command::lease_expire(&LeaseExpire { ids }).in_term(term);
            if let Some(audit) = member.audit.get() {
                command = command.with_author(&audit.now());
            }
            drop(member.proposals.propose(command).await);
            continue;
        }
        let mut checkpoints = Vec::new();
        member.checkpointing.send_if_modified(|in_flight| {
            checkpoints = member.lessor.checkpoints_due(now, CHECKPOINTS_MAX);
            in_flight.extend(checkpoints.iter().map(|due| due.id));
            false
        });
        if !checkpoints.is_empty() {
            commit_checkpoints(&expirer, &checkpoints, term).await;
            member.checkpointing.send_modify(BTreeSet::clear);
            continue;
        }
        // The time between the last step behind a fence and the end of the fence counts, so it must be short.
        let check = member.clock.next_tick(if member.alarms.fences().is_empty() {
            EXPIRY_INTERVAL
        } else {
            RETRY_INTERVAL
        });
        let expiry = member.lessor.next_expiry().map(|next| next.max(now + Duration::from_millis(1)));
        let due = expiry.map_or(check, |expiry| member.lease_clock.real_time(expiry).min(check));
        let due = member.clock.instant(due);
        // A fence may begin and end before that.
        drop(tokio::time::timeout_at(due, alarms.changed()).await);
    }
}

/// Proposes checkpoints, and returns when they can no longer be applied later than a renewal.
///
/// A proposal that has failed may still be committed. But it precedes the next successful attempt in the log, and the
/// first entry of the next term.
async fn commit_checkpoints(expirer: &LeaseExpirer, checkpoints: &[lease::Checkpoint], term: u64) {
    let checkpoints = checkpoints
        .iter()
        .map(|due| LeaseCheckpoint { id: due.id.get(), remaining_ttl: due.remaining_ttl })
        .collect();
    let command = Command::lease_checkpoint(&LeaseCheckpointRequest { checkpoints }).in_term(term);
    while expirer.node.leadership().borrow().term == term
        && expirer.member.proposals.propose(command.clone()).await.is_err_and(|end| end != status::STOPPED)
    {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    // In a new term, this ends the renewals of the old one.
    expirer.step();
}

/// Renews a lease in the lessor. While its checkpoint is in flight, this fails with `Checkpointed`: the lease lives on,
/// but the next leader would end it by that checkpoint.
fn renew_in_lessor(member: &MemberState, lease: LeaseId) -> lease::Result<i64> {
    let in_flight = member.checkpointing.borrow();
    let ttl = member.lessor.renew(lease, member.lease_clock.now())?;
    if in_flight.contains(&lease) { Err(lease::Error::Checkpointed(lease)) } else { Ok(ttl) }
}

/// Renews a lease if that needs no waiting, and returns its TTL in seconds. Only the sole member of a cluster needs
/// no confirmation.
pub(crate) fn renew_at_once(member: &MemberState, node: &Node, lease: LeaseId) -> Option<i64> {
    let is_fenced = member.is_superseded() || member.standby.is_active();
    let ttl = (node.leads_alone() && !is_fenced).then(|| renew_in_lessor(member, lease))?.ok()?;
    member.counters.leases_renewed.add(1);
    Some(ttl)
}

/// Renews a lease, if this member is the primary lessor. A TTL of 0 means that the lease does not exist.
///
/// This waits for the revocation of an expired lease, and for a checkpoint in flight, for at most `timeout`.
pub(crate) async fn renew(
    member: &Arc<MemberState>,
    node: &Node,
    id: i64,
    timeout: Duration,
) -> Result<LeaseKeepAliveResponse, Failure> {
    let header = Some(member.header_now());
    let mut applied = node.applied();
    let mut checkpointing = member.checkpointing.subscribe();
    let renewed = async {
        loop {
            if let [Some(ttl)] = renew_many(member, node, &[id]).await?[..] {
                return Ok(LeaseKeepAliveResponse { header, id, ttl });
            }
            let changed = tokio::select! {
                changed = applied.changed() => changed,
                changed = checkpointing.changed() => changed,
            };
            changed.map_err(|_| status::STOPPED)?;
        }
    };
    tokio::time::timeout(timeout, renewed).await.map_err(|_| status::TIMEOUT)?
}

/// Renews leases, if this member is the primary lessor. Returns the TTL of each: 0 if the lease does not
/// exist, `None` if it has expired but is not revoked yet, or its checkpoint is in flight.
pub(crate) async fn renew_many(
    member: &Arc<MemberState>,
    node: &Node,
    ids: &[i64],
) -> Result<Vec<Option<i64>>, Failure> {
    let renew_all = || -> Result<Vec<_>, Status> {
        let renew = |id: &i64| match renew_in_lessor(member, LeaseId::new(*id)) {
            Err(lease::Error::NotPrimary) => Err(status::NOT_PRIMARY_LESSOR),
            renewed => Ok(renewed),
        };
        ids.iter().map(renew).collect()
    };
    // A lease must not expire while its renewal waits for the confirmation.
    if !member.standby.is_active() {
        renew_all()?;
    }
    confirmed(node).await?;
    // The cluster that takes over would not learn of the renewal.
    let check_role = || if member.is_superseded() { Err(status::FENCED) } else { refuse_as_standby(member) };
    check_role()?;
    let mut renewed = renew_all()?;
    // Clear the checkpoint first. Otherwise the next leader would use the old remaining TTL.
    let is_stored = |id: &LeaseId| !member.checkpointing.borrow().contains(id);
    let clear = renewed.iter().filter_map(|renewed| match renewed {
        Err(lease::Error::Checkpointed(id)) if is_stored(id) => {
            Some(LeaseCheckpoint { id: id.get(), remaining_ttl: 0 })
        }
        _ => None,
    });
    let clear: Vec<_> = clear.collect();
    for checkpoints in clear.chunks(CHECKPOINTS_MAX) {
        let request = LeaseCheckpointRequest { checkpoints: checkpoints.to_vec() };
        member.proposals.propose(Command::lease_checkpoint(&request)).await?;
    }
    if !clear.is_empty() {
        renewed = renew_all()?;
        check_role()?;
    }
    member.counters.leases_renewed.add(renewed.iter().flatten().count() as u64);
    let ttl = |renewed| match renewed {
        Ok(ttl) => Some(ttl),
        Err(lease::Error::Expired(_) | lease::Error::Checkpointed(_)) => None,
        Err(_) => Some(0),
    };
    Ok(renewed.into_iter().map(ttl).collect())
}

/// The member that asks would have called the source if it had known the role.
fn refuse_as_standby(member: &MemberState) -> Result<(), Status> {
    if member.standby.is_active() { Err(status::STANDBY_ROLE_CHANGED) } else { Ok(()) }
}

/// Waits until a quorum has confirmed that this member still leads, and until it has applied all grants and
/// revocations that any member acknowledged before the call.
async fn confirmed(node: &Node) -> Result<(), Status> {
    let index = node.read_index_as_leader().await.ok_or(status::NOT_PRIMARY_LESSOR)?;
    // The read index of a sole member is its applied index. Committed grants are waited for there too, as in etcd.
    let index = node.status().committed.map_or(index, |committed| committed.index.max(index));
    let applied = tokio::time::timeout(ANSWER_TIMEOUT, node.wait_applied(index)).await;
    applied.map_err(|_| status::TIMEOUT_WAIT_APPLIED_INDEX)?.map_err(|_| status::STOPPED)
}

/// The remaining TTL of a lease, if this member is the primary lessor.
pub(crate) async fn time_to_live(
    member: &MemberState,
    node: &Node,
    request: &LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Failure> {
    if !member.lessor.is_primary() && !member.standby.is_active() {
        return Err(status::NOT_PRIMARY_LESSOR.into());
    }
    confirmed(node).await?;
    refuse_as_standby(member)?;
    let mut response = LeaseTimeToLiveResponse {
        header: Some(member.header_now()),
        id: request.id,
        ttl: -1,
        ..Default::default()
    };
    match member.lessor.time_to_live(LeaseId::new(request.id), member.lease_clock.now(), request.keys) {
        Ok(lease) => {
            response.ttl = lease.remaining_ttl;
            response.granted_ttl = lease.granted_ttl;
            response.keys = lease.keys;
        }
        Err(lease::Error::NotPrimary) => return Err(status::NOT_PRIMARY_LESSOR.into()),
        Err(_) => {}
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{AlarmRequest, LeaseGrantRequest};
    use bytes::Bytes;
    use lease::Lessor;
    use raftlog::{Application, ApplicationError, Applied, Entry};

    use super::*;
    use crate::apply::testing;
    use crate::{Config, Server};

    const LEASE: LeaseId = LeaseId::new(7);

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    const fn leads(term: u64) -> Leadership {
        Leadership { leader: Some(1), term, is_leader: true }
    }

    const fn in_doubt(term: u64) -> Leadership {
        Leadership { leader: None, term, is_leader: false }
    }

    /// A member whose leadership and log entries are set by the test.
    struct Member {
        replica: testing::Member,
        leader_term: LeaderTerm,
    }

    impl Member {
        fn new() -> Self {
            let replica = testing::Member::new(1, &Arc::default());
            Self {
                replica,
                leader_term: LeaderTerm { term: 0, generation: 0, stepped: Duration::ZERO, extend: at(1) },
            }
        }

        /// Creates the leader of term 1 from 0 s on, with a lease of 100 s that was renewed at 0 s.
        fn leading() -> Self {
            let mut member = Self::new();
            member.apply(1, grant());
            assert_eq!(member.step(leads(1), at(0)), Some(1));
            assert_eq!(member.renew(at(0)).unwrap(), 100);
            member
        }

        fn apply(&mut self, term: u64, data: Bytes) {
            self.replica.apply(term, data);
        }

        fn step(&mut self, leadership: Leadership, now: Duration) -> Option<u64> {
            self.leader_term.step(&self.replica.state, leadership, now)
        }

        fn renew(&self, now: Duration) -> lease::Result<i64> {
            self.replica.state.lessor.renew(LEASE, now)
        }
    }

    fn grant() -> Bytes {
        Command::lease_grant(&LeaseGrantRequest { ttl: 100, id: LEASE.get() }).entry()
    }

    /// A new leader answered requests for leases before it had applied all entries of its predecessor. So
    /// clients were told that a newly granted lease did not exist.
    #[test]
    fn a_new_leader_renews_leases_after_applying_an_entry_of_its_term() {
        let mut member = Member::new();
        member.apply(1, Bytes::new());
        assert_eq!(member.step(leads(2), at(10)), None);
        assert!(matches!(member.renew(at(10)), Err(lease::Error::NotPrimary)));
        member.apply(1, grant());
        assert_eq!(member.step(leads(2), at(11)), None, "there may be more entries of its predecessor");
        member.apply(2, Bytes::new());
        assert_eq!(member.step(leads(2), at(12)), Some(2));
        assert_eq!(member.renew(at(12)).unwrap(), 100);
    }

    /// A leader that lost its quorum for a moment restored the full TTL of all leases. On slow networks this
    /// happened all the time, and leases of dead clients never expired.
    #[test]
    fn a_lease_expires_although_its_leader_often_loses_the_quorum_briefly() {
        let mut member = Member::leading();
        for doubt in 0..9 {
            let began = 10 + 15 * doubt;
            assert_eq!(member.step(in_doubt(1), at(began)), None);
            assert!(matches!(member.renew(at(began + 2)), Err(lease::Error::NotPrimary)));
            assert_eq!(member.step(leads(1), at(began + 5)), Some(1));
        }
        let lessor = &member.replica.state.lessor;
        // For 45 seconds in total the lease could not be renewed, so it expires that much later.
        assert!(lessor.expired(at(144), 10).is_empty());
        assert_eq!(lessor.expired(at(145), 10), [LEASE]);
    }

    /// Regression: leases ran out behind the fence of a promotion, and ended when the promotion was aborted.
    #[test]
    fn the_time_of_leases_stands_still_behind_a_fence() {
        let mut member = Member::leading();
        let member_id = state::standby::Fence::seal(7).id();
        for (action, until) in [(1, 500), (2, 510)] {
            member.apply(1, Command::alarm(&AlarmRequest { action, member_id, alarm: 2 }).entry());
            member.step(leads(1), at(until));
        }
        let lessor = &member.replica.state.lessor;
        assert!(lessor.expired(at(599), 10).is_empty());
        assert_eq!(lessor.expired(at(600), 10), [LEASE]);
    }

    /// After a brief loss of the quorum, a lease could be renewed although its revocation was already
    /// proposed, and the revocation was then applied.
    #[test]
    fn a_lease_that_is_being_revoked_can_only_be_renewed_in_another_term() {
        let mut member = Member::leading();
        assert_eq!(member.replica.state.lessor.expired(at(100), 10), [LEASE]);
        assert_eq!(member.step(in_doubt(1), at(101)), None);
        assert_eq!(member.step(leads(1), at(200)), Some(1));
        assert!(matches!(member.renew(at(200)), Err(lease::Error::Expired(_))));
        // A revocation proposed in an earlier term has no effect after the first entry of a new one.
        member.apply(3, Bytes::new());
        assert_eq!(member.step(leads(3), at(300)), Some(3));
        assert_eq!(member.renew(at(300)).unwrap(), 100);
    }

    /// A leader with a lease of 1000 s, whose checkpoint incorrectly has 5 s left.
    async fn with_stale_checkpoint() -> (tempfile::TempDir, Server) {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(Config::on_free_ports(dir.path())).await.unwrap();
        let grant = LeaseGrantRequest { ttl: 1000, id: LEASE.get() };
        server.proposals.propose(Command::lease_grant(&grant)).await.unwrap();
        let checkpoints = vec![LeaseCheckpoint { id: LEASE.get(), remaining_ttl: 5 }];
        let checkpoint = Command::lease_checkpoint(&LeaseCheckpointRequest { checkpoints });
        server.proposals.propose(checkpoint).await.unwrap();
        (dir, server)
    }

    /// Only renewals that succeeded at the first attempt were counted.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_renewal_that_clears_a_checkpoint_is_counted() {
        let (_dir, server) = with_stale_checkpoint().await;
        let member = server.membership.member();
        let node = server.membership.node();
        assert_eq!(renew(member, node, LEASE.get(), Duration::from_secs(5)).await.unwrap().ttl, 1000);
        assert_eq!(member.counters.leases_renewed.get(), 1);
        server.shutdown().await.unwrap();
    }

    /// Regression: a renewal overtook a checkpoint that was in flight. The next leader then ended the lease by that
    /// checkpoint, before its time.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_renewal_waits_for_a_checkpoint_in_flight_and_clears_it() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(Config::on_free_ports(dir.path())).await.unwrap();
        let member = server.membership.member();
        let node = server.membership.node();
        let grant = LeaseGrantRequest { ttl: 1000, id: LEASE.get() };
        server.proposals.propose(Command::lease_grant(&grant)).await.unwrap();
        let other = LeaseGrantRequest { ttl: 500, id: LEASE.get() + 1 };
        server.proposals.propose(Command::lease_grant(&other)).await.unwrap();
        member.checkpointing.send_replace([LEASE].into());
        assert_eq!(renew_at_once(member, node, LEASE), None);
        let both = renew_many(member, node, &[LEASE.get(), other.id]).await.unwrap();
        assert_eq!(both, [None, Some(500)], "other leases do not wait");
        let checkpoint = async {
            let checkpoints = vec![LeaseCheckpoint { id: LEASE.get(), remaining_ttl: 5 }];
            let checkpoint = Command::lease_checkpoint(&LeaseCheckpointRequest { checkpoints });
            server.proposals.propose(checkpoint).await.unwrap();
            member.checkpointing.send_modify(BTreeSet::clear);
        };
        let renewal = async {
            let renewed = renew(member, node, LEASE.get(), Duration::from_secs(60)).await.unwrap();
            (renewed.ttl, left_to_the_next_leader(member), member.applied.index())
        };
        let before = member.applied.index();
        let ((ttl, left, applied), ()) = tokio::join!(biased; renewal, checkpoint);
        assert_eq!((ttl, left), (1000, 1000));
        assert!(applied >= before + 2, "the checkpoint and its removal come before the response");
        server.shutdown().await.unwrap();
    }

    /// A renewal runs as part of its stream, so it stands still while its client reads no responses.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_renewal_that_stands_still_holds_up_neither_expiry_nor_other_renewals() {
        let (_dir, server) = with_stale_checkpoint().await;
        let member = server.membership.member();
        let node = server.membership.node();
        let mut stalled = Box::pin(renew(member, node, LEASE.get(), at(600)));
        drop(futures_util::poll!(&mut stalled));
        let short = LeaseGrantRequest { ttl: 1, id: LEASE.get() + 1 };
        server.proposals.propose(Command::lease_grant(&short)).await.unwrap();
        let mut applied = node.applied();
        let expired = applied.wait_for(|_| member.lessor.len() == 1);
        tokio::time::timeout(at(60), expired).await.expect("the short lease expires").map(drop).unwrap();
        assert_eq!(renew(member, node, LEASE.get(), at(60)).await.unwrap().ttl, 1000);
        drop(stalled);
        server.shutdown().await.unwrap();
    }

    fn left_to_the_next_leader(member: &MemberState) -> i64 {
        let next = Lessor::open(&*member.backend.get(), lease::Options::default()).unwrap();
        next.promote(at(0), at(0));
        next.time_to_live(LEASE, at(0), false).unwrap().remaining_ttl
    }

    /// Checkpoints are due every five minutes, and at once if the last one has less time left than the leader
    /// has promised.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_proposes_the_checkpoints_that_are_due() {
        let (_dir, server) = with_stale_checkpoint().await;
        let member = server.membership.member();
        let mut applied = server.membership.node().applied();
        let corrected = async {
            while left_to_the_next_leader(member) <= 5 {
                applied.changed().await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(60), corrected)
            .await
            .expect("the leader proposes another checkpoint");
        server.shutdown().await.unwrap();
    }

    /// An application that blocks on the first proposed entry until the sender is dropped.
    struct Behind(std::sync::mpsc::Receiver<()>);

    impl Application for Behind {
        fn applied(&self) -> Applied {
            Applied::default()
        }

        fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
            if batch.iter().any(|entry| !entry.data.is_empty()) {
                self.0.recv().ok();
            }
            Ok(())
        }

        fn flush(&mut self) -> Result<Applied, ApplicationError> {
            Ok(Applied::default())
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_far_behind_its_log_does_not_answer_lease_requests() {
        let dir = tempfile::tempdir().unwrap();
        let (go_on, told) = std::sync::mpsc::channel();
        let node = Node::open(raftlog::Config::single(1, 2, dir.path()), Behind(told)).await.unwrap();
        node.leadership().wait_for(|leadership| leadership.is_leader).await.unwrap();
        node.submit("a grant".into(), drop).unwrap();
        let refused = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            loop {
                ticks.tick().await;
                // This returns at once until the entry is committed.
                if let Err(refused) = confirmed(&node).await {
                    return refused;
                }
            }
        };
        let refused = tokio::time::timeout(Duration::from_secs(60), refused).await.unwrap();
        assert_eq!(refused, status::TIMEOUT_WAIT_APPLIED_INDEX);
        drop(go_on);
        node.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn the_expiry_of_a_follower_sets_no_timer() {
        let dir = tempfile::tempdir().unwrap();
        let (_go_on, told) = std::sync::mpsc::channel();
        // Without initial members, it waits to be added to a cluster.
        let node = Node::open(raftlog::Config::new(1, 2, dir.path()), Behind(told)).await.unwrap();
        let member = testing::parts(1, &Arc::default()).member;
        let mut expiry = std::pin::pin!(expire(LeaseExpirer::new(member, node.clone(), EXPIRY_INTERVAL)));
        let mut polls = 0;
        let counted = std::future::poll_fn(|context| {
            polls += 1;
            expiry.as_mut().poll(context)
        });
        tokio::time::timeout(6 * RETRY_INTERVAL, counted).await.unwrap_err();
        assert!(
            polls <= 3,
            "only the start, the node's first leadership and the timeout wake it, not {polls} events"
        );
        node.shutdown().await.unwrap();
    }

    /// While the CORRUPT alarm is raised, no lease is revoked. Renewing an expired lease then did not time
    /// out as long as other entries were applied.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_renewal_waiting_for_a_revocation_times_out_under_load() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(Config::on_free_ports(dir.path())).await.unwrap();
        let member = server.membership.member();
        let node = server.membership.node();
        let grant = LeaseGrantRequest { ttl: 1000, id: LEASE.get() };
        server.proposals.propose(Command::lease_grant(&grant)).await.unwrap();
        assert_eq!(member.lessor.expired(member.lease_clock.now() + at(2000), 10), [LEASE]);
        let ask = Command::alarm(&AlarmRequest::default());
        let others = async { while server.proposals.propose(ask.clone()).await.is_ok() {} };
        let renewed = tokio::select! {
            renewed = renew(member, node, LEASE.get(), Duration::from_millis(100)) => renewed,
            () = others => panic!("the member has stopped"),
        };
        assert_eq!(renewed.unwrap_err(), status::TIMEOUT.into());
        server.shutdown().await.unwrap();
    }
}
