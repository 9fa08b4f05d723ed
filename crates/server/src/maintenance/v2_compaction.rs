//! Bounds the history of the v2 API, if no flag configures compaction.
//!
//! Clients of the v2 API cannot compact, so their writes would fill the quota. The leader reads the history and
//! divides it into spans with a fixed number or size of v2 changes. When a span is complete, the leader compacts
//! all revisions before that span. Changes of other keys do not count, so a cluster without v2 writes keeps its
//! whole history.
//!
//! ```text
//! history   |── span ──|── span ──|── span ──|─ open
//!                                 ^ compacted to here
//! ```
//!
//! The spans follow from the history alone. So restarts and new leaders do not postpone a compaction.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::CompactionRequest;
use api::status;
use mvcc::{Changes, Reader};
use raftlog::Node;
use state::Command;

use crate::member::MemberState;

/// The number of v2 changes in a span. etcd keeps 1000, but watchers of the v3 API share this history.
const SPAN_CHANGES: u64 = 10_000;
/// The size of a span, if an eighth of the quota is not smaller.
const SPAN_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// About the size of a record's entry in the index, without the key.
const ENTRY_BYTES: usize = 64;
/// The history is read in parts of at most this many revisions and bytes.
const PART: (usize, usize) = (1000, 1024 * 1024);
/// The pause after a read of the history, so that one read covers many writes.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Divides the history into spans.
#[derive(Clone, Copy, Debug)]
struct HistorySpans {
    bytes_max: u64,
    /// The revision before the last complete span.
    expendable: i64,
    /// The revision before the open span.
    start: i64,
    /// The last revision that was read.
    last: i64,
    /// The number and the size of the v2 changes in the open span.
    changes: u64,
    bytes: u64,
}

impl HistorySpans {
    fn new(quota_bytes: Option<u64>) -> Self {
        let bytes_max = quota_bytes.map_or(SPAN_BYTES_MAX, |quota| (quota / 8).min(SPAN_BYTES_MAX));
        Self { bytes_max, expendable: 0, start: 0, last: 0, changes: 0, bytes: 0 }
    }

    fn add(&mut self, request: &Changes) {
        self.last = request.main;
        let own = request.changes.iter().filter(|change| change.key.starts_with(v2::PREFIX.as_bytes()));
        let bytes: usize = own.map(|change| change.key.len() + change.kv.len() + ENTRY_BYTES).sum();
        if bytes == 0 {
            return;
        }
        self.changes += 1;
        self.bytes += bytes as u64;
        if self.changes >= SPAN_CHANGES || self.bytes >= self.bytes_max {
            *self = Self { expendable: self.start, start: self.last, changes: 0, bytes: 0, ..*self };
        }
    }

    /// Reads the next part of the history. Returns whether there was one.
    fn read(&mut self, reader: &Reader) -> mvcc::Result<bool> {
        let compacted = reader.compact_revision();
        if compacted > self.start {
            // A client has compacted, or this member was not the leader.
            *self = Self { start: compacted, last: compacted, changes: 0, bytes: 0, ..*self };
        }
        let part = history(reader, self.last + 1, PART)?;
        part.iter().for_each(|request| self.add(request));
        Ok(!part.is_empty())
    }
}

/// Like [`Reader::changes`], but keeps only the v2 keys of a large request.
pub(crate) fn history(
    reader: &Reader,
    from: i64,
    (revisions, bytes): (usize, usize),
) -> mvcc::Result<Vec<Changes>> {
    if let Some(requests) = reader.small_changes(from, revisions, bytes, bytes)? {
        return Ok(requests);
    }
    let mut changes = Vec::new();
    let mut next = Some(mvcc::Revision::new(from, 0));
    while let Some(first) = next {
        let part;
        (part, next) = reader.part_of_request(first, bytes)?;
        changes
            .extend(part.changes.into_iter().filter(|change| change.key.starts_with(v2::PREFIX.as_bytes())));
    }
    Ok(vec![Changes { main: from, changes }])
}

/// Compacts until the member stops.
pub(crate) async fn run(member: Arc<MemberState>, node: Node, quota_bytes: Option<u64>) {
    let mut spans = HistorySpans::new(quota_bytes);
    let mut applied = node.applied();
    let (key, range_end) = v2::keys();
    loop {
        // The first v2 write creates a key that is never deleted. A new leader applies an entry, too.
        if node.leadership().borrow().is_leader
            && !member.standby.is_active()
            && member.reader.count(&key, &range_end) > 0
            && let Err(error) = compact_if_due(&member, &mut spans).await
        {
            tracing::warn!(error, retry_interval = ?RETRY_INTERVAL, "failed to compact the history of the v2 API");
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        if applied.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn compact_if_due(member: &Arc<MemberState>, spans: &mut HistorySpans) -> Result<(), String> {
    // Later revisions are left to the next call, because writes may never pause.
    let current = member.reader.revision();
    while spans.last < current {
        let reader = member.reader.clone();
        let mut advanced = *spans;
        let reading = member.host.blocking(move || (advanced.read(&reader), advanced));
        let Ok((read, advanced)) = reading.await else { return Ok(()) };
        *spans = advanced;
        match read {
            Ok(false) => break,
            Ok(true) | Err(mvcc::Error::Compacted) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let revision = spans.expendable;
    if revision <= member.reader.compact_revision().max(0) {
        return Ok(());
    }
    // If the entry is applied late or under another leader, it only keeps more history.
    let request = CompactionRequest { revision, physical: false };
    match member.proposals.propose(Command::compaction(&request).own("compaction")).await {
        Ok(_) => {
            tracing::info!(
                revision,
                "compacted the history of the v2 API; --auto-compaction-retention changes how much is kept"
            );
            Ok(())
        }
        Err(status::COMPACTED) => Ok(()),
        Err(refusal) => Err(refusal.text().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use mvcc::Change;

    use super::*;

    /// The revision to compact to after these numbers of writes, each with its key and the size of its value.
    fn expendable(quota_bytes: Option<u64>, writes: &[(usize, &'static str, usize)]) -> i64 {
        let mut spans = HistorySpans::new(quota_bytes);
        for (count, key, bytes) in writes {
            let change = Change { key: (*key).into(), kv: vec![0; *bytes].into(), ..Change::default() };
            for _ in 0..*count {
                spans.add(&Changes { main: spans.last + 1, changes: vec![change.clone()] });
            }
        }
        spans.expendable
    }

    #[test]
    fn a_large_request_is_read_without_the_keys_of_v3() {
        let mut store = mvcc::Store::open(Arc::new(backend::MemBackend::new())).unwrap();
        let mut txn = store.write();
        for key in (0..50).flat_map(|n| [format!("{}{n}", v2::PREFIX), format!("v3/{n}")]) {
            txn.put(key.into(), "".into(), api::LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        let read = history(&store.reader(), 2, (10, 100)).unwrap();
        assert_eq!((read.len(), read[0].main, read[0].changes.len()), (1, 2, 50));
    }

    #[test]
    fn the_last_complete_span_of_v2_changes_is_kept() {
        const V2: &str = "__etcd_v2/a";
        assert_eq!(expendable(None, &[(19_999, V2, 10)]), 0);
        assert_eq!(expendable(None, &[(20_000, V2, 10)]), 10_000);
        assert_eq!(expendable(None, &[(39_999, V2, 10)]), 20_000);
        assert_eq!(expendable(None, &[(5, V2, 10), (50_000, "other", 1 << 20)]), 0);
        assert_eq!(expendable(None, &[(7, "other", 10), (20_000, V2, 10)]), 10_007);
        assert_eq!(expendable(None, &[(600, V2, 1 << 20)]), 256);
        assert_eq!(expendable(Some(80 << 20), &[(35, V2, 1 << 20)]), 20);
    }
}
