//! Connections between members, and calls between their applications.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use raftlog::{CallError, Change, Config, Error, Node, RequestHandler};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::cluster::{Cluster, ELECTION, HEARTBEAT, TIMEOUT, applied, soon};
use crate::journal::Journal;

/// Sends a fixed beacon and offer, records those it receives, and refuses the first two snapshots.
struct Beacon {
    says: &'static [u8],
    heard: watch::Sender<BTreeMap<u64, Bytes>>,
    offers: watch::Sender<Vec<(u64, Bytes)>>,
}

impl Beacon {
    fn saying(says: &'static [u8]) -> Arc<Self> {
        Arc::new(Self { says, heard: watch::Sender::default(), offers: watch::Sender::default() })
    }
}

impl RequestHandler for Beacon {
    fn answer(&self, _from: u64, _request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        async { Err("unexpected call".to_owned()) }.boxed()
    }

    fn beacon(&self) -> Bytes {
        self.says.into()
    }

    fn heard(&self, from: u64, beacon: Bytes) {
        self.heard.send_modify(|heard| drop(heard.insert(from, beacon)));
    }

    fn offer(&self) -> Bytes {
        self.says.into()
    }

    fn offered(&self, from: u64, offer: Bytes) -> Result<(), String> {
        self.offers.send_modify(|offers| offers.push((from, offer)));
        if self.offers.borrow().len() < 3 { Err("not yet".to_owned()) } else { Ok(()) }
    }
}

/// The member answers pings, so the connection is fine, but it never confirms the entries.
#[tokio::test(flavor = "multi_thread")]
async fn entries_are_sent_again_to_a_member_that_does_not_confirm_them() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let first = leader % 3 + 1;
    let second = (leader + 1) % 3 + 1;
    for follower in [first, second] {
        cluster.stop(follower).await;
        cluster.at(follower).listener.mute.store(1, Ordering::SeqCst);
        cluster.open(follower).await;
    }
    cluster.leader().await;
    let node = cluster.node(leader);
    let last = soon("a proposal", node.propose("in the end".into())).await.unwrap();
    for follower in [first, second] {
        applied(&cluster.node(follower), last.index).await;
        let unheard = cluster.at(follower).listener.mute.load(Ordering::SeqCst);
        assert!(unheard == 0 || cluster.leader().await != leader, "no stream of entries was opened");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_attempts_to_an_unreachable_member_are_limited() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.cuts.isolate(leader, [leader % 3 + 1]);
    soon("a proposal", cluster.node(leader).propose("x".into())).await.unwrap();
    let begun = std::time::Instant::now();
    soon("attempts", cluster.cuts.attempts(30)).await;
    let each = begun.elapsed() / 30;
    assert!(each >= Duration::from_millis(10), "an attempt every {each:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn beacons_and_offers_are_sent_with_heartbeats_and_snapshots() {
    let mut cluster = Cluster::start_with(2, 20).await;
    let leader = cluster.leader().await;
    let follower = 3 - leader;
    let says: [Arc<Beacon>; 2] = [Beacon::saying(b"one"), Beacon::saying(b"two")];
    for id in [1, 2] {
        cluster.stop(id).await;
    }
    for (id, beacon) in (1..).zip(&says) {
        cluster
            .open_with(id, |config| config.answer = Some(Arc::clone(beacon) as Arc<dyn RequestHandler>))
            .await;
    }
    let leader = if cluster.leader().await == leader { leader } else { follower };
    let follower = 3 - leader;
    let at = |id: u64| Arc::clone(&says[usize::try_from(id).unwrap() - 1]);
    let mut heard = at(leader).heard.subscribe();
    let heard =
        soon("an answer", heard.wait_for(|heard| heard.contains_key(&follower))).await.unwrap().clone();
    assert_eq!(heard, BTreeMap::from([(follower, Bytes::from_static(at(follower).says))]));

    // A third member is offered the snapshot until it accepts it.
    let third = Beacon::saying(b"three");
    let node = cluster.node(leader);
    for n in 0..200u64 {
        soon("a proposal", node.propose(n.to_string().into())).await.unwrap();
    }
    let member = cluster.site(3).await;
    soon("adding", node.change_membership(Change::AddLearner { id: 3, member }, "3".into())).await.unwrap();
    cluster.open_with(3, |config| config.answer = Some(Arc::clone(&third) as Arc<dyn RequestHandler>)).await;
    let last = soon("a proposal", node.propose("last".into())).await.unwrap();
    applied(&cluster.node(3), last.index).await;
    let offers = third.offers.borrow().clone();
    assert!(offers.len() >= 3, "{offers:?}");
    assert!(offers.iter().all(|offer| *offer == (leader, Bytes::from_static(at(leader).says))), "{offers:?}");
    assert_eq!(cluster.data(3), cluster.data(leader));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_call_each_other() {
    let mut cluster = Cluster::start(2).await;
    cluster.leader().await;
    let node = cluster.node(1);
    for to in [1, 2] {
        assert_eq!(node.call(to, "hello".into(), TIMEOUT).await.unwrap(), "1: hello");
        let refused = node.call(to, "no".into(), TIMEOUT).await.unwrap_err();
        assert_eq!(refused.to_string(), "as you wish");
    }
    // `Unreachable` means that nothing was sent, so the caller may ask another member.
    let unknown = node.call(9, "hello".into(), TIMEOUT).await;
    assert!(matches!(unknown, Err(CallError::Unreachable(_))), "{unknown:?}");
    cluster.shutdown().await;
}

/// An open connection must be closed if another member responds on it.
#[tokio::test(flavor = "multi_thread")]
async fn the_second_url_is_used_if_another_member_responds_at_the_first() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let node = cluster.node(1);
    let mut member = cluster.site(2).await;
    member.peer_urls.insert(0, cluster.at(1).listener.url.clone());
    soon("adding", node.change_membership(Change::AddLearner { id: 2, member }, "2".into())).await.unwrap();
    cluster.open(2).await;
    let last = soon("a proposal", node.propose("found".into())).await.unwrap();
    applied(&cluster.node(2), last.index).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_other_clusters_are_refused_and_removed_members_stop() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let url = cluster.at(1).listener.member();
    let outsider = |id: u64, cluster_id: u64, dir: &TempDir| {
        let mut config = Config::new(id, cluster_id, dir.path());
        config.election_timeout = ELECTION;
        config.heartbeat = HEARTBEAT;
        config.bootstrap = BTreeMap::from([(id, raftlog::Member::default()), (1, url.clone())]);
        Node::open(config, Journal::default())
    };
    let dir = TempDir::new().unwrap();
    // In its own cluster, the id 66 was not removed.
    let stranger = outsider(66, 8, &dir).await.unwrap();
    let refused = stranger.call(1, "hello".into(), TIMEOUT).await.unwrap_err();
    assert!(refused.to_string().contains("cluster ID mismatch"), "{refused}");
    stranger.shutdown().await.unwrap();
    let dir = TempDir::new().unwrap();
    let removed = outsider(66, 7, &dir).await.unwrap();
    let failure = soon("learning of the removal", removed.failed()).await;
    assert!(matches!(failure, Error::Removed { member: 66 }), "{failure}");
    removed.shutdown().await.unwrap_err();
    cluster.shutdown().await;
}
