//! Compares two snapshots record by record.

use std::path::Path;

use boltdb::Reader;
use prost::Message;

/// The buckets that depend only on the history. The others differ for good reasons:
///
/// - `members`, `members_removed`: a restored member forms a new cluster with its own URLs.
/// - `cluster`: etcd-rs omits the cluster version, because a new cluster determines its own.
/// - `meta`: the position in the member's own log, and the storage version, which old versions of etcd do not
///   write.
const BUCKETS: [&str; 6] = ["alarm", "auth", "authRoles", "authUsers", "key", "lease"];

/// A lease without its remaining time to live: etcd-rs stores that every five minutes, etcd only if
/// configured.
#[derive(Clone, PartialEq, Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
}

fn records(snapshot: &Path) -> Vec<String> {
    let database = Reader::open(snapshot).unwrap();
    let mut records = Vec::new();
    for name in BUCKETS {
        let bucket = database.bucket(name.as_bytes()).unwrap().expect("every etcd has it");
        let mut cursor = bucket.cursor();
        while let Some(record) = cursor.next_record().unwrap() {
            let value = match name {
                "lease" => format!("{:?}", Lease::decode(record.value).unwrap()),
                _ => record.value.escape_ascii().to_string(),
            };
            records.push(format!("{name} {}: {value}", record.key.escape_ascii()));
        }
    }
    records
}

/// Checks that two snapshots have the same records.
pub(crate) fn same_records(theirs: &Path, ours: &Path, what: &str) {
    let theirs = records(theirs);
    let ours = records(ours);
    // Report only the first difference.
    let differs = theirs.iter().zip(&ours).find(|(theirs, ours)| theirs != ours);
    assert_eq!(differs, None, "{what}");
    assert_eq!(theirs.len(), ours.len(), "{what}");
}
