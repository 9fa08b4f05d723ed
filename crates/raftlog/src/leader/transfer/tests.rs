use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use crate::log_store::disk::{Disk, DiskChange, Meta, RocksDisk};
use crate::node::tests::members::{Cuts, Members, Pipes, Position, founders, until};
use crate::types::LogEntry;
use crate::{Change, Config, Node, Result, TransferError};

/// A disk whose writes can be blocked.
struct Stalling {
    disk: RocksDisk,
    is_stalled: Mutex<bool>,
    changed: Condvar,
}

impl Stalling {
    fn open(dir: &Path) -> Arc<Self> {
        let disk = RocksDisk::open(dir).unwrap();
        Arc::new(Self { disk, is_stalled: Mutex::default(), changed: Condvar::new() })
    }

    fn stall(&self, is_stalled: bool) {
        *self.is_stalled.lock().unwrap() = is_stalled;
        self.changed.notify_all();
    }
}

impl Disk for Stalling {
    fn write(&self, changes: &[DiskChange<'_>]) -> Result<u64> {
        let written = self.disk.write(changes);
        let stalled = self.is_stalled.lock().unwrap();
        drop(self.changed.wait_while(stalled, |is_stalled| *is_stalled).unwrap());
        written
    }

    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()> {
        self.disk.read(from, to, take)
    }

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>> {
        self.disk.meta(meta)
    }

    fn reclaim(&self, before: u64) -> Result<()> {
        self.disk.reclaim(before)
    }

    fn close(&self) {
        self.disk.close();
    }

    fn path(&self) -> &Path {
        self.disk.path()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_stalls_transfers_its_leadership() {
    let pipes = Pipes::default();
    let mut nodes = BTreeMap::new();
    let mut dirs = Vec::new();
    for id in 1..=3 {
        let dir = TempDir::new().unwrap();
        let mut config = Config::new(id, 7, dir.path());
        config.bootstrap = founders();
        config.heartbeat = Duration::from_millis(100);
        config.election_timeout = Duration::from_secs(1);
        config.dial = pipes.end(id);
        let disk = Stalling::open(dir.path());
        let node =
            Node::open_on(crate::Host::REAL, Arc::clone(&disk) as Arc<dyn Disk>, config, Position::default())
                .await
                .unwrap();
        pipes.serve(id, node.peer_service());
        nodes.insert(id, (node, disk));
        dirs.push(dir);
    }
    let timeout = Duration::from_secs(60);
    let mut leadership = nodes[&1].0.leadership();
    let known = tokio::time::timeout(timeout, leadership.wait_for(|l| l.leader.is_some()));
    let old = known.await.unwrap().unwrap().leader.unwrap();
    let (leader, disk) = &nodes[&old];
    let term = leader.status().term;
    leader.propose(Bytes::from_static(b"fine")).await.unwrap();

    disk.stall(true);
    drop(leader.propose(Bytes::from_static(b"slow")));
    let other = &nodes[&(old % 3 + 1)].0;
    let mut leadership = other.leadership();
    let moved = leadership.wait_for(|l| l.leader.is_some_and(|leader| leader != old));
    let moved =
        *tokio::time::timeout(timeout, moved).await.expect("the leadership was not transferred").unwrap();
    // A single new term means a leader transfer, not a failed election followed by another.
    assert_eq!(moved.term, term + 1);
    let proposed = other.propose(Bytes::from_static(b"goes on"));
    tokio::time::timeout(timeout, proposed).await.expect("nothing is committed").unwrap();

    disk.stall(false);
    for (node, _) in nodes.values() {
        node.shutdown().await.unwrap();
    }
}

/// A leader that has started a transfer proposes nothing more in its term.
#[tokio::test(start_paused = true)]
async fn a_transfer_to_a_dead_voter_times_out_and_another_member_is_elected() {
    let members = Members::open(|_| {}).await;
    let (old, term) = members.settled().await;
    let leader = &members.nodes[&old];
    let target = until("a successor", || leader.successor()).await;
    // No time passes until the check, so that the target still looks alive.
    members.pipes.cut(Cuts::isolate(target));
    assert_eq!(leader.transfer_leadership(target).await, Err(TransferError::TimedOut));
    let (new, next) = members.leader_but(target).await;
    assert!(next > term, "{new:x} leads in term {next}");
    members.nodes[&new].propose("goes on".into()).await.unwrap();
    members.close().await;
}

/// The caller of the transfer leaves at once.
#[tokio::test(start_paused = true)]
async fn a_transfer_that_meets_the_demotion_of_its_target_leaves_a_leader() {
    for steps in 0..8 {
        let members = Members::open_of(2, |_| {}).await;
        let (old, _) = members.settled().await;
        let leader = members.nodes[&old].clone();
        let id = until("a successor", || leader.successor()).await;
        let transfer = async {
            for _ in 0..steps {
                tokio::task::yield_now().await;
            }
            futures_util::FutureExt::now_or_never(leader.transfer_leadership(id))
        };
        drop(tokio::join!(leader.change_membership(Change::Demote { id }, Bytes::new()), transfer));
        let written = tokio::time::timeout(Duration::from_secs(5), members.write(old)).await;
        assert!(written.is_ok(), "no write if the transfer comes {steps} steps later");
        members.close().await;
    }
}
