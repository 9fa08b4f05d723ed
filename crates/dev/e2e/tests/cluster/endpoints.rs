//! The Rust client with endpoints that change.

use std::time::Duration;

use client::{Client, ConnectOptions};

use crate::e2e::{self, Shape, eventually};
use crate::faults;

faults! {
    ours;

    /// The old endpoint hangs, so only the move of the streams explains their progress.
    async fn watches_and_keep_alives_leave_a_removed_endpoint(cluster, Shape::calm()) {
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        let urls = cluster.client_urls();
        let client = Client::connect(ConnectOptions::new([&urls[follower]]).keepalive_time(None)).await.unwrap();
        let mut events = client.watch("key").await.unwrap();
        let session = client.session(9).await.unwrap();
        client.set_endpoints(["ftp://a:1"]).unwrap_err();
        client.set_endpoints([""; 0]).unwrap_err();
        assert_eq!(client.current_endpoints(), [&*urls[follower]]);

        cluster[follower].signal("STOP");
        cluster[leader].put("key", "while it hangs").await;
        let clone = client.clone();
        let url = urls[leader].clone();
        std::thread::spawn(move || clone.set_endpoints([url])).join().unwrap().unwrap();
        let response = tokio::time::timeout(e2e::CONDITION_TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(response.events[0].kv.as_ref().unwrap().value, "while it hangs");
        let clock = client::LeaseId::new(client.lease_grant(10).await.unwrap().id);
        let has_ended = async |lease| client.lease_time_to_live(lease, false).await.unwrap().ttl < 0;
        eventually("the end of a longer lease", async || has_ended(clock).await.then_some(())).await;
        assert!(!has_ended(session.lease()).await);
        cluster[follower].signal("CONT");
    }

    /// A learner joins the endpoints when it is promoted, and leaves them when it is removed.
    async fn a_client_follows_the_voters_and_keeps_its_given_endpoint(cluster, Shape::calm()) {
        let leader = cluster.leader().await;
        let given = cluster[leader].client_url().to_owned();
        let options = ConnectOptions::new([&given]).follow_members(Duration::from_millis(100));
        let client = Client::connect(options).await.unwrap();
        let learner = cluster.grow_learner().await;
        let url = cluster[learner].advertised_url().to_owned();
        let lists = async |has_it: bool| {
            let is_settled = |endpoints: &Vec<String>| endpoints.len() >= 3 && endpoints.contains(&url) == has_it;
            eventually("the endpoints", async || Some(client.current_endpoints()).filter(is_settled)).await
        };
        assert_eq!(lists(false).await[0], given);
        cluster.promote(learner).await;
        lists(true).await;
        cluster.shrink(learner).await;
        assert_eq!(lists(false).await[0], given);
        assert_eq!(client.only(&given).await.unwrap().current_endpoints(), [given]);
    }
}
