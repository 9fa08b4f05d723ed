//! `migrate-from-etcd` for a cluster of several members, and the owner of new files.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;
use std::process::Output;

use api::etcdserverpb as pb;
use e2e::{Cluster, Member, Shape, Target, programs, real_is_before, run_alone};

use crate::migrate::state_of;
use crate::{e2e, failure, save, succeeded};

fn utl(command: &[&str], source: &Path, data_dir: &Path, flags: &[&str]) -> Output {
    let mut utl = programs().utl();
    utl.args(command).arg(source).arg("--data-dir").arg(data_dir).args(flags).output().unwrap()
}

/// The ID of the cluster, the ID of the member that responds, and all members.
async fn membership(member: &Member) -> (u64, u64, Vec<(u64, Vec<String>)>) {
    member.get("wait for the leader").await;
    let list = member.cluster().member_list(pb::MemberListRequest::default()).await.unwrap().into_inner();
    let header = list.header.unwrap();
    let members = list.members.into_iter().map(|member| (member.id, member.peer_ur_ls));
    (header.cluster_id, header.member_id, members.collect())
}

/// Regression: each member became a cluster of its own, with only a warning. And a member that `member add` had
/// added got another ID, as did its cluster.
#[test]
fn a_grown_cluster_is_migrated_as_a_whole_and_keeps_its_ids() {
    run_alone(async {
        let shape = Shape { members: 1, snapshot_count: Some(5), ..Shape::default() };
        let mut cluster = Cluster::start_with(Target::Real, shape).await;
        cluster.grow().await;
        let mut expected = Vec::new();
        for number in cluster.numbers() {
            expected.push(membership(&cluster[number]).await);
        }
        for round in 0..10 {
            let put = e2e::put("key", &round.to_string());
            e2e::eventually("a put", async || cluster[0].kv().put(put.clone()).await.ok()).await;
        }
        // After this read, the member has applied all puts.
        cluster[0].get("key").await;
        cluster[1].kill();
        cluster[0].stop("TERM").await;

        let source = cluster[0].scratch().join("etcd");
        fs::rename(cluster[0].data_dir(), &source).unwrap();
        if !real_is_before("3.7") {
            // etcd 3.7 does not need these files, and 3.8 does not write them.
            let files = fs::read_dir(source.join("member/snap")).unwrap().map(|file| file.unwrap().path());
            let snapshots = files.filter(|path| path.extension().is_some_and(|end| end == "snap"));
            assert!(snapshots.map(|path| fs::remove_file(path).unwrap()).count() > 0);
        }
        let all = [0, 1].map(|number| format!("m{number}={}", cluster[number].peer_url())).join(",");
        let flag = format!("--initial-cluster={all}");
        let unused = cluster[0].scratch().join("unused");
        for source in [&source, &cluster[1].data_dir()] {
            let (code, error) = failure(&utl(&["migrate-from-etcd"], source, &unused, &[]));
            assert!(code == 1 && error.contains("one of 2 members") && error.contains(&flag), "{error}");
            assert!(!unused.exists());
        }

        cluster[1].wipe();
        for number in cluster.numbers() {
            let flags = ["--name", cluster[number].name(), &flag];
            succeeded(&utl(&["migrate-from-etcd"], &source, &cluster[number].data_dir(), &flags));
            cluster[number].set_target(Target::Binary);
        }
        cluster.begin(0).await;
        cluster.launch(1).await;
        for number in cluster.numbers() {
            cluster[number].serves().await;
            assert_eq!(membership(&cluster[number]).await, expected[number]);
            assert_eq!(cluster[number].get("key").await.unwrap().value, "9");
        }

        // One member alone, to which the others can be added.
        let alone = format!("--initial-cluster=m0={}", cluster[0].peer_url());
        let said = succeeded(&utl(&["migrate-from-etcd"], &source, &unused, &[&alone, "-w=json"]));
        let said: serde_json::Value = serde_json::from_str(&said).unwrap();
        let ids = ["cluster_id", "member_id"].map(|field| said[field].as_u64().unwrap());
        assert_eq!(ids, [expected[0].0, expected[0].1]);
    });
}

/// Regression: root migrated into the directory of the service's user, which then could not open the files.
#[test]
fn new_files_belong_to_the_owner_of_the_directory_or_its_parent() {
    run_alone(async {
        let mut etcd = Member::start(Target::Real).await;
        etcd.put("key", "value").await;
        let snapshot = save(Target::Real, &etcd, "snapshot");
        etcd.stop("TERM").await;
        let owner = |path: &Path| fs::metadata(path).map(|file| (file.uid(), file.gid())).unwrap();
        for (number, below) in ["", "node1", "cluster/node1"].into_iter().enumerate() {
            let [migrated, restored] = ["migrated", "restored"].map(|name| {
                let home = etcd.scratch().join(format!("{name}-{number}"));
                fs::create_dir(&home).unwrap();
                if let Err(error) = chown(&home, Some(1234), Some(5678)) {
                    e2e::privilege::skip("root, to give files to another user", &error.to_string());
                }
                home
            });
            succeeded(&utl(&["migrate-from-etcd"], &etcd.data_dir(), &migrated.join(below), &[]));
            // This attempt fails after it has created directories, because the log cannot be below a file.
            let impossible = snapshot.join("wal");
            let flags = ["--wal-dir", impossible.to_str().unwrap()];
            let (_, error) =
                failure(&utl(&["snapshot", "restore"], &snapshot, &restored.join(below), &flags));
            assert!(error.contains("create directory"), "{error}");
            let wal = etcd.scratch().join(format!("wal-{number}"));
            let flags = ["--wal-dir", wal.to_str().unwrap()];
            succeeded(&utl(&["snapshot", "restore"], &snapshot, &restored.join(below), &flags));
            for path in [&migrated, &restored, &wal].into_iter().flat_map(|dir| state_of(dir).into_keys()) {
                assert_eq!(owner(&path), owner(&migrated), "{}", path.display());
            }
        }
    });
}
