//! `check cluster` and `top`: each fault is caused on one member, and another member is asked.

mod clients_view;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use api::etcdserverpb as pb;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::e2e::network::Weather;
use crate::e2e::{
    self, Cluster, Http, IntoOp as _, Member, Running, Session, Shape, Shell, SlowSyncs, Target, Watcher,
    eventually, run_alone,
};
use crate::faults;

/// Runs a command with JSON output until that satisfies `is_expected`, and returns it.
async fn shown(ctl: &Shell, command: &'static [&str], is_expected: impl Fn(&Value) -> bool) -> Value {
    eventually("the expected report", async || {
        let ctl = ctl.clone().with(&["-w", "json"]);
        let said = tokio::task::spawn_blocking(move || ctl.run(command)).await.unwrap();
        let report: Value = serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{said:?}"));
        assert_eq!(said.code, Some((report["ok"] == false).into()), "{said:?}");
        if is_expected(&report) {
            return Some(report);
        }
        #[expect(clippy::print_stderr, reason = "it explains a timeout")]
        {
            eprintln!("{report}");
        }
        sleep(Duration::from_millis(500)).await;
        None
    })
    .await
}

async fn report(asked: &Member, is_expected: impl Fn(&Value) -> bool) -> Value {
    shown(&Shell::ours(asked), &["check", "cluster"], is_expected).await
}

/// The members that the findings of a check name, sorted; `None` without such a finding.
fn named<'a>(findings: &'a Value, check: &str) -> Option<Vec<&'a str>> {
    let found: Vec<_> =
        findings.as_array().unwrap().iter().filter(|finding| finding["check"] == check).collect();
    let names = found.iter().flat_map(|finding| finding["members"].as_array().unwrap());
    let names = std::collections::BTreeSet::from_iter(names.map(|name| name.as_str().unwrap()));
    (!found.is_empty()).then(|| names.into_iter().collect())
}

fn passes(report: &Value, check: &str) -> bool {
    report["passed"].as_array().unwrap().contains(&json!(check))
}

/// Waits until each of the checks names this member, and no other.
async fn blames(asked: &Member, checks: &[&str], member: &Member) -> Value {
    report(asked, |report| {
        checks.iter().all(|check| named(&report["findings"], check) == Some(vec![member.name()]))
    })
    .await
}

/// Repeats `request` with pauses until `until` ends.
async fn repeating<T>(request: impl AsyncFn(), until: impl Future<Output = T>) -> T {
    let workload = async {
        loop {
            request().await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        never = Box::pin(workload) => never,
        result = Box::pin(until) => result,
    }
}

/// The leader and the two followers.
async fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader().await;
    [0, 1, 2].map(|step| (leader + step) % 3)
}

async fn restart(cluster: &mut Cluster, number: usize, flags: &[&str]) {
    cluster[number].stop("TERM").await;
    cluster[number].add_flags(flags.iter().map(|flag| (*flag).to_owned()));
    cluster.launch(number).await;
}

async fn logs(member: &Member, message: &str) {
    eventually(message, async || fs::read_to_string(member.log()).unwrap().contains(message).then_some(()))
        .await;
}

faults! {
    both;

    /// The check changes no key.
    async fn a_healthy_cluster_passes_and_dead_members_are_named(cluster, Shape::calm()) {
        let [leader, second, third] = roles(cluster).await;
        let idle = report(&cluster[second], |report| report["ok"] == true).await;
        assert!(passes(&idle, "agreement") && passes(&idle, "endpoints") && passes(&idle, "clocks"), "{idle}");
        assert!(named(&idle["findings"], "voters").is_some() && named(&idle["unchecked"], "backup").is_some(), "{idle}");
        assert_eq!(idle["members"].as_array().unwrap().len(), 3);
        assert_eq!(named(&idle["unchecked"], "memory").is_some(), cluster.target() == Target::Real, "{idle}");
        assert_eq!(cluster[leader].revision().await, 1);
        // A member that is hidden only from the client is no problem.
        restart(cluster, third, &[&format!("--advertise-client-urls=http://127.0.0.1:{}", e2e::free_port())]).await;
        let is_hidden = |report: &Value| named(&report["unchecked"], "lag").is_some() == (cluster.target() == Target::Real);
        report(&cluster[second], |report| report["ok"] == true && is_hidden(report)).await;
        // Regression: a hung member of etcd 3.7 was only unchecked.
        cluster[third].signal("STOP");
        let degraded = blames(&cluster[second], &["reachability"], &cluster[third]).await;
        assert!(named(&degraded["findings"], "endpoints").is_none(), "{degraded}");
        assert!(named(&degraded["unchecked"], "quota").unwrap().contains(&cluster[third].name()));
        cluster[leader].kill();
        let has_error = |report: &Value| report.to_string().contains("refused");
        report(&cluster[second], |report| report["findings"][0]["check"] == "quorum" && has_error(report)).await;
        let dead = Shell::ours(&cluster[leader]).run(&["check", "cluster", "--command-timeout=100ms"]);
        assert_eq!((dead.code, &*dead.out), (Some(2), ""));
    }

    /// Regression: with slow disks on both followers, the cluster was "healthy", and no log line named a disk.
    async fn slow_disks_are_named_until_they_recover(cluster, Shape::calm()) {
        let [leader, second, third] = roles(cluster).await.map(|number| &cluster[number]);
        let slow = [second, third].map(|member| SlowSyncs::by(member.process().unwrap(), Duration::from_millis(350)));
        repeating(async || drop(leader.kv().put(e2e::put("key", "value")).await), async {
            let has_both = |names: Vec<&str>| names.len() == 2 && !names.contains(&leader.name());
            report(leader, |report| {
                named(&report["findings"], "fsync").is_some_and(has_both) && named(&report["findings"], "round-trip").is_none()
            })
            .await;
            if cluster.target() != Target::Real {
                blames(second, &["writes"], leader).await;
                logs(third, "slow disk").await;
            }
            drop(slow);
            report(leader, |report| report["ok"] == true).await;
        })
        .await;
    }

    /// The asked member may be the one that lags.
    async fn frequent_elections_and_a_lagging_member_are_named(cluster, Shape { election: Duration::from_secs(5), ..Shape::calm() }) {
        for _ in 0..4 {
            eventually("a transfer", async || {
                let [leader, next, _] = roles(cluster).await;
                cluster[leader].maintenance().move_leader(pb::MoveLeaderRequest { target_id: cluster.id(next).await }).await.ok()
            })
            .await;
        }
        let [leader, _, third] = roles(cluster).await;
        cluster.network().set_between(leader, third, Weather::BLOCKED);
        cluster[leader].put("key", "value").await;
        let found = blames(&cluster[third], &["lag"], &cluster[third]).await;
        assert!(named(&found["findings"], "elections").is_some(), "{found}");
    }

    /// One member has a smaller quota, which the history of one key fills.
    async fn a_filling_quota_is_named_with_its_cause(cluster, Shape { small_quota: Some((1, 1 << 20)), ..Shape::calm() }) {
        let value = "v".repeat(16_000);
        eventually("a full store", async || {
            let refusal = cluster[1].kv().put(e2e::put("key", &value)).await.err()?;
            refusal.message().contains("database space exceeded").then_some(())
        })
        .await;
        let found = blames(&cluster[0], &["alarms", "quota", "limits"], &cluster[1]).await;
        let mut findings = found["findings"].as_array().unwrap().iter();
        assert!(findings.any(|one| one["check"] == "compaction" && one["severity"] == "warning"), "{found}");
        let refused = async || drop(cluster[2].kv().put(e2e::put("key", "")).await);
        repeating(refused, blames(&cluster[0], &["errors"], &cluster[2])).await;
    }

    /// Regression: 50,000 leaked watchers passed.
    async fn leaked_watchers_are_named(cluster, Shape { members: 1, ..Shape::calm() }) {
        let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut streams = Vec::new();
        for (count, is_named) in [(1000, false), (9000, true)] {
            let requests = stream::iter(vec![request.clone(); count]).chain(stream::pending());
            let mut responses = cluster[0].watch().watch(requests).await.unwrap().into_inner();
            for _ in 0..count {
                assert!(responses.message().await.unwrap().unwrap().created);
            }
            streams.push(responses);
            report(&cluster[0], |report| report["ok"] == true && passes(report, "watchers") != is_named).await;
        }
    }

    /// A rolling restart loses each member once.
    async fn a_member_that_keeps_crashing_is_named_while_it_runs(cluster, Shape { election: Duration::from_secs(1), ..Shape::calm() }) {
        let [leader, second, third] = roles(cluster).await;
        let id = format!("{:x}", cluster.id(third).await);
        for crash in 1..=4 {
            for is_active in [true, false] {
                for peer in [leader, second] {
                    let ending = format!("Remote=\"{id}\"}} {}", u8::from(is_active));
                    eventually("a peer that notices", async || {
                        let page = Http::send(&cluster[peer], "GET", "/metrics", &[], "").await.body().await;
                        page.lines().any(|line| line.starts_with("etcd_network_active_peers") && line.ends_with(&ending)).then_some(())
                    })
                    .await;
                }
                if is_active { cluster[third].kill() } else { cluster.launch(third).await }
            }
            if crash == 1 {
                report(&cluster[leader], |report| passes(report, "reachability")).await;
            }
        }
        let found = blames(&cluster[leader], &["reachability"], &cluster[third]).await;
        assert!(found.to_string().contains("its peers lost it"), "{found}");
    }

    /// Without a quorum no user can log in, but the metrics still tell something.
    async fn a_failed_login_is_explained(cluster, Shape { members: 2, ..Shape::calm() }) {
        Session::anonymous(&cluster[0]).enable("secret").await;
        let root = Shell::ours(&cluster[0]).with(&["--user=root:secret"]);
        shown(&root, &["check", "cluster"], |report| report["ok"] == true && named(&report["findings"], "voters").is_some()).await;
        assert_eq!(root.run(&["check", "cluster", "--user=root:wrong"]).code, Some(2));
        cluster[1].kill();
        let found = shown(&root, &["check", "cluster", "--dial-timeout=1s"], |report| report["ok"] == false).await;
        assert!(named(&found["findings"], "quorum").is_some() && found["passed"] == json!([]), "{found}");
    }
}

faults! {
    ours;

    /// Regression: the other follower reported its last failed call until it made the next one.
    async fn a_member_that_has_just_started_is_reached(cluster, Shape::calm()) {
        let [leader, second, third] = roles(cluster).await;
        report(&cluster[leader], |report| passes(report, "reachability")).await;
        let id = format!("\"{:x}\"", cluster.id(third).await);
        cluster[third].kill();
        // The last call may also have failed while the member was starting.
        eventually("the failed call", async || {
            let log = fs::read_to_string(cluster[second].log()).unwrap();
            let last = log.lines().rfind(|line| line.contains("peer became") && line.contains(&id))?;
            last.contains("peer became inactive").then_some(())
        })
        .await;
        cluster.launch(third).await;
        let first = report(&cluster[leader], |_| true).await;
        assert!(!first.to_string().contains("cannot reach"), "{first}");
    }

    /// Regression: a member that waited for its quorum was reported with an invalid compression flag.
    async fn a_waiting_member_is_reported_with_its_reason(cluster) {
        for lost in [1, 2] {
            cluster[lost].kill();
        }
        cluster[1].wipe();
        cluster[1].add_flags(["--auto-join".to_owned()]);
        cluster.begin(1).await;
        let says = |report: &Value, member: usize, text: &str| {
            let mut findings = report["findings"].as_array().unwrap().iter();
            findings.any(|finding| finding["members"] == json!([cluster[member].name()]) && finding.to_string().contains(text))
        };
        let found = report(&cluster[0], |report| says(report, 1, "has no leader that responds")).await;
        assert!(says(&found, 1, "is starting, and waits") && says(&found, 2, "unreachable from"), "{found}");
    }

    /// A member that gets no message at all is only unreachable.
    async fn a_link_that_drops_large_packets_is_told_from_a_dead_one(cluster, Shape::calm()) {
        let [leader, asked, third] = roles(cluster).await;
        let says = |report: &Value, text: &str| {
            named(&report["findings"], "reachability").is_some() && report["findings"].to_string().contains(text)
        };
        let only_small = "but large ones do not";
        let unreachable = "unreachable from";
        report(&cluster[asked], |report| report["ok"] == true).await;
        for other in [asked, third] {
            cluster.network().set_between(leader, other, Weather { piece_bytes_max: 1400, ..Weather::FINE });
        }
        let narrow = report(&cluster[asked], |report| says(report, only_small)).await;
        assert!(named(&narrow["findings"], "reachability").unwrap().contains(&cluster[leader].name()), "{narrow}");
        cluster.network().heal();
        cluster.network().part(3, &[third]);
        let dead = report(&cluster[asked], |report| says(report, unreachable)).await;
        let is_misnamed = |finding: &Value| {
            finding["members"] == json!([cluster[third].name()]) && finding.to_string().contains(only_small)
        };
        assert!(!dead["findings"].as_array().unwrap().iter().any(is_misnamed), "{dead}");
    }

    /// Both ends measure a slow link, but only one member has nothing else.
    async fn a_distant_member_and_a_paused_watcher_are_named(cluster, Shape::calm()) {
        let [leader, second, third] = roles(cluster).await;
        let paused = Shell::ours(&cluster[second]).start(&["watch", "key", "--rev=1"]);
        cluster[leader].put("key", "").await;
        assert_eq!(paused.line(), "PUT");
        paused.signal("STOP");
        let value = "v".repeat(1 << 20);
        for _ in 0..32 {
            cluster[leader].put("key", &value).await;
        }
        blames(&cluster[leader], &["watchers"], &cluster[second]).await;
        for near in [leader, second] {
            cluster.network().set_between(near, third, Weather { delay: Duration::from_millis(150), ..Weather::FINE });
        }
        blames(&cluster[leader], &["round-trip"], &cluster[third]).await;
    }

    /// A CPU limit that is not reached is no finding.
    async fn a_throttled_member_is_named(cluster, Shape::calm()) {
        let [leader, second, third] = roles(cluster).await.map(|number| &cluster[number]);
        let _limits = [CpuLimit::new(second, 100), CpuLimit::new(third, 4)];
        let scrape = async || drop(Http::send(third, "GET", "/metrics", &[], "").await.body().await);
        repeating(async || drop(join_all([(); 4].map(|()| scrape())).await), blames(leader, &["cpu"], third)).await;
    }

    /// Regression: a member that waited for a core passed `cpu`, and its disk was blamed.
    async fn a_starved_member_is_named(cluster, Shape { members: 1, ..Shape::calm() }) {
        let member = &cluster[0];
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let cores = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
        let core = cores.trim().split([',', '-']).next().unwrap();
        let process = member.process().unwrap().to_string();
        let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap().map(|thread| thread.unwrap().file_name());
        // A thread may end meanwhile.
        Command::new("renice").arg("13").args(threads).output().unwrap();
        Command::new("taskset").args(["--all-tasks", "--pid", "--cpu-list", core, &process]).output().unwrap();
        let rival = Running::new(Command::new("taskset").args(["--cpu-list", core, "sh", "-c", "while :; do :; done"]));
        let put = async || drop(member.kv().put(e2e::put("key", "")).await);
        let found = repeating(put, shown(&Shell::ours(member).with(&["--command-timeout=60s"]), &["check", "cluster"], |report| named(&report["findings"], "cpu").is_some())).await;
        drop(rival);
        assert!(found.to_string().contains("waits for a core"), "{found}");
        report(member, |report| passes(report, "cpu")).await;
    }

    /// Regression: a client that retried a compacted revision passed.
    async fn watchers_of_a_compacted_revision_are_named(cluster, Shape { members: 1, ..Shape::calm() }) {
        let member = &cluster[0];
        member.put("key", "old").await;
        member.put("key", "new").await;
        member.kv().compact(pb::CompactionRequest { revision: 3, physical: true }).await.unwrap();
        report(member, |report| passes(report, "watchers")).await;
        let create = pb::WatchCreateRequest { key: "key".into(), start_revision: 2, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let retry = async || {
            let requests = stream::iter([request.clone()]).chain(stream::pending());
            let mut responses = member.watch().watch(requests).await.unwrap().into_inner();
            while !responses.message().await.unwrap().unwrap().canceled {}
        };
        repeating(retry, blames(member, &["watchers"], member)).await;
    }

    /// Consensus does not depend on the clocks, so nothing else shows it.
    async fn a_wrong_clock_is_named(cluster, Shape { clocks: true, ..Shape::calm() }) {
        cluster.set_clocks(&[0, 600, 2]);
        blames(&cluster[0], &["clocks"], &cluster[1]).await;
    }

    /// Regression: `top` showed one member, and only its successful reads and writes of keys.
    async fn each_kind_of_client_is_seen_from_another_member(cluster, Shape::calm()) {
        let anonymous = Session::anonymous(&cluster[1]);
        for user in ["denied", "leases", "watcher"] {
            anonymous.add_user(user, "secret").await;
        }
        cluster[1].put("large", &"v".repeat(500_000)).await;
        anonymous.enable("secret").await;
        let sessions = join_all(["root", "denied", "leases", "watcher"].map(|user| Session::login(&cluster[1], user, "secret"))).await;
        let requests = async || {
            sessions[0].kv().range(e2e::get("large")).await.unwrap();
            sessions[1].kv().range(e2e::get("large")).await.unwrap_err();
            sessions[2].lease().lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 600 }).await.unwrap();
            Watcher::open_by(&sessions[3], pb::WatchCreateRequest { key: "large".into(), ..Default::default() }).await;
            cluster[1].authenticate("root", "wrong").await.unwrap_err();
        };
        let [root, user] = ["--user=root:secret", "--user=leases:secret"].map(|user| Shell::ours(&cluster[0]).with(&[user]));
        let has = |top: &Value, (user, rate): (&str, &str)| {
            let mut clients = top["clients"].as_array().into_iter().flatten();
            clients.any(|client| client["user"].as_str().unwrap_or_default() == user && client[rate].is_number())
        };
        let all = [("root", "reads"), ("denied", "refused"), ("leases", "writes"), ("watcher", "refused"), ("", "refused")];
        repeating(requests, async {
            shown(&root, &["top"], |top| all.into_iter().all(|client| has(top, client))).await;
            assert!(!has(&shown(&root, &["top", "--local"], |_| true).await, all[1]));
            let is_named = |report: &Value| named(&report["findings"], "clients") == Some(vec![cluster[1].name()]);
            shown(&root, &["check", "cluster"], |report| is_named(report) && report["ok"] == true).await;
            let limited = shown(&user, &["check", "cluster"], |_| true).await;
            assert!(!is_named(&limited) && named(&limited["unchecked"], "clients").is_some(), "{limited}");
        })
        .await;
        // Each member applies a write, which counts once.
        let put = async || drop(sessions[0].kv().put(e2e::put("once", "")).await);
        let rates = |top: &Value| Some(top["entries"][0]["heat"]["writes"].as_f64()? / top["clients"][0]["writes"].as_f64()?);
        repeating(put, shown(&root, &["top", "once"], |top| rates(top).is_some_and(|ratio| (0.8..1.2).contains(&ratio)))).await;
        cluster[2].kill();
        eventually("a login", async || cluster[1].authenticate("root", "secret").await.ok()).await;
        shown(&root, &["top"], |top| top["missing_members"] == json!([cluster[2].name()])).await;
    }

    /// A renewal counts only when the member can use it.
    async fn an_expiring_certificate_is_named_until_it_is_renewed(cluster, Shape::calm()) {
        let scratch = cluster[1].scratch().to_owned();
        for days in ["1", "90"] {
            let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../contrib/make-certs"));
            assert!(command.arg(scratch.join(days)).env("DAYS", days).output().unwrap().status.success());
        }
        let files = [("cert", "etcd.crt"), ("key", "etcd.key"), ("trusted-ca", "ca.crt")];
        cluster[1].add_flags(files.map(|(flag, file)| format!("--{flag}-file={}/1/{file}", scratch.display())));
        restart(cluster, 1, &[&format!("--listen-metrics-urls=https://127.0.0.1:{}", e2e::free_port())]).await;
        logs(&cluster[1], "certificate needs renewal").await;
        for ((_, file), expiring) in files.into_iter().zip(["--cert-file", "--cert-file", "--trusted-ca-file"]) {
            let found = blames(&cluster[0], &["certificates"], &cluster[1]).await;
            assert!(found["ok"] == false && found.to_string().contains(&format!("{expiring} expires in 24 hours")), "{found}");
            fs::rename(scratch.join("90").join(file), scratch.join("1").join(file)).unwrap();
        }
        report(&cluster[0], |report| passes(report, "certificates")).await;
    }
}

#[test]
fn the_member_that_runs_out_of_resources_is_named() {
    run_alone(async {
        let mut cluster =
            Cluster::stopped(Target::Binary, Shape { small_disk: Some((0, 1 << 30)), ..Shape::calm() }).await;
        cluster[1].add_flags(["--memory-limit-bytes=134217728".to_owned()]);
        // Another version is this binary with other digits.
        let other = cluster[2].scratch().join("etcd-rs");
        let version = env!("CARGO_PKG_VERSION");
        fs::copy(&e2e::programs().server, &other).unwrap();
        let edit = format!("s/{}/{}/g", version.replace('.', "\\."), version.replace(char::is_numeric, "9"));
        assert!(
            Command::new("sed")
                .env("LC_ALL", "C")
                .args(["-i", &edit])
                .arg(&other)
                .status()
                .unwrap()
                .success()
        );
        let limited = other.with_extension("sh");
        fs::write(&limited, format!("#!/bin/sh\nulimit -n 512\nexec {other:?} \"$@\"\n")).unwrap();
        fs::set_permissions(&limited, other.metadata().unwrap().permissions()).unwrap();
        cluster[2].set_program(&limited);
        cluster.launch_all().await;

        let address = cluster[2].client_url().trim_start_matches("http://");
        let _connections = join_all((0..150).map(|_| {
            Http::send_to(address, "POST", "/v3/watch", &[], r#"{"create_request":{"key":"YQ=="}}"#)
        }))
        .await;
        blames(&cluster[0], &["descriptors", "versions"], &cluster[2]).await;
        for batch in 0.. {
            let puts = (0..100).map(|key| e2e::put(&format!("{key}/{batch}/").repeat(1500), "").op());
            cluster[0]
                .kv()
                .txn(pb::TxnRequest { success: puts.collect(), ..Default::default() })
                .await
                .unwrap();
            if fs::read_to_string(cluster[1].log()).unwrap().contains("memory is low") {
                break;
            }
        }
        let found = blames(&cluster[0], &["limits"], &cluster[1]).await;
        assert!(found.to_string().contains("the keys in memory take"), "{found}");
        cluster.small_disk().fill_but(60 << 20);
        blames(&cluster[1], &["disk"], &cluster[0]).await;
    });
}

/// A child of this process's cgroup, with one member and a CPU limit.
struct CpuLimit {
    dir: PathBuf,
    process: String,
}

impl CpuLimit {
    fn new(member: &Member, percent: u32) -> Self {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = |controller: &str| {
            let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
            let (_, group) = groups.find(|(names, _)| names.split(',').any(|name| name == controller))?;
            Some(Path::new("/sys/fs/cgroup").join(controller).join(group))
        };
        let process = member.process().unwrap().to_string();
        let quota = (percent * 1000).to_string();
        let (parent, files) = match own("cpu") {
            Some(parent) => (parent, vec![("cpu.cfs_quota_us", &*quota)]),
            None => (
                own("").unwrap(),
                vec![("cgroup.type", "threaded"), ("../cgroup.subtree_control", "+cpu"), ("cpu.max", &quota)],
            ),
        };
        let limit = Self { dir: parent.join(format!("etcd-e2e-{process}")), process };
        let skip = |path: &Path, error| {
            e2e::privilege::skip("a child cgroup with a CPU limit", &format!("{}: {error}", path.display()))
        };
        fs::create_dir(&limit.dir).unwrap_or_else(|error| skip(&limit.dir, error));
        for (file, text) in files.into_iter().chain([("cgroup.procs", &*limit.process)]) {
            let path = limit.dir.join(file);
            fs::write(&path, text).unwrap_or_else(|error| skip(&path, error));
        }
        limit
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        drop(fs::write(self.dir.with_file_name("cgroup.procs"), &self.process));
        drop(fs::remove_dir(&self.dir));
    }
}
