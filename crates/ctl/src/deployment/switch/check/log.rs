//! `--check --whole-log`: where the log of a stopped member ends, and what its data is.

use std::path::Path;
use std::time::Duration;

use datadir::{LogOptions, Provenance, StoppedEtcd, StoppedMember};
use mvcc::KvHash;
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Outcome};
use crate::utl::hashkv;
use crate::utl::stopped::MemberCopy;

const LOCK_TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogFacts {
    /// The term of the last entry.
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// A host with etcd-rs 0.1.5 does not report this.
    #[serde(default)]
    pub(crate) data: Option<DataFacts>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DataFacts {
    pub(crate) provenance: Provenance,
    /// The index and the revision of a state that has only committed entries.
    pub(crate) committed: (u64, i64),
    /// Those of the newest state. For etcd-rs, that state has the whole log.
    pub(crate) newest: (u64, i64),
    /// The hash of the newest state.
    pub(crate) hash: HistoryHash,
}

/// The names are those of `hashkv --write-out=json`. Two hashes are comparable if their compacted revisions are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HistoryHash {
    pub(crate) hash: u32,
    pub(crate) compact_revision: i64,
}

impl From<KvHash> for HistoryHash {
    fn from(KvHash { hash, compact_revision, .. }: KvHash) -> Self {
        Self { hash, compact_revision }
    }
}

pub(super) async fn read(directory: &Path, wal_dir: Option<&Path>) -> Outcome<LogFacts> {
    let Some(member) = StoppedMember::find(directory) else {
        let etcd = StoppedEtcd::read(directory, wal_dir).map_err(Failure::error)?;
        let hash = hashkv::hash(&etcd.database, 0, LOCK_TIMEOUT).await?;
        let ((term, index), committed) = (etcd.log_end, (etcd.applied, hash.hash_revision));
        let data = DataFacts { provenance: etcd.provenance, committed, newest: committed, hash: hash.into() };
        return Ok(LogFacts { term, index, data: Some(data) });
    };
    let mut options = LogOptions::default();
    options.wal_dir = wal_dir.map(Path::to_owned);
    let copy = MemberCopy::read(&member, &options, LOCK_TIMEOUT).await?;
    if copy.member.has_diverged() {
        return Err(Failure::error("the member has diverged"));
    }
    let ((term, index), hash) =
        (copy.member.log_end(), copy.member.reader().hash_kv(0).map_err(Failure::error)?);
    let data = DataFacts {
        provenance: copy.member.provenance().clone(),
        committed: copy.member.flushed(),
        newest: (index, hash.hash_revision),
        hash: hash.into(),
    };
    Ok(LogFacts { term, index, data: Some(data) })
}
