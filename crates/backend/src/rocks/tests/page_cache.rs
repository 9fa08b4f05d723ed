//! `get_in_memory` reads from the page cache, and waits neither for a page nor for the open of a file.

use std::fs::File;
use std::io::IoSliceMut;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::fs::{Advice, CWD, Mode};
use rustix::io::{Errno, ReadWriteFlags};

use super::*;

const KEYS: u32 = 200;

/// 8 kB that do not compress, so that each record has pages of its own.
fn value(number: u32) -> Vec<u8> {
    let next = |state: &u64| Some(state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
    let states = std::iter::successors(Some(u64::from(number)), next);
    states.map(|state| state.to_be_bytes()[0]).take(8000).collect()
}

/// A backend whose records are in one file and not in the block cache, and that file.
fn flushed(dir: &Path) -> (DiskBackend, File) {
    let backend = open(dir);
    for number in 0..KEYS {
        put(&backend, &number.to_be_bytes(), &value(number));
    }
    backend.flush().unwrap();
    let files = backend.files_of(Table::Rev).unwrap();
    assert_eq!(files.len(), 1);
    let file = File::open(path_of(&backend, &files[0])).unwrap();
    (backend, file)
}

fn path_of(backend: &DiskBackend, file: &LiveFile) -> PathBuf {
    backend.path.join(file.name.trim_start_matches('/'))
}

/// Whether the file system knows `RWF_NOWAIT`.
fn has_flag(file: &File) -> bool {
    let read = rustix::io::preadv2(file, &mut [IoSliceMut::new(&mut [0])], 0, ReadWriteFlags::NOWAIT);
    read != Err(Errno::OPNOTSUPP)
}

/// Whether `get_in_memory` returns the record. It must not return another one.
fn is_served(backend: &DiskBackend, number: u32) -> bool {
    let found = backend.get_in_memory(Table::Rev, &number.to_be_bytes());
    found.inspect(|found| assert!(*found == value(number))).is_some()
}

#[test]
fn records_in_the_page_cache_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, mut file) = flushed(dir.path());
    io::copy(&mut file, &mut io::sink()).unwrap();
    let has_flag = has_flag(&file);
    for number in 0..KEYS {
        assert!(!is_in_block_cache(&backend, &number.to_be_bytes()));
        assert_eq!(is_served(&backend, number), has_flag, "{number}");
    }
    assert_eq!(backend.get_in_memory(Table::Rev, &KEYS.to_be_bytes()), None);
}

#[test]
fn evicted_records_are_not_served_and_leave_no_error() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, file) = flushed(dir.path());
    let mut missed = 0;
    for number in 0..KEYS {
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        missed += u32::from(!is_served(&backend, number));
        assert!(backend.get(Table::Rev, &number.to_be_bytes()).unwrap().unwrap() == value(number));
        assert!(is_served(&backend, number));
    }
    // The kernel may start to read a missing page, and a fast disk may finish that within the call.
    assert!(missed > 0);
    put(&backend, b"later", b"value");
    backend.compact(Table::Rev).unwrap();
    backend.check_background("read").unwrap();
}

/// A named pipe stands for a file on a frozen disk: its open waits until the pipe has a writer.
#[test]
fn the_open_of_a_file_is_not_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let backend = with_more_files_than_descriptors(dir.path());
    // A compaction would replace the file.
    backend.paused.store(false, Ordering::Relaxed);
    backend.pause_compactions(true).unwrap();
    let open = open_tables(dir.path());
    let files = backend.files_of(Table::Rev).unwrap();
    let closed = files.iter().find(|file| !open.contains(&path_of(&backend, file))).unwrap();
    let key = closed.start_key.as_ref().unwrap();
    let path = path_of(&backend, closed);
    let aside = dir.path().join("aside");
    fs::rename(&path, &aside).unwrap();
    rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).unwrap();
    let (sender, receiver) = mpsc::channel();
    let found = thread::scope(|scope| {
        // This thread holds RocksDB's lock for the open of that file.
        scope.spawn(|| backend.get(Table::Rev, key).unwrap_err());
        thread::sleep(Duration::from_millis(100));
        scope.spawn(|| sender.send(backend.get_in_memory(Table::Rev, key)).unwrap());
        let found = receiver.recv_timeout(Duration::from_secs(10));
        let _writer = File::options().write(true).open(&path).unwrap();
        fs::rename(&aside, &path).unwrap();
        found
    });
    assert_eq!(found, Ok(None));
    assert_eq!(backend.get(Table::Rev, key).unwrap().unwrap(), "value");
    assert_eq!(backend.get_in_memory(Table::Rev, key).unwrap(), "value");
}
