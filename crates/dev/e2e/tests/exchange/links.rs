//! File systems without hard links, such as exFAT. strace makes `link` fail as they do.

use std::fs;
use std::path::Path;
use std::process::Command;

use e2e::{Cluster, Member, Running, Shape, Target, eventually, programs, run_alone};

use crate::{e2e, save, succeeded};

fn without_links(trace: &Path) -> Command {
    let mut strace = Command::new("strace");
    strace.args(["--follow-forks", "--trace=?link,linkat", "--inject=?link,linkat:error=EPERM", "--output"]);
    strace.arg(trace);
    strace
}

fn has_refused(trace: &Path) -> bool {
    fs::read_to_string(trace).unwrap().contains("INJECTED")
}

/// Regression: RocksDB could not take over the table files of an import.
#[test]
fn a_snapshot_is_restored() {
    run_alone(async {
        let source = Member::start(Target::Binary).await;
        source.put("a", "value").await;
        let mut member = Member::stopped(Target::Binary);
        let trace = source.scratch().join("trace");
        // The place that etcd uses by default.
        let wal_dir = format!("--wal-dir={}/member/wal", member.data_dir().display());
        let mut restore = without_links(&trace);
        restore.arg(&programs().utl).args(["snapshot", "restore", &wal_dir]);
        restore.arg(format!("--initial-cluster=default={}", member.peer_url()));
        restore
            .args(["--initial-advertise-peer-urls", member.peer_url(), "--data-dir"])
            .arg(member.data_dir());
        succeeded(&restore.arg(save(Target::Binary, &source, "snapshot")).output().unwrap());
        assert!(has_refused(&trace));
        member.add_flags([wal_dir]);
        member.launch().await;
        assert_eq!(member.get("a").await, source.get("a").await);
    });
}

/// Regression: the leader could not create a checkpoint of its state.
#[test]
fn a_leader_sends_its_state() {
    run_alone(async {
        let shape = Shape { snapshot_count: Some(20), catchup_entries: Some(1), ..Shape::calm() };
        let mut cluster = Cluster::start_with(Target::Binary, shape).await;
        let leader = cluster.leader().await;
        let late = cluster.follower().await;
        cluster[late].kill();
        for number in 0..200 {
            cluster[leader].put("a", &number.to_string()).await;
        }
        let trace = cluster[leader].scratch().join("trace");
        let process = cluster[leader].process().unwrap();
        let _tracer = Running::new(without_links(&trace).arg(format!("--attach={process}")));
        let is_traced = || {
            let tasks = fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
            let mut states = tasks.filter_map(|task| fs::read_to_string(task.path().join("status")).ok());
            states.all(|status| !status.contains("TracerPid:\t0"))
        };
        eventually("a traced leader", async || is_traced().then_some(())).await;
        cluster.launch(late).await;
        assert_eq!(cluster[late].get("a").await.unwrap().value, "199");
        assert!(has_refused(&trace));
    });
}
