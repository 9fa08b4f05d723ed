//! An incomplete last batch is removed; any other damage is refused.

mod imitations;
mod sweep;

use super::*;

/// A log with three batches of twenty entries. Also returns the offset of each batch in the newest file, and
/// the end of the last.
async fn three_batches(dir: &Path, entry_bytes: usize) -> (PathBuf, Vec<usize>) {
    let mut opened = open(dir).unwrap();
    let mut bounds = Vec::new();
    let file = files(dir, "log").pop().unwrap();
    for batch in 0..3 {
        bounds.push(intact_length(&file));
        opened.write((0..20).map(|n| entry_of(1, batch * 20 + n, entry_bytes))).await;
    }
    bounds.push(intact_length(&file));
    // Closing would shut down cleanly; copying the open files simulates a crash.
    let crashed = dir.join("crashed");
    copy(&dir.join("log"), &crashed.join("log"));
    // As after a power failure before the kernel has written this file, the batches alone show any damage.
    fs::remove_file(crashed.join("log").join(synced::NAME)).unwrap();
    (crashed.join("log").join(file.file_name().unwrap()), bounds)
}

/// RocksDB allocates space after its data, so the length of the file does not show where the data ends.
fn intact_length(file: &Path) -> usize {
    let bytes = fs::read(file).unwrap();
    bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1)
}

#[tokio::test]
async fn an_incomplete_last_batch_is_removed() {
    let dir = TempDir::new().unwrap();
    let (file, bounds) = three_batches(dir.path(), 5000).await;
    let bytes = fs::read(&file).unwrap();
    let crashed = dir.path().join("crashed");
    let cuts = (bounds[2]..bounds[3]).step_by(9973).chain([bounds[2] + 1, bounds[3] - 1]);
    for (n, cut) in cuts.enumerate() {
        for zeros in [false, true] {
            let torn = dir.path().join(format!("torn{n}{zeros}"));
            copy(&crashed, &torn);
            let mut bytes = bytes.clone();
            bytes.truncate(cut);
            if zeros {
                bytes.resize(bounds[3] + 4096, 0);
            }
            fs::write(torn.join("log").join(file.file_name().unwrap()), bytes).unwrap();
            let mut opened = open(&torn).unwrap();
            assert_eq!(opened.indexes().await, (0..40).collect::<Vec<_>>(), "cut at {cut}");
            opened.write([entry(2, 40)]).await;
            drop(opened);
            assert_eq!(open(&torn).unwrap().indexes().await.len(), 41);
        }
    }
}

#[tokio::test]
async fn a_last_batch_written_out_of_order_is_removed() {
    let dir = TempDir::new().unwrap();
    let (file, bounds) = three_batches(dir.path(), 5000).await;
    let mut bytes = fs::read(&file).unwrap();
    // The batch spans several blocks. Its first page did not reach the disk, but later ones did.
    bytes[bounds[2]..bounds[2] + 4096].fill(0);
    fs::write(&file, bytes).unwrap();
    let mut opened = open(&dir.path().join("crashed")).unwrap();
    assert_eq!(opened.indexes().await, (0..40).collect::<Vec<_>>());
}

#[tokio::test]
async fn damage_before_the_last_batch_is_refused_with_file_and_offset() {
    let dir = TempDir::new().unwrap();
    let (file, bounds) = three_batches(dir.path(), 5000).await;
    let intact = fs::read(&file).unwrap();
    for at in (bounds[1]..bounds[2]).step_by(7919) {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x40;
        fs::write(&file, bytes).unwrap();
        match open(&dir.path().join("crashed")).err() {
            Some(Error::Corrupt { path, offset, .. }) => {
                assert_eq!((path, offset), (file.clone(), bounds[1] as u64), "damaged at {at}");
            }
            other => panic!("damaged at {at}, opening gives {other:?}"),
        }
    }
    fs::write(&file, intact).unwrap();
    assert_eq!(open(&dir.path().join("crashed")).unwrap().indexes().await.len(), 60);
}

/// After a damaged batch, the rest of its block of 32 KiB must be read too. Otherwise the damage would look
/// like an incomplete last batch, and acknowledged entries would be removed.
#[tokio::test]
async fn damage_is_refused_if_all_later_batches_are_in_the_same_block() {
    let dir = TempDir::new().unwrap();
    let (file, bounds) = three_batches(dir.path(), 100).await;
    assert!(bounds[3] < 32 * 1024);
    let intact = fs::read(&file).unwrap();
    for at in (bounds[1]..bounds[2]).step_by(97) {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x40;
        fs::write(&file, bytes).unwrap();
        let refused = open(&dir.path().join("crashed")).err();
        let expected = bounds[1] as u64;
        assert!(
            matches!(&refused, Some(Error::Corrupt { path, offset, .. }) if *path == file && *offset == expected),
            "damaged at {at}, opening gives {refused:?}"
        );
    }
}

/// Files that wait to be recycled are incomplete and not in order. They must not be reported as damage.
#[tokio::test]
async fn files_that_are_no_longer_needed_may_be_damaged() {
    let dir = TempDir::new().unwrap();
    let (file, bounds) = three_batches(dir.path(), 5000).await;
    let mut bytes = fs::read(&file).unwrap();
    bytes[bounds[1] + 100] ^= 1;
    let crashed = dir.path().join("crashed");
    // Opening moves the entries to a sorted file and starts a new write-ahead log.
    open(&crashed).unwrap().write([entry(1, 60)]).await;
    assert!(!file.exists());
    fs::write(&file, bytes).unwrap();
    assert_eq!(open(&crashed).unwrap().indexes().await.len(), 61);
}

#[tokio::test]
async fn damage_in_a_sorted_file_is_refused_with_the_file_name() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write((0..100).map(|index| entry_of(1, index, 1000))).await;
    drop(opened);
    // Opening moves the entries from the write-ahead log to a sorted file.
    drop(open(dir.path()).unwrap());
    let largest =
        files(dir.path(), "sst").into_iter().max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&largest, bytes).unwrap();
    let refused = open(dir.path()).err().unwrap();
    assert!(matches!(refused, Error::Damaged { .. }), "{refused}");
    let name = largest.file_name().unwrap().to_str().unwrap();
    assert!(refused.to_string().contains(name), "{refused} does not name {name}");
    assert!(refused.to_string().contains("offset"), "{refused} names no offset");
}

fn open_checked(dir: &Path) -> Opened {
    let mut disk = RocksDisk::open(dir).unwrap();
    disk.is_checked = true;
    open_on(Arc::new(disk), CACHE).unwrap()
}

/// The gap shows which entries are read.
#[tokio::test]
async fn only_the_check_reads_the_middle_of_a_checked_log() {
    let dir = TempDir::new().unwrap();
    let written = [0, 1, 3, 4].map(|index| entry(1, index));
    RocksDisk::open(dir.path()).unwrap().write(&written.each_ref().map(DiskChange::Entry)).unwrap();
    let refused = crate::check_log(&Config::single(1, 1, dir.path()), &Applied::default()).await.unwrap_err();
    assert!(refused.to_string().contains("entry 2 is missing"), "{refused}");
    assert_eq!(open_checked(dir.path()).log.positions().last, Some(written[3].position()));
}

#[tokio::test]
async fn a_checked_log_has_the_same_entries_after_a_truncation_and_a_purge() {
    for purged in [None, Some(2), Some(5), Some(6), Some(20)] {
        let dir = TempDir::new().unwrap();
        let mut opened = open_checked(dir.path());
        opened.write(entries(1, 0..10)).await;
        let position = |index| types::to_raft(LogId { term: 1, index });
        opened.log.truncate_after(Some(position(6))).await.unwrap();
        if let Some(purged) = purged {
            opened.log.purge(position(purged)).await.unwrap();
        }
        opened.log.synced().await.unwrap();
        let expected = (opened.log.positions(), opened.indexes().await);
        drop(opened);
        let mut opened = open_checked(dir.path());
        assert_eq!((opened.log.positions(), opened.indexes().await), expected);
    }
}

/// Regression: kubeadm copied the number of the last change after the log, so its copy of a running member was refused.
#[tokio::test]
async fn a_running_log_can_be_copied_in_the_order_of_the_names() {
    let dir = TempDir::new().unwrap();
    let copied = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write([entry(1, 0)]).await;
    let files = fs::read_dir(dir.path().join("log")).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<PathBuf> = files.collect();
    files.sort();
    fs::create_dir(copied.path().join("log")).unwrap();
    for (file, index) in files.iter().zip(1..) {
        fs::copy(file, copied.path().join("log").join(file.file_name().unwrap())).unwrap();
        opened.write([entry(1, index)]).await;
    }
    assert_eq!(open(copied.path()).unwrap().indexes().await.first(), Some(&0));
}

/// An upgrade leaves the file with the old name behind, and a downgrade the one with the new name.
#[tokio::test]
async fn the_higher_number_of_the_last_change_reveals_a_lost_end() {
    for [newer, older] in [[synced::NAME, synced::OLD_NAME], [synced::OLD_NAME, synced::NAME]] {
        let dir = TempDir::new().unwrap();
        let (file, bounds) = three_batches(dir.path(), 100).await;
        let crashed = dir.path().join("crashed");
        fs::copy(dir.path().join("log").join(synced::NAME), file.with_file_name(newer)).unwrap();
        fs::write(file.with_file_name(older), synced::encode(1)).unwrap();
        assert!(RocksDisk::open_read_only(&crashed).unwrap().is_some());
        fs::File::options().write(true).open(&file).unwrap().set_len(bounds[2] as u64).unwrap();
        let refusal = open(&crashed).err().unwrap();
        assert!(refusal.to_string().contains("was synced"), "{refusal}");
        Node::cut_damaged_log(&refusal).unwrap();
        assert_eq!(open(&crashed).unwrap().indexes().await.len(), 40);
    }
}
