//! Two workers use the same lock. Each waits for its turn, and writes only while it holds the lock.
//!
//! `cargo run --release -p etcd-rs-examples --example lock`
//!
//! It needs a member at `ETCD_ENDPOINT` (default: localhost:2379).

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use client::{Client, Compare, ConnectOptions, Put, Result, Txn};

#[tokio::main]
async fn main() -> Result<()> {
    let endpoint = std::env::var("ETCD_ENDPOINT").unwrap_or_else(|_| "localhost:2379".to_owned());
    let client = Client::connect(ConnectOptions::new([endpoint])).await?;
    let (one, other) = tokio::join!(work(&client, "one"), work(&client, "the other"));
    one.and(other)
}

async fn work(client: &Client, name: &'static str) -> Result<()> {
    let session = client.session(10).await?;
    // An early return or a cancellation drops the guard, which releases the lock.
    let guard = session.lock_guard("example/lock").await?;
    println!("{name} holds the lock");

    // The lease may expire while the worker is paused. The comparison makes the write fail if the lock is
    // lost.
    let held = Compare::create_revision(guard.key()).equal(guard.revision());
    let written = client.txn(Txn::new().when([held]).then([Put::new("example/by", name)])).await?;
    println!("{name} has written: {}", written.succeeded);

    guard.unlock().await?;
    session.close().await?;
    Ok(())
}
