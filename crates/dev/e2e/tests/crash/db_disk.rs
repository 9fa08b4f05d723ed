//! A `Db` on a disk that is small, full, or filled by another program.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use db::{ChangeKind, Db, Error};
use etcd_rs_e2e::{SmallDisk, eventually, incompressible};

const MIB: u64 = 1 << 20;

struct DbDisk {
    disk: SmallDisk,
    dir: PathBuf,
    value: String,
    /// On another disk.
    outside: tempfile::TempDir,
}

impl DbDisk {
    fn new(mib: u64) -> Self {
        let outside = tempfile::tempdir().unwrap();
        let disk = SmallDisk::new(outside.path(), mib * MIB);
        Self { dir: disk.path().join("db"), disk, value: incompressible(100_000), outside }
    }

    /// Puts until one is refused, and returns the number of puts.
    async fn put_all(&self, db: &Db, keys: impl Iterator<Item = String>) -> u64 {
        let mut count = 0;
        for key in keys {
            match db.put(key, self.value.clone()).await {
                Ok(_) => count += 1,
                Err(Error::NoSpace) => break,
                Err(error) => panic!("{error}"),
            }
        }
        count
    }

    async fn wait_for_puts(&self, db: &Db, count: u64) {
        let put = async || self.put_all(db, same_key(1)).await;
        eventually("a put", async || (put().await == 1).then_some(())).await;
        assert_eq!(self.put_all(db, same_key(count)).await, count);
    }
}

fn same_key(times: u64) -> impl Iterator<Item = String> {
    (0..times).map(|_| "key".to_owned())
}

/// Each file gets keys of both prefixes, so none can simply be deleted.
fn mixed_keys(count: u64) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{}/{number}", number % 2))
}

async fn compact(db: &Db) {
    db.compact(db.status().await.unwrap().revision).await.unwrap();
}

/// Regression: the history of one key filled the disk, and the `Db` never opened again.
#[tokio::test]
async fn a_db_that_has_filled_its_disk_opens_compacts_and_continues() {
    for mib in [12, 24, 60] {
        let place = DbDisk::new(mib);
        let db = Db::open(&place.dir).await.unwrap();
        let count = place.put_all(&db, same_key(1000)).await;
        assert!((4 * (mib - 9)..1000).contains(&count), "{count} puts on {mib} MiB");
        let refused = db.transact(|txn| {
            txn.delete("key")?;
            txn.grant(Duration::from_secs(3600))
                .and_then(|lease| txn.put_leased("new", vec![0; 8 << 20], lease))
        });
        assert!(matches!(refused.await, Err(Error::NoSpace)));
        assert!(matches!(db.snapshot(place.disk.path().join("snapshot")).await, Err(Error::NoSpace)));
        let status = db.status().await.unwrap();
        assert_eq!((status.revision, status.keys, status.leases), (1 + count.cast_signed(), 1, 0));
        db.close().await.unwrap();

        let db = Db::open(&place.dir).await.unwrap();
        assert_eq!(db.get_at("key", 2).await.unwrap().unwrap().value, place.value);
        compact(&db).await;
        place.wait_for_puts(&db, count / 2).await;
    }
}

#[tokio::test]
async fn deletes_free_a_disk_that_another_program_has_filled() {
    for restarts in [false, true] {
        let place = DbDisk::new(200);
        let mut db = Db::open(&place.dir).await.unwrap();
        // The half that stays is larger than the reserve.
        assert_eq!(place.put_all(&db, mixed_keys(900)).await, 900);
        db.transact(|txn| txn.grant(Duration::ZERO).and_then(|lease| txn.put_leased("owner", "", lease)))
            .await
            .unwrap();
        place.disk.fill();
        assert_eq!(place.put_all(&db, same_key(1)).await, 0);
        if restarts {
            db.close().await.unwrap();
            place.disk.fill();
            db = Db::open(&place.dir).await.unwrap();
        }
        eventually("the expiry", async || db.get("owner").await.unwrap().is_none().then_some(())).await;
        assert_eq!(db.transact(|txn| txn.delete_prefix("0/")).await.unwrap(), 450);
        compact(&db).await;
        place.wait_for_puts(&db, 300).await;
        assert_eq!(db.get("1/1").await.unwrap().unwrap().value, place.value);
    }
}

/// The delete of a small key takes about as much space as the key.
#[tokio::test]
async fn many_deletes_leave_the_space_for_their_compaction() {
    let place = DbDisk::new(24);
    let db = Db::open(&place.dir).await.unwrap();
    let mut groups = 0..0;
    let put_group = |group: u32| {
        let names = place.value.clone();
        db.transact(move |txn| {
            (0..100).try_for_each(|at| txn.put(format!("{group}/{}", &names[500 * at..][..500]), ""))
        })
    };
    while put_group(groups.end).await.is_ok() {
        groups.end += 1;
    }
    place.disk.fill();
    for group in groups {
        let delete = async || db.transact(move |txn| txn.delete_prefix(format!("{group}/"))).await;
        if matches!(delete().await, Err(Error::NoSpace)) {
            compact(&db).await;
            eventually("a delete", async || delete().await.ok()).await;
        }
    }
    assert_eq!(db.status().await.unwrap().keys, 0);
    compact(&db).await;
    place.wait_for_puts(&db, 40).await;
}

/// Version 0.1.1 kept no reserve. Here RocksDB cannot even write the files of an open.
#[tokio::test]
async fn without_a_single_free_byte_a_db_reads_deletes_and_is_backed_up() {
    let place = DbDisk::new(60);
    let db = Db::open(&place.dir).await.unwrap();
    assert_eq!(place.put_all(&db, mixed_keys(100)).await, 100);
    let restart = async |db: Db| {
        place.disk.fill();
        db.close().await.unwrap();
        for file in [place.dir.clone(), place.dir.join("db-state")]
            .iter()
            .flat_map(|dir| dir.read_dir().unwrap().flatten())
        {
            if ["db-reserve", "LOG", "OPTIONS"]
                .iter()
                .any(|name| file.file_name().to_str().unwrap().starts_with(name))
            {
                fs::remove_file(file.path()).unwrap();
            }
        }
        place.disk.fill();
        Db::open(&place.dir).await.unwrap()
    };
    let db = restart(db).await;
    assert_eq!(db.transact(|txn| txn.delete_prefix("0/")).await.unwrap(), 50);
    compact(&db).await;
    let db = restart(db).await;
    let mut watcher = db.watch("").prefix().await.unwrap();
    assert_eq!(place.put_all(&db, same_key(1)).await, 0);
    assert!(db.delete("1/1").await.unwrap());
    let snapshot = place.outside.path().join("snapshot");
    db.snapshot(&snapshot).await.unwrap();
    assert!(matches!(Db::restore(&snapshot, place.disk.path().join("copy")).await, Err(Error::NoSpace)));
    let copy = Db::restore(snapshot, place.outside.path().join("copy")).await.unwrap();
    let check = async |db: &Db| {
        let kvs = db.range(db::RangeOptions::new("0", "2")).await.unwrap().kvs;
        assert!(kvs.len() == 49 && kvs.iter().all(|kv| kv.value == place.value));
    };
    check(&copy).await;
    check(&db).await;

    place.disk.make_room();
    place.wait_for_puts(&db, 100).await;
    check(&db).await;
    for expected in [(ChangeKind::Delete, 103), (ChangeKind::Put, 104)] {
        assert_eq!(watcher.recv().await.map(|event| (event.kind, event.kv.mod_revision)).unwrap(), expected);
    }
}

#[tokio::test]
async fn a_bounded_history_is_never_refused_on_a_small_disk() {
    for (mib, builder) in [(12, Db::builder().history(2)), (32, Db::builder().history_bytes(5 * MIB))] {
        let place = DbDisk::new(mib);
        let db = builder.open(&place.dir).await.unwrap();
        assert_eq!(place.put_all(&db, same_key(20 * mib)).await, 20 * mib);
    }
}

#[tokio::test]
async fn a_nearly_full_disk_without_a_reserve_accepts_puts() {
    let place = DbDisk::new(120);
    let db = Db::open(&place.dir).await.unwrap();
    assert_eq!(place.put_all(&db, mixed_keys(400)).await, 400);
    db.close().await.unwrap();
    fs::remove_file(place.dir.join("db-reserve")).unwrap();
    place.disk.fill_but(10 * MIB);
    let db = Db::open(&place.dir).await.unwrap();
    assert_eq!(place.put_all(&db, same_key(40)).await, 40);
}
