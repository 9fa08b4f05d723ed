//! A member whose keys or responses reach its memory limit.

use std::path::Path;

use api::etcdserverpb as pb;
use bytes::Bytes;
use etcd_rs_server::{Config, Server};
use futures_util::future::{join_all, select_all};

use crate::common::{Client, Status, config, finish, frame, post};
use crate::metrics_urls::get;

const DELETE: &str = "/etcdserverpb.KV/DeleteRange";

async fn try_start(dir: &Path, mib: usize) -> etcd_rs_server::Result<(Server, Client)> {
    let config = Config { memory_limit_bytes: Some(mib << 20), ..config(dir) };
    let server = Server::start(config).await?;
    let client = Client::connect(&server).await;
    Ok((server, client))
}

/// A hundred of these keys fill the index of a small member.
fn long_key(n: usize) -> Bytes {
    format!("{n:04}{}", "x".repeat(100_000)).into()
}

async fn put(client: &Client, key: Bytes, value_bytes: usize, lease: i64) -> Result<pb::PutResponse, Status> {
    let request = pb::PutRequest { key, value: vec![0; value_bytes].into(), lease, ..Default::default() };
    client.call("/etcdserverpb.KV/Put", &request).await
}

async fn grant(client: &Client, id: i64) -> Result<pb::LeaseGrantResponse, Status> {
    client.call("/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { ttl: 600, id }).await
}

fn all() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn lacks_memory<T>(result: Result<T, Status>) -> bool {
    result.is_err_and(|status| status.code == Some(8) && status.text.contains("memory"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_member_refuses_only_new_keys_and_leases() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = try_start(dir.path(), 32).await.unwrap();
    let is_healthy = async |path| get(server.client_addresses()[0], path).await.starts_with("HTTP/1.1 200");
    grant(&client, 1).await.unwrap();
    let mut keys = 0;
    while put(&client, long_key(keys), 0, 0).await.is_ok() {
        keys += 1;
        assert!(keys < 200);
    }
    assert!(lacks_memory(put(&client, "new".into(), 0, 0).await) && lacks_memory(grant(&client, 2).await));
    assert!(lacks_memory(put(&client, long_key(0), 0, 1).await));
    put(&client, long_key(0), 1000, 0).await.unwrap();
    for (key, is_refused) in [(long_key(0), false), ("new".into(), true)] {
        let put = pb::request_op::Request::RequestPut(pb::PutRequest { key, ..Default::default() });
        let txn =
            pb::TxnRequest { success: vec![pb::RequestOp { request: Some(put) }], ..Default::default() };
        assert_eq!(
            lacks_memory(client.call::<pb::TxnResponse>("/etcdserverpb.KV/Txn", &txn).await),
            is_refused
        );
    }
    assert!(
        !is_healthy("/health").await
            && is_healthy("/health?exclude=NOSPACE").await
            && is_healthy("/readyz").await
    );

    let deleted: pb::DeleteRangeResponse = client.call(DELETE, &all()).await.unwrap();
    assert_eq!(usize::try_from(deleted.deleted), Ok(keys));
    put(&client, "new".into(), 0, 1).await.unwrap();
    assert!(is_healthy("/health").await);
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_whose_keys_do_not_fit_names_a_limit_that_works() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = try_start(dir.path(), 1024).await.unwrap();
    for key in 0..150 {
        put(&client, long_key(key), 0, 0).await.unwrap();
    }
    server.shutdown().await.unwrap();
    let error = try_start(dir.path(), 32).await.err().unwrap().to_string();
    let named = error.strip_suffix("MiB or more").and_then(|text| text.rsplit(' ').next()?.parse().ok());
    for (mib, is_full) in [(56, true), (named.expect(&error), false)] {
        let (server, client) = try_start(dir.path(), mib).await.unwrap();
        assert_eq!(lacks_memory(put(&client, "new".into(), 0, 0).await), is_full);
        server.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_ends_although_its_values_exceed_the_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = try_start(dir.path(), 32).await.unwrap();
    grant(&client, 1).await.unwrap();
    for key in 0..40_u8 {
        put(&client, vec![key].into(), 300_000, 1).await.unwrap();
    }
    let with_values = pb::DeleteRangeRequest { prev_kv: true, ..all() };
    assert!(lacks_memory(client.call::<pb::DeleteRangeResponse>(DELETE, &with_values).await));
    for (sort_target, min_mod_revision, is_refused) in [(0, 0, false), (4, 0, true), (4, 41, false)] {
        let range = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            sort_target,
            min_mod_revision,
            ..Default::default()
        };
        assert_eq!(
            lacks_memory(client.call::<pb::RangeResponse>("/etcdserverpb.KV/Range", &range).await),
            is_refused
        );
    }

    let mut watchers = Vec::new();
    for prev_kv in [false, true] {
        let create = pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            prev_kv,
            ..Default::default()
        };
        let request =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut watcher = client.stream("/etcdserverpb.Watch/Watch", &request).await;
        assert!(watcher.next::<pb::WatchResponse>().await.unwrap().created);
        watchers.push(watcher);
    }
    let revoke = pb::LeaseRevokeRequest { id: 1 };
    client.call::<pb::LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", &revoke).await.unwrap();
    assert_eq!(watchers[0].next::<pb::WatchResponse>().await.unwrap().events.len(), 40);
    let cancelled: pb::WatchResponse = watchers[1].next().await.unwrap();
    assert_eq!((cancelled.canceled, cancelled.compact_revision), (true, 43));
    let metrics = get(server.client_addresses()[0], "/metrics").await;
    for line in ["\netcd_rs_memory_refusals_total 3\n", "\netcd_mvcc_delete_total 40\n"] {
        assert!(metrics.contains(line), "{metrics}");
    }
    server.shutdown().await.unwrap();
}

/// Regression: such puts were refused while most of the memory was free. Requests have 32 MiB here.
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_puts_waits_for_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (server, _) = try_start(dir.path(), 128).await.unwrap();
    for (connections, puts, bytes) in
        [(1, 200, 200_000), (1, 40, 1_400_000), (8, 200, 200_000), (1, 400, 50_000)]
    {
        let clients = join_all((0..connections).map(|_| Client::connect(&server))).await;
        let sent = clients.iter().cycle().take(puts).map(|client| put(client, "k".into(), bytes, 0));
        let failure = join_all(sent).await.into_iter().find_map(Result::err);
        assert_eq!(failure, None, "{puts} puts of {bytes} bytes on {connections} connections");
    }
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_uploads_take_bounded_memory_and_starve_no_other_client() {
    let dir = tempfile::tempdir().unwrap();
    let (server, other) = try_start(dir.path(), 128).await.unwrap();
    let client = Client::connect(&server).await;
    let almost = frame(&vec![0; 2_000_000]).slice(..1_900_000);
    let mut responses = Vec::new();
    let mut uploads = Vec::new();
    for _ in 0..400 {
        let (response, mut upload) = client.open(post("/etcdserverpb.KV/Put")).await;
        drop(upload.send_data(almost.clone(), false));
        responses.push(response);
        uploads.push(upload);
    }
    let (first, _, _open) = select_all(responses).await;
    let (refusal, _) = finish(first.unwrap()).await;
    assert!(refusal.is(api::status::REQUEST_TOO_MANY_REQUESTS), "{refusal:?}");
    for bytes in [0, 10_000, 200_000, 1_400_000] {
        put(&other, "k".into(), bytes, 0).await.unwrap();
    }
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_value_cache_grows_for_repeated_reads_but_not_for_updates_or_one_read() {
    const KEYS: usize = 440;
    const VALUE_BYTES: usize = 100_000;
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = try_start(dir.path(), 4096).await.unwrap();
    let cached_bytes = async || -> usize {
        let metrics = get(server.client_addresses()[0], "/metrics").await;
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_rs_value_cache_bytes ")?.parse().ok())
            .unwrap()
    };
    let keys = || (0..KEYS).map(|n| Bytes::from(n.to_string()));
    let read_all = async || {
        for key in keys() {
            let request = pb::RangeRequest { key, ..Default::default() };
            client.call::<pb::RangeResponse>("/etcdserverpb.KV/Range", &request).await.unwrap();
        }
    };
    for value_bytes in [0, VALUE_BYTES] {
        for key in keys() {
            put(&client, key, value_bytes, 0).await.unwrap();
        }
    }
    read_all().await;
    assert!(cached_bytes().await < 33 << 20);
    read_all().await;
    read_all().await;
    assert!(cached_bytes().await > KEYS * VALUE_BYTES);
    server.shutdown().await.unwrap();
}
