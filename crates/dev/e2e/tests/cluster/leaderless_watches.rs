//! `--watch-leaderless-timeout`: the watches of a member that has lost the others.

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use api::status;
use futures_util::{StreamExt as _, stream};

use crate::e2e::{Cluster, Http, Member, Session, Shape, Shell, Watcher, eventually, put, revision};
use crate::faults;

async fn restart_with_timeout(cluster: &mut Cluster, number: usize) {
    cluster[number].stop("TERM").await;
    cluster[number].add_flags(["--watch-leaderless-timeout=4s".to_owned(), "--enable-v2".to_owned()]);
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
    async fn the_command_line_resumes_a_quiet_watch_when_the_quorum_returns(cluster, Shape::calm()) {
        restart_with_timeout(cluster, 0).await;
        cluster[0].put("quiet", "first").await;
        let watch = Shell::ours(&cluster[0]).start(&["watch", "quiet", "--rev=1"]);
        assert_eq!(watch.lines(3), ["PUT", "quiet", "first"]);
        let (mut witness, _) = Watcher::open(&cluster[0], of_key("quiet", 0)).await;
        compact_others(&cluster[0]).await;
        cluster.network().part(3, &[0]);
        witness.next().await;
        witness.end().await.unwrap_err();
        cluster.network().heal();
        eventually("a put", async || cluster[1].kv().put(put("quiet", "second")).await.ok()).await;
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
}
