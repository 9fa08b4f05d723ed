//! Rolling restarts. `make test-upgrade` sets `UPGRADE_FROM` to an older server, which makes them an upgrade and a downgrade.

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::etcdserverpb::MoveLeaderRequest;
use tokio::time::timeout;

use crate::e2e::load::Load;
use crate::e2e::{Cluster, Session, Shape, Target, eventually, programs, put, run_alone};
use crate::{SOME, compaction_key, under_load};

#[test]
fn two_rolling_restarts_lose_no_write() {
    let new = &programs().server;
    let old = env::var_os("UPGRADE_FROM").map_or_else(|| new.clone(), PathBuf::from);
    run_alone(async {
        // The log is so short that a restarted member needs a snapshot.
        let shape = Shape { snapshot_count: Some(20), catchup_entries: Some(5), ..Shape::calm() };
        let mut cluster = Cluster::stopped(Target::Binary, shape).await;
        for number in cluster.numbers() {
            cluster[number].set_program(&old);
        }
        cluster.launch_all().await;
        Box::pin(under_load(&mut cluster, async |cluster, load| {
            roll(cluster, load, new).await;
            roll(cluster, load, &old).await;
        }))
        .await;
    });
}

/// A client that alternates between members would otherwise log in at one, and be refused by the other for ever.
#[test]
fn old_and_new_members_accept_the_tokens_of_each_other() {
    let new = &programs().server;
    let old = env::var_os("UPGRADE_FROM").map_or_else(|| new.clone(), PathBuf::from);
    run_alone(async {
        let mut cluster = Cluster::stopped(Target::Binary, Shape::calm()).await;
        cluster[0].set_program(&old);
        cluster.launch_all().await;
        Session::anonymous(&cluster[0]).enable("root").await;
        for issuer in cluster.numbers() {
            // On a busy machine, the first login may not learn the version of each member.
            eventually("a token for all members", async || {
                let token = cluster[issuer].authenticate("root", "root").await.ok()?;
                for number in cluster.numbers() {
                    Session::with_token(&cluster[number], &token).kv().put(put("key", "")).await.ok()?;
                }
                Some(())
            })
            .await;
        }
    });
}

/// A voter that took such a request for an ordinary one would refuse it for an election timeout.
#[test]
fn old_and_new_members_move_and_replace_their_leader_before_an_election_timeout() {
    const ELECTION: Duration = Duration::from_secs(5);
    const LIMIT: Duration = Duration::from_secs(4);
    let new = &programs().server;
    let old = env::var_os("UPGRADE_FROM").map_or_else(|| new.clone(), PathBuf::from);
    run_alone(async {
        for old_members in 1..=if old == *new { 1 } else { 2 } {
            let mut cluster =
                Cluster::stopped(Target::Binary, Shape { election: ELECTION, ..Shape::calm() }).await;
            (0..old_members).for_each(|number| cluster[number].set_program(&old));
            cluster.launch_all().await;
            move_leader(&cluster, 0).await;
            // Each member hands over to each other one.
            for to in [1, 2, 0, 2, 1, 0] {
                let moved = timeout(LIMIT, move_settled_leader(&cluster, to)).await;
                moved.unwrap_or_else(|_| panic!("no transfer to {to} with {old_members} old members"));
            }
            for killed in cluster.numbers() {
                move_leader(&cluster, killed).await;
                settle(&cluster).await;
                cluster[killed].kill();
                let replaced =
                    async { cluster[cluster.leader_other_than(killed).await].put("key", "after").await };
                let replaced = timeout(LIMIT, replaced).await;
                replaced
                    .unwrap_or_else(|_| panic!("no successor of {killed} with {old_members} old members"));
                cluster.launch(killed).await;
            }
        }
    });
}

/// An old member applies the exempt put of a new one, also if it was down at the time, and the reverse.
#[test]
fn old_and_new_members_accept_the_compaction_key_in_a_full_store() {
    let old = env::var_os("UPGRADE_FROM").map_or_else(|| programs().server.clone(), PathBuf::from);
    run_alone(async {
        let mut cluster = Cluster::stopped(Target::Binary, compaction_key::small(3)).await;
        cluster[2].set_program(&old);
        cluster.launch_all().await;
        compaction_key::fill(&cluster).await;
        for number in cluster.numbers() {
            compaction_key::announce(&cluster[number], 0).await.unwrap();
        }
        cluster[2].stop("TERM").await;
        cluster.leader_other_than(2).await;
        compaction_key::announce(&cluster[0], 0).await.unwrap();
        cluster.launch(2).await;
        assert_eq!(cluster[2].get("compact_rev_key").await, cluster[0].get("compact_rev_key").await);
        compaction_key::recover(&cluster[2]).await;
    });
}

/// Restarts each member with this program. Both programs lead each mixed cluster.
async fn roll(cluster: &mut Cluster, load: &Load, program: &Path) {
    for number in cluster.numbers() {
        cluster[number].stop("TERM").await;
        load.goes_on(SOME).await;
        cluster[number].set_program(program);
        cluster.launch(number).await;
        for leader in [number, cluster.numbers().end - 1] {
            move_leader(cluster, leader).await;
            load.goes_on(SOME).await;
        }
    }
}

async fn move_leader(cluster: &Cluster, to: usize) {
    let target_id = cluster.id(to).await;
    eventually("a transfer of the leadership", async || {
        let leader = cluster.leader().await;
        if leader != to {
            drop(cluster[leader].maintenance().move_leader(MoveLeaderRequest { target_id }).await);
        }
        (leader == to).then_some(())
    })
    .await;
}

/// Makes one attempt.
async fn move_settled_leader(cluster: &Cluster, to: usize) {
    let leader = settle(cluster).await;
    let target_id = cluster.id(to).await;
    cluster[leader].maintenance().move_leader(MoveLeaderRequest { target_id }).await.unwrap();
    assert_eq!(cluster.leader().await, to);
}

/// Waits until all members have the leader's log, and returns that leader. By the second put it knows that they respond.
async fn settle(cluster: &Cluster) -> usize {
    let leader = cluster.leader().await;
    for value in ["first", "second"] {
        cluster[leader].put("key", value).await;
        for number in cluster.numbers() {
            assert_eq!(cluster[number].get("key").await.unwrap().value, value.as_bytes());
        }
    }
    leader
}
