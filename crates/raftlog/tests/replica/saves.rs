//! What goes on while a member saves. The test decides when a save ends.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use raftlog::{Machine, Replica, ReplicaError};
use tokio::sync::RwLock;

use crate::replica::{Sites, soon, until};

/// Controls the saves of all members of one test.
#[derive(Default)]
struct Brake {
    /// Saves wait while the test holds this lock.
    lock: RwLock<()>,
    begun: AtomicU64,
    error: Mutex<Option<io::ErrorKind>>,
}

impl Brake {
    fn of(test: u8) -> Arc<Self> {
        static BRAKES: Mutex<BTreeMap<u8, Arc<Brake>>> = Mutex::new(BTreeMap::new());
        Arc::clone(BRAKES.lock().unwrap().entry(test).or_default())
    }

    fn begun(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }
}

#[derive(Clone, Copy)]
struct BrakedCounter {
    test: u8,
    has_snapshots: bool,
    count: u16,
}

fn braked(test: u8, has_snapshots: bool) -> (BrakedCounter, Arc<Brake>) {
    (BrakedCounter { test, has_snapshots, count: 0 }, Brake::of(test))
}

impl Machine for BrakedCounter {
    type Output = u16;

    fn apply(&mut self, _command: &[u8]) -> u16 {
        self.count += 1;
        self.count
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        if self.count > 0 {
            let brake = Brake::of(self.test);
            brake.begun.fetch_add(1, Ordering::SeqCst);
            drop(brake.lock.blocking_read());
            brake.error.lock().unwrap().map_or(Ok(()), Err)?;
        }
        to.write_all(&[[self.test, self.has_snapshots.into()], self.count.to_be_bytes()].concat())
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = [0; 4];
        from.read_exact(&mut bytes)?;
        Ok(Self {
            test: bytes[0],
            has_snapshots: bytes[1] == 1,
            count: u16::from_be_bytes([bytes[2], bytes[3]]),
        })
    }

    fn snapshot(&self) -> Option<Self> {
        self.has_snapshots.then_some(*self)
    }
}

async fn propose_many(replica: &Replica<BrakedCounter>, count: usize) {
    try_join_all((0..count).map(|_| replica.propose(""))).await.unwrap();
}

/// Regression: all members saved at the same entry, and the leader saved twice for each new member.
#[tokio::test]
async fn members_save_in_turns_and_meanwhile_take_commands_and_a_new_member() {
    let sites = Sites { snapshot_entries: 50, ..Sites::new() };
    let (initial, brake) = braked(1, true);
    let all = sites.three(|_| initial).await;
    let held = brake.lock.write().await;
    propose_many(&all[0], 50).await;
    until("a save", || brake.begun() > 0).await;
    let new = sites.member(4).open(initial).await.unwrap();
    all[0].add_voter(4, sites.url(4)).await.unwrap();
    for (count, replica) in (51..).zip(all.iter().chain([&new])) {
        assert_eq!(replica.propose("").await, Ok(count));
    }
    // On a busy machine, one member may miss a response and save out of turn.
    let together = tokio::time::timeout(Duration::from_secs(1), until("saves", || brake.begun() > 2));
    together.await.unwrap_err();

    // A save that hangs does not let the logs of the others grow without end.
    propose_many(&all[0], 500).await;
    until("overdue saves", || brake.begun() == 4).await;
    drop(held);
    for replica in &all {
        until("a snapshot", || replica.status().snapshot.is_some_and(|last| last.index >= 500)).await;
        until("the metrics", || replica.save_metrics().completed > 0).await;
    }
}

#[tokio::test]
async fn a_leader_without_snapshots_serves_the_other_members_while_it_saves() {
    let sites = Sites::new();
    let (initial, brake) = braked(2, false);
    let all = sites.three(|_| initial).await;
    all[0].propose("").await.unwrap();
    let held = brake.lock.write().await;
    let meanwhile = async {
        until("a save", || brake.begun() > 0).await;
        // These fill the queue of the apply thread, and are more than openraft's own queue holds by default.
        for length in [1 << 20; 4].into_iter().chain([0; 1100]) {
            all[1].propose(vec![0; length]).await.unwrap();
        }
        assert_eq!(all[2].read(|counter| counter.count).await, Ok(1105));
        assert_eq!(all[0].read_local(|counter| counter.count).await, Ok(1));
        drop(held);
    };
    tokio::join!(all[0].backup(sites.path("backup")), meanwhile).0.unwrap();
    assert_eq!(all[0].propose("").await, Ok(1106));
}

/// Regression: a leader that had become the only member read its state before it had applied what the other one had.
#[tokio::test]
async fn a_leader_that_is_left_alone_reads_the_commands_of_the_removed_member() {
    let sites = Sites::new();
    let (initial, brake) = braked(3, false);
    let all = sites.three(|_| initial).await;
    all[0].remove(all[2].status().id).await.unwrap();
    all[0].propose("").await.unwrap();
    let held = brake.lock.write().await;
    let read = async {
        until("the removal", || all[0].membership().members.len() == 1).await;
        let early = async {
            until("its commit", || all[0].status().committed == all[0].status().last).await;
            all[0].read(|counter| counter.count).await
        };
        tokio::time::timeout(Duration::from_millis(500), early).await.unwrap_err();
        drop(held);
    };
    let remove = async {
        until("a save", || brake.begun() > 0).await;
        assert_eq!(all[1].propose("").await, Ok(2));
        all[0].remove(all[1].status().id).await.unwrap();
    };
    tokio::join!(all[0].backup(sites.path("backup")), remove, read).0.unwrap();
    assert_eq!(all[0].read(|counter| counter.count).await, Ok(2));
}

#[tokio::test]
async fn a_failed_save_stops_the_member_and_a_failed_backup_does_not() {
    let sites = Sites { snapshot_entries: 20, ..Sites::new() };
    let (initial, brake) = braked(4, false);
    let replica = sites.single(1).open(initial).await.unwrap();
    let backup = sites.path("backup");
    replica.propose("").await.unwrap();
    tokio::try_join!(replica.backup(&backup), replica.backup(&backup)).unwrap();

    *brake.error.lock().unwrap() = Some(io::ErrorKind::InvalidInput);
    assert!(matches!(replica.backup(&backup).await, Err(ReplicaError::Backup(_))));
    assert_eq!(
        sites.single::<BrakedCounter>(2).restore(&backup).await.unwrap().read(|counter| counter.count).await,
        Ok(1)
    );
    let mut acknowledged = replica.propose("").await.unwrap();
    while let Ok(count) = replica.propose("").await {
        acknowledged = count;
    }
    assert!(soon("a stop", replica.failed()).await.to_string().starts_with("saving the machine failed"));
    assert_eq!(replica.read_local(|_| ()).await, Err(ReplicaError::Stopped));
    replica.shutdown().await.unwrap_err();
    assert!(!sites.path("backup.part").exists() && !sites.path("1/raftlog-machine.tmp").exists());

    *brake.error.lock().unwrap() = None;
    let replica = sites.single(1).open(initial).await.unwrap();
    assert!(replica.propose("").await.unwrap() > acknowledged);
}
