//! `lock` and `elect` with a member that is cut off among their endpoints.

use futures_util::future::join_all;

use crate::e2e::{self, Running, Shape, Shell, eventually};
use crate::faults;

faults! {
    ours;

    /// Regression: `lock` failed if the cut-off member got the request for its lease, its last check or its release.
    async fn a_cut_off_member_fails_no_lock_and_no_election(cluster, Shape::calm()) {
        let leader = cluster.leader().await;
        let cut_off = cluster.follower().await;
        cluster.network().part(3, &[cut_off]);
        let mut running = Vec::new();
        let mut endpoints = cluster.client_urls();
        for number in 0..3 {
            endpoints.rotate_left(1);
            let ctl = Shell::ours(&cluster[leader]).to(&endpoints.join(","));
            // A member holds a request for longer than this timeout.
            let start = |words: &[&str]| Running::new(ctl.command(words).arg("--command-timeout=8s"));
            let name = |kind: &str| format!("held/{kind}{number}");
            running.push((start(&["lock", "--ttl=600", &name("job"), "true"]), false));
            running.push((start(&["lock", "--ttl=600", &name("lock")]), true));
            running.push((start(&["elect", &name("election"), "me"]), true));
        }
        let ends = running.into_iter().map(|(command, needs_signal)| async move {
            if needs_signal {
                eventually("the key", async || (!command.waiting().is_empty()).then_some(())).await;
                command.signal("TERM");
            }
            command.ended().await
        });
        for (status, _, errors) in join_all(ends).await {
            assert!(status.success(), "{errors:?}");
        }
        assert_eq!(cluster[leader].range(e2e::range("held/", "held0")).await.count, 0);
    }
}
