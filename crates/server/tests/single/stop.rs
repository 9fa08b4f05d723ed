//! Shutdown: open requests do not delay it, and the data can be opened again at once.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::health::{HealthCheckRequest, HealthCheckResponse};
use api::status;
use etcd_rs_server::Error;

use crate::common::{self, Client, start};

/// Long enough for a slow machine. The open requests in these tests would never end by themselves.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_end_with_an_error_and_do_not_delay_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await;
    let client = Client::connect(&server).await;
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    client.call::<pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &grant).await.unwrap();
    let mut keep_alive =
        client.stream("/etcdserverpb.Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: 7 }).await;
    assert_eq!(keep_alive.next::<pb::LeaseKeepAliveResponse>().await.unwrap().ttl, 60);
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watch = client.stream("/etcdserverpb.Watch/Watch", &create).await;
    assert!(watch.next::<pb::WatchResponse>().await.unwrap().created);
    let mut health = client.stream("/grpc.health.v1.Health/Watch", &HealthCheckRequest::default()).await;
    assert_eq!(health.next::<HealthCheckResponse>().await.unwrap().status, 1);

    tokio::time::timeout(TEST_TIMEOUT, server.shutdown()).await.expect("the member stops").unwrap();
    assert!(keep_alive.next::<pb::LeaseKeepAliveResponse>().await.unwrap_err().is(status::STOPPED));
    assert!(watch.next::<pb::WatchResponse>().await.unwrap_err().is(status::STOPPED));
    assert!(health.next::<HealthCheckResponse>().await.unwrap_err().is(status::HEALTH_STREAM_ENDED));

    let again =
        tokio::time::timeout(TEST_TIMEOUT, start(dir.path())).await.expect("the data can be opened again");
    again.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_request_does_not_delay_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await;
    let client = Client::connect(&server).await;
    let (_response, mut send) = client.open(common::post("/etcdserverpb.KV/Put")).await;
    send.send_data(bytes::Bytes::from_static(b"\0\0\0"), false).unwrap();
    // A later request on the same connection has been answered, so the server has received the unfinished
    // one.
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    client.call::<pb::RangeResponse>("/etcdserverpb.KV/Range", &range).await.unwrap();

    tokio::time::timeout(TEST_TIMEOUT, server.shutdown()).await.expect("the member stops").unwrap();
    let again =
        tokio::time::timeout(TEST_TIMEOUT, start(dir.path())).await.expect("the data can be opened again");
    again.shutdown().await.unwrap();
}

/// After a read error caused by a corrupt record, the member kept serving the other records of the same file.
#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_record_stops_the_member_and_the_error_names_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path()).await;
    let client = Client::connect(&server).await;
    for n in 0..200u64 {
        // Values that barely compress, so that they fill the largest file. The server reads only the keys
        // when it starts, so it does not notice the corruption then.
        let value =
            (0..1000u64).flat_map(|at| (at + 1000 * n).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        let key = n.to_string().into();
        let value = value.collect::<Vec<u8>>().into();
        let request = pb::PutRequest { key, value, ..Default::default() };
        client.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &request).await.unwrap();
    }
    drop(client);
    server.shutdown().await.unwrap();

    let mut server = start(dir.path()).await;
    let client = Client::connect(&server).await;
    let files =
        fs::read_dir(dir.path().join("data/member/state")).unwrap().map(|entry| entry.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let largest = tables.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    // Corrupts the file under the running member, as a failing disk does.
    let file = fs::File::options().write(true).open(&largest).unwrap();
    file.write_all_at(&[0; 100], file.metadata().unwrap().len() / 2).unwrap();

    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let refused = client.call::<pb::RangeResponse>("/etcdserverpb.KV/Range", &all).await.unwrap_err();
    let name = largest.file_name().unwrap().to_str().unwrap();
    assert!(refused.text.contains(name), "{refused:?}");
    let failed = tokio::time::timeout(TEST_TIMEOUT, server.failed()).await.expect("the member fails");
    assert!(matches!(&failed, Error::Damaged(found) if found.contains(name)), "{failed}");
    assert!(failed.to_string().contains("etcd-rs-ctl member remove"), "{failed}");
    drop(client);
    drop(server.shutdown().await);
}
