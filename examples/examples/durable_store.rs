//! A durable store without a server: a worker claims a job, and its claim ends with its lease.

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use db::{Db, Error};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let db = Db::open(&dir).await?;
    let created = db.put("job/1", "waiting").await?;
    for worker in ["ada", "ben"] {
        let claim = db.transact(move |txn| {
            let lease = txn.grant(Duration::from_secs(1))?;
            txn.put_leased("job/1/owner", worker, lease)?;
            match txn.get("job/1")? {
                Some(job) if job.value == "waiting" => txn.put("job/1", "running"),
                // This undoes the lease and the put.
                _ => Err(Error::abort("the job is taken")),
            }
        });
        println!("{worker}: {:?}", claim.await);
    }
    db.close().await?;

    let db = Db::open(&dir).await?;
    println!("at first: {:?}", db.get_at("job/1", created).await?.map(|job| job.value));
    let mut events = db.watch("job/").prefix().revision(created + 1).await?;
    for _ in 0..3 {
        let event = events.recv().await?;
        println!("{:?} {:?} {:?}", event.kind, event.kv.key, event.kv.value);
    }
    Ok(db.close().await?)
}
