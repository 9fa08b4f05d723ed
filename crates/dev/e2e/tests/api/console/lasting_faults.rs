//! The console beside members that run, but do not work.

use std::time::Duration;

use api::etcdserverpb::MemberAddRequest;
use e2e::network::Weather;
use e2e::{Cluster, Shape, Target, eventually, run_alone};
use serde_json::json;

use super::browser::Browser;
use super::start;
use etcd_rs_e2e as e2e;

/// Whether this member has a finding and a lag, and the rows with a problem are the coloured ones. A member without
/// recent writes has no fsync time.
const STANDS_OUT: &str = r#"
    const rows = Array.from(document.querySelectorAll('[aria-label="Members"] tbody tr'));
    const isColoured = (row) => getComputedStyle(row).backgroundColor !== 'rgba(0, 0, 0, 0)';
    const behind = rows.find((row) => row.cells[0].innerText === arguments[0]);
    return isColoured(behind) && Number(behind.cells[4].innerText) > 0
        && rows.every((row) => isColoured(row) === /^(warning|critical): /.test(row.cells[2].innerText))
        && rows.some((row) => /^[\d.]+ m?s$/.test(row.cells[3].innerText));"#;

/// Regression: the overview said "healthy" for as long as its member hung.
#[test]
fn each_view_that_refreshes_warns_while_its_member_hangs() {
    const LATE: &str = "The member has sent no new data since ";
    const UNHEALTHY: &str = "This view may lack changes since ";
    run_alone(async {
        let member = start(&["--console"]).await;
        member.put("key", "its value").await;
        let page = Browser::open(&member, "").await;
        for (view, data, warning) in [
            ("#overview", "Health\nhealthy", LATE),
            ("#leases", "There are no leases.", LATE),
            ("#quotas", "There are no quotas.", LATE),
            ("#keys?key=key", "its value", UNHEALTHY),
            ("#watch?in=key", "Waiting for changes.", UNHEALTHY),
        ] {
            page.visit(view).await;
            page.sees(data).await;
            member.signal("STOP");
            if view != "#overview" {
                // The clock jumps as for a page that was hidden, which shortens the wait.
                page.run("const now = Date.now; Date.now = () => now() + 60000", json!([])).await.unwrap();
            }
            page.sees(warning).await;
            if warning == LATE {
                page.lacks(data).await;
            }
            member.signal("CONT");
            page.lacks(warning).await;
            page.sees(data).await;
        }
        page.has_no_errors().await;
    });
}

/// Regression: each listed member that responded counted for the quorum, and the cluster was "healthy".
#[test]
fn a_member_that_is_behind_or_has_no_vote_does_not_count() {
    run_alone(async {
        // The leader must stay, also beside a browser on a busy machine.
        let shape = Shape { election: Duration::from_secs(10), ..Shape::calm() };
        let mut cluster = Cluster::stopped(Target::Binary, shape).await;
        for number in cluster.numbers() {
            cluster[number].add_flags(["--console".to_owned()]);
        }
        cluster.launch_all().await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        let page = Browser::open(&cluster[follower], "").await;
        page.sees("Health\nhealthy\nSurvives\n1 failure").await;

        // The follower still reaches the member that gets no entries.
        cluster.network().set_between(leader, third, Weather::BLOCKED);
        cluster[leader].put("key", "value").await;
        page.sees(&format!("{}: is more than 3 s behind", cluster[third].name())).await;
        page.sees("Health\ndegraded\nSurvives\nno failure").await;
        page.sees("follower, behind").await;
        page.becomes("a member that stands out", STANDS_OUT, cluster[third].name()).await;
        cluster.network().heal();

        let new = cluster.prepare().await;
        let request =
            MemberAddRequest { peer_ur_ls: vec![cluster[new].peer_url().to_owned()], is_learner: false };
        eventually("a new member", async || cluster[leader].cluster().member_add(request.clone()).await.ok())
            .await;
        page.sees("has not started").await;
        page.sees("This member reaches 3 of 3 voting members; a quorum needs 2.").await;
        cluster.network().set_between(leader, new, Weather::BLOCKED);
        cluster.finds(new, &[follower, third, leader, new]);
        cluster.begin(new).await;
        page.sees("has no vote yet").await;
        page.sees("This member reaches 3 of 3").await;
        page.sees("Health\ndegraded\nSurvives\n1 failure").await;

        cluster.network().heal();
        page.sees("Health\nhealthy").await;
        page.has_no_errors().await;
    });
}
