//! A durable store without a server: a worker claims a job, the store is restored from a backup, and the claim ends with
//! its lease.

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use db::{Db, RangeOptions, Txn};

type Error = Box<dyn std::error::Error + Send + Sync>;

fn claim(txn: &mut Txn<'_, '_>, worker: &'static str) -> Result<(), Error> {
    let lease = txn.grant(Duration::from_secs(1))?;
    txn.put_leased("job/1/owner", worker, lease)?;
    match txn.get("job/1")? {
        Some(job) if job.value == "waiting" => Ok(txn.put("job/1", "running")?),
        // This undoes the lease and the put.
        _ => Err("the job is taken".into()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let dir = tempfile::tempdir()?;
    // Without a limit in bytes, the last 100,000 revisions are kept, however large they are.
    let builder = Db::builder().history_bytes(64 << 20);
    let db = builder.clone().open(dir.path().join("data")).await?;
    let created = db.put("job/1", "waiting").await?;
    for worker in ["ada", "ben"] {
        println!("{worker}: {:?}", db.try_transact(move |txn| claim(txn, worker)).await);
    }
    let backup = dir.path().join("backup.db");
    db.snapshot(&backup).await?;
    db.close().await?;

    let db = builder.restore(&backup, dir.path().join("restored")).await?;
    let first = db.range(RangeOptions::prefix("job/").revision(created).limit(1)).await?;
    println!("at first: {:?}", first.kvs[0].value);
    let mut revisions = db.watch("job/").prefix().revision(created + 1).await?.revisions();
    for _ in 0..2 {
        let changes = revisions.next().await.ok_or("the watch has ended")??;
        for event in changes.events {
            println!("{}: {:?} {:?} {:?}", changes.revision, event.kind, event.kv.key, event.kv.value);
        }
    }
    println!("keys: {}", db.status().await?.keys);
    Ok(db.close().await?)
}
