mod damage;
#[cfg(target_os = "linux")]
mod page_cache;

use std::fs;
use std::sync::Arc;

use super::*;

fn open(path: &Path) -> DiskBackend {
    DiskBackend::open(path, Options::default()).unwrap()
}

fn put(backend: &DiskBackend, key: &[u8], value: &[u8]) {
    let mut tx = backend.begin();
    tx.put(Table::Rev, key, value);
    tx.put(Table::Meta, b"last", key);
    backend.commit(tx).unwrap();
}

fn is_in_block_cache(backend: &DiskBackend, key: &[u8]) -> bool {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    matches!(backend.db.get_pinned_cf_opt(backend.family(Table::Rev), key, &options), Ok(Some(_)))
}

/// Copies the files as they are now, without the data in memory, as a crash would leave them.
fn copy_files(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn passes_the_suite() {
    let dir = tempfile::tempdir().unwrap();
    let opened = std::cell::Cell::new(0);
    crate::testing::suite(|| {
        opened.set(opened.get() + 1);
        Arc::new(open(&dir.path().join(opened.get().to_string())))
    });
}

#[test]
fn a_load_survives_a_crash_with_all_commits_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let copy = dir.path().join("copy");
    let backend = open(&live);
    put(&backend, b"1", b"one");
    let mut tx = backend.begin();
    tx.put(Table::Index, b"2", b"two");
    backend.load(tx).unwrap();

    copy_files(&live, &copy);
    let found = DiskBackend::open_read_only(&copy, Options::default()).unwrap().unwrap();
    assert_eq!(found.get(Table::Meta, b"last").unwrap().unwrap(), "1");
    assert_eq!(found.get(Table::Index, b"2").unwrap().unwrap(), "two");
    assert!(!live.join("load.part").exists());
}

#[test]
fn only_flushed_commits_survive_a_crash_in_all_tables() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let copy = dir.path().join("copy");
    let backend = open(&live);
    put(&backend, b"1", b"one");
    backend.flush().unwrap();
    put(&backend, b"2", b"two");
    assert_eq!(backend.get(Table::Meta, b"last").unwrap().unwrap(), "2");
    assert_eq!(backend.persisted(Table::Meta, b"last").unwrap().unwrap(), "1");

    copy_files(&live, &copy);
    let found = open(&copy);
    assert_eq!(found.get(Table::Meta, b"last").unwrap().unwrap(), "1");
    assert_eq!(found.get(Table::Rev, b"1").unwrap().unwrap(), "one");
    assert_eq!(found.get(Table::Rev, b"2").unwrap(), None);
}

#[test]
fn closing_the_backend_flushes_it() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    put(&backend, b"1", b"one");
    drop(backend);
    assert_eq!(open(dir.path()).get(Table::Rev, b"1").unwrap().unwrap(), "one");
}

#[test]
fn opening_a_directory_twice_fails() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    let error = DiskBackend::open(dir.path(), Options::default()).unwrap_err();
    assert!(matches!(&error, Error::InUse { path } if path == dir.path()), "{error}");
    drop(backend);
    open(dir.path());
}

/// A directory on a read-only disk, or of another user, was said to be in use by another process.
#[test]
fn a_lock_file_that_cannot_be_opened_is_not_called_in_use() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("LOCK")).unwrap();
    let error = DiskBackend::open(dir.path(), Options::default()).unwrap_err().to_string();
    assert!(error.starts_with("cannot open ") && error.contains("Is a directory"), "{error}");
}

#[test]
fn corruption_names_the_file_and_the_offset() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    for n in 0..1000u32 {
        put(&backend, &n.to_be_bytes(), &[7; 100]);
    }
    backend.flush().unwrap();
    drop(backend);
    let files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let file = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .max_by_key(|path| fs::metadata(path).unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[2000] ^= 0xff;
    fs::write(&file, bytes).unwrap();

    let backend = open(dir.path());
    let mut records = backend.scan(Table::Rev, b"", None).unwrap();
    let error = loop {
        match records.next() {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the scan skipped a corrupt block"),
            Err(error) => break error,
        }
    };
    assert!(matches!(&error, Error::Corrupt { path, .. } if *path == file), "{error}");
    assert!(error.to_string().contains(" offset "), "{error} names no offset");
}

#[test]
fn a_missing_file_is_an_error_at_open() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    put(&backend, b"1", b"one");
    backend.flush().unwrap();
    drop(backend);
    for entry in fs::read_dir(dir.path()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            fs::remove_file(path).unwrap();
        }
    }
    let error = DiskBackend::open(dir.path(), Options::default()).unwrap_err();
    assert!(matches!(error, Error::Corrupt { .. } | Error::Engine { .. }), "{error}");
}

#[test]
fn a_checkpoint_has_all_commits() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let copy = dir.path().join("copy");
    let backend = open(&live);
    put(&backend, b"1", b"one");
    backend.checkpoint(&copy).unwrap();
    put(&backend, b"2", b"two");
    assert!(backend.checkpoint(&copy).is_err(), "a checkpoint does not overwrite a directory");
    let found = open(&copy);
    assert_eq!(found.get(Table::Rev, b"1").unwrap().unwrap(), "one");
    assert_eq!(found.get(Table::Rev, b"2").unwrap(), None);
}

#[test]
fn compaction_frees_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    for n in 0..2000u32 {
        let incompressible =
            (250 * n..250 * (n + 1)).flat_map(|word| word.wrapping_mul(0x9e37_79b9).to_le_bytes());
        put(&backend, &n.to_be_bytes(), &incompressible.collect::<Vec<_>>());
    }
    backend.flush().unwrap();
    let before = backend.size().unwrap().total_bytes;
    let mut tx = backend.begin();
    (0..1900u32).for_each(|n| tx.delete(Table::Rev, &n.to_be_bytes()));
    backend.commit(tx).unwrap();
    backend.compact(Table::Rev).unwrap();
    let after = backend.size().unwrap().total_bytes;
    assert!(after * 4 < before, "{before} bytes became {after}");
    assert!(backend.get(Table::Rev, &1950u32.to_be_bytes()).unwrap().is_some());

    let names = || Vec::from_iter(backend.files_of(Table::Rev).unwrap().into_iter().map(|file| file.name));
    let clean = names();
    backend.compact(Table::Rev).unwrap();
    assert_eq!(names(), clean, "a file without garbage is not rewritten");
}

#[test]
fn a_table_file_is_unfinished_until_the_database_lists_it() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    put(&backend, b"1", b"one");
    backend.flush().unwrap();
    fs::write(dir.path().join("999999.sst"), [0; 5000]).unwrap();
    assert_eq!(backend.unfinished_bytes().unwrap(), 5000);
}

#[test]
fn paused_compactions_leave_the_files_until_they_are_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let backend = DiskBackend::open_paused(dir.path(), Options::default()).unwrap();
    let files = || {
        backend.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
        backend.db.live_files().unwrap().iter().filter(|file| file.column_family_name == "rev").count()
    };
    for _ in 0..6 {
        put(&backend, b"1", b"one");
        put(&backend, b"2", b"two");
        backend.flush().unwrap();
    }
    assert_eq!(files(), 6);
    backend.pause_compactions(false).unwrap();
    assert_eq!(files(), 1);
}

#[test]
fn writes_are_rejected_after_a_failed_flush() {
    let dir = tempfile::tempdir().unwrap();
    let here = dir.path().join("here");
    let elsewhere = dir.path().join("elsewhere");
    let backend = open(&here);
    put(&backend, b"1", b"one");
    // Renaming the directory makes every new file fail, as on a failed disk.
    fs::rename(&here, &elsewhere).unwrap();
    let error = backend.flush().unwrap_err();
    assert!(matches!(&error, Error::Engine { operation: "flush", .. }), "{error}");
    let mut tx = backend.begin();
    tx.put(Table::Rev, b"2", b"two");
    assert!(matches!(backend.commit(tx), Err(Error::Failed { .. })));
    assert!(matches!(backend.flush(), Err(Error::Failed { .. })));
    assert_eq!(backend.get(Table::Rev, b"1").unwrap().unwrap(), "one", "reads still work");
}

#[test]
fn multi_get_returns_values_in_the_order_of_the_keys() {
    let dir = tempfile::tempdir().unwrap();
    let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
    let mut tx = backend.begin();
    for number in (0..1000_u32).step_by(2) {
        tx.put(Table::Rev, &number.to_be_bytes(), &number.to_le_bytes());
    }
    backend.commit(tx).unwrap();
    for order in [(0..1000).collect::<Vec<u32>>(), (0..1000).rev().collect()] {
        let keys: Vec<[u8; 4]> = order.iter().map(|number| number.to_be_bytes()).collect();
        let keys: Vec<&[u8]> = keys.iter().map(<[u8; 4]>::as_slice).collect();
        let found = backend.multi_get(Table::Rev, &keys).unwrap();
        for (number, value) in order.iter().zip(found) {
            let expected = (number % 2 == 0).then(|| number.to_le_bytes());
            assert_eq!(value.as_deref(), expected.as_ref().map(<[u8; 4]>::as_slice), "{number}");
        }
    }
}

/// Copies a directory with its subdirectories, as a crash at this moment would leave it.
fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, to) = {
            let entry = entry.unwrap();
            (entry.path(), to.join(entry.file_name()))
        };
        if path.is_dir() {
            copy_dir(&path, &to);
        } else {
            fs::copy(path, to).unwrap();
        }
    }
}

#[test]
fn an_installed_checkpoint_replaces_all_data() {
    let dir = tempfile::tempdir().unwrap();
    let opened = std::cell::Cell::new(0);
    let next = || {
        opened.set(opened.get() + 1);
        Arc::new(open(&dir.path().join(opened.get().to_string()))) as Arc<dyn Backend>
    };
    crate::testing::replacement(next, &dir.path().join("checkpoint"));
}

/// If a crash interrupts the replacement at any step, the next open finds either the complete old data or the
/// complete new data.
#[test]
fn a_crash_during_the_installation_of_a_checkpoint_leaves_old_or_new_data() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let source = open(&at("source"));
    for n in 0..100_u32 {
        put(&source, &n.to_be_bytes(), b"new");
    }
    let mut live = open(&at("live"));
    // The first replacement starts from the directory itself, the second from a numbered subdirectory.
    for (round, last) in [99_u32, 100].into_iter().enumerate() {
        put(&source, &last.to_be_bytes(), b"new");
        let checkpoint = at(&format!("checkpoint-{round}"));
        source.checkpoint(&checkpoint).unwrap();
        let old = if round == 0 { "old".to_owned() } else { "older".to_owned() };
        put(&live, b"mine", old.as_bytes());
        live.flush().unwrap();
        let mut steps = Vec::new();
        let installed = live
            .install_stepwise(&checkpoint, &mut |step| {
                let crashed = at(&format!("crash-{round}-{}", steps.len()));
                copy_dir(&at("live"), &crashed);
                steps.push((step, crashed));
            })
            .unwrap();
        for (step, crashed) in &steps {
            let cleared = crashed.with_extension("cleared");
            copy_dir(crashed, &cleared);
            DiskBackend::clear_remains(&cleared).unwrap();
            let names = |dir: &Path| -> Vec<_> {
                let entries = fs::read_dir(dir).unwrap().flatten();
                entries.filter(|entry| entry.path().is_dir()).map(|entry| entry.file_name()).collect()
            };
            let left = names(&cleared);
            assert_eq!(open(&cleared).last(Table::Rev).unwrap(), open(crashed).last(Table::Rev).unwrap());
            assert_eq!(left, names(crashed), "{step:?}");
            for _ in 0..2 {
                let found = open(crashed);
                let mine = found.get(Table::Rev, b"mine").unwrap();
                let newest = found.get(Table::Rev, &last.to_be_bytes()).unwrap();
                match step {
                    Step::Switched => assert_eq!((mine, newest.as_deref()), (None, Some(&b"new"[..]))),
                    _ => assert_eq!(mine.as_deref(), Some(old.as_bytes()), "{step:?}"),
                }
            }
            let directories = fs::read_dir(crashed).unwrap().filter(|e| e.as_ref().unwrap().path().is_dir());
            assert!(directories.count() <= 1, "other generations are deleted after {step:?}");
        }
        let seen: Vec<Step> = steps.iter().map(|(step, _)| *step).filter(|s| *s != Step::Copied).collect();
        assert_eq!(seen, [Step::Synced, Step::Opened, Step::Pointed, Step::Switched]);
        live = installed;
    }
    drop(live);
    let names: Vec<_> = fs::read_dir(at("live")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names.len(), 2, "the pointer and one generation: {names:?}");
}

#[test]
fn replaced_files_are_deleted_with_the_last_user() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let checkpoint = dir.path().join("checkpoint");
    let old = open(&live);
    put(&old, b"1", b"one");
    old.checkpoint(&checkpoint).unwrap();
    put(&old, b"1", b"two");
    let new = old.install(&checkpoint).unwrap();
    assert_eq!(old.get(Table::Rev, b"1").unwrap().unwrap(), "two");
    assert!(live.join("CURRENT").exists());
    drop(old);
    assert!(!live.join("CURRENT").exists());
    let newer = new.install(&checkpoint).unwrap();
    assert_eq!(new.get(Table::Rev, b"1").unwrap().unwrap(), "one");
    drop(new);
    assert!(!live.join("generation-1").exists());
    put_any(&*newer, b"1", b"three");
    drop(newer);
    assert_eq!(open(&live).get(Table::Rev, b"1").unwrap().unwrap(), "three");
}

/// The old backend would have created a generation with the number of the current one, whose open files were
/// deleted.
#[test]
fn a_replaced_backend_cannot_be_replaced_again() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let checkpoint = dir.path().join("checkpoint");
    let old = open(&live);
    put(&old, b"1", b"one");
    old.checkpoint(&checkpoint).unwrap();
    let new = old.install(&checkpoint).unwrap();
    put_any(&*new, b"1", b"two");
    let error = old.install(&checkpoint).unwrap_err();
    assert!(error.to_string().ends_with("its data has already been replaced"), "{error}");
    drop((old, new));
    assert_eq!(open(&live).get(Table::Rev, b"1").unwrap().unwrap(), "two");
}

fn put_any(backend: &dyn Backend, key: &[u8], value: &[u8]) {
    let mut tx = backend.begin();
    tx.put(Table::Rev, key, value);
    backend.commit(tx).unwrap();
}

#[test]
fn an_incomplete_checkpoint_is_rejected_without_a_change() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let checkpoint = dir.path().join("checkpoint");
    let backend = open(&live);
    put(&backend, b"1", b"one");
    backend.checkpoint(&checkpoint).unwrap();
    for entry in fs::read_dir(&checkpoint).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            fs::remove_file(path).unwrap();
        }
    }
    backend.install(&checkpoint).unwrap_err();
    put(&backend, b"2", b"two");
    drop(backend);
    assert_eq!(open(&live).get(Table::Rev, b"2").unwrap().unwrap(), "two");
}

#[cfg(target_os = "linux")]
const OPEN_FILES: u32 = 20;

/// A backend with a file for each of its records, all of which have been read.
#[cfg(target_os = "linux")]
fn with_more_files_than_descriptors(dir: &Path) -> DiskBackend {
    let options = Options::default();
    let generation = Generation::current(dir).unwrap();
    let db = DB::open_cf_descriptors(
        &options.database(&generation.dir(), OPEN_FILES),
        generation.dir(),
        options.tables(false),
    )
    .unwrap();
    let backend = DiskBackend::new(db, generation, options);
    // Otherwise a flush merges the small files.
    backend.paused.store(true, Ordering::Relaxed);
    for number in 0..3 * OPEN_FILES {
        put(&backend, &number.to_be_bytes(), b"value");
        backend.flush().unwrap();
    }
    for number in 0..3 * OPEN_FILES {
        assert_eq!(backend.get(Table::Rev, &number.to_be_bytes()).unwrap().unwrap(), "value");
    }
    backend
}

/// The table files below a directory that this process has open.
#[cfg(target_os = "linux")]
fn open_tables(dir: &Path) -> Vec<PathBuf> {
    let is_table = |path: &Path| path.starts_with(dir) && path.extension().is_some_and(|kind| kind == "sst");
    let open = fs::read_dir("/proc/self/fd").unwrap();
    // A descriptor that is closed meanwhile names nothing.
    open.filter_map(|file| fs::read_link(file.unwrap().path()).ok()).filter(|path| is_table(path)).collect()
}

/// RocksDB kept every table file open, a file for 64 MB of data. From 9 GB on, a member at its limit of
/// connections had no descriptors left and stopped.
#[cfg(target_os = "linux")]
#[test]
fn table_files_beyond_the_limit_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    let backend = with_more_files_than_descriptors(dir.path());
    let files = backend.db.live_files().unwrap().len();
    assert!(files > 2 * OPEN_FILES as usize, "{files} files are too few to tell");
    let open = open_tables(dir.path()).len();
    assert!(open <= OPEN_FILES as usize, "{open} of {files} files are open");
}

/// Regression: the list of files grew with each flush, up to a gigabyte.
#[test]
fn the_manifest_does_not_grow_with_the_number_of_flushes() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    let key = [7; 8000];
    // The list has the first and the last key of each file, so these rounds write more than a megabyte to it.
    for round in 0..40 {
        put(&backend, &key, &[round]);
        backend.compact(Table::Rev).unwrap();
    }
    drop(backend);
    let files = fs::read_dir(dir.path()).unwrap().flatten();
    let manifests = files.filter(|file| file.file_name().to_string_lossy().starts_with("MANIFEST"));
    assert!(manifests.map(|file| file.metadata().unwrap().len()).sum::<u64>() < 600_000);
    let found = DiskBackend::open_read_only(dir.path(), Options::default()).unwrap().unwrap();
    assert_eq!(found.get(Table::Rev, &key).unwrap().unwrap(), [39][..]);
}

/// Regression: a checkpoint refused the empty directory that raftlog passes, and an installation deleted all files.
#[test]
fn a_checkpoint_fills_an_empty_directory_and_its_installation_keeps_foreign_files() {
    let dir = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
    fs::write(dir.path().join("notes.log"), "mine").unwrap();
    backend.checkpoint(copy.path()).unwrap();
    backend.checkpoint(copy.path()).unwrap_err();
    drop((backend.install(copy.path()).unwrap(), backend));
    assert!(dir.path().join("notes.log").exists() && !dir.path().join("CURRENT").exists());
}

#[test]
fn a_list_caches_only_the_blocks_of_small_records_and_only_in_free_room() {
    let cached = |value_bytes: usize, cache_bytes: usize| {
        let dir = tempfile::tempdir().unwrap();
        let backend = DiskBackend::open(dir.path(), Options { cache_bytes, ..Options::default() }).unwrap();
        let bytes = Vec::from_iter((0..2000_u16).flat_map(u16::to_be_bytes));
        let mut tx = backend.begin();
        let keys = Vec::from_iter(bytes.chunks(2));
        for key in &keys {
            tx.put(Table::Rev, key, &vec![0; value_bytes]);
        }
        backend.commit(tx).and_then(|()| backend.flush()).unwrap();
        assert_eq!(backend.multi_get(Table::Rev, &keys).unwrap().iter().flatten().count(), keys.len());
        keys.iter().filter(|key| is_in_block_cache(&backend, key)).count()
    };
    assert_eq!([1000, 8000].map(|bytes| cached(bytes, 64 << 20) / 100), [19, 0]);
    assert!((500..1500).contains(&cached(1000, 2 << 20)));
}
