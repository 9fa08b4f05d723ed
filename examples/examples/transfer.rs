//! Five transfers between two accounts run at the same time, and no money is lost.
//!
//! `cargo run --release -p etcd-rs-examples --example transfer`
//!
//! It needs a member at `ETCD_ENDPOINT` (default: localhost:2379).

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use client::recipes::Stm;
use client::{Client, ConnectOptions, Result};
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> Result<()> {
    let endpoint = std::env::var("ETCD_ENDPOINT").unwrap_or_else(|_| "localhost:2379".to_owned());
    let client = Client::connect(ConnectOptions::new([endpoint])).await?;
    client.put("accounts/ann", "100").await?;
    client.put("accounts/ben", "0").await?;

    let mut transfers = JoinSet::new();
    for amount in 1..=5 {
        transfers.spawn(transfer(client.clone(), amount));
    }
    for done in transfers.join_all().await {
        done?;
    }

    for account in client.get("accounts/").prefix().await?.kvs {
        println!("{:?} has {:?}", account.key, account.value);
    }
    Ok(())
}

/// Moves an amount from Ann to Ben.
async fn transfer(client: Client, amount: i64) -> Result<()> {
    // Runs again if another transfer has changed an account meanwhile.
    let transfer = client.stm(async |accounts| {
        let ann = balance(&accounts, "ann").await?;
        let ben = balance(&accounts, "ben").await?;
        accounts.put("accounts/ann", (ann - amount).to_string());
        accounts.put("accounts/ben", (ben + amount).to_string());
        Ok(())
    });
    transfer.await
}

async fn balance(accounts: &Stm, name: &str) -> Result<i64> {
    let balance = accounts.get(format!("accounts/{name}")).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&balance).parse().unwrap_or(0))
}
