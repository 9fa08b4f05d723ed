//! How many keys and bytes each prefix has, and which keys are used most.

use std::collections::BTreeMap;

use api::authpb::{Permission, permission::Type};
use api::etcdrs::v1::{Heat, TopRequest, Usage, UsageRequest, UsageResponse};
use api::etcdserverpb::WatchCreateRequest;
use e2e::random::Source;
use e2e::{
    Http, Member, Session, Settings, Target, Watcher, each_target, prefix_end, range, refused, run_alone,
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
    let (prefix, separator) = (prefix.to_owned().into(), "/".into());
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

each_target! {
    ours;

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
            let (mut found, mut from) = (Vec::new(), bytes::Bytes::new());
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
