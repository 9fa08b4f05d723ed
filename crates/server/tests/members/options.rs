//! Options whose effect shows only while a member runs.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::health::health_check_response::ServingStatus;
use api::health::{HealthCheckRequest, HealthCheckResponse};
use api::status;
use etcd_rs_server::{Config, Server};

use crate::cluster::eventually;
use crate::common::{Client, config, post};

/// Enables authentication, and returns a token of the user root.
pub(crate) async fn log_in(client: &Client) -> String {
    let name = "root".to_owned();
    let password = "secret".to_owned();
    let user =
        pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
    client.call::<pb::AuthUserAddResponse>("/etcdserverpb.Auth/UserAdd", &user).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    client.call::<pb::AuthUserGrantRoleResponse>("/etcdserverpb.Auth/UserGrantRole", &grant).await.unwrap();
    let enable = pb::AuthEnableRequest {};
    client.call::<pb::AuthEnableResponse>("/etcdserverpb.Auth/AuthEnable", &enable).await.unwrap();
    let ask = pb::AuthenticateRequest { name, password };
    client.call::<pb::AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &ask).await.unwrap().token
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_token_expires() {
    let dir = tempfile::tempdir().unwrap();
    // Shorter than the interval between two requests, because each request renews the token.
    let auth_token_ttl = Duration::from_millis(1);
    let server =
        Server::start(Config { auth_token_ttl, bcrypt_cost: 4, ..config(dir.path()) }).await.unwrap();
    let client = Client::connect(&server).await;
    let token = log_in(&client).await;
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    eventually(async || {
        let mut request = post("/etcdserverpb.KV/Range");
        request.headers_mut().insert("token", token.parse().unwrap());
        let answer = client.stream_of(request, &range).await.next::<pb::RangeResponse>().await;
        answer.is_err_and(|refusal| refusal.is(status::INVALID_AUTH_TOKEN))
    })
    .await;
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn health_can_report_not_serving_during_a_defragmentation() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { stop_grpc_service_on_defrag: true, ..config(dir.path()) };
    let server = Server::start(config).await.unwrap();
    let client = Client::connect(&server).await;
    let mut health = client.stream("/grpc.health.v1.Health/Watch", &HealthCheckRequest::default()).await;
    let mut told = async || health.next::<HealthCheckResponse>().await.unwrap().status();
    assert_eq!(told().await, ServingStatus::Serving);
    // Defragmenting is fast here, so the health service may miss one; repeat it.
    let defragment = async || {
        let request = pb::DefragmentRequest {};
        client.call::<pb::DefragmentResponse>("/etcdserverpb.Maintenance/Defragment", &request).await
    };
    let defragments = async { while defragment().await.is_ok() {} };
    tokio::select! {
        status = told() => assert_eq!(status, ServingStatus::NotServing),
        () = defragments => panic!("the member has stopped"),
    }
    assert_eq!(told().await, ServingStatus::Serving);
    server.shutdown().await.unwrap();
}
