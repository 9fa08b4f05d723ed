//! The old source stays fenced.

use e2e::{Member, Shell, Target, eventually};
use etcd_rs_e2e as e2e;

use super::{each_source, fails, raise_no_space, reaches, standby_of, succeeds};

each_source!(a_forced_promotion_fences_a_source_that_responds, two_promoted_standbys_both_alert);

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
    let (ctl, line) = (Shell::ours(primary), format!("warning: {warning}"));
    eventually(warning, async || succeeds(&ctl, "standby status").await.contains(&line).then_some(())).await;
    reaches(primary, "etcd_rs_standby_fence_breached", "1").await;
}

/// Regression: both took writes without an alert. Before 3.6, each one's fence also kept the other from fencing etcd again.
async fn two_promoted_standbys_both_alert(target: Target) {
    let source = Member::start(target).await;
    let (first, second) = (standby_of(&source, &[]).await, standby_of(&source, &[]).await);
    succeeds(&Shell::ours(&first), "standby promote --ignore-watchers").await;
    succeeds(&Shell::ours(&second), "standby promote --force").await;
    for primary in [&first, &second] {
        alerts(primary, "another standby has also taken over").await;
    }
    drop(second);
    raise_no_space(&source).await;
    becomes_fenced(&source).await;
}

/// Regression: the restarted primary took the source for another cluster, and stopped watching without an alert.
#[test]
fn a_restart_after_a_forced_promotion_alerts_about_a_source_that_has_gone_on() {
    e2e::run_alone(async {
        let mut source = Member::start(Target::Binary).await;
        let mut standby = standby_of(&source, &[]).await;
        source.kill();
        assert_eq!(Shell::ours(&standby).run(&["standby", "promote", "--force"]).code, Some(0));
        // After a crash, the member may replay its promotion, and then acts as if it had not restarted.
        standby.stop("TERM").await;
        source.launch().await;
        source.put("k", "1").await;
        standby.launch().await;
        alerts(&standby, "a cluster without a fence runs").await;
        // A new cluster at these URLs would look the same, and must not be fenced.
        source.put("k", "2").await;
    });
}

/// Regression: a routine `alarm disarm` made two clusters take writes.
#[test]
fn an_old_etcd_rs_lifts_its_fence_only_by_force() {
    e2e::run_alone(async {
        let source = Member::start(Target::Binary).await;
        let ctl = Shell::ours(&source);
        // No other cluster has taken over yet.
        for line in ["standby fence", "alarm disarm", "put k 1"] {
            succeeds(&ctl, line).await;
        }
        let mut standby = standby_of(&source, &[]).await;
        succeeds(&Shell::ours(&standby), "standby promote").await;
        eventually("a seal", async || {
            (succeeds(&ctl, "alarm list").await.lines().count() == 2).then_some(())
        })
        .await;
        standby.kill();
        fails(&ctl, "alarm disarm", "alarm disarm --force").await;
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
        succeeds(&ctl, "standby promote").await;
        standby.stop("TERM").await;
        standby.launch().await;
        reaches(&standby, "etcd_rs_standby_fence_breached", "0").await;
        succeeds(&Shell::ours(&source), "alarm disarm").await;
        becomes_fenced(&source).await;
        alerts(&standby, "the old source").await;
        raise_no_space(&source).await;
        becomes_fenced(&source).await;
    });
}
