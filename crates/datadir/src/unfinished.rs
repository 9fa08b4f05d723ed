//! The directory `member.part`, which a restore or a migration renames to `member` as its last step.
//!
//! A killed tool leaves that directory behind. Its source still has all data, so the next attempt starts anew. Until
//! then no member starts there, because it would serve an empty cluster.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf, absolute};

use crate::error::{Error, Result};

pub(crate) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("member.part")
}

/// Refuses the start of a new member. Earlier versions started one beside these files, and its data stays usable.
pub(crate) fn check_none(data_dir: &Path) -> Result<()> {
    let part = path(data_dir);
    if !part.exists() {
        return Ok(());
    }
    if data_dir.join("member/FORMAT").exists() {
        tracing::warn!(directory = %part.display(), "this member does not use the data of an unfinished restore");
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{} is from a restore or a migration that has not finished; wait for that command, or repeat it. To start \
         without its data, choose another --data-dir",
        part.display()
    )))
}

/// Checks that `data_dir` is empty or missing and that `wal_dir` is missing, apart from what a killed attempt has left.
pub(crate) fn check_free(data_dir: &Path, wal_dir: Option<&Path>) -> Result<()> {
    let part = path(data_dir);
    let is_left = |entry: &Path| {
        let leads_to_log = wal_dir.is_some_and(|dir| below(entry, dir).is_some());
        part.is_dir() && (entry == part || (leads_to_log && has_no_files(entry)))
    };
    let is_free = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| is_left(&entry.path()))),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    if !is_free {
        let dir = data_dir.display();
        return Err(Error::DataDir(format!("data-dir \"{dir}\" not empty or could not be read")));
    }
    match wal_dir.filter(|dir| dir.exists() && !is_left(dir)) {
        Some(dir) => Err(Error::DataDir(format!("wal-dir \"{}\" exists", dir.display()))),
        None => Ok(()),
    }
}

/// Keeps other attempts out of `data_dir` while the returned file is open.
pub(crate) fn lock(data_dir: &Path) -> Result<File> {
    let dir = File::open(data_dir).map_err(Error::io(format!("open {}", data_dir.display())))?;
    // Any other error means that the file system has no locks.
    let is_held = |attempt| matches!(attempt, Err(TryLockError::WouldBlock));
    // On NFS, the lock of a directory excludes no other host. But an attempt also locks the member that it writes, which
    // a conversion in place does one level deeper.
    let is_written =
        |part: &Path| File::open(part.join("LOCK")).is_ok_and(|file| is_held(file.try_lock_shared()));
    let part = path(data_dir);
    if is_held(dir.try_lock()) || is_written(&part) || is_written(&path(&part)) {
        return Err(Error::DataDir(format!("another restore or migration writes to {}", data_dir.display())));
    }
    Ok(dir)
}

/// Deletes what an attempt has written. `wal_dir` goes first, because only `member.part` shows who created it.
pub(crate) fn remove(data_dir: &Path, wal_dir: Option<&Path>) -> Result<()> {
    drop(wal_dir.filter(|dir| *dir != data_dir).map(fs::remove_dir));
    let part = path(data_dir);
    match fs::remove_dir_all(&part) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Error::io(format!("remove {}", part.display()))),
    }
}

/// The place of `dir` before the rename.
pub(crate) fn before_rename(data_dir: &Path, dir: &Path) -> PathBuf {
    below(&data_dir.join("member"), dir).map_or_else(|| dir.to_owned(), |rest| path(data_dir).join(rest))
}

/// The path from `outer` to `inner`, if `inner` is that directory or inside it.
fn below(outer: &Path, inner: &Path) -> Option<PathBuf> {
    Some(absolute(inner).ok()?.strip_prefix(absolute(outer).ok()?).ok()?.to_owned())
}

fn has_no_files(dir: &Path) -> bool {
    let is_bare = |entry: std::io::Result<fs::DirEntry>| entry.is_ok_and(|entry| has_no_files(&entry.path()));
    !dir.is_symlink() && fs::read_dir(dir).is_ok_and(|mut entries| entries.all(is_bare))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DataDir;

    #[test]
    fn only_the_remains_of_an_attempt_count_as_free() {
        for log in ["wal", "data/logs/wal"] {
            let dir = tempfile::tempdir().unwrap();
            let data = dir.path().join("data");
            let wal = dir.path().join(log);
            fs::create_dir_all(&wal).unwrap();
            assert!(check_free(&data, Some(&wal)).is_err());
            fs::create_dir_all(path(&data).join("state")).unwrap();
            check_free(&data, Some(&wal)).unwrap();
            for foreign in [wal.join("log"), data.join("member")] {
                fs::write(&foreign, "").unwrap();
                assert!(check_free(&data, Some(&wal)).is_err(), "{}", foreign.display());
                fs::remove_file(foreign).unwrap();
            }
        }
    }

    #[test]
    fn a_second_attempt_is_refused_while_the_first_runs() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock(dir.path()).unwrap();
        assert!(lock(dir.path()).unwrap_err().to_string().contains("another restore"));
    }

    /// Regression: on NFS, a restore on another host deleted the files of a running one.
    #[test]
    fn an_attempt_that_holds_only_its_member_is_respected_until_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        for part in [path(dir.path()), path(&path(dir.path()))] {
            let first = DataDir::create(&part).unwrap();
            assert!(lock(dir.path()).unwrap_err().to_string().contains("another restore"));
            drop(first);
            lock(dir.path()).unwrap();
        }
    }

    /// Regression: a member started empty beside an interrupted restore.
    #[test]
    fn only_a_member_with_data_starts_beside_an_attempt() {
        let [new, used] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        drop(DataDir::open(used.path()).unwrap());
        for dir in [&new, &used] {
            fs::create_dir(path(dir.path())).unwrap();
        }
        DataDir::open(used.path()).unwrap();
        assert!(DataDir::open(new.path()).unwrap_err().to_string().contains("has not finished"));
        check_free(new.path(), None).unwrap();
    }
}
