//! The Helm chart: its pods run as processes through the procedures of docs/helm.md.

mod dependency;
mod disaster;
mod release;

use std::collections::BTreeMap;
use std::fs;

use e2e::{Target, eventually, run_alone};
use serde_json::Value;

use self::release::{Release, render};
use crate::{contrib_file, e2e, program};

const VOTERS: [&str; 3] = ["etcd-voter-0", "etcd-voter-1", "etcd-voter-2"];

/// Repeats a command in a pod until it succeeds, because an election may interrupt it. Returns its output.
async fn ctl(release: &Release, pod: &str, line: &str) -> String {
    let output =
        eventually(line, async || Some(release.ctl(pod, line)).filter(|output| output.status.success()));
    String::from_utf8(output.await.stdout).unwrap()
}

/// Waits for all pods, and checks that each member has the data. Returns the ID of each member, by its name.
async fn members(release: &mut Release) -> BTreeMap<String, String> {
    release.ready().await;
    let list = eventually("named members", async || {
        Some(ctl(release, VOTERS[0], "member list").await).filter(|list| !list.contains("unstarted"))
    });
    let mut ids = BTreeMap::new();
    for line in list.await.lines() {
        let [id, _, name, _, _, is_learner] = line.split(", ").collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert_eq!(is_learner, name.contains("observer").to_string(), "{line}");
        assert_eq!(ctl(release, name, "get color --print-value-only").await, "blue\n", "{name}");
        assert_eq!(ids.insert(name.to_owned(), id.to_owned()), None, "{name}");
    }
    ids
}

async fn install(values: &[&str]) -> Release {
    let mut release = Release::new();
    release.upgrade(values);
    release.ready().await;
    ctl(&release, VOTERS[0], "put color blue").await;
    release
}

#[test]
fn a_cluster_replaces_a_lost_volume_grows_and_shrinks() {
    run_alone(async {
        let observer = "groups.observer.replicas=1";
        let mut release = install(&[observer]).await;
        let founded = members(&mut release).await;
        assert_eq!(founded.len(), 4);

        release.lose_volumes(&VOTERS[..1]);
        let repaired = members(&mut release).await;
        let replaced: Vec<&String> =
            founded.keys().filter(|name| founded[*name] != repaired[*name]).collect();
        assert_eq!(replaced, VOTERS[..1]);

        let added = ["etcd-voter-3", "etcd-voter-4"];
        assert_eq!(release.upgrade(&[observer, "groups.voter.replicas=5"]), added, "no other pod restarts");
        let grown = members(&mut release).await;
        assert_eq!(grown.len(), 6);

        release.run_rollback_hook(&[observer]).await;
        assert!(release.upgrade(&[observer]).is_empty(), "no pod restarts");
        assert_eq!(members(&mut release).await, repaired);
    });
}

#[test]
fn two_lost_volumes_wait_for_the_repair() {
    run_alone(async {
        let mut release = install(&[]).await;
        let founded = members(&mut release).await;
        let lost = [VOTERS[0], VOTERS[2]];
        release.lose_volumes(&lost);
        for pod in lost {
            let waits = || release.log(pod).contains("A majority of its voters must run with their data");
            eventually("a member that waits", async || waits().then_some(())).await;
            assert!(release.probe(pod, "livenessProbe").await, "Kubernetes would restart {pod}");
            assert!(!release.probe(pod, "readinessProbe").await);
        }

        assert_eq!(release.upgrade(&["repair.member=etcd-voter-1"]), [VOTERS[1]]);
        release.ready().await;
        assert_eq!(release.upgrade(&[]), VOTERS);
        let repaired = members(&mut release).await;
        let kept: Vec<&String> = founded.keys().filter(|name| founded[*name] == repaired[*name]).collect();
        assert_eq!(kept, [VOTERS[1]]);
    });
}

#[test]
fn values_that_cannot_work_are_refused_with_the_reason() {
    for (value, reason) in [
        ("image.repository=", "set image.repository"),
        ("replicas=5", "replicas"),
        ("groups.voter.replicas=0", "a cluster needs a voter"),
        ("tls.enabled=true,tls.peerSecret=own", "set all of tls.peerSecret"),
        ("backup.url=s3://bucket", "set backup.keySecret"),
        ("backup.url=/backup,backup.keySecret=key", "a directory would end with its pod"),
        ("restore.request=1", "a restore needs backup.url"),
        ("restore.request=10m", "request"),
        (
            "backup.url=s3://prod,backup.keySecret=key,restore.from=s3://prod/",
            "would write into restore.from",
        ),
        (
            "backup.url=s3://prod,backup.keySecret=key,restore.automatic=prod/etcd",
            "restore.automatic no longer exists",
        ),
        ("repair.member=voter-1", "such as etcd-voter-0"),
        ("repair.fromBackup=true,backup.url=s3://prod,backup.keySecret=key", "needs repair.member"),
    ] {
        let error = render(&["tls.enabled=false", value]).unwrap_err();
        assert!(error.contains(reason), "{value}: {error}");
    }
}

#[test]
fn groups_alerts_and_the_image_are_rendered() {
    let sites = "groups.voter.leaderPriority=2,groups.west.replicas=2,groups.observer.replicas=1";
    let objects = render(&["tls.enabled=false,monitoring.alerts=true", sites]).unwrap();
    let spec = |kind: &str, name: &str| {
        &objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name).unwrap()["spec"]
    };
    let version =
        String::from_utf8(program(Target::Binary).arg("--version").output().unwrap().stdout).unwrap();
    let etcd = version.lines().find_map(|line| line.strip_prefix("etcd Version: ")).unwrap();
    let tag = format!("{etcd}-etcd-rs.{}", env!("CARGO_PKG_VERSION"));
    let rules = fs::read_to_string(contrib_file("prometheus/etcd-rs.rules.yaml")).unwrap();
    assert_eq!(*spec("PrometheusRule", "etcd"), serde_saphyr::from_str::<Value>(&rules).unwrap());
    for (name, strategy, has_priority) in [
        ("etcd-voter", "OnDelete", true),
        ("etcd-west", "OnDelete", false),
        ("etcd-observer", "RollingUpdate", false),
    ] {
        let set = spec("StatefulSet", name);
        let container = &set["template"]["spec"]["containers"][0];
        assert_eq!(set["updateStrategy"]["type"], strategy);
        assert_eq!(container["command"].to_string().contains("--leader-priority=2"), has_priority);
        assert_eq!(container["image"], format!("etcd-rs:{tag}"));
    }
}
