//! Completes the directory that etcd's own tool has restored in a rollback.
//!
//! A snapshot has two things that must not reach etcd as they are:
//!
//! - The v2 keys are v3 keys. etcd up to 3.5 needs them in the v2 store, which is in `member/snap/*.snap`. They stay
//!   if that would take their only protection away.
//! - A NOSPACE alarm of an old member says nothing about etcd's quota, and etcd would never disarm it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use api::etcdserverpb::{AlarmMember, AlarmType};
use api::mvccpb::KeyValue;
use boltdb::{Reader, Record, Writer};
use mvcc::Revision;
use prost::Message as _;
use snapshot::buckets::{ALARM, KEY};

use super::etcd_facts::has_auth;
use crate::MemberRecord;
use crate::error::{Error, Result};
use crate::etcd_members::replace_v2_store;
use crate::import::each;

/// The length of the key of a record that is no tombstone.
const REVISION_BYTES: usize = 17;

/// A data directory that `snapshot restore` has written, and that no etcd has used.
#[derive(Debug)]
pub struct RestoredEtcd {
    snap: PathBuf,
}

impl RestoredEtcd {
    /// Reads nothing yet.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { snap: data_dir.join("member/snap") }
    }

    /// The size that etcd compares with its quota.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn database_bytes(&self) -> Result<u64> {
        Ok(Reader::open(self.snap.join("db"))?.len_bytes())
    }

    /// Drops the quota alarms of `old_members`, and moves the v2 keys if etcd `has_v2_store`. Returns the number of records
    /// that have left the database, by a name for the log. All members must have the same numbers.
    ///
    /// # Errors
    /// A file is damaged, or writing failed.
    pub fn complete(
        &self,
        old_members: &[MemberRecord],
        has_v2_store: bool,
    ) -> Result<BTreeMap<String, u64>> {
        let database = Reader::open(self.snap.join("db"))?;
        let is_stale = |record: &Record<'_>| {
            AlarmMember::decode(record.key).is_ok_and(|alarm| {
                alarm.alarm() == AlarmType::Nospace
                    && old_members.iter().any(|member| member.id == alarm.member_id)
            })
        };
        let mut dropped = BTreeMap::new();
        each(&database, ALARM, |record| {
            if is_stale(record) {
                *dropped.entry("alarms".to_owned()).or_default() += 1;
            }
            Ok(())
        })?;
        let moved = if has_v2_store { self.fill_v2_store(&database)? } else { 0 };
        dropped.extend((moved > 0).then(|| ("v2 keys".to_owned(), moved)));
        if !dropped.is_empty() {
            self.rewrite(&database, |bucket, record| match bucket {
                ALARM => is_stale(record),
                KEY => moved > 0 && v2_change(record).is_some(),
                _ => false,
            })?;
        }
        Ok(dropped)
    }

    /// Returns the number of records that have moved.
    fn fill_v2_store(&self, database: &Reader<File>) -> Result<u64> {
        let mut export = v2::Export::default();
        let mut count = 0;
        let mut revision = snapshot::compactions(database)?.1;
        each(database, KEY, |record| {
            revision = revision.max(main_revision(record.key));
            if let Some(kv) = v2_change(record) {
                export.add(kv, record.key.len() > REVISION_BYTES);
                count += 1;
            }
            Ok(())
        })?;
        if export.opens_new_values() && has_auth(database)? {
            tracing::warn!(
                "the v2 keys stay v3 keys under __etcd_v2/, because only the users of the v3 API protect them, and etcd's v2 \
                 API ignores those users"
            );
            return Ok(0);
        }
        if count > 0 {
            replace_v2_store(&self.snap, |store| export.into_store(store, revision))?;
        }
        Ok(count)
    }

    fn rewrite(
        &self,
        database: &Reader<File>,
        is_dropped: impl Fn(&[u8], &Record<'_>) -> bool,
    ) -> Result<()> {
        let path = self.snap.join("db");
        let failed = || Error::io(format!("write {}", path.display()));
        // The reader keeps the old file open. After a crash, the whole directory is discarded.
        let permissions = database.source().metadata().map_err(failed())?.permissions();
        fs::remove_file(&path).map_err(failed())?;
        let file = File::create(&path).map_err(failed())?;
        file.set_permissions(permissions).map_err(failed())?;
        let mut writer = Writer::new(BufWriter::new(file))?.small_leaves();
        let mut buckets = database.root()?.cursor();
        while let Some(Record { key: bucket, .. }) = buckets.next_record()? {
            writer.bucket(bucket)?;
            // The revisions of the last dropped and the last kept record.
            let mut lost_revision = None;
            let mut kept_revision = 0;
            each(database, bucket, |record| {
                let revision = if bucket == KEY { main_revision(record.key) } else { 0 };
                if is_dropped(bucket, record) {
                    lost_revision = Some(revision);
                    return Ok(());
                }
                kept_revision = revision;
                Ok(writer.put(record.key, record.value)?)
            })?;
            // etcd takes its revision from the last record. Its own `--bump-revision` writes such an empty one, too.
            if let Some(revision) = lost_revision.filter(|revision| *revision > kept_revision) {
                writer.put(&Revision::new(revision, 0).etcd_key(), &[])?;
            }
        }
        let (mut file, shape) = writer.finish()?;
        file.rewind()
            .and_then(|()| shape.write_front(&mut file))
            .and_then(|()| file.flush())
            .map_err(failed())
    }
}

fn main_revision(key: &[u8]) -> i64 {
    key.first_chunk().map_or(0, |main| i64::from_be_bytes(*main))
}

/// The change in a record of the bucket `key`, if the v2 API has made it.
fn v2_change(record: &Record<'_>) -> Option<KeyValue> {
    KeyValue::decode(record.value).ok().filter(|kv| v2::Export::takes(&kv.key))
}
