//! Rolling restarts. `make test-upgrade` sets `UPGRADE_FROM` to an older server, which makes them an upgrade and a downgrade.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use api::etcdserverpb::MoveLeaderRequest;

use crate::e2e::load::Load;
use crate::e2e::{Cluster, Shape, Target, eventually, programs, run_alone};
use crate::{SOME, under_load};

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
