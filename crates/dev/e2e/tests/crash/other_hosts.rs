//! The programs on NFS, on many cores and under a task limit. The preloaded library imitates these.

use std::process::Command;

use api::etcdserverpb as pb;
use e2e::{LONG_TIMEOUTS, Member, Running, Target, eventually, other_host, programs, run_alone};
use futures_util::future::join_all;

use etcd_rs_e2e as e2e;

fn command(inside: &[String], program: &std::path::Path) -> Command {
    let mut command = Command::new(&inside[0]);
    command.args(&inside[1..]).arg(program).env_remove("ETCD_REAL").env_remove("ETCD_RS_BIN");
    command
}

fn stopped_member(settings: &[&str]) -> Member {
    let mut member = Member::stopped(Target::Binary);
    member.set_inside(other_host::inside(settings));
    member
}

/// The names of the threads of a process.
fn threads(process: u32) -> Vec<String> {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
    tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok()).collect()
}

/// A field of the log line about the thread pools.
async fn sized(member: &Member, field: &str) -> u64 {
    let find = async || {
        let log = std::fs::read_to_string(member.log()).unwrap();
        let line = log.lines().rfind(|line| line.contains("sized the thread pools"))?;
        serde_json::from_str::<serde_json::Value>(line).ok()?[field].as_u64()
    };
    eventually("the size of the pools", find).await
}

/// Regression: a member on NFS started once, and never again.
#[test]
fn a_member_and_its_tools_work_on_nfs() {
    run_alone(async {
        let mut member = stopped_member(&["NFS=1"]);
        let nfs = other_host::inside(&["NFS=1"]);
        let ctl = |member: &Member, line: &str| {
            let mut ctl = command(&nfs, &programs().ctl);
            ctl.args(LONG_TIMEOUTS).args(["--endpoints", member.client_url()]);
            let output = ctl.args(line.split(' ')).current_dir(member.scratch()).output().unwrap();
            assert!(output.status.success(), "{line}: {output:?}");
        };
        for key in ["a", "b"] {
            member.launch().await;
            member.put(key, "1").await;
            let mut second = command(&nfs, &programs().server);
            second.arg("--data-dir").arg(member.data_dir());
            for flag in ["--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls"] {
                second.args([flag, "http://127.0.0.1:0"]);
            }
            let (_, _, said) = Running::new(&mut second).ended().await;
            assert!(said.concat().contains("in use by another process"), "{said:?}");
            ctl(&member, "snapshot save saved.db");
            member.stop("TERM").await;
        }
        ctl(&member, "snapshot restore saved.db --data-dir restored");
        for line in
            ["defrag --data-dir restored".to_owned(), format!("hashkv {}", member.data_dir().display())]
        {
            let mut utl = command(&nfs, &programs().utl);
            let output = utl.args(line.split(' ')).current_dir(member.scratch()).output().unwrap();
            assert!(output.status.success(), "{line}: {output:?}");
        }
        member.launch().await;
        assert_eq!(e2e::keys(&member.range(e2e::range("a", "c")).await.kvs), ["a", "b"]);
    });
}

/// Regression: each pool grew with the cores, so a member in 128 MiB was killed, and one with 100 tasks did not start.
#[test]
fn a_member_on_many_cores_has_few_threads_and_fewer_with_little_memory() {
    run_alone(async {
        for (mib, cores_max, threads_max) in [(128, 2, 50), (8192, 16, 100)] {
            let mut member = stopped_member(&["CORES=192"]);
            member.add_flags([format!("--memory-limit-bytes={}", mib * (1_u64 << 20))]);
            member.launch().await;
            // A CPU quota of the tests may allow fewer.
            assert!(sized(&member, "cores").await <= cores_max);
            let value = "v".repeat(20_000);
            join_all(["a", "b", "c", "d"].map(|key| member.put(key, &value))).await;
            join_all((0..200).map(|_| member.range(e2e::range("a", "z")))).await;
            let threads = threads(member.process().unwrap());
            assert!(threads.len() <= threads_max, "{mib} MiB: {threads:?}");
        }
    });
}

#[test]
fn a_member_reads_the_task_limit_of_its_cgroup_and_warns_only_of_a_low_one() {
    e2e::privilege::require_namespaces();
    run_alone(async {
        for (limit, is_low) in [(100, false), (50, true)] {
            // Version 2 has the file at the top, and version 1 in the directory of its controller.
            let script = format!(
                "mount -t tmpfs tmpfs /sys/fs/cgroup && mkdir /sys/fs/cgroup/pids && \
                 echo {limit} | tee /sys/fs/cgroup/pids.max >/sys/fs/cgroup/pids/pids.max && exec \"$@\""
            );
            let cgroup =
                ["unshare", "--map-root-user", "--mount", "sh", "-c", &script, "sh"].map(str::to_owned);
            let host = other_host::inside(&["CORES=192", &format!("TASKS={limit}")]);
            let mut member = Member::stopped(Target::Binary);
            member.set_inside([cgroup.to_vec(), host].concat());
            member.launch().await;
            member.put("a", "1").await;
            assert_eq!(sized(&member, "task-limit").await, limit);
            assert_eq!(sized(&member, "threads-max").await > limit, is_low);
            member.stop("TERM").await;
            assert_eq!(std::fs::read_to_string(member.log()).unwrap().contains("raise pids.max"), is_low);
        }
    });
}

/// Regression: the start panicked and hung if the system refused a thread.
#[test]
fn under_any_task_limit_a_member_serves_or_exits() {
    run_alone(async {
        for tasks in 1..40 {
            let mut member = stopped_member(&["CORES=4", &format!("TASKS={tasks}")]);
            member.begin().await;
            let what = format!("the end of a start with {tasks} tasks");
            let outcome = eventually(&what, async || {
                let is_ready =
                    std::fs::read_to_string(member.log()).unwrap().contains("notified init daemon");
                if is_ready { Some(None) } else { member.ended().map(Some) }
            });
            let Some(status) = outcome.await else { return assert!(tasks > 5, "the limit has no effect") };
            let log = std::fs::read_to_string(member.log()).unwrap();
            assert!(status.code() == Some(1) && log.contains("thread"), "{tasks} tasks: {status}: {log}");
        }
        panic!("no member has started");
    });
}

#[test]
fn a_proxy_on_many_cores_serves_within_a_task_limit_or_exits() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        for (tasks, serves) in [(30, true), (3, false)] {
            let host = other_host::inside(&["CORES=192", &format!("TASKS={tasks}")]);
            let port = e2e::free_port();
            let mut proxy = command(&host, &programs().server);
            proxy.args(["grpc-proxy", "start", "--endpoints", member.client_url(), "--listen-addr"]);
            let proxy = Running::new(proxy.arg(format!("127.0.0.1:{port}")));
            if serves {
                let endpoint =
                    tonic::transport::Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
                let channel = eventually("the proxy", async || endpoint.connect().await.ok()).await;
                pb::kv_client::KvClient::new(channel).put(e2e::put("a", "1")).await.unwrap();
            } else {
                assert_eq!(proxy.ended().await.0.code(), Some(1));
            }
        }
    });
}
