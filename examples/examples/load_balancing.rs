//! A gRPC client distributes its calls over all servers of a service.
//!
//! Any client that tonic generates works like this one. To need no other service, the example starts two
//! members of etcd-rs as the servers, and reads a key from them.
//!
//! `cargo run --release -p etcd-rs-examples --example load_balancing`
//!
//! It needs a member at `ETCD_ENDPOINT` (default: localhost:2379).

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::collections::BTreeSet;
use std::path::Path;

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::kv_client::KvClient;
use client::{Client, ConnectOptions};
use server::{Config, Server};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoint = std::env::var("ETCD_ENDPOINT").unwrap_or_else(|_| "localhost:2379".to_owned());
    let client = Client::connect(ConnectOptions::new([endpoint])).await?;
    let dir = tempfile::tempdir()?;
    let one = start("one", dir.path()).await?;
    let other = start("the other", dir.path()).await?;

    // Each server registers itself.
    let first = client.service("names").register(one.client_addresses()[0].to_string()).await?;
    let second = client.service("names").register(other.client_addresses()[0].to_string()).await?;

    // The client follows the registered servers, and skips those that do not answer.
    let mut names = KvClient::new(client.service("names").channel().await?);

    let mut answers = BTreeSet::new();
    for _ in 0..4 {
        let name = RangeRequest { key: "name".into(), ..Default::default() };
        answers.insert(names.range(name).await?.into_inner().kvs[0].value.clone());
    }
    println!("answers from {answers:?}");

    first.close().await?;
    second.close().await?;
    one.shutdown().await?;
    other.shutdown().await?;
    Ok(())
}

/// Starts a server that knows its name.
async fn start(name: &'static str, dir: &Path) -> Result<Server, Box<dyn std::error::Error>> {
    let config = Config {
        data_dir: dir.join(name),
        listen_client_urls: vec!["http://127.0.0.1:0".to_owned()],
        listen_peer_urls: vec!["http://127.0.0.1:0".to_owned()],
        ..Config::default()
    };
    let server = Server::start(config).await?;
    let own = Client::connect(ConnectOptions::new([server.client_addresses()[0].to_string()])).await?;
    own.put("name", name).await?;
    Ok(server)
}
