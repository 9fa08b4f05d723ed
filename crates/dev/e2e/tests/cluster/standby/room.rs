//! A standby whose disk has no room for a snapshot of its source.

use e2e::{Cluster, Member, Session, Shape, Shell, Target, eventually};
use etcd_rs_e2e as e2e;

use super::{each_source, fails, health_says, status_says, succeeds};

each_source!(users_need_little_room_and_old_users_end_the_forwarding, a_gap_waits_for_room);

/// A source with 12 MiB of values that take little space on a standby.
async fn large_source(target: Target) -> Member {
    let source = Member::start(target).await;
    for key in 0..12 {
        source.put(&key.to_string(), &"v".repeat(1 << 20)).await;
    }
    source
}

async fn small_standby(source: &Member, flags: &[&str]) -> Cluster {
    let election = std::time::Duration::from_millis(250);
    let shape = Shape { members: 1, small_disk: Some((0, 320 << 20)), election, ..Shape::default() };
    let mut standby = Cluster::stopped(Target::Binary, shape).await;
    // The alarm NOSPACE would refuse writes, too.
    standby[0]
        .add_flags([format!("--standby-of={}", source.client_url()), "--disk-reserve-bytes=0".to_owned()]);
    standby[0].add_flags(flags.iter().map(|&flag| flag.to_owned()));
    standby.launch(0).await;
    standby
}

/// Regression: each download filled the disk and failed, and a deleted user kept writing to the source.
async fn users_need_little_room_and_old_users_end_the_forwarding(target: Target) {
    let mut source = large_source(target).await;
    Session::anonymous(&source).enable("secret").await;
    let admin = Shell::ours(&source).with(&["--user=root:secret"]);
    for line in ["user add ann:pw", "user add bob:pw", "user grant-role bob root"] {
        succeeds(&admin, line).await;
    }
    let cluster = small_standby(&source, &["--standby-user=root:secret"]).await;
    let standby = &cluster[0];
    let disk = cluster.small_disk();
    let [root, bob] = ["root:secret", "bob:pw"].map(|user| Shell::ours(standby).with(&["--user", user]));

    disk.fill_but(8 << 20);
    succeeds(&admin, "user delete ann").await;
    eventually("a deleted user", async || standby.authenticate("ann", "pw").await.err()).await;
    succeeds(&bob, "put k 1").await;

    disk.fill_but(3 << 20);
    succeeds(&admin, "user delete bob").await;
    status_says(&root, "warning: the users of the source have changed").await;
    health_says(standby, "old users").await;
    for line in ["put k 2", "del k", "get k", "lease grant 9", "lease list", "standby promote"] {
        fails(&bob, line, "old users").await;
    }
    disk.make_room();
    health_says(standby, "true").await;
    fails(&bob, "put k 2", "authentication failed").await;
    assert_eq!(succeeds(&root, "get k").await, "k\n1\n");

    disk.fill_but(3 << 20);
    succeeds(&admin, "role add late").await;
    health_says(standby, "old users").await;
    source.kill();
    assert_eq!(root.run(&["standby", "promote", "--force"]).code, Some(0));
    succeeds(&root, "put k 3").await;
}

async fn a_gap_waits_for_room(target: Target) {
    let source = large_source(target).await;
    let mut standby = small_standby(&source, &[]).await;
    standby[0].stop("TERM").await;
    source.put("k", "1").await;
    source.put("k", "2").await;
    source.compact(source.revision().await).await;
    standby.small_disk().fill_but(20 << 20);
    standby.begin(0).await;
    status_says(&Shell::ours(&standby[0]), "the disk of the standby lacks").await;
    standby.small_disk().make_room();
    health_says(&standby[0], "true").await;
    assert_eq!(standby[0].get("k").await.unwrap().value, "2");
}
