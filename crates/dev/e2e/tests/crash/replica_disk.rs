//! A `Replica` whose disk is too small for its state.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_rs_e2e::{CONDITION_TIMEOUT, SmallDisk, eventually};
use raftlog::{Config, Machine, Replica};
use tokio::net::TcpListener;

const MIB: u64 = 1 << 20;

/// Each command adds a byte to the saved state.
struct Zeros {
    length: u64,
    saves: Arc<AtomicU64>,
}

fn zeros(length: u64) -> Zeros {
    Zeros { length, saves: Arc::default() }
}

impl Machine for Zeros {
    type Output = u64;

    fn apply(&mut self, _command: &[u8]) -> u64 {
        self.length += 1;
        self.length
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        self.saves.fetch_add(1, Ordering::Relaxed);
        // As many serializers do, this hides the kind of the error.
        io::copy(&mut io::repeat(0).take(self.length), to).map(drop).map_err(io::Error::other)
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        io::copy(from, &mut io::sink()).map(zeros)
    }
}

/// Regression: the remains of a failed save filled the disk, and each start needed another save.
#[tokio::test]
async fn a_member_without_room_for_a_save_runs_restarts_and_saves_later() {
    let outside = tempfile::tempdir().unwrap();
    let disk = SmallDisk::new(outside.path(), 64 * MIB);
    let config = Config::single(1, 7, disk.path().join("1"));
    let config = Config { snapshot_entries: 10, proposal_timeout: CONDITION_TIMEOUT, ..config };
    let open = || Replica::builder(config.clone()).open(zeros(20 * MIB));
    let mut length = 20 * MIB;
    let mut replica = open().await.unwrap();
    disk.fill_but(15 * MIB);
    for _ in 0..2 {
        for _ in 0..10 {
            length += 1;
            assert_eq!(replica.propose("").await, Ok(length));
        }
        eventually("a failed save", async || replica.save_metrics().lacks_space.then_some(())).await;
        assert_eq!(replica.read(|zeros| zeros.length).await, Ok(length));
        assert!(replica.shutdown().await.unwrap_err().to_string().contains("no room"));
        // An earlier version, or a kill, leaves such a file.
        std::fs::write(config.dir.join("raftlog-machine.tmp"), vec![0; 20 << 20]).unwrap_err();
        replica = open().await.unwrap();
    }
    eventually("a failed save", async || replica.save_metrics().lacks_space.then_some(())).await;
    disk.make_room();
    let saved =
        eventually("a save", async || Some(replica.save_metrics()).filter(|saves| !saves.lacks_space)).await;
    assert!(saved.completed > 0 && saved.file_bytes > length, "{saved:?}");
    replica.shutdown().await.unwrap();
}

/// Regression: the leader saved twice for each attempt, and the learner needed room for the state twice.
#[tokio::test]
async fn a_full_learner_costs_the_leader_no_save_and_joins_when_it_has_room() {
    let outside = tempfile::tempdir().unwrap();
    let disk = SmallDisk::new(outside.path(), 56 * MIB);
    let open = async |id, dir, initial| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let builder =
            Replica::builder(Config { proposal_timeout: CONDITION_TIMEOUT, ..Config::new(id, 7, dir) });
        let builder =
            builder.bootstrap((id == 1).then_some((id, &url))).change_timeout(Duration::from_secs(2));
        (builder.listen(listener).open(initial).await.unwrap(), url)
    };
    let (leader, _) = open(1, outside.path().join("1"), zeros(30 * MIB)).await;
    let (learner, url) = open(2, disk.path().join("2"), zeros(0)).await;
    disk.fill_but(20 * MIB);
    let refusal = async || Some(leader.add_voter(2, &url).await.unwrap_err().to_string());
    eventually("the reason", async || refusal().await.filter(|why| why.contains("MiB more disk space")))
        .await;
    disk.make_room();
    eventually("the promotion", async || leader.add_voter(2, &url).await.ok()).await;
    assert_eq!(learner.read(|zeros| zeros.length).await, Ok(30 * MIB));
    assert_eq!(leader.read(|zeros| zeros.saves.load(Ordering::Relaxed)).await, Ok(1));
    tokio::try_join!(leader.shutdown(), learner.shutdown()).unwrap();
}
