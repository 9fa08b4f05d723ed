//! Converts a directory that etcd's own `snapshot restore` has written, so that existing runbooks work.
//!
//! ```text
//! member/snap/db ─────restore──► member.part/member           after a crash, the next start repeats this
//! member ─────────────rename───► member.part/member/etcdutl   after a crash, the next start continues
//! member.part/member ─rename───► member
//! ```
//!
//! The cluster then raises the revision as after any restore, unless etcdutl has done so.
//!
//! All members of a restored cluster have the same state, so each can convert its own directory. That no longer holds
//! after etcd has run: a member may lack committed entries, so the operator must choose the directory to convert.

use std::fs::{self, File};
use std::path::Path;

use api::{ClusterId, MemberId};
use boltdb::Reader;
use snapshot::buckets::KEY;

use crate::error::{Error, Result};
use crate::etcd_dir::EtcdDir;
use crate::{Founder, Identity, MemberRecord, Origin, RestoreOptions, data_dir, restore, unfinished};

/// The original is kept inside `member`. Runbooks move that directory away, and then need an empty data directory.
pub(crate) const ORIGINAL: &str = "etcdutl";

/// Converts `dir` if etcd's `snapshot restore` has written it, and keeps the original. Does nothing if `dir` has no data
/// of etcd. `name` is the member's `--name`, and `incarnation` has the same meaning as in [`Founder`].
///
/// # Errors
/// etcd has run on the directory, or the conversion has failed. etcd's files are unchanged.
pub async fn convert_restored(
    dir: &Path,
    wal_dir: Option<&Path>,
    name: &str,
    incarnation: u64,
) -> Result<()> {
    let member = dir.join("member");
    let part = unfinished::path(dir);
    let converted = part.join("member");
    if !data_dir::has_etcd(&member) && !converted.exists() {
        // A crash after the last rename leaves an empty directory.
        if member.exists() {
            drop(fs::remove_dir(&part));
        }
        return Ok(());
    }
    data_dir::check_unmixed(dir)?;
    let _lock = unfinished::lock(dir)?;
    if data_dir::has_etcd(&member) {
        let source = open_restored(dir, wal_dir.filter(|_| !member.join("wal").exists()), name)?;
        tracing::info!(data_dir = %dir.display(), "converting the snapshot that etcdutl has restored");
        let identity = Identity::new(MemberId::new(source.member.id), ClusterId::new(source.cluster_id));
        let origin = Origin::founded(source.members.values().cloned().collect());
        let mut options = RestoreOptions::new(member.join("snap/db"), part);
        // etcdutl has checked the hash and removed it.
        options.skip_hash_check = true;
        if is_bumped(&source.database)? {
            options.bump_revision = None;
        }
        unfinished::remove(dir, None)?;
        let restored = restore(&options, &Founder::new(identity, origin, incarnation)).await.map_err(|error| {
            Error::DataDir(format!(
                "cannot convert the snapshot in {}: {error}. The snapshot is unchanged. The conversion needs write access, \
                 and disk space for a second copy",
                dir.display()
            ))
        })?;
        rename(&member, &converted.join(ORIGINAL))?;
        let original = member.join(ORIGINAL);
        tracing::info!(current_rev = restored.revision, original = %original.display(), "converted the snapshot");
    }
    if !member.exists() {
        rename(&converted, &member)?;
        unfinished::remove(dir, None)?;
    }
    Ok(())
}

/// Whether etcdutl had `--bump-revision`. It then appends an empty record, and schedules a compaction of that revision. The
/// record of an earlier restore does not count, because its cluster has finished the compaction.
fn is_bumped(database: &Reader<File>) -> Result<bool> {
    let (scheduled, finished) = snapshot::compactions(database)?;
    let last = database.bucket(KEY)?.ok_or(boltdb::Error::Invalid)?.last()?;
    let is_scheduled = |revision: &[u8]| revision.starts_with(&scheduled.to_be_bytes());
    Ok(finished < scheduled
        && last.is_some_and(|(revision, value)| value.is_empty() && is_scheduled(&revision)))
}

fn open_restored(dir: &Path, wal_dir: Option<&Path>, name: &str) -> Result<EtcdDir> {
    let refusal = |rest| Error::DataDir(format!("{} contains the data of etcd{rest}", dir.display()));
    let source = EtcdDir::open(dir, wal_dir).map_err(|error| {
        let has_log = wal_dir.is_some() || dir.join("member/wal").exists();
        let hint = if has_log { "" } else { ". Set --wal-dir if etcd's log is elsewhere" };
        refusal(format!(", which cannot be converted: {error}. If a restore has failed, repeat it with an empty directory{hint}"))
    })?;
    // A link leads to the disk that is meant for the data, and the converted data would not be there.
    if source.is_just_restored && !dir.join("member").is_symlink() {
        return Ok(source);
    }
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let old = dir.components().as_path().to_string_lossy();
    let new = shell_word(&format!("{old}-rs"));
    let mut command = format!("etcd-rs-utl migrate-from-etcd {} --data-dir={new}", shell_word(&old));
    if let Some(wal_dir) = wal_dir {
        command += &format!(" --wal-dir={}", shell_word(&wal_dir.to_string_lossy()));
    }
    let mut first = "convert it";
    if source.members.len() > 1 {
        // The directory may already be the copy from the leader, with the leader's name in it.
        let is_listed = source.members.values().any(|one| one.name == name);
        let name = if is_listed { name } else { "NAME" };
        let voters = MemberRecord::initial_cluster(source.members.values().filter(|one| !one.is_learner));
        command += &format!(" --name={} --initial-cluster={}", shell_word(name), shell_word(&voters));
        first = "stop all members. Only the last leader is sure to have all writes, so on the other hosts move this \
                 directory aside and put a copy of the leader's in its place. Then convert it";
    }
    Err(refusal(format!(
        ". If this member belongs to a takeover or its rollback, set ETCD_TAKEOVER_FROM. Otherwise {first} with \
         `{command}`, and start with --data-dir={new}. See docs/migration.md"
    )))
}

fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/.,:=_-".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| durable::sync_name(to));
    renamed.map_err(Error::io(format!("rename {} to {}", from.display(), to.display())))
}
