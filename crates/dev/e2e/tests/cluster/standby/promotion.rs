//! The commands that change the role of a cluster.

use api::etcdserverpb as pb;
use e2e::{Member, Shell, Target, Watcher, eventually, get, pairs, put};
use etcd_rs_e2e as e2e;

use super::{WATCHERS, fails, raise_no_space, reaches, standby_of, succeeds};

async fn watch(member: &Member) -> Watcher {
    Watcher::open(member, pb::WatchCreateRequest { key: "k".into(), ..Default::default() }).await.0
}

/// A fenced etcd serves old data without an error, so its watchers would wait for ever.
#[test]
fn other_watchers_of_an_etcd_stop_a_promotion() {
    e2e::run_alone(async {
        let source = Member::start(Target::Real).await;
        let standby = standby_of(&source, &[]).await;
        let ctl = Shell::ours(&standby);
        standby.put("k", "1").await;
        let _watcher = watch(&source).await;
        reaches(&source, WATCHERS, "2").await;
        let obstacle = "other clients watch the source (watchers: 1)";
        assert!(succeeds(&ctl, "standby status").await.contains(&format!("obstacle: {obstacle}")));
        fails(&ctl, "standby promote", obstacle).await;
        fails(&ctl, "standby fence", "this cluster is a standby").await;
        fails(&Shell::ours(&source), "standby promote", "not those of its source").await;
        source.put("k", "2").await;
        assert_eq!(succeeds(&ctl, "standby promote --ignore-watchers").await, "Promoted at revision 3\n");
        standby.put("k", "3").await;
        for line in ["standby promote", "standby promote --force"] {
            assert_eq!(succeeds(&ctl, line).await, "Already promoted at revision 3\n");
        }
        assert_eq!(succeeds(&ctl, "standby status").await, "role: primary\nrevision: 4\n");
        let refusal = source.kv().put(put("k", "lost")).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: corrupt cluster");
    });
}

#[test]
fn a_forced_promotion_makes_clients_read_again() {
    e2e::run_alone(async {
        let mut source = Member::start(Target::Real).await;
        let standby = standby_of(&source, &[]).await;
        let ctl = Shell::ours(&standby);
        standby.put("k", "1").await;
        let mut watcher = watch(&standby).await;
        source.kill();
        let refused = ctl.run(&["standby", "promote"]);
        assert!(refused.code == Some(1) && refused.err.contains("cannot promote"), "{refused:?}");

        let forced = ctl.run(&["standby", "promote", "--force"]);
        assert!(
            forced.out == "Promoted at revision 1000000002\n"
                && forced.err.contains("two clusters take writes"),
            "{forced:?}"
        );
        let end = watcher.next().await;
        assert!(end.canceled && end.compact_revision > 1_000_000_000, "{end:?}");
        assert_eq!(standby.get("k").await.unwrap().value, "1");
        assert!(standby.put("k", "2").await.header.unwrap().revision > end.compact_revision);
        source.launch().await;
        super::health_says(&source, "false").await;
        fails(&Shell::ours(&source), "put k lost", "corrupt cluster").await;
    });
}

#[test]
fn two_clusters_of_etcd_rs_swap_their_roles() {
    e2e::run_alone(async {
        let first = Member::start(Target::Binary).await;
        let second = standby_of(&first, &[]).await;
        fails(&Shell::ours(&first), "standby promote", "this cluster is not a standby").await;
        let mut watchers = [watch(&first).await, watch(&second).await];
        let mut revision = 1;
        for (old, new) in [(&first, &second), (&second, &first), (&first, &second)] {
            let at_old = Shell::ours(old);
            let at_new = Shell::ours(new);
            let follow = format!("standby follow {}", new.client_url());
            fails(&at_old, &follow, "fence it first").await;
            assert_eq!(
                succeeds(&at_new, "standby promote").await,
                format!("Promoted at revision {revision}\n")
            );
            fails(&at_old, "standby fence", "another cluster has fenced this one").await;
            new.put("k", &(revision + 1).to_string()).await;
            fails(&at_old, "put k lost", "corrupt cluster").await;
            let refusal = old.kv().range(get("k")).await.unwrap_err();
            assert!(refusal.message().contains("is fenced"), "{refusal:?}");
            assert_eq!(succeeds(&at_old, &follow).await, format!("Following from revision {revision}\n"));
            revision += 2;
            old.put("k", &revision.to_string()).await;
            assert_eq!(
                succeeds(&at_old, &follow).await,
                format!("Already following, at revision {revision}\n")
            );
        }
        for watcher in &mut watchers {
            let watched: Vec<_> = watcher.events(6).await.into_iter().filter_map(|event| event.kv).collect();
            assert_eq!(pairs(&watched), ["k=2", "k=3", "k=4", "k=5", "k=6", "k=7"]);
        }
    });
}

/// The middle cluster would disarm its fence at the first one, which would then take writes beside the last one.
#[test]
fn a_superseded_cluster_does_not_hand_its_role_back() {
    e2e::run_alone(async {
        let first = Member::start(Target::Binary).await;
        let middle = standby_of(&first, &[]).await;
        succeeds(&Shell::ours(&middle), "standby promote").await;
        let last = standby_of(&middle, &[]).await;
        succeeds(&Shell::ours(&last), "standby promote").await;
        let follow = |source: &Member| format!("standby follow {}", source.client_url());
        fails(&Shell::ours(&middle), &follow(&first), "a third one was promoted").await;
        succeeds(&Shell::ours(&middle), &follow(&last)).await;
        fails(&Shell::ours(&middle), &follow(&first), "a third one was promoted").await;
        fails(&Shell::ours(&first), "put k lost", "corrupt cluster").await;
    });
}

/// A fenced etcd would go on serving its old data to the second standby.
#[test]
fn a_second_standby_of_an_etcd_notices_the_promotion() {
    e2e::run_alone(async {
        let source = Member::start(Target::Real).await;
        let first = standby_of(&source, &[]).await;
        let second = standby_of(&source, &[]).await;
        succeeds(&Shell::ours(&first), "standby promote --ignore-watchers").await;
        first.put("k", "1").await;
        let ctl = Shell::ours(&second);
        eventually("a failed read", async || {
            ctl.run(&["get", "k", "--command-timeout=1s"]).code.filter(|code| *code != 0)
        })
        .await;
        succeeds(&ctl, &format!("standby follow {}", first.client_url())).await;
        assert_eq!(second.get("k").await.unwrap().value, "1");
    });
}

/// Before 3.6, etcd takes writes again when NOSPACE is disarmed, although it has a fence.
#[test]
fn an_alarm_that_could_lift_the_fence_stops_a_promotion() {
    e2e::run_alone(async {
        let source = Member::start(Target::Real).await;
        let standby = standby_of(&source, &[]).await;
        raise_no_space(&source).await;
        let ctl = Shell::ours(&standby);
        if e2e::real_is_before("3.6") {
            fails(&ctl, "standby promote", "the source has the alarm NOSPACE").await;
        } else {
            succeeds(&ctl, "standby promote").await;
        }
    });
}
