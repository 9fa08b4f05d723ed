//! How many keys and bytes each prefix has, and which keys are used most.

use std::collections::BTreeMap;

use api::authpb::{Permission, permission::Type};
use api::etcdrs::v1::{
    BuildsRequest, Heat, Limits, ListQuotasRequest, Quota, SetLimitsRequest, TopRequest, Usage, UsageRequest,
    UsageResponse,
};
use api::etcdserverpb::WatchCreateRequest;
use e2e::random::Source;
use e2e::{
    Http, Member, Session, Settings, Target, Watcher, each_target, eventually, prefix_end, put, range,
    refused, run_alone,
};
use serde_json::{Value, json};
use tonic::Code;

use etcd_rs_e2e as e2e;

fn below(prefix: &str) -> UsageRequest {
    UsageRequest { prefix: prefix.to_owned().into(), separator: "/".into(), ..Default::default() }
}

async fn usage(member: &Member, request: UsageRequest) -> UsageResponse {
    Session::anonymous(member).store().usage(request).await.unwrap().into_inner()
}

async fn top(member: &Member, prefix: &str) -> Vec<Heat> {
    let prefix = prefix.to_owned().into();
    let separator = "/".into();
    let request = TopRequest { prefix, separator, ..Default::default() };
    Session::anonymous(member).store().top(request).await.unwrap().into_inner().entries
}

/// The children of `/` at this depth, from a listing of all keys.
async fn listed(member: &Member, depth: usize) -> Vec<Usage> {
    let mut children: BTreeMap<String, Usage> = BTreeMap::new();
    for kv in member.range(range("\0", "\0")).await.kvs {
        let key = String::from_utf8(kv.key.to_vec()).unwrap();
        let levels: Vec<&str> = key[1..].split_inclusive('/').collect();
        let is_key = levels.len() <= depth;
        let prefix = format!("/{}", levels[..depth.min(levels.len())].concat());
        let child = children.entry(prefix.clone()).or_default();
        child.prefix = prefix.into();
        child.keys += 1;
        child.bytes += i64::try_from(kv.key.len() + kv.value.len()).unwrap();
        child.is_key = is_key;
    }
    children.into_values().collect()
}

async fn limit(session: &Session, prefix: &str, bytes: i64, history_bytes: i64) {
    let quota = Some(Quota { prefix: prefix.to_owned().into(), bytes, ..Quota::default() });
    let limits = Some(Limits { quota, history_bytes, ..Limits::default() });
    session.store().set_limits(SetLimitsRequest { limits }).await.unwrap();
}

/// The lines of `/metrics` that begin with this text.
async fn metrics(member: &Member, start: &str) -> Vec<String> {
    let page = Http::send(member, "GET", "/metrics", &[], "").await.body().await;
    page.lines().filter(|line| line.starts_with(start)).map(str::to_owned).collect()
}

each_target! {
    ours;

    /// Prefixes are sorted by their size with the history, also those without current keys.
    async fn space_includes_the_history(member) {
        member.put("a/1", &"v".repeat(500)).await;
        member.put("b/1", &"v".repeat(1000)).await;
        member.delete("b/1").await;
        member.put("c", "v").await;
        let request = UsageRequest { largest_first: true, limit: 2, ..below("") };
        let found = Session::anonymous(&member).store().space(request).await.unwrap().into_inner();
        let spaces = found.total.iter().chain(&found.children);
        let sizes: Vec<_> = spaces.map(|space| (&space.prefix[..], space.bytes, space.history_bytes)).collect();
        assert_eq!(sizes, [(&b""[..], 505, 1051), (b"b/", 0, 1051), (b"a/", 503, 0)]);
    }

    /// Regression: every user could list the prefixes of all quotas with their sizes.
    async fn a_user_learns_nothing_of_prefixes_that_it_may_not_read(member) {
        let admin = Session::anonymous(&member);
        for prefix in ["tenants/", "tenants/acme/", "tenants/ann/small/"] {
            limit(&admin, prefix, if prefix.ends_with("small/") { 1 } else { 100 }, 1000).await;
        }
        admin.add_user("ann", "secret").await;
        admin.add_role("own").await;
        let key = "tenants/ann/".into();
        let range_end = prefix_end("tenants/ann/");
        admin.permit("own", Permission { perm_type: Type::Readwrite.into(), key, range_end }).await;
        admin.grant_role("ann", "own").await;
        admin.enable("root").await;
        let ann = Session::login(&member, "ann", "secret").await;

        let quotas = ann.store().list_quotas(ListQuotasRequest {}).await.unwrap().into_inner().quotas;
        assert_eq!(quotas.iter().map(|quota| &quota.prefix).collect::<Vec<_>>(), ["tenants/ann/small/"]);
        let limits = ann.store().list_limits(ListQuotasRequest {}).await.unwrap().into_inner().limits;
        assert_eq!(limits.into_iter().filter_map(|limits| limits.quota).collect::<Vec<_>>(), quotas);
        ann.store().space(below("tenants/ann/")).await.unwrap();
        let denied = "etcdserver: permission denied";
        refused(ann.store().space(below("tenants/")).await, Code::PermissionDenied, denied);
        refused(ann.store().load(TopRequest::default()).await, Code::PermissionDenied, denied);
        refused(ann.store().set_limits(SetLimitsRequest::default()).await, Code::PermissionDenied, denied);

        let named = "etcd-rs: quota of prefix \"tenants/ann/small/\" exceeded; maximum size in bytes: 1";
        refused(ann.kv().put(put("tenants/ann/small/k", "v")).await, Code::ResourceExhausted, named);
        let unnamed = "etcd-rs: quota exceeded; the user may not read its prefix";
        refused(ann.kv().put(put("tenants/ann/k", &"v".repeat(100))).await, Code::ResourceExhausted, unnamed);
        assert!(metrics(&member, "").await.iter().all(|line| !line.contains("tenants")));

        // A write leaves the sample after ten seconds, so each attempt sends another.
        let root = Session::login(&member, "root", "root").await;
        let client = eventually("a refused client", async || {
            ann.kv().put(put("forbidden", "v")).await.unwrap_err();
            let request = TopRequest { prefix: "forbidden".into(), ..TopRequest::default() };
            root.store().load(request).await.unwrap().into_inner().clients.pop()
        })
        .await;
        assert!(client.user == "ann" && client.refused > 0.0 && client.writes == 0.0, "{client:?}");
    }

    /// The metrics and the API tell the same version of etcd-rs.
    async fn the_version_of_etcd_rs_is_told(member) {
        for all_members in [false, true] {
            let found = Session::anonymous(&member).store().builds(BuildsRequest { all_members }).await.unwrap();
            let [build] = &found.get_ref().members[..] else { panic!("{found:?}") };
            let git_sha = &build.git_sha;
            let version = env!("CARGO_PKG_VERSION");
            assert_eq!((build.responds, &build.version[..]), (true, version));
            let line = format!("etcd_rs_build_info{{git_sha=\"{git_sha}\",version=\"{version}\"}} 1");
            assert_eq!(metrics(&member, "etcd_rs_build_info").await, [line]);
        }
    }

    /// After random writes, the usage of each prefix is what a listing of the keys gives, page by page.
    async fn usage_equals_a_listing_of_the_keys(member) {
        let mut source = Source::new(7);
        for _ in 0..400 {
            let mut part = || source.below(4);
            let key = match part() {
                0 => format!("/{}", part()),
                1 => format!("/{}/{}", part(), part()),
                _ => format!("/{}/{}/{}", part(), part(), part()),
            };
            if source.below(4) == 0 {
                member.delete(&key).await;
            } else {
                member.put(&key, &"v".repeat(source.below(100).try_into().unwrap())).await;
            }
        }
        for depth in [1_u8, 2, 3] {
            let expected = listed(&member, depth.into()).await;
            let mut found = Vec::new();
            let mut from = bytes::Bytes::new();
            loop {
                let page = usage(&member, UsageRequest { depth: depth.into(), limit: 3, from, ..below("/") }).await;
                let total = page.total.unwrap();
                assert_eq!(total.keys, expected.iter().map(|child| child.keys).sum::<i64>());
                assert_eq!(total.bytes, expected.iter().map(|child| child.bytes).sum::<i64>());
                assert!(page.children.len() <= 3);
                found.extend(page.children);
                from = page.next;
                if from.is_empty() {
                    break;
                }
            }
            assert_eq!(found, expected, "at depth {depth}");
        }
        let total = usage(&member, UsageRequest { separator: "".into(), ..below("/1/") }).await;
        assert_eq!((total.children.len(), total.next.len()), (0, 0));
        assert_eq!(total.total.unwrap().keys, member.range(range("/1/", "/10")).await.count);
    }

    /// The largest of many prefixes and keys are found with one call.
    async fn the_largest_children_come_first_if_asked(member) {
        for number in 0..50 {
            member.put(&format!("{number:02}/a"), &"v".repeat(number)).await;
        }
        member.put("30/b", &"v".repeat(100)).await;
        member.put("25", &"v".repeat(200)).await;
        let page = usage(&member, UsageRequest { largest_first: true, limit: 3, ..below("") }).await;
        let names: Vec<&[u8]> = page.children.iter().map(|child| &child.prefix[..]).collect();
        assert_eq!(names, [&b"25"[..], b"30/", b"49/"]);
        assert_eq!((page.total.unwrap().keys, page.next.len()), (52, 0));
    }

    /// Large names make a page end early, so that any client can take the response.
    async fn a_page_with_large_names_has_fewer_children(member) {
        for first in ["a", "b", "c"] {
            member.put(&first.repeat(600_000), "").await;
        }
        let page = usage(&member, below("")).await;
        assert_eq!((page.children.len(), page.total.unwrap().keys), (1, 3));
        let page = usage(&member, UsageRequest { from: page.next, ..below("") }).await;
        assert_eq!((page.children[0].prefix[0], page.next[0]), (b'b', b'c'));
    }

    /// A user can ask only for prefixes whose keys the user may read.
    async fn usage_requires_permission_to_read_the_prefix(member) {
        member.put("a/b/c", "1").await;
        let admin = Session::anonymous(&member);
        admin.add_user("ann", "secret").await;
        admin.add_role("reader").await;
        let read = Permission { perm_type: Type::Read.into(), key: "a/".into(), range_end: prefix_end("a/") };
        admin.permit("reader", read).await;
        admin.grant_role("ann", "reader").await;
        admin.enable("root").await;
        let ann = Session::login(&member, "ann", "secret").await;
        for prefix in ["a/", "a/b/", "a/none"] {
            ann.store().usage(below(prefix)).await.unwrap();
        }
        for prefix in ["", "a", "b/"] {
            let answer = ann.store().usage(below(prefix)).await;
            refused(answer, Code::PermissionDenied, "etcdserver: permission denied");
        }
        let answer = admin.store().usage(below("a/")).await;
        refused(answer, Code::InvalidArgument, "etcdserver: user name is empty");
        let root = Session::login(&member, "root", "root").await;
        assert_eq!(root.store().usage(below("")).await.unwrap().into_inner().total.unwrap().keys, 1);
        let all = Permission { perm_type: Type::Read.into(), key: "\0".into(), range_end: "\0".into() };
        root.permit("reader", all).await;
        Session::login(&member, "ann", "secret").await.store().usage(below("")).await.unwrap();
    }

    /// Top names the key that is written most, the prefix that is read most, and their watchers.
    async fn top_names_the_busy_key_and_the_busy_prefix(member) {
        let busy = WatchCreateRequest { key: "a/busy".into(), ..Default::default() };
        let (mut watcher, _) = Watcher::open(&member, busy).await;
        for number in 0..100 {
            member.put("a/busy", "1").await;
            member.put(&format!("a/idle-{number}"), "1").await;
            for _ in 0..3 {
                member.range(range("b/", "b0")).await;
            }
        }
        watcher.events(100).await;
        let mut found = top(&member, "").await;
        let total = found.remove(0);
        assert_eq!((&total.prefix[..], total.is_key, total.watchers), (&b""[..], false, 1));
        let names: Vec<&[u8]> = found.iter().map(|heat| &heat.prefix[..]).collect();
        assert_eq!(names[..3], [&b"b/"[..], b"a/", b"a/busy"]);
        assert_eq!((found[0].is_key, found[1].is_key, found[2].is_key), (false, false, true));
        assert!(found[0].reads > 0.0 && found[0].writes == 0.0 && found[0].watchers == 0);
        assert!(found[1].writes > 1.5 * found[2].writes, "{found:?}");
        assert_eq!((found[1].watchers, found[2].watchers), (1, 1));
        assert!(top(&member, "b/").await.iter().all(|heat| heat.prefix.starts_with(b"b/")));

        let admin = Session::anonymous(&member);
        admin.add_user("ann", "secret").await;
        admin.enable("root").await;
        let ann = Session::login(&member, "ann", "secret").await;
        let answer = ann.store().top(TopRequest::default()).await;
        refused(answer, Code::PermissionDenied, "etcdserver: permission denied");
    }

    /// The same call is served as JSON, with prefixes in base64.
    async fn usage_is_served_as_json(member) {
        member.put("a/1", "one").await;
        let answer = Http::send(&member, "POST", "/etcdrs/v1/usage", &[], r#"{"separator":"Lw=="}"#).await;
        assert_eq!(answer.status, 200);
        let answer: Value = serde_json::from_str(&answer.body().await).unwrap();
        assert_eq!(answer["total"], json!({"keys": "1", "bytes": "6"}));
        assert_eq!(answer["children"], json!([{"prefix": "YS8=", "keys": "1", "bytes": "6"}]));
        let answer = Http::send(&member, "POST", "/etcdrs/v1/top", &[], r#"{"order":"WRITES","limit":"2"}"#).await;
        let answer: Value = serde_json::from_str(&answer.body().await).unwrap();
        assert_eq!(answer["entries"][1]["prefix"], "YS8x");
    }
}

/// Quotas have metrics. Refused writes and failed logins are counted, and the first of them are logged.
#[test]
fn refusals_are_counted_and_logged() {
    run_alone(async {
        let settings = Settings { quota_backend_bytes: Some(100_000), ..Settings::default() };
        let member = Member::start_with(Target::Binary, settings).await;
        let admin = Session::anonymous(&member);
        limit(&admin, "a/", 8, 0).await;
        member.put("a/1", "v").await;
        for _ in 0..30 {
            member.kv().put(put("a/2", "long")).await.unwrap_err();
        }
        admin.enable("root").await;
        let root = Session::login(&member, "root", "root").await;
        member.authenticate("root", "guessed").await.unwrap_err();
        member.authenticate("mallory\n", "guessed").await.unwrap_err();
        root.kv().put(put("large", &"v".repeat(200_000))).await.unwrap_err();
        assert_eq!(metrics(&member, "etcd_rs_failed_logins").await, ["etcd_rs_failed_logins_total 2"]);
        root.auth().auth_disable(api::etcdserverpb::AuthDisableRequest {}).await.unwrap();
        let expected = [
            r#"etcd_rs_quota_refusals_total{resource="bytes"} 30"#,
            r#"etcd_rs_quota_refusals_total{resource="keys"} 0"#,
            r#"etcd_rs_quota_refusals_total{resource="history"} 0"#,
            r#"etcd_rs_quota_refusals_total{resource="store"} 1"#,
            r#"etcd_rs_quota_fullest_ratio{resource="bytes"} 0.5"#,
            r#"etcd_rs_quota_fullest_ratio{resource="keys"} 0"#,
            r#"etcd_rs_quota_fullest_ratio{resource="history"} 0"#,
            r#"etcd_rs_quota_used{prefix="a/",resource="bytes"} 4"#,
            r#"etcd_rs_quota_limit{prefix="a/",resource="bytes"} 8"#,
        ];
        assert_eq!(metrics(&member, "etcd_rs_quota_").await, expected);

        let log = eventually("the last log line", async || {
            std::fs::read_to_string(member.log()).ok().filter(|log| log.contains("because the store is full"))
        })
        .await;
        let lines = |text| log.lines().filter(move |line| line.contains(text));
        assert!((1..30).contains(&lines("refused by the quota of a prefix").count()), "{log}");
        assert_eq!(lines("login failed").filter(|line| line.contains("127.")).count(), 2, "{log}");
        assert!(log.contains("mallory") && !log.contains("guessed"), "{log}");
    });
}

/// `--prefix-metrics` adds the size of each named prefix to the metrics.
#[test]
fn prefixes_have_metrics_if_a_flag_names_them() {
    run_alone(async {
        let settings = Settings { flags: &["--prefix-metrics=/a/,/none/,/a/"], ..Settings::default() };
        let member = Member::start_with(Target::Binary, settings).await;
        member.put("/a/1", "one").await;
        member.put("/b/1", "one").await;
        let metrics = Http::send(&member, "GET", "/metrics", &[], "").await.body().await;
        let found: Vec<&str> = metrics.lines().filter(|line| line.starts_with("etcd_rs_prefix_")).collect();
        let expected = [
            "etcd_rs_prefix_keys{prefix=\"/a/\"} 1",
            "etcd_rs_prefix_keys{prefix=\"/none/\"} 0",
            "etcd_rs_prefix_bytes{prefix=\"/a/\"} 7",
            "etcd_rs_prefix_bytes{prefix=\"/none/\"} 0",
        ];
        assert_eq!(found, expected);
    });
}
