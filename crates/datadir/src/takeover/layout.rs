//! Moves the directories of a takeover, so that a crash at any point leaves a state that the next start recognises.
//!
//! ```text
//! step       member/                     member.takeover/    who can start on member/
//! prepare    old                         new, PREPARED       the old program
//! swap       new, PREPARED               old                 neither; another swap undoes this step
//! finish     new, TAKEOVER, previous/    (missing)           the new program
//! ```
//!
//! A swap exchanges both names atomically. So `member` always exists, and no program mistakes the directory for an empty one.
//! No step deletes the old data. It stays until it is [superseded](super::old_copies).

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::old_copies::{old_log_name, remove};
use super::record::{Record, Store};
use crate::data_dir::{self, DIVERGED, LOG};
use crate::error::{Error, Result};
use crate::unfinished;

const PREPARED: &str = "PREPARED";
const FINISHED: &str = "TAKEOVER";
pub(super) const PREVIOUS: &str = "previous";
/// Holds etcd's `snap` while a file has that name, which keeps etcd from starting.
const HIDDEN_SNAP: &str = "snap.part";
const UNDECIDED: &str = "the members have not decided yet whether they use this data. Start this member with \
                         ETCD_TAKEOVER_FROM, as before; see docs/takeover.md\n";

/// What a data directory holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// No data.
    Empty,
    /// Data that this program can use.
    Data(Store),
    /// This member has swapped, and does not know the result of the attempt.
    Undecided(Record),
}

/// The directories of one member.
#[derive(Clone, Debug)]
pub struct Layout {
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
}

impl Layout {
    pub(super) fn member(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    fn side(&self) -> PathBuf {
        self.data_dir.join("member.takeover")
    }

    fn scratch(&self) -> PathBuf {
        self.data_dir.join("member.converting")
    }

    fn discarded(&self) -> PathBuf {
        self.data_dir.join("member.discarded")
    }

    /// The place of the old data after a takeover.
    #[must_use]
    pub fn previous(&self) -> PathBuf {
        self.member().join(PREVIOUS)
    }

    /// Examines the directory at a start, and completes an interrupted [`finish`](Self::finish).
    ///
    /// # Errors
    /// A record is unreadable, or the completion failed.
    pub fn contents(&self) -> Result<Contents> {
        let member = self.member();
        if let Some(record) = Record::read(&member.join(PREPARED))? {
            // `--force-new-cluster` starts a member without a decision.
            if !self.previous().exists() && !member.join(LOG).exists() {
                return Ok(Contents::Undecided(record));
            }
            self.finish(&record)?;
        }
        self.clear_failed_start()?;
        Ok(if member.join("FORMAT").exists() {
            Contents::Data(Store::EtcdRs)
        } else if data_dir::has_etcd(&member) {
            Contents::Data(Store::Etcd)
        } else if unfinished::path(&self.data_dir).exists() {
            Contents::Data(Store::EtcdRs)
        } else {
            self.check_side()?;
            Contents::Empty
        })
    }

    /// Removes the markers of an etcd-rs that has ended before it had an identity. They hold no data, but keep etcd out.
    fn clear_failed_start(&self) -> Result<()> {
        const MARKERS: [&str; 3] = ["snap", "FORMAT", "LOCK"];
        let member = self.member();
        let is_marker = |entry: io::Result<fs::DirEntry>| {
            entry.is_ok_and(|entry| {
                entry.path().is_file() && MARKERS.iter().any(|name| entry.file_name() == *name)
            })
        };
        if let Ok(lock) = File::open(member.join("LOCK"))
            && lock.try_lock().is_ok()
            && fs::read_dir(&member).is_ok_and(|mut entries| entries.all(is_marker))
        {
            for path in MARKERS.map(|name| member.join(name)).iter().filter(|path| path.exists()) {
                fs::remove_file(path).map_err(failed("remove", path))?;
            }
        }
        Ok(())
    }

    /// Fails if the place of a conversion has something else.
    fn check_side(&self) -> Result<()> {
        let side = self.side();
        if side.exists() && !side.join(PREPARED).exists() {
            return Err(Error::DataDir(format!(
                "{} may hold old data. Move it out of the data directory",
                side.display()
            )));
        }
        Ok(())
    }

    /// The record of the attempt that has created the data in use, if there is a readable one.
    #[must_use]
    pub fn finished(&self) -> Option<Record> {
        Record::read(&self.member().join(FINISHED)).ok().flatten()
    }

    /// Records a rollback in the directory of an etcd that has joined its cluster afterwards.
    ///
    /// # Errors
    /// Writing failed.
    pub fn adopt_rollback(&self, record: &Record) -> Result<()> {
        let path = self.member().join(FINISHED);
        let part = path.with_extension("part");
        let write = || {
            fs::write(&part, record.encode())?;
            durable::publish(&File::open(&part)?, &part, &path)
        };
        write().map_err(failed("write", &path))
    }

    /// The record of a complete conversion that is not in use, if there is a readable one.
    #[must_use]
    pub fn prepared(&self) -> Option<Record> {
        Record::read(&self.side().join(PREPARED)).ok().flatten()
    }

    /// Checks that a swap can succeed.
    ///
    /// # Errors
    /// The text has the obstacle and its remedy.
    pub fn check(&self) -> Result<()> {
        let refuse = |text| Err(Error::DataDir(text));
        let device = fs::metadata(&self.data_dir).map_err(failed("read", &self.data_dir))?.dev();
        for part in ["member", "member/snap", "member/wal", "member/state", "member/log"] {
            let path = self.data_dir.join(part);
            // In an overlay, files and directories have different devices.
            if fs::symlink_metadata(&path).is_ok_and(|metadata| {
                metadata.is_symlink() || (metadata.is_dir() && metadata.dev() != device)
            }) {
                return refuse(format!(
                    "{} is a link or a mount point, so the data would leave its disk. Name that disk in --data-dir or \
                     --wal-dir instead",
                    path.display()
                ));
            }
        }
        self.check_side()?;
        let [one, other] = ["member.probe-1", "member.probe-2"].map(|name| self.data_dir.join(name));
        let tried =
            [&one, &other].into_iter().try_for_each(fs::create_dir_all).and_then(|()| exchange(&one, &other));
        drop([one, other].map(fs::remove_dir));
        tried.or_else(|error| {
            refuse(format!(
                "two directories in {} cannot be exchanged: {error}. Move the data to a local file system, such as ext4 or XFS",
                self.data_dir.display()
            ))
        })
    }

    /// Creates a private directory for the work of an attempt.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn begin_work(&self, attempt: u64) -> Result<PathBuf> {
        let dir = self.scratch().join(format!("{attempt:016x}"));
        data_dir::private_dir(&dir).map(|()| dir)
    }

    /// Whether an attempt has begun its work and has not swapped. An interrupted attempt counts, too.
    #[must_use]
    pub fn has_unswapped_work(&self) -> bool {
        self.scratch().exists() && !self.member().join(PREPARED).exists()
    }

    /// Deletes the work of all attempts. Returns whether there was any.
    pub fn clear_work(&self) -> bool {
        drop(remove(&self.discarded()));
        !matches!(fs::remove_dir_all(self.scratch()), Err(error) if error.kind() == ErrorKind::NotFound)
    }

    /// Deletes the conversion of an attempt that has failed.
    ///
    /// # Errors
    /// The conversion cannot be moved or removed.
    pub fn discard(&self) -> Result<()> {
        remove(&self.discarded())?;
        if self.side().join(PREPARED).exists() {
            // After a crash, half a conversion must not pass for a whole one.
            rename(&self.side(), &self.discarded())?;
        }
        remove(&self.discarded())
    }

    /// Makes the converted directory `new` durable, and keeps all programs from starting on it.
    ///
    /// # Errors
    /// Writing failed.
    pub fn seal(new: &Path, record: &Record) -> Result<()> {
        let seal = || {
            if record.target == Store::Etcd {
                fs::rename(new.join("snap"), new.join(HIDDEN_SNAP))?;
            }
            fs::write(new.join(if record.target == Store::Etcd { "snap" } else { DIVERGED }), UNDECIDED)?;
            fs::write(new.join(PREPARED), record.encode())?;
            sync_tree(new)
        };
        seal().map_err(failed("complete", new))
    }

    /// Puts a [sealed](Self::seal) directory beside the data in use.
    ///
    /// # Errors
    /// The rename failed.
    pub fn prepare(&self, new: &Path) -> Result<()> {
        rename(new, &self.side())
    }

    /// Exchanges the old and the new directory.
    ///
    /// # Errors
    /// The exchange or its sync failed. [`contents`](Self::contents) tells which.
    pub fn swap(&self) -> Result<()> {
        let member = self.member();
        exchange(&member, &self.side())
            .and_then(|()| durable::sync_name(&member))
            .map_err(failed("exchange", &member))
    }

    /// Lets the new program start on the swapped directory. The first step records the decision, and all can be repeated.
    ///
    /// # Errors
    /// A step failed. The next start continues.
    pub fn finish(&self, record: &Record) -> Result<()> {
        let member = self.member();
        if !self.previous().exists() && self.side().exists() {
            rename(&self.side(), &self.previous())?;
        }
        let open = || {
            if let Some(wal_dir) = &self.wal_dir {
                replace_log(&member, wal_dir, record)?;
            }
            let snap = member.join("snap");
            let hidden = member.join(HIDDEN_SNAP);
            if hidden.is_dir() {
                exchange(&snap, &hidden)?;
            }
            match fs::remove_file(if record.target == Store::Etcd { hidden } else { member.join(DIVERGED) }) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
                _ => durable::sync_name(&snap),
            }
        };
        if !member.join(LOG).exists() {
            open().map_err(failed("complete", &member))?;
        }
        self.clear_work();
        if let Err(error) = self.remove_older_copies(record.attempt) {
            tracing::warn!(%error, "cannot remove an older copy of the data");
        }
        rename(&member.join(PREPARED), &member.join(FINISHED))
    }
}

/// Moves all logs in a separate `wal_dir` into a subdirectory. After a rollback, puts etcd's new log there.
fn replace_log(member: &Path, wal_dir: &Path, record: &Record) -> io::Result<()> {
    let restored = member.join("wal");
    durable::create_dirs(&std::path::absolute(wal_dir)?, 0o700)?;
    if restored.exists() && fs::canonicalize(&restored)? == fs::canonicalize(wal_dir)? {
        return Ok(());
    }
    let aside = wal_dir.join(old_log_name(record.attempt));
    if !aside.exists() {
        let part = aside.with_extension("part");
        durable::create_dirs(&std::path::absolute(&part)?, 0o700)?;
        for entry in fs::read_dir(wal_dir)? {
            let name = entry?.file_name();
            if name == "log" || name == "log.lock" || name.to_string_lossy().ends_with(".wal") {
                fs::rename(wal_dir.join(&name), part.join(&name))?;
            }
        }
        durable::publish(&File::open(&part)?, &part, &aside)?;
    }
    if record.target == Store::Etcd && restored.exists() {
        // The two directories are usually on different disks.
        for entry in fs::read_dir(&restored)? {
            let name = entry?.file_name();
            fs::copy(restored.join(&name), wal_dir.join(&name))?;
            File::open(wal_dir.join(&name))?.sync_all()?;
        }
        durable::sync_name(&aside)?;
        fs::remove_dir_all(&restored)?;
        durable::sync_name(&restored)?;
    }
    Ok(())
}

fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| [to, from].into_iter().try_for_each(durable::sync_name));
    renamed.map_err(Error::io(format!("rename {} to {}", from.display(), to.display())))
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}

fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    Error::io(format!("{verb} {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DataDir;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A member with a log outside its data directory, and with a conversion to `target`.
    fn prepared(dir: &Path, target: Store) -> (Layout, Record) {
        let layout = Layout { data_dir: dir.join("data"), wal_dir: Some(dir.join("wal")) };
        let work = layout.begin_work(7).unwrap();
        let (ours, etcds) = match target {
            Store::EtcdRs => (&work, &layout.data_dir),
            Store::Etcd => (&layout.data_dir, &work),
        };
        drop(DataDir::open(ours).unwrap());
        write(&ours.join("member/data"), "ours");
        write(&etcds.join("member/snap/db"), "database");
        if target == Store::Etcd {
            write(&work.join("member/wal/0.wal"), "new");
        }
        write(&dir.join("wal/0.wal"), "old");
        write(&dir.join("wal/log/CURRENT"), "old");
        let log_end = (2, 9);
        let members = Vec::new();
        let record =
            Record { attempt: 7, target, member_id: 1, cluster_id: 2, new_cluster_id: 2, log_end, members };
        Layout::seal(&work.join("member"), &record).unwrap();
        layout.prepare(&work.join("member")).unwrap();
        (layout, record)
    }

    #[test]
    fn no_program_starts_between_a_swap_and_its_decision_and_a_second_swap_undoes_it() {
        for (old, target) in [(Store::Etcd, Store::EtcdRs), (Store::EtcdRs, Store::Etcd)] {
            let dir = tempfile::tempdir().unwrap();
            let (layout, record) = prepared(dir.path(), target);
            layout.check().unwrap();
            layout.swap().unwrap();
            assert_eq!(layout.contents().unwrap(), Contents::Undecided(record.clone()));
            DataDir::open(&layout.data_dir).unwrap_err();
            assert!(layout.member().join("snap").is_file(), "etcd cannot create its directory");
            layout.swap().unwrap();
            assert_eq!((layout.contents().unwrap(), layout.prepared()), (Contents::Data(old), Some(record)));
        }
    }

    /// Regression: one start while the peers were down kept etcd out, and a missing `member` hid the old data beside it.
    #[test]
    fn a_directory_is_empty_after_a_failed_start_but_not_with_any_data() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout { data_dir: dir.path().join("data"), wal_dir: None };
        let starting = DataDir::open(&layout.data_dir).unwrap();
        assert_eq!(layout.contents().unwrap(), Contents::Data(Store::EtcdRs));
        drop(starting);
        write(&layout.member().join("IDENTITY"), "1 2");
        assert_eq!(layout.contents().unwrap(), Contents::Data(Store::EtcdRs));
        fs::remove_file(layout.member().join("IDENTITY")).unwrap();
        assert_eq!(layout.contents().unwrap(), Contents::Empty);
        assert!(!layout.member().join("snap").exists(), "etcd can create its directory");
        write(&layout.side().join("snap/db"), "database");
        assert!(layout.contents().unwrap_err().to_string().contains("may hold old data"));
    }

    #[test]
    fn a_start_completes_a_decision_and_keeps_all_old_files() {
        for target in [Store::EtcdRs, Store::Etcd] {
            let dir = tempfile::tempdir().unwrap();
            let (layout, record) = prepared(dir.path(), target);
            let read = |path: &str| fs::read_to_string(dir.path().join(path)).ok();
            layout.swap().unwrap();
            fs::rename(layout.side(), layout.previous()).unwrap();
            // The second round is a crash before the last step.
            for _ in 0..2 {
                assert_eq!(layout.contents().unwrap(), Contents::Data(target));
                assert_eq!(layout.finished().as_ref(), Some(&record));
                for name in ["0.wal", "log/CURRENT"] {
                    assert_eq!(read(&format!("wal/previous-0000000000000007/{name}")).unwrap(), "old");
                }
                assert_eq!(read("wal/0.wal").as_deref(), (target == Store::Etcd).then_some("new"));
                let etcds = if target == Store::Etcd { "" } else { "previous/" };
                assert_eq!(read(&format!("data/member/{etcds}snap/db")).unwrap(), "database");
                assert_eq!(DataDir::open(&layout.data_dir).is_ok(), target == Store::EtcdRs);
                fs::rename(layout.member().join(FINISHED), layout.member().join(PREPARED)).unwrap();
            }
        }
    }

    #[test]
    fn a_conversion_is_discarded_but_old_data_is_an_obstacle() {
        for has_swapped in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (layout, _) = prepared(dir.path(), Store::EtcdRs);
            if has_swapped {
                layout.swap().unwrap();
            }
            assert_eq!(layout.check().is_err(), has_swapped);
            layout.discard().unwrap();
            assert_eq!(layout.side().exists(), has_swapped);
        }
    }
}
