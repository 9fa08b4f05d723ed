//! The proxies: clients behind one see what they would see of a member.

mod isolation;

use std::process::Command;
use std::time::Duration;

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use api::etcdserverpb::WatchCreateRequest as Create;
use api::etcdserverpb::watch_create_request::FilterType;
use api::mvccpb::Event;
use client::{Client, ConnectOptions, Put, Txn};
use e2e::{
    Http, IntoOp, Member, Proxied, Session, Sorted, Watcher, delete, each_target, eventually, get, pairs,
    prefix_end, programs, put, range, refused,
};
use proxy::{Gateway, GatewayOptions, GrpcProxy, GrpcProxyOptions};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use etcd_rs_e2e as e2e;

async fn behind_proxy(member: Member, flags: &[&str]) -> Proxied {
    Proxied::start(member, "grpc-proxy", flags).await
}

fn on(key: &str) -> Create {
    Create { key: key.to_owned().into(), ..Default::default() }
}

/// The values of events, in their order.
fn values(events: &[Event]) -> Vec<String> {
    pairs(&events.iter().filter_map(|event| event.kv.clone()).collect::<Vec<_>>())
}

async fn keep_alive(member: &Member, ids: &[i64]) -> Vec<(i64, i64)> {
    let (sender, requests) = tokio::sync::mpsc::channel(ids.len());
    for id in ids {
        sender.send(pb::LeaseKeepAliveRequest { id: *id }).await.unwrap();
    }
    let responses = member.lease().lease_keep_alive(ReceiverStream::new(requests)).await.unwrap();
    let mut responses = responses.into_inner();
    let mut renewed = Vec::new();
    while renewed.len() < ids.len() {
        let response = responses.message().await.unwrap().unwrap();
        renewed.push((response.id, response.ttl));
    }
    renewed
}

each_target! {
    everywhere;

    /// The proxy knew only the members from its start for health checks and its registration.
    async fn a_proxy_goes_on_when_its_first_endpoint_has_gone(member) {
        let local = "127.0.0.1:0".to_owned();
        let url = member.client_url().to_owned();
        let mut options = GatewayOptions { listen_addr: local.clone(), ..Default::default() };
        options.cluster.endpoints = vec![url];
        let gateway = Gateway::start(options).await.unwrap();
        let mut options = GrpcProxyOptions { resolver_ttl: 60, ..Default::default() };
        options.resolver_prefix = "p".to_owned();
        options.clients.listen_addr = local;
        options.cluster.members.endpoints = vec![gateway.address().to_string()];
        options.cluster.endpoints_auto_sync_interval = Duration::from_millis(500);
        let proxy = GrpcProxy::start(options).await.unwrap();
        let registration = async || member.get("p/127.0.0.1:23790").await.map(|kv| kv.lease);
        let first = eventually("a registered proxy", registration).await;
        eventually("a registration through the member", async || {
            registration().await.filter(|lease| *lease != first)
        })
        .await;
        drop(gateway);
        let address = proxy.address().to_string();
        let text = "text/plain; charset=utf-8";
        let metrics = "text/plain; version=0.0.4";
        for (path, kind) in [("/health", text), ("/proxy/health", text), ("/metrics", metrics)] {
            let answer = Http::send_to(&address, "GET", path, &[], "").await;
            assert_eq!(answer.status, 200, "{path}");
            assert!(answer.headers.contains(&format!("content-type: {kind}\r\n")), "{}", answer.headers);
        }
        proxy.shutdown().await;
        eventually("no registration", async || registration().await.is_none().then_some(())).await;
    }

    /// The gateway forwards connections as they are.
    async fn the_gateway_forwards_connections(member) {
        let mut gateway = Proxied::start(member, "gateway", &[]).await;
        gateway.put("a", "1").await;
        let (mut watcher, _) = Watcher::open(&gateway, on("a")).await;
        gateway.put("a", "2").await;
        assert_eq!(values(&watcher.events(1).await), ["a=2"]);
        gateway.stop("TERM").await;
    }

    /// Keys, transactions and leases are those of the members.
    async fn calls_are_passed_on(member) {
        let proxy = behind_proxy(member, &[]).await;
        proxy.put("a", "1").await;
        proxy.txn(Vec::new(), vec![put("b", "2").op(), get("a").op()], Vec::new()).await;
        assert_eq!(pairs(&proxy.range(range("a", "c")).await.kvs), ["a=1", "b=2"]);
        proxy.grant(7, 60).await;
        assert_eq!(keep_alive(&proxy, &[7]).await, [(7, 60)]);
        assert_eq!(proxy.delete("a").await, 1);
        // etcd's proxy changes the code to Unknown.
        let missing = proxy.kv().put(put("", "x")).await.unwrap_err();
        assert_eq!(missing.message(), "etcdserver: key is not provided");
    }

    /// Watchers of one key get each event once, also one that starts in the past.
    async fn watchers_share_events(member) {
        member.put("a", "1").await;
        member.put("a", "2").await;
        let proxy = behind_proxy(member, &[]).await;
        let (mut first, _) = Watcher::open(&proxy, on("a")).await;
        let (mut second, _) = Watcher::open(&proxy, on("a")).await;
        let (mut past, _) = Watcher::open(&proxy, Create { start_revision: 2, ..on("a") }).await;
        assert_eq!(values(&past.events(2).await), ["a=1", "a=2"]);
        for value in ["3", "4"] {
            proxy.put("a", value).await;
        }
        for watcher in [&mut first, &mut second, &mut past] {
            assert_eq!(values(&watcher.events(2).await), ["a=3", "a=4"]);
        }
    }

    /// Clients see only the namespace, and their keys without its prefix.
    async fn a_namespace_is_a_prefix_that_clients_do_not_see(member) {
        member.put("outside", "0").await;
        let (mut real, _) = Watcher::open(&member, Create { range_end: prefix_end("app/"), ..on("app/") }).await;
        let proxy = behind_proxy(member, &["--namespace=app/"]).await;
        let (mut watcher, _) = Watcher::open(&proxy, Create { range_end: "\0".into(), ..on("a") }).await;
        proxy.put("key", "1").await;
        assert_eq!(values(&watcher.events(1).await), ["key=1"]);
        assert_eq!(values(&real.events(1).await), ["app/key=1"]);
        assert_eq!(pairs(&proxy.range(range("a", "\0")).await.kvs), ["key=1"]);
        let txn = proxy.txn(Vec::new(), vec![range("a", "\0").op(), delete("key", "").op()], Vec::new()).await;
        assert!(txn.succeeded && txn.responses.len() == 2);
        assert_eq!(values(&watcher.events(1).await), ["key="]);
    }

    /// Clients that ask for the members are told the registered proxies.
    async fn registered_proxies_are_the_members_for_clients(member) {
        let flags = ["--resolver-prefix=proxies", "--resolver-ttl=60", "--advertise-client-url=proxy.example:1"];
        let proxy = behind_proxy(member, &flags).await;
        let list = async || {
            let list = proxy.cluster().member_list(pb::MemberListRequest::default()).await.unwrap();
            list.into_inner().members
        };
        eventually("a registration", async || {
            let key = proxy.get("proxies/proxy.example:1").await?;
            let record = String::from_utf8(key.value.to_vec()).unwrap();
            assert!(record.starts_with(r#"{"Op":0,"Addr":"proxy.example:1","Metadata":"{\"name\":"#), "{record}");
            Some(())
        })
        .await;
        assert_eq!(list().await[0].client_ur_ls, ["proxy.example:1"]);
    }
}

/// The events of a watch up to this revision.
async fn until(watcher: &mut Watcher, revision: i64) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    while events.last().and_then(|event| event.kv.as_ref()).is_none_or(|kv| kv.mod_revision < revision) {
        events.extend(watcher.next().await.events);
    }
    events
}

/// The number of watches of a member.
async fn watches(member: &Member) -> String {
    let metrics = Http::send(member, "GET", "/metrics", &[], "").await.body().await;
    let line = metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    line.unwrap().to_owned()
}

each_target! {
    ours;

    /// The profile is that of the proxy, which runs in a process of its own.
    async fn a_proxy_serves_its_own_profile(member) {
        let proxy = behind_proxy(member, &["--enable-pprof"]).await;
        let address = proxy.url().trim_start_matches("http://");
        let profile = Http::send_to(address, "GET", "/debug/pprof/profile?seconds=1", &[], "").await;
        let status = profile.status;
        let bytes = profile.bytes().await;
        assert_eq!((status, &bytes[..2]), (200, &b"\x1f\x8b"[..]), "compressed by gzip");
        assert_eq!(Http::send_to(address, "GET", "/debug/pprof/heap", &[], "").await.status, 501);
    }

    /// Whatever its start, filters and options, a watch gets the events that a member sends.
    async fn shared_watches_get_what_a_member_sends(member) {
        for value in 0..10 {
            member.put(&format!("a{}", value % 3), &value.to_string()).await;
        }
        let mut creates = Vec::new();
        for (start_revision, prev_kv) in [(0, false), (0, true), (2, true), (7, false), (12, false), (15, true)] {
            for filters in [vec![], vec![FilterType::Noput.into()], vec![FilterType::Nodelete.into()]] {
                let range_end = prefix_end("a");
                creates.push(Create { start_revision, prev_kv, filters, range_end, ..on("a") });
            }
        }
        let mut direct = Vec::new();
        for create in &creates {
            direct.push(Watcher::open(&member, create.clone()).await.0);
        }
        let proxy = behind_proxy(member, &[]).await;
        let mut through = Vec::new();
        for create in creates.iter().chain(&creates) {
            through.push(Watcher::open(&proxy, create.clone()).await.0);
        }
        for value in 0..30 {
            let key = format!("a{}", value % 3);
            proxy.txn(Vec::new(), vec![put(&key, &value.to_string()).op(), put("b", "").op()], Vec::new()).await;
            proxy.delete(&key).await;
        }
        // Each filter lets one of the last events through.
        proxy.put("a0", "last").await;
        let last = proxy.txn(Vec::new(), vec![put("a1", "last").op(), delete("a0", "").op()], Vec::new()).await;
        let last = last.header.unwrap().revision;
        let mut expected = Vec::new();
        for watcher in &mut direct {
            expected.push(until(watcher, last).await);
        }
        for (number, watcher) in through.iter_mut().enumerate() {
            let create = &creates[number % creates.len()];
            assert_eq!(until(watcher, last).await, expected[number % creates.len()], "{create:?}");
        }
    }

    /// A member has one watch, however many clients watch the same range. Responses about single watches are
    /// those of a member.
    async fn watches_of_one_range_are_one_watch_of_a_member(member) {
        let proxy = behind_proxy(member, &[]).await;
        let (mut watcher, created) = Watcher::open(&proxy, on("a")).await;
        assert!(created.created && created.watch_id == 0 && created.header.unwrap().member_id != 0);
        for id in 1..20 {
            assert_eq!(watcher.create(on("a")).await.watch_id, id);
        }
        eventually("a single watch", async || (watches(&proxy).await == "1").then_some(())).await;

        let duplicate = watcher.create(Create { watch_id: 3, ..on("a") }).await;
        assert!(duplicate.canceled && duplicate.watch_id == -1 && duplicate.cancel_reason.contains("duplicate"));
        let empty = watcher.create(Create { range_end: "a".into(), ..on("b") }).await;
        assert!(empty.canceled && empty.watch_id == -1, "{empty:?}");
        watcher.cancel(3).await;
        let canceled = watcher.next().await;
        assert_eq!((canceled.canceled, canceled.watch_id), (true, 3));
        assert_eq!(watcher.create(Create { watch_id: 3, ..on("a") }).await.watch_id, 3);

        let revision = proxy.put("b", "1").await.header.unwrap().revision;
        watcher.progress().await;
        let progress = watcher.next().await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, revision));

        proxy.put("a", "1").await;
        let mut ids = Vec::new();
        for _ in 0..20 {
            ids.push(watcher.next().await.watch_id);
        }
        assert_eq!(ids.sorted(), (0..20).collect::<Vec<_>>());
        drop(watcher);
        eventually("no watch", async || (watches(&proxy).await == "0").then_some(())).await;
    }

    /// Regression: the proxy assigned the id of a cancelled watch again. Go's client may cancel an id twice, and
    /// so lost the new watch.
    async fn no_watch_id_is_assigned_twice(member) {
        let proxy = behind_proxy(member, &[]).await;
        let (mut watcher, _) = Watcher::open(&proxy, on("a")).await;
        for id in 0..4 {
            watcher.cancel(id).await;
            assert!(watcher.next().await.canceled);
            assert_eq!(watcher.create(on("a")).await.watch_id, id + 1);
            watcher.cancel(id).await;
        }
        proxy.put("a", "1").await;
        assert_eq!(values(&watcher.events(1).await), ["a=1"]);
    }

    /// A client that needs compacted events is told so, while another watch of the range goes on.
    async fn compacted_events_are_reported(member) {
        for value in ["1", "2", "3"] {
            member.put("a", value).await;
        }
        let proxy = behind_proxy(member, &[]).await;
        let (mut current, _) = Watcher::open(&proxy, on("a")).await;
        proxy.compact(4).await;
        let (mut past, created) = Watcher::open(&proxy, Create { start_revision: 2, ..on("a") }).await;
        assert!(created.created && !created.canceled);
        let canceled = past.next().await;
        assert_eq!((canceled.canceled, canceled.compact_revision, canceled.watch_id), (true, 4, 0));
        proxy.put("a", "4").await;
        assert_eq!(values(&current.events(1).await), ["a=4"]);
    }

    /// Watches outlive the member that they were opened on: no event is lost or sent twice.
    async fn watches_survive_a_restart_of_the_member(member) {
        let mut proxy = behind_proxy(member, &[]).await;
        let (mut watcher, _) = Watcher::open(&proxy, on("a")).await;
        proxy.put("a", "1").await;
        assert_eq!(values(&watcher.events(1).await), ["a=1"]);
        proxy.restart_member().await;
        for value in ["2", "3"] {
            proxy.put("a", value).await;
        }
        assert_eq!(values(&watcher.events(2).await), ["a=2", "a=3"]);
    }

    /// A client that does not read stops no other, and gets all events once it reads.
    async fn a_slow_client_stops_no_other(member) {
        const ROUNDS: usize = 30;
        const KEYS: usize = 100;
        let proxy = behind_proxy(member, &[]).await;
        let (mut slow, _) = Watcher::open(&proxy, Create { range_end: prefix_end("a"), ..on("a") }).await;
        let client = Client::connect(ConnectOptions::new([proxy.url()])).await.unwrap();
        let mut fast = client.watch("a").prefix().await.unwrap();
        // Together this is more than the proxy queues for a client.
        let value = "x".repeat(1000);
        for round in 0..ROUNDS {
            let puts = (0..KEYS).map(|key| Put::new(format!("a{key:02}"), format!("{round:02}{value}")));
            client.txn(Txn::new().then(puts)).await.unwrap();
        }
        let mut seen = 0;
        while seen < ROUNDS * KEYS {
            seen += fast.next().await.unwrap().unwrap().events.len();
        }
        let events = values(&slow.events(ROUNDS * KEYS).await);
        for (number, event) in events.iter().enumerate() {
            assert!(event.starts_with(&format!("a{:02}={:02}", number % KEYS, number / KEYS)), "{number}: {event}");
        }
    }

    /// Neither a shared watch nor a cached answer shows keys to a user who may not read them.
    async fn users_see_only_what_they_may_read(member) {
        let admin = Session::anonymous(&member);
        for user in ["ann", "bob"] {
            admin.add_user(user, "secret").await;
        }
        admin.add_role("reader").await;
        let permission = Permission { perm_type: Type::Readwrite.into(), key: "a".into(), ..Default::default() };
        admin.permit("reader", permission).await;
        admin.grant_role("ann", "reader").await;
        admin.enable("root").await;
        let proxy = behind_proxy(member, &[]).await;
        let ann = Session::login(&proxy, "ann", "secret").await;
        let bob = Session::login(&proxy, "bob", "secret").await;
        let (mut watcher, created) = Watcher::open_by(&ann, on("a")).await;
        assert!(!created.canceled, "{created:?}");
        let (_, refusal) = Watcher::open_by(&bob, on("a")).await;
        assert!(refusal.canceled && refusal.cancel_reason.contains("permission denied"), "{refusal:?}");
        let read = pb::RangeRequest { serializable: true, ..get("a") };
        for _ in 0..2 {
            ann.kv().range(read.clone()).await.unwrap();
            refused(bob.kv().range(read.clone()).await, Code::PermissionDenied, "etcdserver: permission denied");
        }
        ann.kv().put(put("a", "1")).await.unwrap();
        assert_eq!(values(&watcher.events(1).await), ["a=1"]);
        let health = Http::send_to(proxy.url().trim_start_matches("http://"), "GET", "/health", &[], "").await;
        let status = health.status;
        let text = health.body().await;
        assert_eq!((status, text.as_str()), (200, r#"{"health":"true","reason":""}"#));
    }

    /// A client reads what it has written, also from the local state of a member.
    async fn serializable_reads_are_cached_until_a_write(member) {
        let proxy = behind_proxy(member, &[]).await;
        let read = || pb::RangeRequest { serializable: true, ..get("a") };
        for value in ["1", "2", "3"] {
            proxy.put("a", value).await;
            for _ in 0..3 {
                assert_eq!(pairs(&proxy.range(read()).await.kvs), [format!("a={value}")]);
            }
        }
        let address = proxy.url().trim_start_matches("http://");
        let metrics = Http::send_to(address, "GET", "/proxy/metrics", &[], "").await.body().await;
        assert!(!metrics.contains("etcd_grpc_proxy_cache_hits_total 0"), "{metrics}");
        let health = Http::send_to(address, "GET", "/proxy/health", &[], "").await;
        let status = health.status;
        let text = health.body().await;
        assert_eq!(status, 200, "{text}");
        let members = Http::send_to(address, "GET", "/metrics", &[], "").await.body().await;
        assert!(members.contains("etcd_server_has_leader 1"));
    }

    /// A proxy that is stopped removes its registration instead of leaving it to the lease.
    async fn a_stopped_proxy_is_no_longer_registered(member) {
        let (mut real, _) = Watcher::open(&member, on("proxies/a:1")).await;
        let flags = ["--resolver-prefix=proxies", "--resolver-ttl=600", "--advertise-client-url=a:1"];
        let mut proxy = behind_proxy(member, &flags).await;
        assert_eq!(real.events(1).await.len(), 1);
        proxy.stop("TERM").await;
        assert_eq!(values(&real.events(1).await), ["proxies/a:1="]);
    }

    /// The command line works through a proxy as with a member.
    async fn the_command_line_works_through_a_proxy(member) {
        let proxy = behind_proxy(member, &[]).await;
        let run = |arguments: &[&str]| {
            let output = Command::new(&programs().ctl).args(["--endpoints", proxy.url()]).args(arguments).output();
            let output = output.unwrap();
            assert!(output.status.success(), "{arguments:?}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(run(&["put", "a", "1"]), "OK\n");
        assert_eq!(run(&["get", "a"]), "a\n1\n");
        assert_eq!(run(&["lock", "name", "echo", "held"]), "held\n");
        assert!(run(&["endpoint", "health"]).contains("is healthy"));
        assert!(run(&["member", "list"]).contains("127.0.0.1:23790"));
        let snapshot = proxy.scratch().join("snapshot");
        run(&["snapshot", "save", &snapshot.to_string_lossy()]);
        assert!(snapshot.metadata().unwrap().len() > 0);
    }
}
