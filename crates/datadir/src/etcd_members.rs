//! Reads the membership of a stopped etcd.
//!
//! ```text
//! member/snap/<term>-<index>.snap     as of that entry: raft's voters, and the members in a v2 store
//! member/wal/                         later entries, which may change the membership
//! ```
//!
//! The database contains a list of members, too, but up to etcd 3.5 it does not reliably tell who votes.
//! `snapshot restore` of etcd 3.4 leaves the members of the old cluster there, and some versions have lost
//! promotions (etcd #19557) or kept removed members. So that list is used only if there is no snapshot file and
//! the database is from 3.6 or later. etcd 3.8 writes no such files.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde_json::{Map, Value};
use wal::ConfState;

use crate::MemberRecord;
use crate::error::{Error, Result};
use crate::etcd_entry::MemberChange;

/// The membership as of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The index of the entry; 0 before the first one.
    pub(crate) index: u64,
    /// The IDs of the voters.
    pub(crate) voters: BTreeSet<u64>,
    /// The whole v2 store as of the entry, in JSON; empty without a snapshot.
    store: Bytes,
    records: BTreeMap<u64, MemberRecord>,
}

/// `snappb.Snapshot`, the contents of the file.
#[derive(Clone, PartialEq, Message)]
struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

/// `raftpb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    store: Bytes,
    #[prost(message, optional, tag = "2")]
    metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// The v2 store, of which only `/0/members/<id>/` is used.
#[derive(Deserialize)]
struct Store {
    #[serde(rename = "Root")]
    root: Directory<Root>,
}

#[derive(Deserialize)]
struct Directory<T> {
    #[serde(rename = "Children")]
    children: T,
}

#[derive(Deserialize)]
struct Root {
    #[serde(rename = "0")]
    cluster: Directory<V2Cluster>,
}

#[derive(Deserialize)]
struct V2Cluster {
    members: Directory<BTreeMap<String, Directory<MemberAttributes>>>,
}

#[derive(Deserialize)]
struct MemberAttributes {
    #[serde(rename = "raftAttributes")]
    raft: Leaf,
    /// The attributes that the member has published itself.
    #[serde(rename = "attributes")]
    own: Option<Leaf>,
}

#[derive(Deserialize)]
struct Leaf {
    #[serde(rename = "Value")]
    value: String,
}

impl MemberAttributes {
    /// Merges both attributes, which together have all fields of a record except for the ID.
    fn record(&self, id: u64) -> Option<MemberRecord> {
        let mut fields = Map::new();
        for leaf in std::iter::once(&self.raft).chain(&self.own) {
            fields.extend(serde_json::from_str::<Map<String, Value>>(&leaf.value).ok()?);
        }
        fields.insert("id".to_owned(), id.into());
        serde_json::from_value(fields.into()).ok()
    }
}

impl Members {
    /// Reads the newest valid snapshot in `dir` that is not newer than entry `committed`. The result is empty
    /// if there is none.
    ///
    /// # Errors
    /// The directory or a file cannot be read.
    pub(crate) fn of_snapshot(dir: &Path, committed: u64) -> Result<Self> {
        for path in snapshot_paths(dir)?.iter().rev() {
            let file = fs::read(path).map_err(Error::io(format!("read {}", path.display())))?;
            // After a crash, the newest snapshot may be incomplete. Like etcd, this then uses the previous
            // one.
            if let Some(members) = Self::decode(file.into()).filter(|members| members.index <= committed) {
                return Ok(members);
            }
        }
        Ok(Self::default())
    }

    /// The membership that a database lists as of entry `index`.
    pub(crate) fn of_records(index: u64, records: Vec<MemberRecord>) -> Self {
        let voters = records.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let records = records.into_iter().map(|member| (member.id, member)).collect();
        Self { index, voters, store: Bytes::new(), records }
    }

    fn decode(file: Bytes) -> Option<Self> {
        let SnapshotFile { crc, data } = SnapshotFile::decode(file).ok()?;
        if crc32c::crc32c(&data) != crc {
            return None;
        }
        let Snapshot { store, metadata } = Snapshot::decode(data).ok()?;
        let SnapshotMetadata { conf_state, index } = metadata?;
        let parsed: Store = serde_json::from_slice(&store).ok()?;
        let mut records = BTreeMap::new();
        for (id, member) in parsed.root.children.cluster.children.members.children {
            let id = u64::from_str_radix(&id, 16).ok()?;
            records.insert(id, member.children.record(id)?);
        }
        Some(Self { index, voters: conf_state?.voters.into_iter().collect(), store, records })
    }

    /// Returns the v2 store as of the entry.
    ///
    /// # Errors
    /// The snapshot is invalid.
    pub(crate) fn v2_store(&self) -> Result<v2::Replay> {
        if self.store.is_empty() {
            return Ok(v2::Replay::default());
        }
        v2::Replay::from_snapshot(&self.store).map_err(|error| {
            Error::DataDir(format!(
                "the v2 store in the snapshot at entry {} is invalid: {error}",
                self.index
            ))
        })
    }

    /// Returns the records of all members by their IDs.
    pub(crate) fn into_records(self) -> BTreeMap<u64, MemberRecord> {
        self.records
    }

    /// Applies a change from the log. Like etcd, this checks the change first, because the log also contains
    /// changes that were refused. Returns the number of changes in etcd's v2 store.
    pub(crate) fn change(&mut self, change: MemberChange) -> i64 {
        match change {
            MemberChange::Add(member) => {
                if self.records.contains_key(&member.id) || self.is_taken(&member.peer_urls, member.id) {
                    return 0;
                }
                if !member.is_learner {
                    self.voters.insert(member.id);
                }
                self.records.insert(member.id, member);
                1
            }
            MemberChange::Remove(id) => {
                self.voters.remove(&id);
                // The member is deleted, and added to the removed ones.
                if self.records.remove(&id).is_some() { 2 } else { 0 }
            }
            MemberChange::Promote(id) => {
                let Some(member) = self.records.get_mut(&id) else { return 0 };
                member.is_learner = false;
                self.voters.insert(id);
                1
            }
            MemberChange::Update { id, peer_urls } => {
                if self.is_taken(&peer_urls, id) {
                    return 0;
                }
                let Some(member) = self.records.get_mut(&id) else { return 0 };
                member.peer_urls = peer_urls;
                1
            }
            MemberChange::Publish { id, name, client_urls } => {
                let Some(member) = self.records.get_mut(&id) else { return 0 };
                member.name = name;
                member.client_urls = client_urls;
                1
            }
        }
    }

    /// Whether another member has one of these URLs.
    fn is_taken(&self, urls: &[String], id: u64) -> bool {
        let mut others = self.records.values().filter(|member| member.id != id);
        others.any(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
    }
}

/// `raftpb.Snapshot`, with all of its metadata.
#[derive(Clone, PartialEq, Message)]
struct WholeSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    store: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    metadata: Bytes,
}

/// Changes the JSON of the v2 store in the only snapshot file of a restored directory `dir`. The file is not synced.
///
/// # Errors
/// There is no valid file, or writing failed.
pub(crate) fn replace_v2_store(
    dir: &Path,
    change: impl FnOnce(&[u8]) -> serde_json::Result<Vec<u8>>,
) -> Result<()> {
    let paths = snapshot_paths(dir)?;
    let [path] = &paths[..] else {
        return Err(Error::DataDir(format!(
            "{} has {} snapshot files instead of one",
            dir.display(),
            paths.len()
        )));
    };
    let invalid =
        |error: &dyn std::fmt::Display| Error::DataDir(format!("{} is invalid: {error}", path.display()));
    let file = fs::read(path).map_err(Error::io(format!("read {}", path.display())))?;
    let file = SnapshotFile::decode(&file[..]).map_err(|error| invalid(&error))?;
    let mut snapshot = WholeSnapshot::decode(file.data).map_err(|error| invalid(&error))?;
    snapshot.store = change(&snapshot.store).map_err(|error| invalid(&error))?.into();
    let data = snapshot.encode_to_vec();
    let file = SnapshotFile { crc: crc32c::crc32c(&data), data: data.into() };
    fs::write(path, file.encode_to_vec()).map_err(Error::io(format!("write {}", path.display())))
}

/// The snapshot files in `dir`, from the oldest to the newest.
fn snapshot_paths(dir: &Path) -> Result<Vec<PathBuf>> {
    let list = || format!("list {}", dir.display());
    let mut paths = Vec::new();
    for file in fs::read_dir(dir).map_err(Error::io(list()))? {
        let path = file.map_err(Error::io(list()))?.path();
        if path.extension().is_some_and(|extension| extension == "snap") {
            paths.push(path);
        }
    }
    // Term and index have a fixed length, so the names are in order.
    paths.sort_unstable();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::fuzzing::snapshot;
    use super::*;

    fn member(id: u64) -> MemberRecord {
        MemberRecord { id, peer_urls: vec![format!("http://{id}:2380")], ..MemberRecord::default() }
    }

    fn started(id: u64) -> MemberRecord {
        let client_urls = vec![format!("http://{id}:2379")];
        MemberRecord { name: format!("member {id}"), client_urls, ..member(id) }
    }

    #[test]
    fn the_newest_valid_and_committed_snapshot_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let found = |committed| Members::of_snapshot(dir.path(), committed).unwrap();
        assert_eq!(found(100), Members::default());

        let write = |name: &str, file: &[u8]| fs::write(dir.path().join(name), file).unwrap();
        let learner = MemberRecord { is_learner: true, ..member(0xab) };
        write("0000000000000002-0000000000000005.snap", &snapshot(5, &[1], &[started(1)]));
        write("0000000000000003-0000000000000010.snap", &snapshot(16, &[1], &[started(1), learner.clone()]));
        let newest = snapshot(32, &[1, 0xab], &[started(1), started(0xab)]);
        write("0000000000000003-0000000000000020.snap", &newest);
        write("0000000000000020.snap.db", b"another file");
        for (committed, index, voters) in [(40, 32, 2), (32, 32, 2), (31, 16, 1), (15, 5, 1), (4, 0, 0)] {
            let members = found(committed);
            assert_eq!((members.index, members.voters.len()), (index, voters), "at {committed}");
        }
        assert_eq!(found(31).into_records().remove(&0xab), Some(learner));
        assert_eq!(found(40).into_records().remove(&0xab), Some(started(0xab)));

        for damaged in [&newest[..newest.len() - 1], &[], b"no snapshot"] {
            write("0000000000000003-0000000000000020.snap", damaged);
            assert_eq!(found(40).index, 16);
        }
    }

    #[test]
    fn refused_changes_have_no_effect() {
        let mut members = Members::default();
        let mut voters = |change| {
            members.change(change);
            members.voters.iter().copied().collect::<Vec<_>>()
        };
        assert_eq!(voters(MemberChange::Add(member(1))), [1]);
        let same_url = MemberRecord { id: 2, ..member(1) };
        assert_eq!(voters(MemberChange::Add(same_url)), [1]);
        assert_eq!(voters(MemberChange::Promote(2)), [1], "the member does not exist");
        assert_eq!(voters(MemberChange::Add(MemberRecord { is_learner: true, ..member(3) })), [1]);
        assert_eq!(voters(MemberChange::Promote(3)), [1, 3]);
        // A URL can be used again after its member has changed it.
        let moved = |id, to| MemberChange::Update { id, peer_urls: member(to).peer_urls };
        assert_eq!(voters(moved(1, 3)), [1, 3]);
        assert_eq!(voters(MemberChange::Add(MemberRecord { id: 4, ..member(1) })), [1, 3], "still taken");
        assert_eq!(voters(moved(1, 5)), [1, 3]);
        assert_eq!(voters(MemberChange::Add(MemberRecord { id: 4, ..member(1) })), [1, 3, 4]);
        assert_eq!(voters(MemberChange::Remove(3)), [1, 4]);
    }
}
