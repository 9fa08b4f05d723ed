//! The old source stays fenced.

use api::etcdserverpb as pb;
use e2e::{Member, Shell, Target, eventually};
use etcd_rs_e2e as e2e;

use super::{each_source, fails, force, logs, metric, raise_no_space, reaches, standby_of, succeeds};

each_source!(
    a_forced_promotion_fences_a_source_that_responds,
    two_promoted_standbys_both_alert,
    a_source_that_has_gone_on_is_fenced_until_it_is_forgotten,
    another_cluster_at_the_same_urls_is_left_alone
);

async fn a_forced_promotion_fences_a_source_that_responds(target: Target) {
    let source = Member::start(target).await;
    let standby = standby_of(&source, &[]).await;
    standby.put("k", "1").await;
    succeeds(&Shell::ours(&standby), "standby promote --force").await;
    becomes_fenced(&source).await;
}

async fn becomes_fenced(source: &Member) {
    let ctl = Shell::ours(source);
    eventually("a fence", async || ctl.run(&["del", "absent"]).err.contains("corrupt cluster").then_some(()))
        .await;
}

/// Waits until a primary alerts with this warning.
async fn alerts(primary: &Member, warning: &str) {
    let ctl = Shell::ours(primary);
    let line = format!("warning: {warning}");
    eventually(warning, async || succeeds(&ctl, "standby status").await.contains(&line).then_some(())).await;
    reaches(primary, "etcd_rs_standby_fence_breached", "1").await;
}

/// Regression: both took writes without an alert. Before 3.6, each one's fence also kept the other from fencing etcd again.
async fn two_promoted_standbys_both_alert(target: Target) {
    let source = Member::start(target).await;
    let first = standby_of(&source, &[]).await;
    let second = standby_of(&source, &[]).await;
    succeeds(&Shell::ours(&first), "standby promote --ignore-watchers").await;
    succeeds(&Shell::ours(&second), "standby promote --force").await;
    for primary in [&first, &second] {
        alerts(primary, "another standby of the old source was promoted").await;
    }
    drop(second);
    raise_no_space(&source).await;
    becomes_fenced(&source).await;
}

/// Regression: the restarted primary took the source for another cluster, and stopped watching without an alert.
async fn a_source_that_has_gone_on_is_fenced_until_it_is_forgotten(target: Target) {
    let mut source = Member::start(target).await;
    let mut standby = standby_of(&source, &[]).await;
    let ctl = Shell::ours(&standby);
    standby.put("old", "1").await;
    fails(&ctl, "standby forget", "still its standby").await;
    source.kill();
    assert_eq!(ctl.run(&["standby", "promote", "--force"]).code, Some(0));
    standby.stop("TERM").await;
    source.launch().await;
    source.put("k", "1").await;
    source.compact(3).await;
    standby.launch().await;
    alerts(&standby, "the old source has the revisions 3 to 3").await;
    becomes_fenced(&source).await;

    assert_eq!(succeeds(&ctl, "standby forget").await, "Forgot the old source\n");
    logs(&standby, "stopped watching the old source").await;
    reaches(&standby, "etcd_rs_standby_fence_breached", "0").await;
    succeeds(&Shell::ours(&source), "alarm disarm --force").await;
    standby.kill();
    standby.launch().await;
    assert_eq!(succeeds(&ctl, "standby forget").await, "No old source is watched\n");
    source.put("k", "2").await;
}

/// The forced start raises the revision as a restore does, but the cluster is still the old source.
#[test]
fn a_source_that_is_rebuilt_from_its_survivor_is_fenced() {
    e2e::run_alone(async {
        let mut source = e2e::Cluster::start(Target::Binary).await;
        let standby = standby_of(&source[0], &[]).await;
        standby.put("k", "1").await;
        source[0].get("k").await;
        for number in source.numbers() {
            source[number].kill();
        }
        assert_eq!(Shell::ours(&standby).run(&["standby", "promote", "--force"]).code, Some(0));
        force(&mut source).await;
        becomes_fenced(&source[0]).await;
    });
}

/// Regression: the guard fenced each cluster that had the id and at least the revision of the old source.
async fn another_cluster_at_the_same_urls_is_left_alone(target: Target) {
    for is_compacted in [false, true] {
        let mut source = Member::start(target).await;
        let standby = standby_of(&source, &[]).await;
        standby.put("k", "shop").await;
        succeeds(&Shell::ours(&standby), "standby promote").await;
        standby.signal("STOP");
        source.kill();
        source.wipe();
        source.launch().await;
        source.put("k", "billing").await;
        if is_compacted {
            source.put("k", "paid").await;
            source.compact(3).await;
        }
        standby.signal("CONT");
        if is_compacted && target == Target::Real {
            alerts(&standby, "a cluster without a fence runs").await;
        } else {
            logs(&standby, "stopped watching the old source").await;
        }
        source.put("k", "more").await;
    }
}

/// Regression: the site of the old source restored itself, and both primaries took writes without a warning.
#[test]
fn a_restored_source_causes_an_alert_and_an_unrelated_cluster_does_not() {
    e2e::run_alone(async {
        let mut source = Member::start(Target::Binary).await;
        let standby = standby_of(&source, &[]).await;
        source.kill();
        succeeds(&Shell::ours(&standby), "standby promote --force").await;
        let mut replace_source = async |flags: &[&str]| {
            source.kill();
            source.wipe();
            source.add_flags(flags.iter().map(|&flag| flag.to_owned()));
            source.launch().await;
            source.put("k", "other").await;
        };
        replace_source(&["--auto-join", "--restore-request=1@empty"]).await;
        alerts(&standby, "a cluster that was restored from a backup").await;
        replace_source(&["--restore-request="]).await;
        reaches(&standby, "etcd_rs_standby_fence_breached", "0").await;
        source.put("k", "more").await;
    });
}

/// Disarms each alarm, whatever it is.
async fn disarm_as_etcdctl(member: &Member) -> Result<(), tonic::Status> {
    let action = pb::alarm_request::AlarmAction::Deactivate.into();
    for raised in member.maintenance().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms {
        member
            .maintenance()
            .alarm(pb::AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm })
            .await?;
    }
    Ok(())
}

/// Our `alarm disarm` lifts the other alarms of a fenced cluster.
async fn keeps_only_the_fence(member: &Member) {
    let ctl = Shell::ours(member);
    raise_no_space(member).await;
    fails(&ctl, "alarm disarm", "alarm disarm --force").await;
    let alarms = succeeds(&ctl, "alarm list").await;
    assert!(alarms.contains("CORRUPT") && !alarms.contains("NOSPACE"), "{alarms}");
}

/// Regression: a routine `alarm disarm` made two clusters take writes.
#[test]
fn an_old_etcd_rs_lifts_its_fence_only_by_force() {
    e2e::run_alone(async {
        let source = Member::start(Target::Binary).await;
        let ctl = Shell::ours(&source);
        succeeds(&ctl, "standby fence").await;
        assert!(disarm_as_etcdctl(&source).await.unwrap_err().message().contains("alarm disarm --force"));
        keeps_only_the_fence(&source).await;
        for line in ["alarm disarm --force", "put k 1"] {
            succeeds(&ctl, line).await;
        }
        let mut standby = standby_of(&source, &[]).await;
        succeeds(&Shell::ours(&standby), "standby promote").await;
        eventually("a seal", async || {
            (succeeds(&ctl, "alarm list").await.lines().count() == 2).then_some(())
        })
        .await;
        standby.kill();
        assert!(disarm_as_etcdctl(&source).await.is_err());
        fails(&ctl, "put k lost", "corrupt cluster").await;
        succeeds(&ctl, "alarm disarm --force").await;
        source.put("k", "2").await;
    });
}

/// Before 3.6, etcd also ignores its fence after it has raised NOSPACE.
#[test]
fn an_old_etcd_is_fenced_again() {
    e2e::run_alone(async {
        let source = Member::start(Target::Real).await;
        let mut standby = standby_of(&source, &[]).await;
        let ctl = Shell::ours(&standby);
        standby.put("k", "1").await;
        succeeds(&ctl, "standby promote").await;
        standby.stop("TERM").await;
        standby.launch().await;
        reaches(&standby, "etcd_rs_standby_fence_breached", "0").await;
        disarm_as_etcdctl(&source).await.unwrap();
        becomes_fenced(&source).await;
        alerts(&standby, "the old source").await;
        raise_no_space(&source).await;
        becomes_fenced(&source).await;
        standby.kill();
        keeps_only_the_fence(&source).await;
    });
}

/// Regression: after a migration onto the same host, the guard dialed its own member every second.
#[test]
fn the_guard_skips_the_urls_of_its_own_cluster() {
    e2e::run_alone(async {
        let mut source = Member::start(Target::Binary).await;
        let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = source.client_url().to_owned();
        let other_address = other.local_addr().unwrap();
        // The guard dials the URLs in turn, so the second one counts its rounds.
        let (dialed, mut rounds) = tokio::sync::watch::channel(0);
        tokio::spawn(async move {
            while other.accept().await.is_ok() {
                dialed.send_modify(|count| *count += 1);
            }
        });
        let mut standby = standby_of(&source, &[]).await;
        let ctl = Shell::ours(&standby);
        succeeds(&ctl, &format!("standby follow {url},http://{other_address}")).await;
        succeeds(&ctl, "standby promote").await;
        source.kill();
        standby.stop("TERM").await;
        standby.add_flags([format!("--listen-client-urls={},{url}", standby.client_url())]);
        standby.launch().await;
        logs(&standby, "a URL of the old source leads to this cluster").await;
        let status = r#"grpc_server_started_total{grpc_method="Status",grpc_service="etcdserverpb.Maintenance",grpc_type="unary"}"#;
        let calls = metric(&standby, status).await.unwrap();
        let round = *rounds.borrow();
        rounds.wait_for(|count| *count > round + 2).await.unwrap();
        assert_eq!(metric(&standby, status).await.unwrap(), calls);
    });
}
