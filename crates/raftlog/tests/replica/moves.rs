//! The leadership moves to another member, and members move to other URLs.

use raftlog::{Config, Replica, ReplicaError};

use crate::replica::counter::{Counter, count};
use crate::replica::{Sites, soon, under_load, until};

/// Regression: the commands of the other members failed.
#[tokio::test]
async fn a_leader_hands_over_before_it_stops() {
    let sites = Sites::new();
    let mut expected = 0;
    let mut all = sites.three(|_| Counter::<1>(0)).await;
    for _ in 0..3 {
        let id = all[0].status().id;
        let mut leadership = all[0].leadership();
        let stop =
            async { expected += under_load(&all[2], async { all[0].shutdown().await.unwrap() }).await };
        let added = under_load(&all[1], stop).await;
        expected += added;
        soon("the end of the channel", leadership.wait_for(|_| false)).await.unwrap_err();
        assert_eq!(all[0].propose("add").await, Err(ReplicaError::Stopped));
        all[0] = sites.member(id).open(Counter(0)).await.unwrap();
        assert_eq!(count(&all[0]).await, expected);
        all.sort_by_cached_key(|replica| !replica.status().is_leader);
    }
}

/// Regression: a member that began without a URL could not get one.
#[tokio::test]
async fn a_single_member_gets_a_url_and_grows() {
    let sites = Sites::new();
    sites.single(1).open(Counter::<1>(5)).await.unwrap().shutdown().await.unwrap();
    let first = sites.member(1).bootstrap([(1, sites.url(1))]).open(Counter::<1>(0)).await.unwrap();
    let new = sites.member(4).open(Counter::<1>(0)).await.unwrap();
    first.add_voter(4, sites.url(4)).await.unwrap();
    assert_eq!(new.propose("add").await, Ok(Some(6)));
}

#[tokio::test]
async fn a_forced_cluster_needs_a_member_and_keeps_the_url_from_its_log() {
    let sites = Sites::new();
    let forced = |id| {
        let config = Config { force_new_cluster: Some(Default::default()), ..sites.config(id) };
        Replica::builder(config).listen(sites.port(id).listener())
    };
    let refused = forced(4).open(Counter::<1>(0)).await.unwrap_err().to_string();
    assert!(refused.contains("has no saved machine"), "{refused}");

    let first = forced(1).bootstrap([(1, sites.url(1))]).open(Counter::<1>(5)).await.unwrap();
    let new = sites.member(4).open(Counter::<1>(0)).await.unwrap();
    first.add_voter(4, sites.url(4)).await.unwrap();
    // Without a command, both keep the file of entry 0, which has no membership.
    tokio::try_join!(first.shutdown(), new.shutdown()).unwrap();
    let survivor = forced(4).open(Counter::<1>(0)).await.unwrap();
    assert_eq!(count(&survivor).await, 5);
    assert_eq!(survivor.membership().members[&4].peer_urls, [sites.url(4)]);
}

/// Regression: the survivor kept its old URL, so new members refused it.
#[tokio::test]
async fn the_survivor_of_a_lost_quorum_grows_at_another_url() {
    let before = Sites::new();
    let after = Sites::new();
    let all = before.three(|_| Counter::<1>(0)).await;
    all[1].propose("add").await.unwrap();
    let id = all[1].status().id;
    for lost in [&all[2], &all[0]] {
        lost.shutdown().await.unwrap();
    }
    soon("the loss of the leader", all[1].leadership().wait_for(|now| now.leader.is_none())).await.unwrap();
    assert_eq!(all[1].read_local(|counter| counter.0).await, Ok(1));
    all[1].shutdown().await.unwrap();

    let open = |force_new_cluster| {
        let builder = Replica::builder(Config { force_new_cluster, ..before.config(id) });
        builder.bootstrap([(id, after.url(id))]).listen(after.port(id).listener()).open(Counter::<1>(0))
    };
    let copy = open(None).await.unwrap();
    assert_eq!(copy.membership(), all[1].membership());
    copy.shutdown().await.unwrap();

    let survivor = open(Some(Default::default())).await.unwrap();
    let mut added = Vec::new();
    for (id, expected) in [(4, 2), (5, 3)] {
        let new = after.member(id).open(Counter::<1>(0)).await.unwrap();
        survivor.add_voter(id, after.url(id)).await.unwrap();
        assert_eq!(new.propose("add").await, Ok(Some(expected)));
        added.push(new);
    }
}

#[tokio::test]
async fn a_voter_moves_before_or_after_its_url_is_updated() {
    let sites = Sites::new();
    let mut all = sites.three(|_| Counter::<1>(0)).await;
    for (id, url) in [(9, sites.url(4)), (1, sites.url(2)), (1, "host:1".to_owned())] {
        assert!(matches!(all[1].update_url(id, url).await, Err(ReplicaError::Refused(_))));
    }
    for (at, port, updates_first) in [(1, 4, true), (2, 5, false)] {
        let id = all[at].status().id;
        if updates_first {
            all[at].update_url(id, sites.url(port)).await.unwrap();
        }
        all[at].shutdown().await.unwrap();
        all[at] = sites.member(id).listen(sites.port(port).listener()).open(Counter(0)).await.unwrap();
        all[0].update_url(id, sites.url(port)).await.unwrap();
        until("the new URL", || all[at].membership().members[&id].peer_urls == [sites.url(port)]).await;
        assert_eq!(all[at].propose("add").await, Ok(Some(port - 3)));
    }
}

#[tokio::test]
async fn a_setting_admits_a_member_that_is_unreachable_at_its_url() {
    let sites = Sites::new();
    let member = |id| {
        let builder = Replica::builder(Config { skip_url_verification: true, ..sites.config(id) });
        builder.bootstrap((1..=3).map(|id| (id, sites.url(id)))).listen(sites.port(id).listener())
    };
    let all =
        futures_util::future::try_join_all((1..=3).map(|id| member(id).open(Counter::<1>(0)))).await.unwrap();
    assert_eq!(all[2].propose("add").await, Ok(Some(1)));
    all[2].shutdown().await.unwrap();
    let moved = member(3).listen(sites.port(4).listener()).open(Counter(0)).await.unwrap();
    assert_eq!(count(&moved).await, 1);
}
