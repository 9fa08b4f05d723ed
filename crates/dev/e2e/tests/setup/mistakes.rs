//! Mistakes of operators: the error names the problem and the solution, and no data is lost.

use std::fs;
use std::path::Path;

use api::etcdserverpb as pb;
use api::etcdserverpb::{cluster_client::ClusterClient, kv_client::KvClient};
use e2e::{Target, run_alone};

use etcd_rs_e2e as e2e;

use crate::bootstrap::{Server, initial_cluster, write};
use crate::on_both;

async fn value(server: &Server, key: &str) -> String {
    let range = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let found = KvClient::new(server.channel()).range(range).await.unwrap().into_inner();
    String::from_utf8_lossy(&found.kvs[0].value).into_owned()
}

async fn add(running: &Server, new: &Server) {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![new.peer_url.clone()], ..Default::default() };
    ClusterClient::new(running.channel()).member_add(request).await.unwrap();
}

/// Runs `migrate-from-etcd`, and returns its error.
fn migrate(source: &Path, target: &Path) -> Result<(), String> {
    let mut command = e2e::programs().utl();
    let output = command.arg("migrate-from-etcd").arg(source).arg("--data-dir").arg(target).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

/// After an accidental rollback, etcd created an empty cluster next to the data of etcd-rs, and
/// `migrate-from-etcd` then migrated the empty one.
#[test]
fn an_etcd_does_not_start_on_the_data_of_etcd_rs() {
    run_alone(async {
        let mut server = Server::new(Target::Binary, "a");
        let all = initial_cluster(std::slice::from_ref(&server));
        server.start(&[&all]);
        server.serves().await;
        write(&server, "k", "v").await;
        server.stop().await;
        server.target = Target::Real;
        server.refuses(&[&all], "not a directory").await;
        assert!(!server.data().join("member/wal").exists());
        server.target = Target::Binary;
        server.start(&[&all]);
        server.serves().await;
        assert_eq!(value(&server, "k").await, "v");
    });
}

/// Data directories of releases that allowed etcd to start on them have two sets of data.
#[test]
fn either_of_two_sets_of_data_can_be_used() {
    run_alone(async {
        let mut server = Server::new(Target::Binary, "a");
        let all = initial_cluster(std::slice::from_ref(&server));
        server.start(&[&all]);
        server.serves().await;
        write(&server, "k", "ours").await;
        server.stop().await;
        let member = server.data().join("member");
        fs::remove_file(member.join("snap")).unwrap();
        server.target = Target::Real;
        server.start(&[&all]);
        server.serves().await;
        write(&server, "k", "etcd's").await;
        server.stop().await;

        server.target = Target::Binary;
        let text = "holds two sets of data: that of etcd-rs (FORMAT, state, log), and that of an etcd";
        server.refuses(&[&all], text).await;
        let new = tempfile::tempdir().unwrap();
        let refused = migrate(&server.data(), &new.path().join("data")).unwrap_err();
        assert!(refused.contains(text), "{refused}");

        // Follow the instructions in the error.
        let other = new.path().join("etcd/member");
        fs::create_dir_all(&other).unwrap();
        for name in ["snap", "wal"] {
            fs::rename(member.join(name), other.join(name)).unwrap();
        }
        server.start(&[&all]);
        server.serves().await;
        assert_eq!(value(&server, "k").await, "ours");
        migrate(&new.path().join("etcd"), &new.path().join("data")).unwrap();
    });
}

/// A member of etcd-rs that was added to a cluster of etcd waited for its leader forever without an error.
#[test]
fn a_member_cannot_form_a_cluster_with_etcd() {
    run_alone(async {
        let mut real = Server::new(Target::Real, "r");
        let own = initial_cluster(std::slice::from_ref(&real));
        real.start(&[&own]);
        real.serves().await;
        let mut ours = Server::new(Target::Binary, "a");
        let all = format!("{own},a={}", ours.peer_url);
        let text = "are etcd, not etcd-rs, and the two cannot form one cluster. Bring the data over instead";
        ours.refuses(&[&all], text).await;
        add(&real, &ours).await;
        ours.refuses(&[&all, "--initial-cluster-state=existing"], text).await;
    });
}

/// The `--initial-cluster` of a member results in another cluster ID than that of the running members.
async fn names_both_clusters_when_it_bootstraps_another(target: Target) {
    let mut servers = vec![Server::new(target, "a"), Server::new(target, "b")];
    let own = initial_cluster(&servers[..1]);
    servers[0].start(&[&own]);
    let running = format!("{:x}", servers[0].serves().await.cluster_id);
    let both = initial_cluster(&servers);
    servers[1].start(&[&both]);
    let other = servers[1].peer("/members").await.cluster_id().unwrap().to_owned();
    servers[1].says(&["luster ID mismatch", &running, &other]).await;
    if target == Target::Real {
        return;
    }
    // The failed start left no data, so the member can join with the same directory.
    servers[1].stop().await;
    add(&servers[0], &servers[1]).await;
    servers[1].start(&[&both, "--initial-cluster-state=existing"]);
    assert_eq!(format!("{:x}", servers[1].serves().await.cluster_id), running);
}

/// The data of a member belongs to a cluster that has since been created again.
async fn names_both_clusters_when_its_data_is_of_another(target: Target) {
    let mut servers = vec![Server::new(target, "a"), Server::new(target, "b")];
    let both = initial_cluster(&servers);
    for server in &mut servers {
        server.start(&[&both]);
    }
    let old = format!("{:x}", servers[1].serves().await.cluster_id);
    for server in &mut servers {
        server.stop().await;
    }
    fs::remove_dir_all(servers[0].data()).unwrap();
    let own = initial_cluster(&servers[..1]);
    servers[0].start(&[&own]);
    let new = format!("{:x}", servers[0].serves().await.cluster_id);
    servers[1].start(&[&both]);
    servers[1].says(&["luster ID mismatch", &old, &new]).await;
}

on_both! {
    a_bootstrap_with_another_cluster_id_names_both(target) run_alone(names_both_clusters_when_it_bootstraps_another(target));
    data_of_another_cluster_is_rejected_with_both_ids(target) run_alone(names_both_clusters_when_its_data_is_of_another(target));
}
