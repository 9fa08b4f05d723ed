//! The storage quota and the NOSPACE alarm.

use std::path::Path;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::status;
use etcd_rs_server::{Config, Server};

use crate::common::{Client, Status, config};

const QUOTA: u64 = 256 * 1024;
const VALUE: usize = 8192;

async fn start(dir: &Path, quota: u64, quota_auto_disarm: bool) -> (Server, Client) {
    let config = Config { quota_backend_bytes: Some(quota), quota_auto_disarm, ..config(dir) };
    let server = Server::start(config).await.expect("the member starts");
    let client = Client::connect(&server).await;
    (server, client)
}

async fn put(client: &Client, key: &str) -> Result<pb::PutResponse, Status> {
    put_bytes(client, key, VALUE).await
}

async fn put_bytes(client: &Client, key: &str, bytes: usize) -> Result<pb::PutResponse, Status> {
    let request =
        pb::PutRequest { key: key.to_owned().into(), value: vec![0; bytes].into(), ..Default::default() };
    client.call("/etcdserverpb.KV/Put", &request).await
}

async fn fill(client: &Client) -> Status {
    for n in 0..100 {
        if let Err(refusal) = put(client, &format!("k{n}")).await {
            return refusal;
        }
    }
    panic!("the puts exceed the quota");
}

async fn alarm(client: &Client, action: pb::alarm_request::AlarmAction) -> Vec<pb::AlarmMember> {
    let request = pb::AlarmRequest {
        action: action.into(),
        member_id: 0x8e9e_05c5_2164_694d,
        alarm: pb::AlarmType::Nospace.into(),
    };
    client
        .call::<pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &request)
        .await
        .expect("a response")
        .alarms
}

/// Deletes all keys and compacts the history.
async fn recover(client: &Client) {
    let all = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let deleted: pb::DeleteRangeResponse =
        client.call("/etcdserverpb.KV/DeleteRange", &all).await.expect("deletes are accepted");
    let revision = deleted.header.expect("a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: true };
    client
        .call::<pb::CompactionResponse>("/etcdserverpb.KV/Compact", &compaction)
        .await
        .expect("compactions are accepted");
}

async fn raised(client: &Client) -> bool {
    !alarm(client, pb::alarm_request::AlarmAction::Get).await.is_empty()
}

/// Waits until a member has disarmed the alarm.
async fn disarmed(client: &Client) {
    let ended = async {
        let mut interval = tokio::time::interval(Duration::from_millis(20));
        while raised(client).await {
            interval.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the alarm is disarmed automatically");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_over_the_quota_raises_the_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start(dir.path(), QUOTA, false).await;
    let refusal = fill(&client).await;
    assert!(refusal.is(status::NO_SPACE), "{refusal:?}");
    assert_eq!(alarm(&client, pb::alarm_request::AlarmAction::Get).await.len(), 1);
    recover(&client).await;
    assert!(put(&client, "k").await.is_err_and(|refusal| refusal.is(status::NO_SPACE)));
    assert_eq!(alarm(&client, pb::alarm_request::AlarmAction::Deactivate).await.len(), 1);
    put(&client, "k").await.expect("there is free space");
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_is_disarmed_automatically_when_space_is_free() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start(dir.path(), QUOTA, true).await;
    for _ in 0..2 {
        let refusal = fill(&client).await;
        assert!(refusal.is(status::NO_SPACE), "{refusal:?}");
        assert!(raised(&client).await);
        recover(&client).await;
        disarmed(&client).await;
    }
    put(&client, "k").await.expect("there is free space");
    server.shutdown().await.unwrap();
}

/// Regression: the alarm ended after a second if a tenth of the quota was free, although the put was still refused.
#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_stays_until_the_refused_put_fits_unless_it_never_can() {
    const HALF: usize = 128 * 1024;
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start(dir.path(), QUOTA, true).await;
    let is_refused =
        async |bytes| put_bytes(&client, "k", bytes).await.is_err_and(|end| end.is(status::NO_SPACE));
    assert!(!is_refused(HALF).await && is_refused(HALF).await && is_refused(1).await);
    // The member checks once a second.
    assert!(tokio::time::timeout(Duration::from_millis(2500), disarmed(&client)).await.is_err());
    recover(&client).await;
    disarmed(&client).await;
    assert!(!is_refused(HALF).await);
    // The first put is forgotten, although it would not fit now.
    assert!(is_refused(2 * HALF).await);
    disarmed(&client).await;
    assert!(!is_refused(1).await);
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_survives_a_restart_and_is_disarmed_by_a_larger_quota() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = start(dir.path(), QUOTA, true).await;
    fill(&client).await;
    server.shutdown().await.unwrap();
    let (server, client) = start(dir.path(), QUOTA, true).await;
    assert!(raised(&client).await);
    assert!(put(&client, "k").await.is_err_and(|refusal| refusal.is(status::NO_SPACE)));
    server.shutdown().await.unwrap();
    let (server, client) = start(dir.path(), 10 * QUOTA, true).await;
    disarmed(&client).await;
    put(&client, "k").await.expect("there is free space");
    server.shutdown().await.unwrap();
}
