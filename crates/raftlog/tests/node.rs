//! Tests with a single member, including the behavior of openraft that they depend on.

mod kill;

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use bytes::Bytes;
use raftlog::{Config, Error, Leadership, Member, Node, ProposeError, ReadIndexError};
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::journal::{Journal, PANIC, config, leads, open};

fn numbered(range: std::ops::Range<u32>) -> Vec<Bytes> {
    range.map(|n| Bytes::from(n.to_string())).collect()
}

/// Proposes all entries at once, then waits for the results.
async fn propose(node: &Node, data: &[Bytes]) {
    let proposals: Vec<_> = data.iter().map(|data| node.propose(data.clone())).collect();
    for proposal in proposals {
        proposal.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_are_applied_in_order() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    let data = numbered(0..5000);
    propose(&node, &data).await;
    assert_eq!(journal.data(), data);
    assert!(journal.batches() < 1000, "{} batches for 5000 entries", journal.batches());
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_returns_its_position_once_it_is_applied() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    let mut last = node.propose(Bytes::from_static(b"a")).await.unwrap();
    for _ in 0..200 {
        let next = node.propose(Bytes::from_static(b"b")).await.unwrap();
        assert_eq!(next.index, last.index + 1);
        assert_eq!(journal.entries().last().unwrap().log_id(), next);
        let status = node.status();
        assert_eq!((status.applied, status.committed, status.last), (Some(next), Some(next), Some(next)));
        last = next;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_index_includes_acknowledged_entries() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    for n in 0..100u32 {
        if n == 0 {
            leads(&node).await;
        }
        let proposed = node.propose(n.to_string().into()).await.unwrap();
        let index = node.read_index().await.unwrap();
        assert!(index >= proposed.index, "{index} does not cover {proposed}");
        node.wait_applied(index).await.unwrap();
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_before_the_election_waits_for_a_leader() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    let last = node.propose(Bytes::from_static(b"a")).await.unwrap();
    node.shutdown().await.unwrap();

    let node = open(dir.path(), &journal).await;
    // The new leader's first entry comes after everything acknowledged before the restart.
    assert!(node.read_index().await.unwrap() > last.index);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_entries_are_replayed_when_the_node_opens() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let data = numbered(0..3000);
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    propose(&node, &data).await;
    node.shutdown().await.unwrap();

    // All entries are committed, so they are applied before an election, in few batches.
    let lost = Journal::default();
    let node = open(dir.path(), &lost).await;
    assert_eq!(lost.data(), data);
    assert!(lost.batches() < 30, "{} batches for 3000 entries", lost.batches());
    leads(&node).await;
    node.shutdown().await.unwrap();
    assert_eq!(lost.data(), data);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_can_be_reopened_at_once() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    for round in 0..5u32 {
        let node = open(dir.path(), &journal).await;
        leads(&node).await;
        propose(&node, &numbered(round * 10..round * 10 + 10)).await;
        node.shutdown().await.unwrap();
    }
    assert_eq!(journal.data(), numbered(0..50));
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_last_handle_closes_the_node() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    node.propose(Bytes::from_static(b"a")).await.unwrap();
    let mut applied = node.applied();
    drop(node);
    // The application, and with it the sender, is dropped before the log is closed.
    while applied.changed().await.is_ok() {}
    let node = loop {
        match Node::open(config(dir.path()), journal.clone()).await {
            Ok(node) => break node,
            Err(Error::Locked { .. }) => tokio::task::yield_now().await,
            Err(other) => panic!("{other}"),
        }
    };
    assert_eq!(journal.data(), ["a"]);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use_is_refused() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    let refused = Node::open(config(dir.path()), Journal::default()).await.unwrap_err();
    assert!(matches!(&refused, Error::Locked { path } if path == dir.path()), "{refused}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_another_member_or_cluster_is_refused() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    open(dir.path(), &journal).await.shutdown().await.unwrap();
    for other in [Config { id: 2, ..config(dir.path()) }, Config { cluster_id: 8, ..config(dir.path()) }] {
        let refused = Node::open(other, Journal::default()).await.unwrap_err();
        assert!(matches!(refused, Error::Identity { found_id: 1, found_cluster: 7, .. }), "{refused}");
    }
    open(dir.path(), &journal).await.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_shutdown_all_operations_fail() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    node.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(node.propose(Bytes::from_static(b"a")).await, Err(ProposeError::Stopped));
    assert_eq!(node.read_index().await, Err(ReadIndexError::Stopped));
    assert_eq!(node.wait_applied(u64::MAX).await, Err(ReadIndexError::Stopped));
    assert_eq!(node.leadership().borrow().leader, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_in_flight_at_a_shutdown_are_applied_or_fail() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    let data = numbered(0..1000);
    let proposals: Vec<_> = data.iter().map(|data| node.propose(data.clone())).collect();
    node.shutdown().await.unwrap();
    let mut succeeded = 0;
    for proposal in proposals {
        match proposal.await {
            Ok(_) => succeeded += 1,
            Err(error) => assert_eq!(error, ProposeError::Stopped),
        }
    }
    assert!(journal.data().len() >= succeeded);
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    node.propose(Bytes::from_static(b"end")).await.unwrap();
    let applied = journal.data();
    assert_eq!(applied[..applied.len() - 1], data[..applied.len() - 1]);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_error_stops_the_node() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    journal.fail_at("bad");
    let (sender, failure) = oneshot::channel();
    node.submit(Bytes::from_static(b"bad"), |error| sender.send(error).unwrap()).unwrap();
    let failed = node.failed().await;
    assert!(failed.to_string().contains("applying entries failed: requested failure"), "{failed}");
    assert_eq!(failure.await.unwrap(), ProposeError::Stopped);
    let reason = node.shutdown().await.unwrap_err();
    assert!(matches!(reason, Error::Application { .. }), "{reason}");
    assert!(node.propose(Bytes::from_static(b"good")).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_error_during_replay_fails_the_opening() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    node.propose(Bytes::from_static(b"bad")).await.unwrap();
    node.shutdown().await.unwrap();
    let lost = Journal::default();
    lost.fail_at("bad");
    let refused = Node::open(config(dir.path()), lost).await.unwrap_err();
    assert!(matches!(refused, Error::Application { .. }), "{refused}");
    open(dir.path(), &journal).await.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_of_the_application_stops_the_node() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    let proposals = ["a", PANIC, "b"].map(|data| node.propose(data.into()));
    assert_eq!(node.failed().await.to_string(), "the consensus core stopped: the application panicked");
    assert!(node.shutdown().await.is_err());
    let [_, panicked, after] = proposals;
    assert_eq!((panicked.await, after.await), (Err(ProposeError::Stopped), Err(ProposeError::Stopped)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callback_of_a_submission_is_only_called_on_failure() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    let (sender, mut failure) = oneshot::channel::<ProposeError>();
    node.submit(Bytes::from_static(b"a"), |error| sender.send(error).unwrap()).unwrap();
    node.propose(Bytes::from_static(b"b")).await.unwrap();
    assert_eq!(journal.data(), ["a", "b"]);
    assert_eq!(
        failure.try_recv(),
        Err(oneshot::error::TryRecvError::Closed),
        "the callback is dropped without being called"
    );
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_beyond_the_limit_are_refused_until_others_are_applied() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let config = Config { pending_bytes_max: 100, ..config(dir.path()) };
    let node = Node::open(config, journal.clone()).await.unwrap();
    leads(&node).await;
    assert_eq!(node.propose(vec![0; 101].into()).await, Err(ProposeError::Overloaded));
    for _ in 0..10 {
        node.propose(vec![0; 100].into()).await.unwrap();
    }
    assert_eq!(journal.data().len(), 10);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_only_up_to_the_flushed_position() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let config = Config { snapshot_entries: 100, keep_entries: 20, ..config(dir.path()) };
    let node = Node::open(config.clone(), journal.clone()).await.unwrap();
    leads(&node).await;
    let mut round = 0;
    while node.status().purged.is_none() {
        propose(&node, &numbered(round..round + 50)).await;
        round += 50;
    }
    let purged = node.status().purged.unwrap();
    let flushed = journal.flushed().last.unwrap();
    assert!(purged.index + 20 <= flushed.index, "purged {purged}, flushed {flushed}");
    node.shutdown().await.unwrap();

    // The state that survives a crash is sufficient for the rest of the log.
    let crashed = journal.crashed();
    let node = Node::open(config, crashed.clone()).await.unwrap();
    assert_eq!(crashed.data(), journal.data());
    leads(&node).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_of_entries_also_triggers_flushing_and_purging() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let config = Config { snapshot_bytes: 100_000, keep_entries: 5, ..config(dir.path()) };
    let node = Node::open(config, journal.clone()).await.unwrap();
    leads(&node).await;
    while node.status().purged.is_none() {
        node.propose(vec![1; 10_000].into()).await.unwrap();
    }
    assert!(node.status().purged.unwrap().index <= journal.flushed().last.unwrap().index);
    node.shutdown().await.unwrap();
}

/// A member that restarts often still purges its log, because both counts continue across a restart.
#[tokio::test(flavor = "multi_thread")]
async fn restarts_neither_prevent_nor_hasten_the_purge() {
    const ENTRY_BYTES: u64 = 800;
    const KEPT: u64 = 10;
    let hasher = RandomState::new();
    let noise = |entry| {
        Bytes::from_iter((0..ENTRY_BYTES / 8).flat_map(|word| hasher.hash_one((entry, word)).to_le_bytes()))
    };
    // openraft skips a purge of less than 1024 entries, which would hide an early snapshot.
    let period = 3000;
    for (snapshot_entries, snapshot_bytes) in [(period, u64::MAX), (1_000_000, period * ENTRY_BYTES)] {
        let dir = TempDir::new().unwrap();
        let journal = Journal::default();
        let config = Config { snapshot_entries, snapshot_bytes, keep_entries: KEPT, ..config(dir.path()) };
        let mut purges = vec![0];
        let mut last = 0;
        while purges.len() < 3 {
            let node = Node::open(config.clone(), journal.clone()).await.unwrap();
            leads(&node).await;
            for _ in 0..3 {
                propose(&node, &Vec::from_iter((last..last + period / 10).map(noise))).await;
                last = node.status().last.unwrap().index;
            }
            purges.extend(node.status().purged.map(|purged| purged.index + KEPT));
            purges.dedup();
            node.shutdown().await.unwrap();
            assert!(last < 20 * period, "{purges:?}");
        }
        // A snapshot may lack the last batch, and the entries have some bytes besides their data.
        assert!(purges.windows(2).all(|pair| pair[1] - pair[0] >= period * 8 / 10), "{purges:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_without_its_state_is_refused() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let config = Config { snapshot_entries: 100, keep_entries: 0, ..config(dir.path()) };
    let node = Node::open(config.clone(), journal.clone()).await.unwrap();
    leads(&node).await;
    while node.status().purged.is_none() {
        propose(&node, &numbered(0..50)).await;
    }
    node.shutdown().await.unwrap();
    let refused = Node::open(config, Journal::default()).await.unwrap_err();
    assert!(matches!(refused, Error::StateLost { applied: None, .. }), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_without_its_log_is_refused() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let node = open(dir.path(), &journal).await;
    leads(&node).await;
    propose(&node, &numbered(0..50)).await;
    node.shutdown().await.unwrap();
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    let refused = Node::open(config(dir.path()), journal).await.unwrap_err();
    assert!(matches!(refused, Error::LogLost { last: None, .. }), "{refused}");
}

/// With openraft, `initialize` elects a single member at once, and so does a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_elects_itself_at_once() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let mut terms = Vec::new();
    for _ in 0..3 {
        // The election timeout is an hour here.
        let node = open(dir.path(), &journal).await;
        leads(&node).await;
        let Leadership { leader, term, is_leader } = *node.leadership().borrow();
        assert_eq!((leader, is_leader), (Some(1), true));
        terms.push(term);
        node.shutdown().await.unwrap();
    }
    // Each start must have its own term: a restarted leader must be elected again.
    assert!(terms.is_sorted_by(|a, b| a < b), "{terms:?}");
}

/// With openraft the first entry contains the initial membership, and each term begins with an empty entry.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_begins_with_the_membership_and_each_term_with_an_empty_entry() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    for _ in 0..2 {
        let node = open(dir.path(), &journal).await;
        leads(&node).await;
        node.propose(Bytes::from_static(b"x")).await.unwrap();
        node.shutdown().await.unwrap();
    }
    let entries = journal.entries();
    let is_own = |index: usize| entries[index].data.is_empty();
    assert!(is_own(0) && entries[0].membership.is_some());
    assert_eq!(entries.iter().filter(|entry| entry.membership.is_some()).count(), 1);
    for pair in entries.windows(2) {
        if pair[1].term > pair[0].term {
            assert!(pair[1].data.is_empty(), "term {} begins with {:?}", pair[1].term, pair[1].data);
        }
    }
}

/// With openraft an initial member without a quorum does not lead, and refuses proposals.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_initial_members_does_not_lead() {
    let dir = TempDir::new().unwrap();
    let journal = Journal::default();
    let bootstrap = (1..=3).map(|id| (id, Member::default())).collect();
    let config = Config {
        bootstrap,
        heartbeat: Duration::from_millis(5),
        election_timeout: Duration::from_millis(20),
        ..config(dir.path())
    };
    let node = Node::open(config, journal.clone()).await.unwrap();
    assert_eq!(node.propose(Bytes::from_static(b"x")).await, Err(ProposeError::NotLeader { leader: None }));
    assert!(!node.status().is_leader);
    assert_eq!(journal.data(), Vec::<Bytes>::new());
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_must_be_in_its_own_bootstrap_list() {
    let dir = TempDir::new().unwrap();
    let config = Config { id: 9, ..config(dir.path()) };
    let refused = Node::open(config, Journal::default()).await.unwrap_err();
    assert!(matches!(refused, Error::Config(_)), "{refused}");
}

/// Regression: a cancelled start kept its threads and its directory.
#[tokio::test]
async fn a_cancelled_start_frees_its_directory() {
    for polls in 1..=4 {
        let dir = tempfile::tempdir().unwrap();
        let open = || Node::open(config(dir.path()), Journal::default());
        let mut start = Box::pin(open());
        let mut left = polls;
        let cancelled = std::future::poll_fn(move |context| {
            left -= 1;
            let polled = start.as_mut().poll(context).map(drop);
            if left == 0 { ().into() } else { polled }
        });
        cancelled.await;
        let poll = Duration::from_millis(10);
        let reopened = async {
            loop {
                match open().await {
                    Err(Error::Locked { .. }) => tokio::time::sleep(poll).await,
                    opened => break opened.unwrap(),
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(120), reopened).await.unwrap().shutdown().await.unwrap();
    }
}
