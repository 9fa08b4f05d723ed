//! The data directory: its lock, its format, and the information stored at the first start.

mod copied_over;
mod stopped_copy;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId};
use raftlog::Member;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::{MemberRecord, unfinished};

/// The format version of the directory `member/`. Newer versions are rejected.
const FORMAT: u32 = 1;

/// If this file exists, the member has diverged and its data must not be served. It contains the reason.
pub(crate) const DIVERGED: &str = "DIVERGED";

/// Exists from a start with `--force-new-cluster` until the next start without it, or a stop without it in the
/// configuration file.
const FORCED: &str = "FORCED";

/// Contains the location of the log, and exists once the log was created. So a missing log can be
/// distinguished from one that does not exist yet.
pub(crate) const LOG: &str = "LOG_DIR";

/// etcd first creates a directory with this name. Here it is a file, so that an etcd started on this data by
/// mistake fails instead of creating an empty cluster beside it, or replacing the log in `--wal-dir`.
const ETCD_SNAP: &str = "snap";
const ETCD_WAL: &str = "wal";
const NOTICE: &str =
    "The data in this directory belongs to etcd-rs. This file keeps etcd from starting here.\n";

/// The ids of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// The id of the member.
    pub member_id: MemberId,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
}

impl Identity {
    /// Creates an identity.
    #[must_use]
    pub const fn new(member_id: MemberId, cluster_id: ClusterId) -> Self {
        Self { member_id, cluster_id }
    }
}

/// The locked data directory of a member.
#[derive(Debug)]
pub struct DataDir {
    /// `<data-dir>/member`, which also contains the log.
    pub member: PathBuf,
    /// The directory of the replicated state.
    pub state: PathBuf,
    /// Whether the directory was used before.
    pub initialized: bool,
    #[expect(dead_code, reason = "the lock is held while the file is open")]
    lock: fs::File,
}

/// Information about the cluster from the first start. It is needed until the log has its own entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Origin {
    /// Whether this member joined an existing cluster.
    pub joined: bool,
    /// The members according to the flags or the running cluster.
    pub members: Vec<MemberRecord>,
    /// The ids of the empty members that wait to join, if this member has restored the cluster for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invited: Vec<u64>,
    /// The number of a restore request that is older than this data, if the cluster id does not show that.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub earlier_request: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Origin {
    /// The origin of an initial member of a new cluster.
    #[must_use]
    pub const fn founded(members: Vec<MemberRecord>) -> Self {
        Self { joined: false, members, invited: Vec::new(), earlier_request: 0 }
    }

    /// The origin of a member that joins a running cluster.
    #[must_use]
    pub const fn joined(members: Vec<MemberRecord>) -> Self {
        Self { joined: true, members, invited: Vec::new(), earlier_request: 0 }
    }

    /// The initial members for the log; none if this member joined an existing cluster.
    pub fn founders(&self) -> BTreeMap<u64, Member> {
        if self.joined {
            return BTreeMap::new();
        }
        let founder = |member: &MemberRecord| (member.id, Member { peer_urls: member.peer_urls.clone() });
        self.members.iter().map(founder).collect()
    }
}

impl DataDir {
    /// Creates the directories if necessary, locks them, and rejects a newer format. The record of a
    /// [forced start](Self::was_forced) ends here, however far this start gets.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read, is in use, contains the data of etcd or an unfinished
    /// restore, or has diverged.
    pub fn open(data_dir: &Path) -> Result<Self> {
        let opened = Self::open_to_force(data_dir)?;
        opened.forget_forced()?;
        opened.check_not_diverged()?;
        Ok(opened)
    }

    /// Like [`open`](Self::open), for a member that forces a new cluster: no majority is left from which its data
    /// could differ.
    pub fn open_to_force(data_dir: &Path) -> Result<Self> {
        let member = data_dir.join("member");
        unfinished::check_none(data_dir)?;
        check_unmixed(data_dir)?;
        if has_etcd(&member) {
            return Err(Error::DataDir(format!(
                "{} contains the data of etcd; choose another --data-dir, or migrate it first: \
                 `etcd-rs-utl migrate-from-etcd`",
                data_dir.display()
            )));
        }
        private_dir(data_dir)?;
        // A copy, or a directory that an operator has created, may be open to other users.
        durable::make_private(&member);
        private_dir(&member)?;
        let lock = lock(&member)?;
        keep_etcd_out(&member);
        let format = member.join("FORMAT");
        let initialized = format.exists();
        if initialized {
            check_format(&format)?;
            // An unreadable record of the log's location is reported when the log is checked.
            copied_over::prefer_newer_files(&member, Self::log_parent(&member).ok().flatten().as_deref())?;
        } else {
            write_synced(&format, format!("{FORMAT}\n").as_bytes())?;
        }
        Ok(Self { state: member.join("state"), member, initialized, lock })
    }

    /// # Errors
    /// Fails if the member has diverged, so that its data must not be served.
    pub fn check_not_diverged(&self) -> Result<()> {
        let mark = self.member.join(DIVERGED);
        if !mark.exists() {
            return Ok(());
        }
        let why = fs::read_to_string(&mark).map_err(Error::io(format!("read {}", mark.display())))?;
        Err(Error::Diverged(why.trim_end().to_owned()))
    }

    /// Whether a start has forced a new cluster, and all later ones had that setting, too.
    pub fn was_forced(&self) -> bool {
        self.member.join(FORCED).exists()
    }

    /// Records that this member has become the only one. If it had diverged, it may start again.
    pub fn remember_forced(&self) -> Result<()> {
        remove_synced(&self.member.join(DIVERGED))?;
        if self.was_forced() { Ok(()) } else { write_synced(&self.member.join(FORCED), b"") }
    }

    /// Ends the record of a [forced start](Self::was_forced).
    pub fn forget_forced(&self) -> Result<()> {
        remove_synced(&self.member.join(FORCED))
    }

    /// The directory of the log, which may be outside the data directory.
    #[must_use]
    pub fn log(&self, wal_dir: Option<&Path>) -> PathBuf {
        wal_dir.unwrap_or(&self.member).join("log")
    }

    /// Prevents a member from creating a new log when its previous one is missing. With an empty log and its
    /// old id it could vote twice in a term or lose acknowledged entries.
    ///
    /// # Errors
    /// Fails if the log is missing. The error contains its previous location.
    pub fn check_log(&self, wal_dir: Option<&Path>) -> Result<()> {
        let mark = self.member.join(LOG);
        let log = self.log(wal_dir);
        // RocksDB creates this file first. If its existence cannot be determined, opening the log reports the
        // reason.
        let is_missing = log.join("CURRENT").try_exists().is_ok_and(|exists| !exists);
        if !mark.exists() || !is_missing {
            return Ok(());
        }
        let before = fs::read_to_string(&mark).map_err(Error::io(format!("read {}", mark.display())))?;
        Err(Error::DataDir(format!(
            "the log of this member is not in {}; it was in {}. Mount its disk, or set --wal-dir to its directory. If \
             it is lost, remove this member from its cluster (`etcd-rs-ctl member remove`), move {} aside and add it \
             again. A single member must be restored from a snapshot; `etcd-rs-utl snapshot save --allow-loss` makes one \
             that lacks the most recent writes",
            log.display(),
            before.trim_end(),
            self.member.display()
        )))
    }

    /// Whether a log was ever created for this member.
    pub fn has_had_log(&self) -> bool {
        self.member.join(LOG).exists()
    }

    /// Records that the log was created, and its current location.
    pub fn remember_log(&self, wal_dir: Option<&Path>) -> Result<()> {
        let log = self.log(wal_dir);
        let log = std::path::absolute(&log).unwrap_or(log);
        let mark = self.member.join(LOG);
        let text = format!("{}\n", log.display());
        if fs::read(&mark).is_ok_and(|known| known == text.as_bytes()) {
            return Ok(());
        }
        write_synced(&mark, text.as_bytes())
    }

    /// Creates a new `member` directory, which has a temporary name until it is complete.
    ///
    /// # Errors
    /// Fails if the directory exists or cannot be created.
    pub(crate) fn create(member: &Path) -> Result<Self> {
        if member.exists() {
            return Err(Error::DataDir(format!("{} exists", member.display())));
        }
        private_dir(member)?;
        let lock = lock(member)?;
        keep_etcd_out(member);
        write_synced(&member.join("FORMAT"), format!("{FORMAT}\n").as_bytes())?;
        Ok(Self { state: member.join("state"), member: member.to_owned(), initialized: true, lock })
    }

    /// The identity stored at the first start; `None` if that start did not complete.
    pub fn identity(&self) -> Result<Option<Identity>> {
        let path = self.member.join("IDENTITY");
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Error::io(format!("read {}", path.display()))(source)),
        };
        let mut ids = text.split_whitespace().map(|id| u64::from_str_radix(id, 16));
        match (ids.next(), ids.next()) {
            (Some(Ok(member)), Some(Ok(cluster))) => {
                Ok(Some(Identity { member_id: MemberId::new(member), cluster_id: ClusterId::new(cluster) }))
            }
            _ => Err(Error::DataDir(format!(
                "{} does not contain two ids; restore this member",
                path.display()
            ))),
        }
    }

    /// The cluster information from the first start; empty if it was not stored.
    pub fn origin(&self) -> Result<Origin> {
        let path = self.member.join("ORIGIN");
        match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| {
                Error::DataDir(format!(
                    "{} does not contain a valid list of members ({error}); restore this member",
                    path.display()
                ))
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Origin::default()),
            Err(source) => Err(Error::io(format!("read {}", path.display()))(source)),
        }
    }

    /// Stores the cluster information and then the identity, before the identity is used.
    pub fn remember(&self, identity: Identity, origin: &Origin) -> Result<()> {
        write_synced(
            &self.member.join("ORIGIN"),
            format!("{}\n", serde_json::to_string(origin).expect("an origin is plain data")).as_bytes(),
        )?;
        let text = format!("{} {}\n", identity.member_id, identity.cluster_id);
        write_synced(&self.member.join("IDENTITY"), text.as_bytes())
    }
}

/// The directory of the replicated state of a stopped member, for offline tools. `None` if `data_dir` is not
/// from etcd-rs.
///
/// # Errors
/// Fails if the directory is from a newer etcd-rs, or cannot be read.
pub fn state_dir(data_dir: &Path) -> Result<Option<PathBuf>> {
    let member = data_dir.join("member");
    let format = member.join("FORMAT");
    if !format.exists() {
        return Ok(None);
    }
    check_format(&format)?;
    Ok(Some(member.join("state")))
}

/// Whether a `member` directory contains data of etcd. Its log may be elsewhere.
pub(crate) fn has_etcd(member: &Path) -> bool {
    // With `--wal-dir=DATA-DIR/member/wal`, `wal` belongs to etcd-rs: it is empty or contains `log`.
    let wal = member.join(ETCD_WAL);
    let is_own = member.join("FORMAT").exists()
        && (wal.join("log").exists() || fs::read_dir(&wal).is_ok_and(|mut files| files.next().is_none()));
    (wal.exists() && !is_own) || member.join(ETCD_SNAP).is_dir()
}

/// Rejects a data directory that contains the data of both etcd-rs and etcd. Only the operator knows which
/// one to keep.
///
/// # Errors
/// Fails if both exist. The error tells how to continue with either.
pub(crate) fn check_unmixed(data_dir: &Path) -> Result<()> {
    let member = data_dir.join("member");
    if !member.join("FORMAT").exists() || !has_etcd(&member) {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "{member} holds two sets of data: that of etcd-rs (FORMAT, state, log), and that of an etcd that was started there later (snap, \
         wal). To keep the data of etcd-rs, move snap and wal out of the directory. To keep that of etcd, move these two \
         to the member directory of another --data-dir, and start etcd or run `etcd-rs-utl migrate-from-etcd` there",
        member = member.display()
    )))
}

/// Creates the file that makes etcd fail. It replaces the dangling link of earlier versions, which copying
/// tools could not follow. It is only a precaution, so the member also runs without it.
fn keep_etcd_out(member: &Path) {
    let path = member.join(ETCD_SNAP);
    if !path.is_file()
        && let Err(error) = write_synced(&path, NOTICE.as_bytes())
    {
        tracing::warn!(%error, "cannot protect this data directory from being used by etcd");
    }
}

/// Records that the data in `data_dir` must not be served again, and the reason.
///
/// # Errors
/// Fails if the record cannot be written.
pub fn fence(data_dir: &Path, why: &str) -> Result<()> {
    write_synced(&data_dir.join("member").join(DIVERGED), format!("{why}\n").as_bytes())
}

/// Locks a `member` directory while the returned file is open. The databases have their own locks, but a
/// member writes other files before it opens them.
fn lock(member: &Path) -> Result<fs::File> {
    let path = member.join("LOCK");
    let file = fs::File::create(&path).map_err(Error::io(format!("create {}", path.display())))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(Error::DataDir(format!(
            "{} is in use by another process; stop it, or choose another --data-dir",
            member.display()
        ))),
        Err(fs::TryLockError::Error(error)) => Err(Error::io(format!("lock {}", path.display()))(error)),
    }
}

fn check_format(path: &Path) -> Result<()> {
    let text = fs::read_to_string(path).map_err(Error::io(format!("read {}", path.display())))?;
    match text.trim().parse::<u32>() {
        Ok(format) if format <= FORMAT => Ok(()),
        Ok(format) => Err(Error::DataDir(format!(
            "{} has format {format}, written by a newer etcd-rs; this version supports formats up to {FORMAT}: upgrade it",
            path.display()
        ))),
        Err(_) => Err(Error::DataDir(format!(
            "{} does not contain a format number. If no newer etcd-rs has used this directory, move that file aside; \
             the next start writes it again",
            path.display()
        ))),
    }
}

/// Creates a directory that only this user can access, like etcd. If it exists and other users have access, a
/// warning is logged. The names of new directories are synced in their parents: otherwise a crash could lose
/// a directory with all its synced files.
pub fn private_dir(path: &Path) -> Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    check_no_comment(path)?;
    let missing = missing_dirs(path).count();
    let make = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        // A previous start may have created the last directory but stopped before the sync.
        path.ancestors().take(missing.max(1)).try_for_each(sync_name)?;
        fs::metadata(path)
    };
    let made = make().map_err(Error::io(format!("create directory {}", path.display())))?;
    let mode = made.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        tracing::warn!(
            directory = %path.display(),
            permission = format!("{mode:o}"),
            recommended_permission = "700",
            "check file permission"
        );
    }
    Ok(())
}

/// The characters that begin a comment in an environment file.
const COMMENT_SIGNS: [char; 2] = ['#', ';'];

/// Rejects a missing directory whose name includes a comment. systemd and Docker keep a comment behind the value in an
/// environment file, so the member would serve an empty store beside its data.
///
/// | line | systemd | Docker |
/// |---|---|---|
/// | `ETCD_DATA_DIR=DIR ; text` | `DIR ; text` | `DIR ; text` |
/// | `ETCD_DATA_DIR="DIR" #text` | `DIR#text` | `"DIR" #text` |
///
/// # Errors
/// The name of `path`, or of a missing parent, seems to include a comment.
pub fn check_no_comment(path: &Path) -> Result<()> {
    let Some((dir, start)) = missing_dirs(path).filter_map(|dir| Some((dir, before_comment(dir)?))).last()
    else {
        return Ok(());
    };
    Err(Error::DataDir(format!(
        "the directory \"{}...\" does not exist, and its name seems to include a comment. Move the comment of that \
         setting to a line of its own. If the name is right, create the directory",
        dir.with_file_name(start).display()
    )))
}

/// The name of a directory up to what seems to be a comment, if it has one.
fn before_comment(dir: &Path) -> Option<&str> {
    let name = dir.file_name()?.to_str()?;
    // `DIR // text` has this form, and `"DIR" text` from Docker the second.
    if name.ends_with(char::is_whitespace) || name.starts_with(['"', '\'']) {
        return name.split(COMMENT_SIGNS).next()?.split_inclusive(char::is_whitespace).next();
    }
    let has_gap = name.contains(char::is_whitespace);
    name.match_indices(COMMENT_SIGNS).find_map(|(at, _)| {
        // `member#1` is an ordinary name, unless `member` exists. A comment behind a member's name comes before the
        // extension of its default directory.
        let meant = dir.with_file_name(&name[..at]);
        let by_name = dir.with_file_name(format!("{}.etcd", &name[..at]));
        let has_default_name = dir.extension().is_some_and(|extension| extension == "etcd");
        (has_gap || at == 0 || meant.is_dir() || (has_default_name && by_name.is_dir())).then(|| &name[..=at])
    })
}

/// The directory and its parents, as far as they do not exist.
fn missing_dirs(path: &Path) -> impl Iterator<Item = &Path> {
    path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists())
}

/// Syncs the parent of a directory, if this user may read it.
fn sync_name(dir: &Path) -> std::io::Result<()> {
    match durable::sync_name(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

/// Writes a small file atomically and durably.
fn write_synced(path: &Path, content: &[u8]) -> Result<()> {
    durable::write(path, content, 0o666).map_err(Error::io(format!("write {}", path.display())))
}

/// Removes a file durably, if it exists.
fn remove_synced(path: &Path) -> Result<()> {
    match fs::remove_file(path).and_then(|()| durable::sync_name(path)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Error::io(format!("remove {}", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A diverged member has no other way to force a cluster a second time.
    #[test]
    fn a_plain_start_ends_the_record_of_a_forced_one_even_if_it_fails() {
        let dir = tempfile::tempdir().unwrap();
        DataDir::open_to_force(dir.path()).unwrap().remember_forced().unwrap();
        assert!(DataDir::open_to_force(dir.path()).unwrap().was_forced());
        fence(dir.path(), "why").unwrap();
        assert!(matches!(DataDir::open(dir.path()), Err(Error::Diverged(_))));
        assert!(!DataDir::open_to_force(dir.path()).unwrap().was_forced());
    }

    /// Regression: `ETCD_DATA_DIR=DIR # comment` opened a new, empty store.
    #[test]
    fn a_directory_with_a_comment_in_its_name_is_used_but_never_created() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a # on the SSD", "a\t#SSD", "a# on the SSD", "a # see /etc/notes", "a/ # SSD"] {
            let refused = DataDir::open(&dir.path().join(name)).unwrap_err().to_string();
            assert!(refused.contains("seems to include a comment"), "{name}: {refused}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        fs::create_dir(dir.path().join("disk #2")).unwrap();
        for name in ["disk #2", "disk #2/new", "member#1", "two words"] {
            DataDir::open(&dir.path().join(name)).unwrap();
        }
    }

    /// Regression: `"DIR" #text` and `DIR ; text` opened a new, empty store.
    #[test]
    fn each_form_of_a_comment_is_refused_but_not_quoted() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["data", "odd#1", "node1.etcd"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        for name in [
            "data#marker",
            "data;marker",
            "data;",
            "data/#marker",
            "data#see/marker",
            "odd#1#marker",
            "node1#marker.etcd",
            "new ; marker",
            "new; marker",
            "new // marker",
            "\"new\"#marker",
            "'/new' marker",
        ] {
            let refused = check_no_comment(&dir.path().join(name)).unwrap_err().to_string();
            assert!(
                refused.contains("seems to include a comment") && !refused.contains("marker"),
                "{refused}"
            );
        }
        for name in ["new#1", "new;1", "odd#1", "odd#2", "node1#2", "data copy", "ann's data"] {
            assert!(check_no_comment(&dir.path().join(name)).is_ok(), "{name}");
        }
    }

    #[test]
    fn identity_and_origin_are_stored() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert!(!data_dir.initialized);
        let second = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(second.contains("is in use by another process"), "{second}");
        drop(data_dir);
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert!(data_dir.initialized);
        assert_eq!(data_dir.identity().unwrap(), None);
        let identity = Identity { member_id: MemberId::new(1), cluster_id: ClusterId::new(0xab) };
        let member = MemberRecord { id: 1, name: "a".to_owned(), ..MemberRecord::default() };
        let origin = Origin::joined(vec![member]);
        data_dir.remember(identity, &origin).unwrap();
        assert_eq!(data_dir.identity().unwrap(), Some(identity));
        assert_eq!(data_dir.origin().unwrap(), origin);
    }

    #[test]
    fn a_newer_format_and_the_data_of_etcd_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        DataDir::open(dir.path()).unwrap();
        fs::write(dir.path().join("member/FORMAT"), "2\n").unwrap();
        let newer = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(newer.contains("has format 2, written by a newer etcd-rs"), "{newer}");

        let etcd = tempfile::tempdir().unwrap();
        fs::create_dir_all(etcd.path().join("member/wal")).unwrap();
        assert!(DataDir::open(etcd.path()).unwrap_err().to_string().contains("data of etcd"));
    }

    /// Regression: `member/snap` was a dangling link, so `scp -r`, `cp -rL` and `tar -h` failed.
    #[test]
    fn the_link_of_earlier_versions_becomes_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let snap = dir.path().join("member/snap");
        drop(DataDir::open(dir.path()).unwrap());
        fs::remove_file(&snap).unwrap();
        std::os::unix::fs::symlink("the-data-in-this-directory-belongs-to-etcd-rs", &snap).unwrap();
        for _ in 0..2 {
            drop(DataDir::open(dir.path()).unwrap());
            assert!(fs::symlink_metadata(&snap).unwrap().is_file());
        }
    }

    /// With `--wal-dir=DATA-DIR/member/wal` a member did not start a second time: it took its own log for etcd's log.
    #[test]
    fn the_log_may_be_in_member_wal() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("member/wal");
        drop(DataDir::open(dir.path()).unwrap());
        for before_restart in [&wal, &wal.join("log")] {
            fs::create_dir(before_restart).unwrap();
            drop(DataDir::open(dir.path()).unwrap());
        }
        fs::remove_dir(wal.join("log")).unwrap();
        fs::write(wal.join("0000000000000000-0000000000000000.wal"), "").unwrap();
        let mixed = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(mixed.contains("holds two sets of data"), "{mixed}");
    }
}
