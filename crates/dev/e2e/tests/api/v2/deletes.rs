//! Deletes of the v3 API whose range covers the keys of the v2 API.

use api::etcdserverpb as pb;
use api::etcdserverpb::response_op::Response;
use e2e::{Http, IntoOp as _, Member, Target, delete, get, keys, put, range, refused, run_alone};
use tonic::Code;

use super::FORM;
use etcd_rs_e2e as e2e;

/// The v3 keys closest to the v2 keys, and two further ones.
const V3_KEYS: [&str; 4] = ["/a", "__etcd_v2.", "__etcd_v20", "z"];

async fn start(flags: &[&str]) -> Member {
    let mut member = Member::stopped(Target::Binary);
    member.add_flags(flags.iter().map(|&flag| flag.to_owned()));
    member.launch().await;
    member
}

async fn fill(member: &Member) {
    for key in V3_KEYS {
        member.put(key, "").await;
    }
    assert!(Http::send(member, "PUT", "/v2/keys/d/f", &[FORM], "value=1").await.status < 300);
}

async fn has_v2_key(member: &Member) -> bool {
    Http::send(member, "GET", "/v2/keys/d/f?quorum=true", &[], "").await.status == 200
}

fn with_pairs(key: &str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { prev_kv: true, ..delete(key, end) }
}

async fn wide_deletes_skip_the_v2_keys(member: &Member) {
    for (key, end, deleted, is_kept) in [
        ("\0", "\0", &V3_KEYS[..], true),
        ("_", "`", &V3_KEYS[1..3], true),
        ("/", "__etcd_v2/e", &V3_KEYS[..2], true),
        ("/", "__etcd_v2/", &V3_KEYS[..2], true),
        ("__etcd_v2/", "__etcd_v20", &[], false),
        ("__etcd_v2", "__etcd_v3", &V3_KEYS[1..3], false),
    ] {
        fill(member).await;
        let before = member.revision().await;
        let response = member.delete_with(with_pairs(key, end)).await;
        assert_eq!(response.header.unwrap().revision, before + 1);
        assert_eq!(usize::try_from(response.deleted), Ok(response.prev_kvs.len()));
        let mut found = keys(&response.prev_kvs);
        found.retain(|key| is_kept || !key.starts_with("__etcd_v2/"));
        assert_eq!(found, deleted, "{key:?} to {end:?}");
        assert_eq!(has_v2_key(member).await, is_kept, "{key:?} to {end:?}");
    }

    fill(member).await;
    let failing =
        vec![e2e::compare("z", pb::compare::CompareResult::Equal, pb::compare::TargetUnion::Version(0))];
    let failure = vec![with_pairs("\0", "\0").op(), get("z").op()];
    let nested = pb::TxnRequest { compare: failing, success: vec![], failure };
    let response =
        member.txn(vec![], vec![nested.op(), delete("\0", "\0").op(), get("/a").op()], vec![]).await;
    let results = |txn: &pb::TxnResponse| {
        txn.responses.iter().map(|op| op.response.clone().unwrap()).collect::<Vec<_>>()
    };
    let [Response::ResponseTxn(nested), Response::ResponseDeleteRange(again), Response::ResponseRange(_)] =
        &results(&response)[..]
    else {
        panic!("{response:?}")
    };
    let [Response::ResponseDeleteRange(all), Response::ResponseRange(_)] = &results(nested)[..] else {
        panic!("{nested:?}")
    };
    assert_eq!(keys(&all.prev_kvs), V3_KEYS);
    assert_eq!((all.deleted, again.deleted), (4, 0));
    assert!(has_v2_key(member).await);
}

/// Regression: `del "" --from-key` also deleted the v2 keys, which etcd has in another store.
#[test]
fn a_delete_skips_the_v2_keys_unless_it_names_them() {
    run_alone(async { wide_deletes_skip_the_v2_keys(&start(&["--enable-v2"]).await).await });
}

/// The source does not know that these keys belong to the v2 API.
#[test]
fn a_standby_forwards_the_parts_of_a_delete() {
    run_alone(async {
        let source = start(&[]).await;
        let standby = start(&["--enable-v2", &format!("--standby-of={}", source.client_url())]).await;
        wide_deletes_skip_the_v2_keys(&standby).await;
        // The source would refuse this put beside a delete with an end.
        standby.txn(vec![], vec![delete("\0", "\0").op(), put("/a", "new").op()], vec![]).await;
        assert!(source.get("/a").await.is_some());
    });
}

#[test]
fn without_the_v2_api_a_delete_takes_all_keys() {
    run_alone(async {
        let member = start(&[]).await;
        member.put("__etcd_v2/a", "").await;
        member.delete_with(delete("\0", "\0")).await;
        assert_eq!(member.range(range("\0", "\0")).await.count, 0);
    });
}

#[test]
fn a_put_behind_a_split_delete_cannot_keep_a_deleted_value() {
    run_alone(async {
        let member = start(&["--enable-v2"]).await;
        fill(&member).await;
        let all = || delete("\0", "\0").op();
        let keeping = |key| pb::PutRequest { ignore_value: true, ..put(key, "") }.op();
        for key in V3_KEYS {
            let nested = pb::TxnRequest { success: vec![all()], ..Default::default() };
            for first in [all(), nested.op()] {
                let txn = pb::TxnRequest { success: vec![first, keeping(key)], ..Default::default() };
                refused(member.kv().txn(txn).await, Code::InvalidArgument, "etcdserver: key not found");
            }
        }
        member.txn(vec![], vec![keeping("/a")], vec![all()]).await;
        member.txn(vec![], vec![keeping("z"), all(), put("/a", "new").op()], vec![]).await;
        assert!(member.get("/a").await.is_some() && member.get("z").await.is_none());
        assert!(has_v2_key(&member).await);
    });
}
