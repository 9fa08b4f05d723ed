//! What a release writes with `Db` and `Replica`, and what later versions must find there.
//!
//! Each writer restarts once. So after SIGKILL, the old half is in the saved state, and the new half only in the log.

use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use db::{ChangeKind, Db, LeaseId, RangeOptions};
use raftlog::{Config, Machine, Replica};

fn compressible() -> String {
    "again and ".repeat(600)
}

pub(crate) async fn write_db(dir: &Path) -> Result<Db> {
    let fill = async |half: &str| {
        let db = Db::open(dir).await?;
        db.put(format!("{half}/changed"), "first").await?;
        db.put(format!("{half}/changed"), compressible()).await?;
        db.put(format!("{half}/deleted"), "gone").await?;
        db.delete(format!("{half}/deleted")).await?;
        let key = format!("{half}/leased");
        let lease = db.grant(Duration::from_secs(100_000)).await?;
        db.transact(move |txn| txn.put_leased(key, "value", lease)).await?;
        anyhow::Ok(db)
    };
    let db = fill("old").await?;
    db.compact(3).await?;
    db.close().await?;
    fill("new").await
}

pub(crate) async fn check_db(dir: &Path) -> Result<()> {
    let db = Db::open(dir).await?;
    assert!(db.get_at("old/changed", 2).await.is_err(), "the revision is compacted");
    for (half, first) in [("old", 2), ("new", 7)] {
        let kvs = db.range(RangeOptions::prefix(half)).await?.kvs;
        let [changed, leased] = &kvs[..] else { panic!("{kvs:?}") };
        assert_eq!(changed.key, format!("{half}/changed"));
        assert_eq!(changed.value, compressible());
        assert_eq!((changed.create_revision, changed.mod_revision, changed.version), (first, first + 1, 2));

        let deleted = format!("{half}/deleted");
        assert_eq!(db.get_at(deleted.clone(), first + 2).await?.context("no history")?.value, "gone");
        let event = db.watch(deleted).revision(first + 3).await?.recv().await?;
        assert_eq!((event.kind, event.kv.mod_revision), (ChangeKind::Delete, first + 3));

        db.revoke(LeaseId::new(leased.lease)).await?;
        assert_eq!(db.get(format!("{half}/leased")).await?, None);
    }
    assert_eq!(db.put("later", "value").await?, 14);
    Ok(db.close().await?)
}

/// All commands, one after the other.
pub(crate) struct CommandText(String);

impl Machine for CommandText {
    type Output = String;

    fn apply(&mut self, command: &[u8]) -> String {
        self.0 += &String::from_utf8_lossy(command);
        self.0.clone()
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(self.0.as_bytes())
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        io::read_to_string(from).map(Self)
    }
}

async fn open_replica(dir: &Path) -> Result<Replica<CommandText>> {
    let config = Config { proposal_timeout: Duration::from_secs(120), ..Config::single(1, 7, dir) };
    Ok(Replica::builder(config).open(CommandText(String::new())).await?)
}

pub(crate) async fn write_replica(dir: &Path) -> Result<Replica<CommandText>> {
    let replica = open_replica(dir).await?;
    replica.propose("old ").await?;
    replica.shutdown().await?;
    let replica = open_replica(dir).await?;
    replica.propose("new ").await?;
    Ok(replica)
}

pub(crate) async fn check_replica(dir: &Path) -> Result<()> {
    let replica = open_replica(dir).await?;
    assert_eq!(replica.propose("later").await?, "old new later");
    Ok(replica.shutdown().await?)
}
