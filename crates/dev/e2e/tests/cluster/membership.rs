//! Membership changes under load.

use crate::e2e;
use crate::e2e::nemesis::Fault;
use crate::sizes::five_by_tls;
use crate::{HOLD_TIME, SOME, faults, under_load};

faults! {
    both;

    /// Members are added and removed one after another, including the leader, until no initial member is
    /// left.
    async fn every_member_is_replaced(cluster) {
        under_load(cluster, async |cluster, load| {
            for first in 0..3 {
                let new = cluster.grow().await;
                load.add_member(cluster[new].client_url());
                load.goes_on(SOME).await;
                let old = if first == 0 { cluster.leader().await } else { cluster.running()[0] };
                cluster.shrink(old).await;
                load.goes_on(SOME).await;
            }
        })
        .await;
    }

    /// A learner is promoted under load. Then one of the three initial members is removed and another is
    /// down, so every write needs the vote of the new member.
    async fn a_learner_is_promoted(cluster) {
        under_load(cluster, async |cluster, load| {
            let new = cluster.grow_learner().await;
            load.goes_on(SOME).await;
            cluster.promote(new).await;
            load.add_member(cluster[new].client_url());
            cluster.shrink(cluster.leader().await).await;
            load.goes_on(SOME).await;
            let old = cluster.running()[0];
            cluster[old].kill();
            load.goes_on(SOME).await;
            cluster.launch(old).await;
        })
        .await;
    }

    /// A member without its data has forgotten its vote and the entries that it acknowledged, so it must not
    /// rejoin with its old ID. After it is removed and added again, it has a new one.
    async fn a_wiped_member_cannot_rejoin(cluster) {
        under_load(cluster, async |cluster, load| Fault::Wipe.inject(cluster, load, HOLD_TIME).await).await;
    }
}

faults! {
    ours;

    /// etcd #21667: no member could be added while another was down, although there was a quorum. Here the
    /// leader is killed, because the next one has never received anything from it.
    async fn a_member_is_added_while_one_of_five_is_down(cluster, five_by_tls()) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            cluster[leader].kill();
            cluster.leader_other_than(leader).await;
            let new = cluster.grow().await;
            load.add_member(cluster[new].client_url());
            load.goes_on(SOME).await;
            cluster.launch(leader).await;
        })
        .await;
    }

    /// With `--initial-cluster-state=existing`, a wiped member of a real etcd rejoins with an empty log and
    /// votes, although it has forgotten its earlier votes. etcd-rs refuses to start.
    async fn a_wiped_member_cannot_join_with_its_old_id(cluster) {
        under_load(cluster, async |cluster, load| {
            let follower = cluster.follower().await;
            let id = cluster.id(follower).await;
            cluster[follower].kill();
            cluster[follower].wipe();
            cluster.finds(follower, &[0, 1, 2]);
            cluster.begin(follower).await;
            let refused = async || cluster[follower].ended();
            assert!(!e2e::eventually("the end of a wiped member", refused).await.success());
            cluster[follower].kill();
            load.goes_on(SOME).await;

            cluster.dismiss(id).await;
            cluster.admit(follower).await;
        })
        .await;
    }
}

/// Regression: a learner refused the defragmentation, and the login before it.
#[test]
fn a_cluster_with_a_learner_is_defragmented() {
    e2e::run_alone(async {
        let shape = e2e::Shape { members: 1, ..e2e::Shape::calm() };
        let mut cluster = e2e::Cluster::start_with(e2e::Target::Binary, shape).await;
        cluster.grow_learner().await;
        let shell = e2e::Shell::ours(&cluster[0]);
        let published = async || (!shell.says(&["member", "list"]).contains("unstarted")).then_some(());
        e2e::eventually("the learner's client URL", published).await;
        assert_eq!(shell.says(&["defrag", "--cluster"]).lines().count(), 2);
        for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
            shell.says(&Vec::from_iter(line.split(' ')));
        }
        assert_eq!(shell.says(&["--user=root:secret", "defrag", "--cluster"]).lines().count(), 2);
    });
}
