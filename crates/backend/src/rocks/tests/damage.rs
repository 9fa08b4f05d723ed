//! A directory with a damaged or missing file is refused and keeps its data.

use super::*;

/// A closed backend in `dir/live` whose one record is in generation 1.
fn replaced(dir: &Path) -> PathBuf {
    let backend = open(&dir.join("live"));
    put(&backend, b"1", b"one");
    backend.checkpoint(&dir.join("checkpoint")).unwrap();
    backend.install(&dir.join("checkpoint")).unwrap();
    dir.join("live")
}

/// Regression: the open created an empty database, and deleted the table files of the real one.
#[test]
fn a_missing_or_wrong_pointer_to_the_data_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let live = replaced(dir.path());
    let damages = [
        ("GENERATION", None),
        ("GENERATION", Some("0\n")),
        ("GENERATION", Some("3\n")),
        ("generation-1/CURRENT", None),
        ("generation-1/CURRENT", Some("")),
    ];
    for (name, text) in damages {
        let file = live.join(name);
        let intact = fs::read(&file).unwrap();
        text.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text)).unwrap();
        let error = DiskBackend::open(&live, Options::default()).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{name}, {text:?}: {error}");
        fs::write(&file, intact).unwrap();
        assert_eq!(open(&live).get(Table::Rev, b"1").unwrap().unwrap(), "one", "{name}, {text:?}");
    }
}

/// Regression: RocksDB looped forever at a record whose type had become the record type of a recycled file.
#[test]
fn a_manifest_with_a_flipped_type_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let manifest = dir.path().join(fs::read_to_string(dir.path().join("CURRENT")).unwrap().trim());
    let mut bytes = fs::read(&manifest).unwrap();
    let second = 7 + usize::from(u16::from_le_bytes([bytes[4], bytes[5]]));
    bytes[second + 6] ^= 4;
    fs::write(&manifest, bytes).unwrap();
    let error = DiskBackend::open(dir.path(), Options::default()).unwrap_err();
    assert!(matches!(&error, Error::Corrupt { path, .. } if *path == manifest), "{error}");
    assert!(error.to_string().contains(&format!("offset {second} ")), "{error}");
}

#[test]
fn a_database_whose_creation_was_interrupted_is_completed() {
    let dir = tempfile::tempdir().unwrap();
    drop(DB::open_cf(&Options::default().database(dir.path(), 20), dir.path(), ["rev"]).unwrap());
    assert!(DiskBackend::open_read_only(dir.path(), Options::default()).unwrap().is_none());
    put(&open(dir.path()), b"1", b"one");
}

#[test]
fn an_empty_checkpoint_does_not_replace_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let live = replaced(dir.path());
    let empty = tempfile::tempdir().unwrap();
    open(&live).install(empty.path()).unwrap_err();
    assert_eq!(open(&live).get(Table::Rev, b"1").unwrap().unwrap(), "one");
}

#[test]
fn opening_for_reading_creates_nothing_and_takes_no_writes() {
    let dir = tempfile::tempdir().unwrap();
    let read = |path: &Path| DiskBackend::open_read_only(path, Options::default()).unwrap();
    assert!(read(&dir.path().join("new")).is_none());
    assert!(!dir.path().join("new").exists());
    let backend = read(&replaced(dir.path())).unwrap();
    assert_eq!(backend.get(Table::Rev, b"1").unwrap().unwrap(), "one");
    let mut tx = backend.begin();
    tx.put(Table::Rev, b"2", b"two");
    backend.commit(tx).unwrap_err();
}
