//! Damages each part of the files of a log in turn. The log must be refused, or be complete.

use rocksdb::{ColumnFamilyDescriptor, DB, Options, WriteBatch};

use super::*;

const ENTRIES: u64 = 8;

/// A log of a killed member with a batch for each entry. The first half is in table files.
async fn killed(dir: &Path, entry_bytes: usize) -> PathBuf {
    let live = dir.join("live");
    let killed = dir.join("killed");
    for (term, indexes) in [(1, 0..ENTRIES / 2), (2, ENTRIES / 2..ENTRIES)] {
        let mut opened = open(&live).unwrap();
        opened.log.save_vote(&Vote::new(term, 1)).await.unwrap();
        for index in indexes {
            opened.write([entry_of(term, index, entry_bytes)]).await;
        }
        if term == 2 {
            copy(&live, &killed);
        }
    }
    // Without the zeros at its end the file is quick to write.
    let wal = files(&killed, "log").pop().unwrap();
    fs::File::options().write(true).open(&wal).unwrap().set_len(intact_length(&wal) as u64 + 600).unwrap();
    killed
}

/// The end of the log and the term of its vote; `None` if the log is refused as damaged.
fn found(dir: &Path) -> Option<(u64, u64)> {
    match RocksDisk::open_read_only(dir).and_then(|disk| load(&disk.expect("a log"), 0)) {
        Ok(log) => Some((log.end(), log.vote.map_or(0, |vote| vote.leader_id.term))),
        Err(Error::Corrupt { .. } | Error::Damaged { .. }) => None,
        Err(other) => panic!("{other}"),
    }
}

/// Lets `damage` change the file at every `step` bytes, and checks that `ends` entries remain at least.
fn sweep(file: &Path, step: usize, ends: u64, damage: impl Fn(&mut Vec<u8>, usize)) {
    let intact = fs::read(file).unwrap();
    let dir = file.ancestors().nth(2).unwrap();
    let mut refused = 0;
    for at in (0..intact_length(file)).step_by(step) {
        let mut bytes = intact.clone();
        damage(&mut bytes, at);
        fs::write(file, bytes).unwrap();
        match found(dir) {
            Some((end, term)) => assert!(end >= ends && term == 2, "{file:?} at {at}: {end}, term {term}"),
            None => refused += 1,
        }
    }
    fs::write(file, intact).unwrap();
    assert!(refused > 0, "{file:?}");
    assert_eq!(found(dir), Some((ENTRIES, 2)));
}

fn flip(bit: u8) -> impl Fn(&mut Vec<u8>, usize) {
    move |bytes, at| bytes[at] ^= bit
}

fn zero_sector(bytes: &mut [u8], at: usize) {
    bytes.iter_mut().skip(at).take(512).for_each(|byte| *byte = 0);
}

/// Regression: a flipped bit in the length of a record hid all later records in its block, and the start
/// removed them. With a flipped type in the `MANIFEST` the start never ended.
#[tokio::test]
async fn no_flipped_byte_and_no_cut_loses_an_entry_or_the_vote() {
    let dir = TempDir::new().unwrap();
    let killed = killed(dir.path(), 10).await;
    let wal = files(&killed, "log").pop().unwrap();
    let manifest = killed.join("log").join(fs::read_to_string(killed.join("log/CURRENT")).unwrap().trim());
    for file in [&wal, &manifest] {
        sweep(file, 1, ENTRIES, flip(4));
        sweep(file, 7, ENTRIES, Vec::truncate);
    }
    // Without this file only the last batch can be mistaken for an incomplete one.
    fs::remove_file(killed.join("log").join(synced::NAME)).unwrap();
    sweep(&wal, 1, ENTRIES - 1, flip(1));
}

/// Regression: a zeroed sector hid all later records in its block.
#[tokio::test]
async fn no_zeroed_sector_loses_an_entry_or_the_vote() {
    let dir = TempDir::new().unwrap();
    let killed = killed(dir.path(), 10_000).await;
    let wal = files(&killed, "log").pop().unwrap();
    for file in files(&killed, "sst").iter().chain([&wal]) {
        sweep(file, 512, ENTRIES, |bytes, at| zero_sector(bytes, at));
    }
    fs::remove_file(killed.join("log").join(synced::NAME)).unwrap();
    sweep(&wal, 512, ENTRIES - 2, |bytes, at| zero_sector(bytes, at));
}

#[tokio::test]
async fn a_damaged_number_of_the_last_change_does_not_refuse_the_log() {
    let dir = TempDir::new().unwrap();
    let killed = killed(dir.path(), 10).await;
    let file = killed.join("log").join(synced::NAME);
    let mut bytes = fs::read(&file).unwrap();
    bytes[5] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert_eq!(open(&killed).unwrap().indexes().await.len() as u64, ENTRIES);
}

/// Regression: a missing older file lost the vote. Released versions flush the entries without the vote, and
/// so need several write-ahead logs.
#[tokio::test]
async fn each_write_ahead_log_of_a_released_version_is_needed() {
    let dir = TempDir::new().unwrap();
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_recycle_log_file_num(3);
    let families = ["log", "meta"].map(|name| ColumnFamilyDescriptor::new(name, Options::default()));
    let db = DB::open_cf_descriptors(&options, dir.path().join("log"), families).unwrap();
    let log = db.cf_handle("log").unwrap();
    let meta = db.cf_handle("meta").unwrap();
    let identity = record::Identity { cluster: 1, member: 1, incarnation: 0 };
    db.put_cf(meta, "identity", prost::Message::encode_to_vec(&identity)).unwrap();
    for index in 0..3_u64 {
        let mut batch = WriteBatch::default();
        let mut record = Vec::new();
        record::encode_entry(&entry(index + 1, index), &mut record);
        batch.put_cf(meta, "vote", record::encode_vote(&Vote::new(index + 1, 1)));
        batch.put_cf(log, index.to_be_bytes(), record);
        db.write(batch).unwrap();
        db.flush_cf(log).unwrap();
    }
    drop(db);
    let config = Config::single(1, 1, dir.path());
    let state = Applied::default();
    for file in &files(dir.path(), "log")[..3] {
        let intact = fs::read(file).unwrap();
        fs::remove_file(file).unwrap();
        let refused = crate::check_log(&config, &state).await;
        assert!(
            matches!(refused, Err(Error::Corrupt { .. } | Error::Damaged { .. })),
            "{file:?}: {refused:?}"
        );
        fs::write(file, intact).unwrap();
    }
    assert!(crate::check_log(&config, &state).await.unwrap());
    assert_eq!(open(dir.path()).unwrap().indexes().await, [0, 1, 2]);
}
