//! Values that look like batches are only data, wherever a crash leaves them.

use rocksdb::{DB, Options};

use super::*;
use crate::log_store::recovery::fragments::mask;

/// The types of a fragment that is a whole batch, without and with the number of its file.
const KINDS: [u8; 2] = [1, 5];

/// A batch for this file that deletes entry 0.
fn imitation(file: &Path, kind: u8, change: u64) -> Vec<u8> {
    let number: u32 = file.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let number = if kind == 5 { &number.to_le_bytes()[..] } else { &[] };
    let batch = [&change.to_le_bytes()[..], &1_u32.to_le_bytes(), &[4, 1, 8], &[0; 8]].concat();
    let summed = [&[kind], number, &batch].concat();
    let length = u16::try_from(batch.len()).unwrap();
    [&mask(crc32c::crc32c(&summed)).to_le_bytes()[..], &length.to_le_bytes(), &summed].concat()
}

/// Writes entries 0 and 1 as the changes 1 and 2, and returns the write-ahead log.
fn two_entries(dir: &Path, marked: bool) -> PathBuf {
    let disk = RocksDisk::open(dir).unwrap();
    if marked {
        for entry in entries(1, 0..2) {
            disk.write(&[DiskChange::Entry(&entry)]).unwrap();
        }
    } else {
        disk.close();
        let mut options = Options::default();
        options.set_recycle_log_file_num(3);
        let db = DB::open_cf(&options, dir.join("log"), ["log", "meta"]).unwrap();
        for entry in entries(1, 0..2) {
            let mut record = Vec::new();
            record::encode_entry(&entry, &mut record);
            db.put_cf(db.cf_handle("log").unwrap(), entry.index.to_be_bytes(), record).unwrap();
        }
        fs::write(dir.join("log").join(synced::NAME), synced::encode(2)).unwrap();
    }
    files(dir, "log").pop().unwrap()
}

fn end_of(disk: Result<Option<RocksDisk>>) -> Result<u64, String> {
    disk.and_then(|disk| load(&disk.unwrap(), 0)).map(|log| log.end()).map_err(|error| error.to_string())
}

/// Regression: the check took an old value in a recycled file for a later batch, and refused the log. RocksDB applied
/// a value that began where the last batch ended.
#[test]
fn old_values_after_the_last_batch_are_ignored() {
    for marked in [true, false] {
        let dir = TempDir::new().unwrap();
        let file = two_entries(dir.path(), marked);
        let intact = fs::read(&file).unwrap()[..intact_length(&file)].to_vec();
        for (kind, change) in
            KINDS.into_iter().flat_map(|kind| [1, 3, 4, 1 << 30].map(|change| (kind, change)))
        {
            // Without marks, nothing tells the exact next batch from its imitation.
            for gap in usize::from(!marked && (kind, change) == (5, 3))..3 {
                let case = format!("marked: {marked}, type {kind}, change {change}, gap {gap}");
                let bytes =
                    [intact.clone(), vec![b'x'; gap], imitation(&file, kind, change).repeat(3)].concat();
                fs::write(&file, &bytes).unwrap();
                assert_eq!(end_of(RocksDisk::open_read_only(dir.path())), Ok(2), "{case}");
                assert!(fs::read(&file).unwrap() == bytes && !dir.path().join("log.tmp").exists(), "{case}");
                if gap == 0 {
                    let started = TempDir::new().unwrap();
                    copy(dir.path(), started.path());
                    assert_eq!(end_of(RocksDisk::open(started.path()).map(Some)), Ok(2), "{case}");
                }
            }
        }
    }
}

/// Regression: an incomplete last batch counted as damage if one of its values imitated a later batch.
#[test]
fn values_in_an_incomplete_last_batch_are_ignored() {
    for earlier in [0, 1] {
        let dir = TempDir::new().unwrap();
        two_entries(dir.path(), true);
        let disk = RocksDisk::open(dir.path()).unwrap();
        let end = 2 + earlier;
        for entry in entries(1, 2..end) {
            disk.write(&[DiskChange::Entry(&entry)]).unwrap();
        }
        let file = files(dir.path(), "log").pop().unwrap();
        let begin = intact_length(&file);
        let mut last = entry(1, end);
        last.payload.data = Data((0..2000).flat_map(|n| imitation(&file, 5, n % 9)).collect());
        disk.write(&[DiskChange::Entry(&last)]).unwrap();
        disk.close();
        fs::write(dir.path().join("log").join(synced::NAME), synced::encode(end)).unwrap();
        let intact = fs::read(&file).unwrap();
        for at in (begin..intact_length(&file) - 512).step_by(4096) {
            let mut lost_sector = intact.clone();
            lost_sector[at..at + 512].fill(0);
            for torn in [&lost_sector, &intact[..at]] {
                fs::write(&file, torn).unwrap();
                assert_eq!(end_of(RocksDisk::open_read_only(dir.path())), Ok(end), "at {at}");
            }
        }
    }
}

#[test]
fn damage_is_refused_in_a_file_of_a_version_without_marks_and_without_synced() {
    let dir = TempDir::new().unwrap();
    let file = two_entries(dir.path(), false);
    fs::remove_file(dir.path().join("log").join(synced::NAME)).unwrap();
    let intact = fs::read(&file).unwrap();
    for at in 0..30 {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        fs::write(&file, bytes).unwrap();
        assert!(matches!(RocksDisk::open_read_only(dir.path()), Err(Error::Corrupt { .. })), "at {at}");
    }
}
