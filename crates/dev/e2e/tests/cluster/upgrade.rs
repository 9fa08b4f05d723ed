//! Rolling restarts. `make test-upgrade` sets `UPGRADE_FROM` to an older server, which makes them an upgrade and a downgrade.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use api::etcdserverpb::MoveLeaderRequest;

use crate::e2e::load::Load;
use crate::e2e::{Cluster, Member, Shape, Target, eventually, programs, run_alone};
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

/// An older member would refuse the put of the compaction key, and diverge. So it is refused while that member runs or is down.
#[test]
fn a_full_store_accepts_the_compaction_key_once_all_members_know_it() {
    let new = &programs().server;
    let old = env::var_os("UPGRADE_FROM").map_or_else(|| new.clone(), PathBuf::from);
    let version = String::from_utf8(Command::new(&old).arg("--version").output().unwrap().stdout).unwrap();
    let is_older = ["82f4f7b", "c6dea21", "7c17a6f", "decc391", "37470bf", "f8427ee"]
        .iter()
        .any(|commit| version.contains(commit));
    run_alone(async {
        let mut cluster = Cluster::stopped(Target::Binary, compaction_key::small(3)).await;
        cluster[2].set_program(&old);
        cluster.launch_all().await;
        compaction_key::fill(&cluster).await;
        let is_refused = async |member: &Member| {
            compaction_key::announce(member, 0).await.is_err_and(compaction_key::is_full)
        };
        for number in cluster.numbers() {
            assert_eq!(is_refused(&cluster[number]).await, is_older);
        }
        cluster[2].stop("TERM").await;
        cluster.leader_other_than(2).await;
        assert_eq!(is_refused(&cluster[0]).await, is_older);
        cluster.launch(2).await;
        assert_eq!(cluster[2].get("compact_rev_key").await, cluster[0].get("compact_rev_key").await);
        cluster[2].stop("TERM").await;
        cluster[2].set_program(new);
        cluster.launch(2).await;
        compaction_key::recover(&cluster[0]).await;
    });
}

/// Restarts each member with this program. Both programs lead each mixed cluster.
async fn roll(cluster: &mut Cluster, load: &Load, program: &Path) {
    for number in cluster.numbers() {
        cluster[number].stop("TERM").await;
        load.goes_on(SOME).await;
        prepare_downgrade(&cluster[number].data_dir(), program);
        cluster[number].set_program(program);
        cluster.launch(number).await;
        for leader in [number, cluster.numbers().end - 1] {
            move_leader(cluster, leader).await;
            load.goes_on(SOME).await;
        }
    }
}

/// The steps under "Before you downgrade" in the changelog.
fn prepare_downgrade(data_dir: &Path, program: &Path) {
    let version = String::from_utf8(Command::new(program).arg("--version").output().unwrap().stdout).unwrap();
    if ["82f4f7b", "c6dea21"].iter().any(|commit| version.contains(commit)) {
        fs::rename(data_dir.join("member/snap"), data_dir.join("snap")).unwrap();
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
