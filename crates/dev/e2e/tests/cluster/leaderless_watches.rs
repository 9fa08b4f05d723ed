//! `--watch-leaderless-timeout`: the watches of a member that cannot keep up with the others.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use api::status;
use futures_util::{StreamExt as _, stream};

use crate::e2e::network::Weather;
use crate::e2e::{Cluster, Http, Member, Session, Shape, Shell, Watcher, eventually, put, revision};
use crate::faults;

const TIMEOUT: Duration = Duration::from_secs(4);

async fn restart_with_timeout(cluster: &mut Cluster, number: usize) {
    cluster[number].stop("TERM").await;
    cluster[number].add_flags([format!("--watch-leaderless-timeout={TIMEOUT:?}"), "--enable-v2".to_owned()]);
    cluster.launch(number).await;
}

fn of_key(key: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() }
}

/// Writes and compacts other keys. Returns the last revision.
async fn compact_others(member: &Member) -> i64 {
    member.put("other", "1").await;
    let last = revision(member.put("other", "2").await.header.as_ref());
    member.compact(last).await;
    last
}

/// Lets the links of a follower drop large packets, and writes a large value.
async fn withhold_entries(cluster: &Cluster, follower: usize) {
    for other in cluster.numbers().filter(|other| *other != follower) {
        cluster.network().set_between(follower, other, Weather { piece_bytes_max: 1400, ..Weather::FINE });
    }
    let large = put("k", &"v".repeat(100_000));
    eventually("a put", async || cluster[(follower + 1) % 3].kv().put(large.clone()).await.ok()).await;
}

/// Waits for the end of a stream whose client may resume it.
async fn ends_without_events(mut watcher: Watcher) {
    let end = loop {
        match watcher.end().await {
            Ok(progress) => assert!(progress.is_some_and(|next| next.events.is_empty() && !next.canceled)),
            Err(end) => break end,
        }
    };
    assert_eq!((end.code(), end.message()), (tonic::Code::Unavailable, status::STOPPED.text()));
}

faults! {
    ours;

    /// With the default timeout, a watch outlasts the same partition.
    async fn after_the_timeout_a_member_tells_its_watchers_their_progress_and_ends_them(cluster, Shape::calm()) {
        restart_with_timeout(cluster, 0).await;
        let (mut ended, quiet) = Watcher::open(&cluster[0], of_key("quiet", 0)).await;
        ended.create(of_key("future", 1000)).await;
        let (mut kept, _) = Watcher::open(&cluster[1], of_key("quiet", 0)).await;
        let last = compact_others(&cluster[0]).await;
        let waiter = Http::send(&cluster[0], "GET", "/v2/keys/quiet?wait=true", &[], "").await;
        let election = api::v3electionpb::LeaderRequest { name: "quiet".into() };
        let mut observer = cluster[0].election().observe(election).await.unwrap().into_inner();
        // The observer has read the election before this read.
        cluster[0].get("quiet").await;
        (0..3).for_each(|number| cluster.network().part(3, &[number]));

        let progress = ended.next().await;
        assert_eq!((progress.watch_id, revision(progress.header.as_ref())), (quiet.watch_id, last));
        assert!(progress.events.is_empty() && !progress.canceled, "{progress:?}");
        let end = ended.end().await.expect_err("a watcher that has not started gets no progress");
        assert_eq!((end.code(), end.message()), (tonic::Code::Unavailable, status::STOPPED.text()));
        assert_eq!(observer.message().await.unwrap_err().code(), tonic::Code::Unavailable);
        assert_eq!((waiter.status, waiter.body().await), (200, String::new()));

        let (mut resumed, _) = Watcher::open(&cluster[2], of_key("quiet", last + 1)).await;
        cluster.network().heal();
        eventually("a put", async || cluster[2].kv().put(put("quiet", "v")).await.ok()).await;
        for watcher in [&mut resumed, &mut kept] {
            assert_eq!(watcher.events(1).await[0].kv.as_ref().unwrap().mod_revision, last + 1);
        }
    }

    /// The revision at which the watch began is compacted by then.
    async fn the_command_line_resumes_a_quiet_watch_when_its_member_catches_up(cluster, Shape::calm()) {
        let follower = cluster.follower().await;
        restart_with_timeout(cluster, follower).await;
        cluster[follower].put("quiet", "first").await;
        let watch = Shell::ours(&cluster[follower]).start(&["watch", "quiet", "--rev=1"]);
        assert_eq!(watch.lines(3), ["PUT", "quiet", "first"]);
        compact_others(&cluster[follower]).await;
        withhold_entries(cluster, follower).await;
        assert!(watch.line().starts_with("progress notify"));
        cluster.network().heal();
        eventually("a put", async || cluster[follower].kv().put(put("quiet", "second")).await.ok()).await;
        let lines = std::iter::repeat_with(|| watch.line()).filter(|line| !line.starts_with("progress notify"));
        assert_eq!(Vec::from_iter(lines.take(3)), ["PUT", "quiet", "second"]);
    }

    /// Regression: Go's client gave up its watch, because the login had one of etcd's errors, or because the member
    /// refused a token that another member had issued.
    async fn a_member_that_is_cut_off_lets_a_client_with_a_password_try_again(cluster) {
        let away = cluster.follower().await;
        let other = (away + 1) % 3;
        Session::anonymous(&cluster[away]).enable("pw").await;
        cluster.network().part(3, &[away]);
        let token = eventually("a login", async || cluster[other].authenticate("root", "pw").await.ok()).await;
        let session = Session::with_token(&cluster[away], &token);
        let watch = async {
            let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(of_key("k", 0))) };
            session.watch().watch(stream::iter([create]).chain(stream::pending())).await?.into_inner().message().await
        };
        let (login, watch) = tokio::join!(cluster[away].authenticate("root", "pw"), watch);
        assert_eq!(watch.unwrap_err().code(), tonic::Code::Unavailable);
        let login = login.unwrap_err();
        assert_eq!(login.code(), tonic::Code::Unavailable);
        assert!(status::ALL.iter().all(|known| known.text() != login.message()), "{login:?}");

        let mut request = tonic::Request::new(pb::AuthenticateRequest { name: "root".into(), password: "pw".into() });
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let refusal = Session::anonymous(&cluster[away]).auth().authenticate(request).await.unwrap_err();
        assert_eq!(refusal.message(), status::NO_LEADER.text());

        cluster.network().heal();
        eventually("the token", async || session.kv().put(put("k", "v")).await.ok()).await;
        assert!(!Watcher::open_by(&session, of_key("k", 0)).await.1.canceled);
        let (_, refused) = Watcher::open_by(&session.showing("forged.99999"), of_key("k", 0)).await;
        assert!(refused.cancel_reason.ends_with(status::INVALID_AUTH_TOKEN.text()), "{refused:?}");
    }

    /// Regression: the heartbeats of a leader without a quorum resumed every few election timeouts, and restarted the timer.
    async fn a_follower_beside_a_leader_without_a_quorum_ends_its_watches(cluster, Shape { members: 5, ..Shape::default() }) {
        let follower = cluster.follower().await;
        restart_with_timeout(cluster, follower).await;
        let leader = cluster.leader().await;
        let (watcher, _) = Watcher::open(&cluster[follower], of_key("k", 0)).await;
        cluster.network().part(5, &[leader, follower]);
        ends_without_events(watcher).await;
    }

    /// Regression: the member had a leader, so its watches stayed silent. It also gets read indexes, but cannot apply them.
    async fn a_follower_that_gets_heartbeats_but_no_entries_ends_its_watches(cluster, Shape::calm()) {
        let follower = cluster.follower().await;
        restart_with_timeout(cluster, follower).await;
        let (watcher, _) = Watcher::open(&cluster[follower], of_key("k", 0)).await;
        withhold_entries(cluster, follower).await;
        ends_without_events(watcher).await;
    }

    /// The timeout passes twice without a write, and twice during a pause.
    async fn an_idle_cluster_and_a_paused_member_keep_their_watches(cluster) {
        let follower = cluster.follower().await;
        restart_with_timeout(cluster, follower).await;
        let (mut watcher, _) = Watcher::open(&cluster[follower], of_key("k", 0)).await;
        tokio::time::sleep(2 * TIMEOUT).await;
        cluster[follower].signal("STOP");
        tokio::time::sleep(2 * TIMEOUT).await;
        cluster[follower].signal("CONT");
        eventually("a put", async || cluster[follower].kv().put(put("k", "v")).await.ok()).await;
        assert_eq!(watcher.next().await.events.len(), 1);
    }
}
