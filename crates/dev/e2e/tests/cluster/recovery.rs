//! Recovery in a cluster: lives of a cluster that meet, and members that return with old data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use api::etcdserverpb as pb;

use crate::e2e::{Cluster, Member, Shell, Target, eventually, get, programs, put};
use crate::faults;

/// Puts the key `k`, also if an election is in progress.
async fn write(member: &Member, value: &str) {
    eventually("a put", async || member.kv().put(put("k", value)).await.ok()).await;
}

/// Waits until a linearizable read of `k` succeeds, and returns the value.
async fn read(member: &Member) -> String {
    let found = eventually("a read", async || member.kv().range(get("k")).await.ok()).await.into_inner();
    String::from_utf8(found.kvs[0].value.to_vec()).unwrap()
}

fn back_up(member: &Member) -> PathBuf {
    let file = member.scratch().join("backup.db");
    Shell::ours(member).says(&["snapshot", "save", file.to_str().unwrap()]);
    file
}

/// Replaces the data of a member by the backup, with the ids that it had.
fn restore(cluster: &mut Cluster, number: usize, backup: &Path) {
    cluster[number].kill();
    cluster[number].wipe();
    let all =
        cluster.numbers().map(|other| format!("{}={}", cluster[other].name(), cluster[other].peer_url()));
    let member = &cluster[number];
    let all = all.collect::<Vec<_>>().join(",");
    let mut restore = programs().utl();
    restore.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(member.data_dir());
    restore.args(["--name", member.name(), "--initial-cluster", &all]);
    let output = restore.args(["--initial-advertise-peer-urls", member.peer_url()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Regression: three hosts that were restored without the cluster flags became three clusters.
#[test]
fn a_sole_member_may_list_only_others_once_it_has_served_since_its_restore() {
    crate::e2e::run_alone(async {
        let source = Member::start(Target::Binary).await;
        write(&source, "v").await;
        let (mut member, output) = Member::restored(Target::Binary, &back_up(&source), &[]);
        assert!(output.status.success(), "{output:?}");
        let others = &["--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2"];
        for round in 0..2 {
            member.set_flags(others);
            member.begin().await;
            assert!(!eventually("the refusal", async || member.ended()).await.success());
            member.kill();
            logs(&member, "but --initial-cluster lists other members", round).await;
        }
        for flags in [&[][..], others] {
            member.set_flags(flags);
            member.launch().await;
            assert_eq!(read(&member).await, "v");
            member.kill();
        }
    });
}

async fn start_together(cluster: &mut Cluster, numbers: &[usize]) {
    for number in numbers {
        cluster.begin(*number).await;
    }
    for number in numbers {
        cluster[*number].serves().await;
    }
}

/// Waits until a member has logged `text` more often than `before`, and returns how often.
async fn logs(member: &Member, text: &str, before: usize) -> usize {
    let count = || fs::read_to_string(member.log()).unwrap().matches(text).count();
    eventually(text, async || Some(count()).filter(|count| *count > before)).await
}

/// Checks that a running member reports another life, and answers no linearizable read.
async fn is_refused(member: &mut Member) {
    logs(member, "different lives of the cluster", 0).await;
    let answer = tokio::time::timeout(Duration::from_secs(1), member.kv().range(get("k"))).await;
    assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");
    assert_eq!(member.ended(), None);
}

/// Starts a member as a cluster of its own.
async fn force(cluster: &mut Cluster, number: usize) {
    for number in cluster.numbers() {
        cluster[number].kill();
    }
    cluster[number].set_flags(&["--force-new-cluster"]);
    cluster.launch(number).await;
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").arg(from).arg(to).status().unwrap().success());
}

faults! {
    ours;

    /// Regression: a host that was down during a restore came back with its old log. It answered linearizable reads
    /// with old values, or overwrote the restored data.
    async fn a_host_that_boots_on_its_old_data_after_a_restore_is_refused(cluster) {
        write(&cluster[0], "in the backup").await;
        let backup = back_up(&cluster[0]);
        write(&cluster[2], "after the backup").await;
        cluster[2].kill();
        restore(cluster, 0, &backup);
        restore(cluster, 1, &backup);
        start_together(cluster, &[0, 1]).await;
        assert_eq!(read(&cluster[0]).await, "in the backup");
        write(&cluster[0], "after the restore").await;

        cluster.begin(2).await;
        is_refused(&mut cluster[2]).await;
        assert_eq!([read(&cluster[0]).await, read(&cluster[1]).await], ["after the restore"; 2]);
        // The host is restored late, and joins the others.
        restore(cluster, 2, &backup);
        cluster.launch(2).await;
        assert_eq!(read(&cluster[2]).await, "after the restore");
    }

    /// Regression: a restored member took the log of the members that still ran the old cluster. The second round
    /// restores the same backup again, so both lives start from the same data.
    async fn hosts_that_are_restored_one_by_one_serve_the_backup(cluster) {
        write(&cluster[0], "in the backup").await;
        let backup = back_up(&cluster[0]);
        let mut refusals = 0;
        for _ in 0..2 {
            write(&cluster[2], "after the backup").await;
            let seen = cluster[2].revision().await;
            restore(cluster, 0, &backup);
            cluster.begin(0).await;
            logs(&cluster[0], "different lives of the cluster", refusals).await;
            assert_eq!(read(&cluster[2]).await, "after the backup", "the old cluster still has a majority");
            restore(cluster, 1, &backup);
            cluster.launch(1).await;
            assert_eq!([read(&cluster[0]).await, read(&cluster[1]).await], ["in the backup"; 2]);
            restore(cluster, 2, &backup);
            cluster.launch(2).await;
            assert_eq!(read(&cluster[2]).await, "in the backup");
            // Regression: the second restore took the revision back, so caches kept the values of the first.
            for number in cluster.numbers() {
                let next = pb::RangeRequest { revision: seen + 1, ..get("k") };
                let refused = cluster[number].kv().range(next).await.unwrap_err();
                assert!(refused.message().ends_with("has been compacted"), "{refused}");
            }
            refusals = logs(&cluster[0], "different lives of the cluster", refusals).await;
        }
    }

    /// Regression: two members without their disks founded an empty cluster. The survivor served their data, or was
    /// stopped as diverged and could not even be started alone.
    async fn the_survivor_of_two_lost_disks_keeps_its_data(cluster) {
        write(&cluster[2], "old").await;
        for number in cluster.numbers() {
            cluster[number].kill();
        }
        cluster[0].wipe();
        cluster[1].wipe();
        start_together(cluster, &[0, 1]).await;
        write(&cluster[0], "new").await;
        cluster.begin(2).await;
        is_refused(&mut cluster[2]).await;
        assert_eq!(read(&cluster[1]).await, "new");
        force(cluster, 2).await;
        assert_eq!(read(&cluster[2]).await, "old");
    }

    /// Regression: a removed member refused to start, also when it had the last copy of the data.
    async fn a_removed_member_can_force_a_new_cluster_and_grow(cluster) {
        write(&cluster[2], "old").await;
        cluster.dismiss(cluster.id(2).await).await;
        eventually("the end of the removed member", async || cluster[2].ended()).await;
        force(cluster, 2).await;
        assert_eq!(read(&cluster[2]).await, "old");
        write(&cluster[2], "new").await;
        let members = cluster[2].cluster().member_list(pb::MemberListRequest::default()).await.unwrap();
        let members = members.into_inner().members;
        assert_eq!(members.iter().map(|member| &*member.peer_ur_ls[0]).collect::<Vec<_>>(), [cluster[2].peer_url()]);
        let new = cluster.grow().await;
        assert_eq!(read(&cluster[new]).await, "new");
    }

    /// Regression: a follower that returned with an older copy of its directory stayed behind for ever, and the
    /// cluster had no quorum once another member failed.
    async fn a_follower_with_an_older_copy_of_its_directory_catches_up(cluster) {
        let follower = cluster.follower().await;
        let data = cluster[follower].data_dir();
        let older = cluster[follower].scratch().join("older");
        cluster[follower].kill();
        copy(&data, &older);
        cluster.launch(follower).await;
        for number in 0..20 {
            write(&cluster[follower], &number.to_string()).await;
        }
        cluster[follower].kill();
        cluster[follower].wipe();
        copy(&older, &data);
        cluster.launch(follower).await;
        assert_eq!(read(&cluster[follower]).await, "19");
        cluster[(follower + 1) % 3].kill();
        write(&cluster[follower], "it counts towards the quorum").await;
    }
}
