//! The client library with a namespace.

use api::Method;
use api::etcdserverpb::{RangeRequest, RangeResponse};
use client::{Client, Compare, ConnectOptions, Error, Put, Txn};
use e2e::{CONDITION_TIMEOUT, Member, each_target};
use prost::Message as _;

use etcd_rs_e2e as e2e;

/// Neighbours of the namespace `a/b/`, and a key that the tests use inside it.
const OUTSIDE: [&str; 4] = ["a/b", "a/b/", "a/b0", "key"];

/// A client of the whole cluster, and one of the namespace.
async fn clients(member: &Member) -> (Client, Client) {
    let options = ConnectOptions::new([member.client_url()]).connect_timeout(CONDITION_TIMEOUT);
    let whole = Client::connect(options.ready_timeout(CONDITION_TIMEOUT)).await.unwrap();
    for key in OUTSIDE {
        whole.put(key, "outside").await.unwrap();
    }
    let inner = whole.namespace("a/").namespace("b/").only(member.client_url()).await.unwrap();
    (whole, inner)
}

fn keys(range: RangeResponse) -> Vec<bytes::Bytes> {
    range.kvs.into_iter().map(|kv| kv.key).collect()
}

each_target! {
    everywhere;

    /// A key that begins with the prefix loses it only once.
    async fn each_kind_of_read_sees_only_the_namespace(member) {
        let (whole, inner) = clients(&member).await;
        let absent = Compare::version("key").equal(0);
        let txn = Txn::new().when([absent]).then([Put::new("a/b/again", ""), Put::new("key", "")]);
        assert!(inner.txn(txn).await.unwrap().succeeded);
        assert_eq!(keys(whole.get("a/b/").prefix().await.unwrap()), ["a/b/", "a/b/a/b/again", "a/b/key"]);

        let expected = ["a/b/again", "key"];
        assert_eq!(keys(inner.get("").prefix().await.unwrap()), expected);
        assert_eq!(keys(inner.get("a").from_key().await.unwrap()), expected);
        assert!(inner.mirror("").await.unwrap().keys().keys().eq(&expected));
        let mut pages = inner.get("").prefix().pages(1);
        let mut paged = Vec::new();
        while let Some(page) = pages.next().await.unwrap() {
            paged.extend(keys(page));
        }
        assert_eq!(paged, expected);
        let range = RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
        let encoded = inner.call_encoded(Method::Range.path(), range.encode_to_vec().into()).await.unwrap();
        assert_eq!(keys(RangeResponse::decode(encoded).unwrap()), expected);

        let shared = inner.watch("").range_end("\0").start_revision(1).await.unwrap().next().await.unwrap();
        let direct = inner.watch("").prefix().start_revision(1).direct().await.unwrap().next().await;
        for response in [shared, direct] {
            assert!(response.unwrap().events.into_iter().map(|event| event.kv.unwrap().key).eq(expected));
        }
    }

    /// A delete of all keys then leaves exactly those outside.
    async fn each_kind_of_write_stays_in_the_namespace(member) {
        let (whole, inner) = clients(&member).await;
        inner.put("", "no key").await.unwrap_err();
        inner.put("key", "inside").await.unwrap();
        inner.queue("queue").enqueue("job").await.unwrap();
        inner.stm(|stm| async move { stm.put("stm", "inside"); Ok::<_, Error>(()) }).await.unwrap();
        let session = inner.session(120).await.unwrap();
        let _held = (session.lock("lock").await.unwrap(), session.campaign("election", "me").await.unwrap());
        let leased = inner.lease_time_to_live(session.lease(), true).await.unwrap().keys;
        assert!(leased.iter().any(|key| key.starts_with(b"lock/")), "{leased:?}");

        assert!(inner.delete("").prefix().await.unwrap().deleted >= 5);
        let rest = whole.get("").prefix().await.unwrap();
        assert!(rest.kvs.iter().all(|kv| kv.value == "outside"));
        assert_eq!(keys(rest), OUTSIDE);
    }
}
