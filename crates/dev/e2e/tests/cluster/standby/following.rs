//! How a standby starts, what it reports, and what happens when it falls behind.

use std::fs;

use api::etcdserverpb as pb;
use e2e::{Cluster, Http, IntoOp as _, Member, Session, Shape, Shell, Target, delete, eventually, get, put};
use etcd_rs_e2e as e2e;
use futures_util::{StreamExt as _, stream};

use super::{
    WATCHERS, each_source, fails, health_says, metric, raise_no_space, reaches, standby_of, stopped_standby,
    succeeds,
};

each_source!(
    a_standby_reports_its_state_until_its_source_has_another_history,
    a_standby_recovers_when_a_compaction_overtakes_it,
    a_standby_shows_and_disarms_the_alarms_of_its_source
);

async fn a_standby_reports_its_state_until_its_source_has_another_history(target: Target) {
    let mut source = Member::start(target).await;
    source.put("k", "1").await;
    let mut standby = standby_of(&source, &[]).await;
    let ctl = Shell::ours(&standby);
    reaches(&standby, "etcd_rs_standby_source_revision", "2").await;
    let status = eventually("a comparison", async || {
        Some(succeeds(&ctl, "standby status").await).filter(|status| !status.contains("not compared"))
    })
    .await;
    let named = format!("source: {}", source.client_url());
    let starts = [
        "role: following",
        &named,
        "revision: 2 of 2",
        "lag: ",
        "data: equal at revision 2, ",
        "obstacles: none",
    ];
    assert_eq!(status.lines().count(), starts.len(), "{status}");
    assert!(status.lines().zip(starts).all(|(line, start)| line.starts_with(start)), "{status}");
    let json: serde_json::Value =
        serde_json::from_str(&succeeds(&ctl, "standby status -w json").await).unwrap();
    assert_eq!(
        (&json["source"][0], &json["compared_revision"]),
        (&source.client_url().into(), &2.into()),
        "{json}"
    );
    reaches(&standby, "etcd_rs_standby_role{role=\"following\"}", "1").await;
    reaches(&standby, "etcd_rs_standby_obstacles", "0").await;
    let number = async |name| metric(&standby, name).await.unwrap().parse::<f64>().unwrap();
    assert!(number("etcd_rs_standby_compared_timestamp_seconds").await > 1e9);
    assert!(number("etcd_rs_standby_lag_seconds").await >= 0.0);
    let readiness = async |member: &Member| Some(Http::send(member, "GET", "/readyz", &[], "").await.status);
    eventually("readiness", async || readiness(&standby).await.filter(|status| *status == 200)).await;

    standby.stop("TERM").await;
    // Regression: the comparison made etcd hash its history, which stops its writes.
    let hashes = metric(&source, "etcd_mvcc_hash_rev_duration_seconds_count").await;
    assert_eq!(hashes.as_deref(), Some("0"));
    source.kill();
    fs::remove_dir_all(source.data_dir()).unwrap();
    source.launch().await;
    for value in ["1", "2", "3", "4"] {
        source.put("other", value).await;
    }
    source.compact(5).await;
    standby.begin().await;
    let is_stopped =
        async || ctl.run(&["standby", "status"]).out.starts_with("role: stopped\n").then_some(());
    eventually("a stopped standby", is_stopped).await;
    assert_eq!(readiness(&standby).await, Some(503));
    reaches(&standby, "etcd_rs_standby_role{role=\"stopped\"}", "1").await;
    reaches(&standby, "etcd_rs_standby_obstacles", "1").await;
    let refusal = standby.kv().range(get("k")).await.unwrap_err();
    assert!(refusal.message().contains("stopped following"), "{refusal:?}");
    fails(&ctl, "standby promote", "restored").await;
    source.put("k", "5").await;
    let mut watch = tonic::Request::new(stream::pending::<pb::WatchRequest>());
    watch.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let ended = async { standby.watch().watch(watch).await?.into_inner().message().await };
    assert_eq!(ended.await.unwrap_err().message(), "etcdserver: no leader");
}

/// Regression: the standby stopped for good. Each key has another sequence of three puts or deletes, of which the
/// standby gets the first.
async fn a_standby_recovers_when_a_compaction_overtakes_it(target: Target) {
    let source = Member::start(target).await;
    let mut standby = standby_of(&source, &[]).await;
    let change = async |round: u32| {
        let lease = source.grant(0, 900).await.id;
        let ops = (0..27_u32).filter_map(|key| match key / 3_u32.pow(round) % 3 {
            0 => None,
            1 => Some(pb::PutRequest { lease, ..put(&key.to_string(), &round.to_string()) }.op()),
            _ => Some(delete(&key.to_string(), "").op()),
        });
        source.kv().txn(pb::TxnRequest { success: ops.collect(), ..Default::default() }).await.unwrap();
        lease
    };
    let all = async |member: &Member| {
        let read =
            async || member.kv().range(pb::RangeRequest { range_end: "z".into(), ..get("0") }).await.ok();
        eventually("all keys", read).await.into_inner().kvs
    };
    let mut leases = Vec::new();
    for (kept, physical) in [(0, true), (1, false)] {
        leases.push(change(0).await);
        all(&standby).await;
        standby.stop("TERM").await;
        leases.extend([change(1).await, change(2).await]);
        let revision = source.revision().await - kept;
        source.kv().compact(pb::CompactionRequest { revision, physical }).await.unwrap();
        standby.launch().await;
        assert_eq!(all(&standby).await, all(&source).await);
        let missed = standby.kv().range(pb::RangeRequest { revision: revision - 1, ..get("0") }).await;
        assert!(missed.unwrap_err().message().contains("compacted"));
    }
    succeeds(&Shell::ours(&standby), "standby promote").await;
    for id in leases {
        let mut expected = all(&standby).await;
        expected.retain(|kv| kv.lease != id);
        standby.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
        assert_eq!(all(&standby).await, expected);
    }
}

/// Regression: the standby looked healthy while its source refused all puts.
async fn a_standby_shows_and_disarms_the_alarms_of_its_source(target: Target) {
    let source = Member::start(target).await;
    let standby = standby_of(&source, &[]).await;
    let ctl = Shell::ours(&standby);
    raise_no_space(&source).await;
    health_says(&standby, "ALARM NOSPACE").await;
    for line in ["alarm list", "standby status", "endpoint status", "alarm disarm"] {
        assert!(succeeds(&ctl, line).await.contains("NOSPACE"), "{line}");
    }
    standby.put("k", "1").await;
    health_says(&standby, "true").await;
}

/// etcd sends a late watcher 1,000 revisions at a time, so the standby opens several watches.
#[test]
fn a_standby_catches_up_with_an_etcd_and_keeps_one_watch() {
    const WRITES: i64 = 3500;
    e2e::run_alone(async {
        let source = Member::start(Target::Real).await;
        let mut standby = standby_of(&source, &[]).await;
        standby.stop("TERM").await;
        let write =
            async |number: i64| drop(source.put(&format!("k{}", number % 50), &number.to_string()).await);
        stream::iter(0..WRITES).for_each_concurrent(64, write).await;
        standby.launch().await;
        assert_eq!(standby.revision().await, WRITES + 1);
        standby.put("k", "last").await;
        let hash = async |member: &Member| {
            member
                .maintenance()
                .hash_kv(pb::HashKvRequest { revision: WRITES + 2 })
                .await
                .unwrap()
                .into_inner()
                .hash
        };
        assert_eq!(hash(&standby).await, hash(&source).await);
        reaches(&source, WATCHERS, "1").await;
    });
}

/// Starts a member that must exit with this text in its log.
async fn exits(member: &mut Member, reason: &str) {
    member.begin().await;
    let status = eventually(reason, async || member.ended()).await;
    let log = fs::read_to_string(member.log()).unwrap();
    assert!(!status.success() && log.contains(reason), "{status}: {log}");
}

#[test]
fn mistakes_at_the_start_are_explained() {
    e2e::run_alone(Box::pin(async {
        let (source, mut own) = tokio::join!(Member::start(Target::Real), Member::start(Target::Binary));
        let of_source = [format!("--standby-of={}", source.client_url())];

        let mut three = Cluster::stopped(Target::Binary, Shape::default()).await;
        three[0].add_flags(of_source.clone());
        exits(&mut three[0], "a standby begins with one member").await;

        own.put("k", "own").await;
        own.stop("TERM").await;
        own.add_flags(of_source);
        exits(&mut own, "this cluster has its own data").await;
        own.set_flags(&["--standby-of="]);
        own.launch().await;
        assert_eq!(own.get("k").await.unwrap().value, "own");

        succeeds(&Shell::ours(&own), "standby fence").await;
        exits(&mut stopped_standby(&own, &[]), "the source has the alarm CORRUPT").await;

        Session::anonymous(&source).enable("secret").await;
        Session::login(&source, "root", "secret").await.add_user("ann", "pw").await;
        for flags in [
            &[][..],
            &["--standby-user=root", "--standby-password=wrong"],
            &["--standby-user=ann", "--standby-password=pw"],
        ] {
            exits(&mut stopped_standby(&source, flags), "needs a user of the source with the role root")
                .await;
        }
    }));
}

/// Regression: a standby with a full disk made its source send a snapshot every second.
#[test]
fn a_first_copy_that_fails_backs_off() {
    e2e::privilege::require_namespaces();
    e2e::run_alone(async {
        let source = Member::start(Target::Binary).await;
        source.put("k", &e2e::incompressible(1 << 20)).await;
        let directory = tempfile::tempdir().unwrap();
        let script = "mkdir data && mount -t tmpfs -o size=512k none data && exec \"$@\" --data-dir data";
        let mut command = std::process::Command::new("unshare");
        command.args(["-rm", "sh", "-c", script, "sh"]).arg(&e2e::programs().server);
        let [client, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", e2e::free_port()));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.arg(format!("--initial-cluster=default={peer}"));
        let standby =
            e2e::Running::new(command.args(["--standby-of", source.client_url()]).current_dir(&directory));
        let mut failures = std::iter::repeat_with(|| standby.complaint())
            .filter(|line| line.contains("the disk of the standby lacks"));
        let second = failures.nth(1).unwrap();
        assert!(second.contains("\"pause\":") && !second.contains("\"pause\":\"1s\""), "{second}");
    });
}
