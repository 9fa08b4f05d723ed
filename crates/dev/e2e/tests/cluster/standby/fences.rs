//! The old source stays fenced.

use e2e::{Member, Shell, Target, eventually};
use etcd_rs_e2e as e2e;

use super::{each_source, fails, raise_no_space, reaches, standby_of, succeeds};

each_source!(a_forced_promotion_fences_a_source_that_responds);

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
        reaches(&standby, "etcd_rs_standby_fence_breached", "1").await;
        assert!(succeeds(&ctl, "standby status").await.contains("warning: the old source"));
        raise_no_space(&source).await;
        becomes_fenced(&source).await;
    });
}
