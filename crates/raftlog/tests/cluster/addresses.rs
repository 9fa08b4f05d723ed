//! A member is where the membership says it is.

use std::process::Command;

use raftlog::{CallError, Change, Node};
use tempfile::TempDir;

use crate::cluster::network::Listener;
use crate::cluster::{Cluster, Site, TIMEOUT, applied, soon};

/// Copies the data of a member, and runs the copy at another URL. The copy advertises that URL, or the original's URL.
pub(crate) async fn copy(cluster: &mut Cluster, id: u64, tells_its_url: bool) -> Site {
    cluster.stop(id).await;
    let dir = TempDir::new().unwrap();
    let listener = Listener::bind().await;
    let original = cluster.at(id);
    let copied = Command::new("cp").arg("-a").arg(original.dir.path().join(".")).arg(dir.path()).status();
    assert!(copied.unwrap().success());
    let url = if tells_its_url { listener.url.clone() } else { original.listener.url.clone() };
    let copy = Site { id, dir, listener, running: None, journal: original.journal.crashed() };
    let original = std::mem::replace(original, copy);
    cluster.open_with(id, |config| config.advertised_urls = vec![url]).await;
    let copy = std::mem::replace(cluster.at(id), original);
    cluster.open(id).await;
    copy
}

pub(crate) fn node(site: &Site) -> &Node {
    &site.running.as_ref().unwrap().node
}

/// Returns the reason for which `to` refuses the calls of a process.
pub(crate) async fn refusal(caller: &Node, to: u64) -> String {
    let refused = async {
        loop {
            // A connection to an earlier process fails once.
            if let CallError::Unreachable(reason) =
                caller.call(to, "hello".into(), TIMEOUT).await.unwrap_err()
            {
                return reason;
            }
        }
    };
    let reason = soon("a refusal", refused).await;
    assert!(reason.starts_with("the caller is not at its peer URLs"), "{reason}");
    reason
}

/// Proposes until the entry is applied, and returns its index.
pub(crate) async fn commit(node: &Node) -> u64 {
    let committed = async {
        loop {
            if let Ok(position) = node.propose("entry".into()).await {
                return position.index;
            }
        }
    };
    soon("a proposal", committed).await
}

/// Regression: the leader sent its entries to the copy of a member that was down, and counted the copy in its majority.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_at_another_url_is_refused_and_gets_no_entries() {
    for tells_its_url in [true, false] {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        let copied = leader % 3 + 1;
        let third = (leader + 1) % 3 + 1;
        commit(&cluster.node(copied)).await;
        let copy = copy(&mut cluster, copied, tells_its_url).await;
        let last = node(&copy).status().last;
        commit(&cluster.node(copied)).await;
        let leader = cluster.leader().await;
        refusal(node(&copy), if leader == copied { third } else { leader }).await;

        cluster.stop(copied).await;
        commit(&cluster.node(third)).await;
        let reason = refusal(node(&copy), third).await;
        assert!(reason.contains(&cluster.at(copied).listener.url), "{reason}");
        let leader = cluster.leader().await;
        cluster.stop(6 - copied - leader).await;
        let mut leadership = cluster.node(leader).leadership();
        soon("the loss of the quorum", leadership.wait_for(|now| !now.is_leader)).await.unwrap();
        assert_eq!(node(&copy).status().last, last);
        assert!(copy.listener.hosts.lock().unwrap().is_empty(), "the copy was called");
        node(&copy).shutdown().await.unwrap();
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_of_the_urls_admits_the_process_there_in_place_of_the_old_one() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let leader = cluster.node(1);
    let member = cluster.site(2).await;
    soon("adding", leader.change_membership(Change::AddLearner { id: 2, member }, "2".into())).await.unwrap();
    cluster.open(2).await;
    commit(&cluster.node(2)).await;
    let moved = copy(&mut cluster, 2, true).await;
    commit(&cluster.node(2)).await;
    refusal(node(&moved), 1).await;

    let update = Change::Update { id: 2, member: moved.listener.member() };
    soon("the update", leader.change_membership(update, "moved".into())).await.unwrap();
    commit(node(&moved)).await;
    assert!(refusal(&cluster.node(2), 1).await.contains("another process runs member 2"));
    node(&moved).shutdown().await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_has_missed_a_move_elects_the_moved_member() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let moved = leader % 3 + 1;
    let stale = (leader + 1) % 3 + 1;
    commit(&cluster.node(stale)).await;
    commit(&cluster.node(moved)).await;
    cluster.stop(stale).await;
    let listener = Listener::bind().await;
    let update = Change::Update { id: moved, member: listener.member() };
    let node = cluster.node(leader);
    soon("the update", node.change_membership(update, "moved".into())).await.unwrap();
    cluster.stop(leader).await;
    cluster.stop(moved).await;

    cluster.at(moved).listener = listener;
    cluster.open(moved).await;
    cluster.open(stale).await;
    commit(&cluster.node(stale)).await;
    cluster.shutdown().await;
}

/// Regression: all calls named the host `member`, so a proxy could not route them.
#[tokio::test(flavor = "multi_thread")]
async fn calls_name_the_host_of_the_url_that_responds() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let leader = cluster.node(1);
    let mut member = cluster.site(2).await;
    let closed = Listener::bind().await.url;
    member.peer_urls.insert(0, closed);
    soon("adding", leader.change_membership(Change::AddLearner { id: 2, member }, "2".into())).await.unwrap();
    cluster.open(2).await;
    applied(&cluster.node(2), commit(&leader).await).await;
    leader.call(2, "first".into(), TIMEOUT).await.unwrap();
    let listener = &cluster.at(2).listener;
    listener.hosts.lock().unwrap().clear();
    leader.call(2, "second".into(), TIMEOUT).await.unwrap();
    let hosts = listener.hosts.lock().unwrap().clone();
    assert!(hosts.iter().any(|host| format!("http://{host}") == listener.url), "{hosts:?}");
    assert!(!leader.reaches_only_with_small_messages(2, TIMEOUT).await, "one closed URL is no narrow link");
    cluster.shutdown().await;
}
