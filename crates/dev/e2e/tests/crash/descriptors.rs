//! A `Db`, replicas and servers in a process without free file descriptors.

use std::io::{self, Read, Write};
use std::process::Command;
use std::time::Duration;

use db::{Db, Error};
use etcd_rs_e2e::{CONDITION_TIMEOUT, Cluster, Shape, Target, eventually, get, incompressible, run_alone};
use futures_util::FutureExt as _;
use raftlog::{Config, Machine, Replica};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tokio::net::TcpListener;
use tokio::time::sleep;

/// Until this is dropped, a process keeps its descriptors but gets no new one.
struct Shortage(Pid, Rlimit);

impl Shortage {
    fn of(process: u32) -> Self {
        let pid = Pid::from_raw(process.cast_signed());
        let none = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
        Self(pid.unwrap(), prlimit(pid, Resource::Nofile, none).unwrap())
    }
}

impl Drop for Shortage {
    fn drop(&mut self) {
        prlimit(Some(self.0), Resource::Nofile, self.1).ok();
    }
}

/// Runs `work` while a process lacks descriptors most of the time, so that each of its opens is likely to meet that.
async fn with_shortages(process: u32, work: impl Future<Output = ()>) {
    let shortages = async {
        for free_millis in [2, 2, 10, 2, 50].into_iter().cycle() {
            let shortage = Shortage::of(process);
            sleep(Duration::from_millis(50)).await;
            drop(shortage);
            sleep(Duration::from_millis(free_millis)).await;
        }
    };
    tokio::select! {
        () = shortages => unreachable!("the cycle has no end"),
        () = Box::pin(work) => {}
    }
}

/// `cargo test` runs other tests in the same process, so this starts the test again.
fn in_own_process(body: impl Future<Output = ()>) {
    if std::env::args().any(|argument| argument == "--exact") {
        return run_alone(body);
    }
    let mut again = Command::new(std::env::current_exe().unwrap());
    assert!(again.args(["--exact", std::thread::current().name().unwrap()]).status().unwrap().success());
}

/// Regression: the first flush without a descriptor closed the `Db`.
#[test]
fn a_db_waits_for_descriptors_and_then_refuses_puts_until_it_gets_some() {
    in_own_process(async {
        let dir = tempfile::tempdir().unwrap();
        let value = incompressible(500_000);
        let db = Db::builder().history(10).open(dir.path()).await.unwrap();
        let put = async || db.put("key", value.clone()).await;
        with_shortages(std::process::id(), async {
            for _ in 0..80 {
                put().await.unwrap();
            }
        })
        .await;

        let shortage = Shortage::of(std::process::id());
        let lease = db.grant(Duration::from_secs(1)).await.unwrap();
        let refusal = eventually("a refusal", async || put().await.err()).await;
        assert!(matches!(refusal, Error::NoDescriptors), "{refusal}");
        eventually("the expiry", async || (db.status().await.unwrap().leases == 0).then_some(())).await;
        assert!(matches!(db.renew(lease).await, Err(Error::LeaseNotFound(_))));
        let version = db.get("key").await.unwrap().unwrap().version;
        drop(shortage);

        eventually("a put", async || put().await.ok()).await;
        db.close().await.unwrap();
        assert_eq!(
            Db::open(dir.path()).await.unwrap().get("key").await.unwrap().unwrap().version,
            version + 1
        );
    });
}

struct CommandCount(u64);

impl Machine for CommandCount {
    type Output = ();

    fn apply(&mut self, _: &[u8]) {
        self.0 += 1;
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        io::read_to_string(from)?.parse().map(Self).map_err(io::Error::other)
    }
}

/// Regression: a save, or a new file of the log, stopped the member.
#[test]
fn replicas_write_save_and_install_snapshots_between_shortages() {
    in_own_process(async {
        let dir = tempfile::tempdir().unwrap();
        let open = async |id: u64| {
            let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", port.local_addr().unwrap());
            let config = Config::new(id, 7, dir.path().join(id.to_string()));
            let config = Config {
                snapshot_entries: 5,
                keep_entries: 1,
                proposal_timeout: CONDITION_TIMEOUT,
                ..config
            };
            let builder = Replica::builder(config).bootstrap((id == 1).then(|| (id, url.clone())));
            (builder.change_timeout(CONDITION_TIMEOUT).listen(port).open(CommandCount(0)).await.unwrap(), url)
        };
        let (first, _) = open(1).await;
        let (second, url) = open(2).await;
        first.read(|_| ()).await.unwrap();

        let shortage = Shortage::of(std::process::id());
        for _ in 0..10 {
            first.propose("add").await.unwrap();
        }
        eventually("a failed save", async || first.save_metrics().lacks_descriptors.then_some(())).await;
        assert!(!first.save_metrics().lacks_space);
        drop(shortage);
        eventually("a save", async || (!first.save_metrics().lacks_descriptors).then_some(())).await;

        with_shortages(std::process::id(), async {
            for _ in 0..50 {
                first.propose(vec![0; 500_000]).await.unwrap();
            }
            first.add_voter(2, url).await.unwrap();
            assert_eq!(second.read(|count| count.0).await.unwrap(), 60);
        })
        .await;
        for replica in [first, second] {
            assert_eq!(replica.failed().now_or_never().map(|error| error.to_string()), None);
            replica.shutdown().await.unwrap();
        }
    });
}

#[test]
fn servers_write_flush_and_install_snapshots_between_shortages() {
    run_alone(async {
        let shape = Shape { snapshot_count: Some(10), catchup_entries: Some(1), ..Shape::calm() };
        let cluster = Cluster::start_with(Target::Binary, shape).await;
        let value = incompressible(500_000);
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        cluster.network().part(3, &[follower]);
        with_shortages(cluster[leader].process().unwrap(), async {
            for _ in 0..50 {
                cluster[leader].put("key", &value).await;
            }
        })
        .await;

        let log = cluster[follower].log();
        let has_installed = || std::fs::read_to_string(&log).unwrap().contains("applied snapshot");
        with_shortages(cluster[follower].process().unwrap(), async {
            cluster.network().heal();
            eventually("the snapshot", async || has_installed().then_some(())).await;
        })
        .await;
        for member in [leader, follower] {
            assert_eq!(cluster[member].kv().range(get("key")).await.unwrap().into_inner().kvs[0].version, 50);
        }
    });
}
