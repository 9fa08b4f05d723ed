//! The limit for the history of a prefix, and the size of that history.
//!
//! Only the limit is stored. The size is a function of the replicated keyspace and the compacted revision, and does
//! not depend on the records that a member has yet to delete. So a member that counts it again, after a restart, a
//! snapshot or a restore, gets the same size as a member that has followed every change.

use mvcc::{HistorySize, WriteTxn};

/// The limit and the size of the history of one prefix.
#[derive(Debug, PartialEq, Eq)]
pub struct HistoryLimit {
    limit: u64,
    size: HistorySize,
}

impl HistoryLimit {
    /// A limit with an empty history.
    pub(crate) fn new(limit: u64) -> Self {
        Self { limit, size: HistorySize::default() }
    }

    /// Counts the history of a prefix. This reads an index entry for each of its changes.
    pub(crate) fn count(txn: &WriteTxn<'_>, prefix: &[u8], limit: u64) -> mvcc::Result<Self> {
        Ok(Self { limit, size: HistorySize::count(txn, prefix)? })
    }

    /// The size at which puts are refused.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// The size of the history.
    pub fn used(&self) -> u64 {
        self.size.bytes()
    }

    pub(crate) fn with_limit(self, limit: u64) -> Self {
        Self { limit, ..self }
    }

    /// Whether puts are refused. A put of a new key is refused, too, because its delete cannot be. The size of the
    /// put does not count, so a compaction always makes room for it.
    pub(crate) fn is_reached(&self) -> bool {
        self.used() >= self.limit
    }

    /// Adds what the latest revision has made history.
    pub(crate) fn grow(&mut self, revision: i64, bytes: u64) {
        self.size.grow(revision, bytes);
    }

    /// Removes what a compaction at this revision frees.
    pub(crate) fn compact(&mut self, revision: i64) {
        self.size.compact(revision);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
    use api::internal::{HistoryQuota, PrefixQuota};
    use backend::{Backend as _, MemBackend};
    use bytes::Bytes;
    use mvcc::{Export, Import};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::Message as _;

    use crate::prefix_quotas::{records, restore};
    use crate::testing::open;
    use crate::{Command, Entry, Fatal, StateMachine, Unobserved};

    fn key(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
        vec(prop::sample::select(b"a\0".to_vec()), lengths).prop_map(Bytes::from)
    }

    fn quota(prefix: Bytes, history_bytes: u64) -> Command {
        let quota = Some(PrefixQuota { prefix, ..PrefixQuota::default() });
        Command::history_quota_set(&HistoryQuota { quota, history_bytes })
    }

    fn command() -> impl Strategy<Value = Command> {
        prop_oneof![
            8 => (key(1..3), 0..40_usize).prop_map(|(key, size)| {
                let put = PutRequest { key, value: vec![0; size].into(), ..PutRequest::default() };
                Command::put(put.encode_to_vec().into())
            }),
            2 => (key(1..3), key(0..2)).prop_map(|(key, range_end)| {
                Command::delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }.encode_to_vec().into())
            }),
            3 => (1..40_i64).prop_map(|revision| Command::compaction(&CompactionRequest { revision, physical: false })),
            2 => (key(0..2), 0..4_u64).prop_map(|(prefix, hundreds)| quota(prefix, 100 * hundreds)),
        ]
    }

    fn apply(machine: &mut StateMachine, commands: &[Command]) {
        let first = machine.meta().last().map_or(0, |last| last.index + 1);
        let entries = (first..).zip(commands).map(|(index, command)| Entry::new(1, index, command.entry()));
        machine.apply(entries, Duration::default, &Unobserved).unwrap();
    }

    /// Copies the keys and the quotas as the restore of a snapshot does.
    fn restored(backend: &MemBackend) -> Arc<MemBackend> {
        let view = backend.read().unwrap();
        let copy = Arc::new(MemBackend::new());
        let mut export = Export::new(&*view).unwrap();
        let mut import = Import::new(&*copy, export.scheduled, export.finished);
        while let Some((key, value)) = export.next_record().unwrap() {
            import.add(key, value).unwrap();
        }
        import.finish(None).unwrap();
        let mut tx = copy.begin();
        let copied = records(&*view, |key, record| {
            restore(&mut tx, key, record);
            Ok(())
        });
        copied.unwrap();
        copy.commit(tx).unwrap();
        copy
    }

    proptest! {
        /// One member applies entry by entry and deletes nothing. The other applies batches, deletes compacted
        /// records in parts, restarts and is restored.
        #[test]
        fn members_with_different_pasts_count_the_same_history(
            batches in vec((vec(command(), 1..6), 0..4_usize, 0..4_u8), 0..20),
        ) {
            let mut backend = Arc::new(MemBackend::new());
            let mut steady = open(1, &Arc::default());
            let mut other = open(2, &backend);
            for (commands, deleted, event) in batches {
                commands.chunks(1).for_each(|command| apply(&mut steady, command));
                apply(&mut other, &commands);
                if let Some(compaction) = other.interrupted_compaction().filter(|_| deleted > 0) {
                    compaction.run_chunk(deleted).unwrap();
                }
                if event == 0 {
                    backend = restored(&backend);
                }
                if event <= 1 {
                    other = open(2, &backend);
                }
                let steady = steady.state();
                let other = other.state();
                prop_assert_eq!(steady.reader.revision(), other.reader.revision());
                let expected = steady.prefix_quotas.read();
                let found = other.prefix_quotas.read();
                for prefix in [&b""[..], b"a", b"\0"] {
                    prop_assert_eq!(found.history(prefix), expected.history(prefix));
                }
            }
        }
    }

    /// Older versions decode every record as a `PrefixQuota`. They must not run a restored state without its limit.
    #[test]
    fn only_a_record_with_a_limit_of_history_is_refused_by_older_versions() {
        let backend = Arc::default();
        let plain = Command::prefix_quota_set(&PrefixQuota { prefix: "b".into(), bytes: 1, keys: 0 });
        apply(&mut open(1, &backend), &[quota("a".into(), 1), plain]);
        let mut decoded = Vec::new();
        let visited = records(&*backend.read().unwrap(), |_, record| -> Result<(), Fatal> {
            decoded.push(PrefixQuota::decode(record).is_ok());
            Ok(())
        });
        visited.unwrap();
        assert_eq!(decoded, [false, true]);
        let features = crate::PrefixQuotas::open(&*backend).unwrap().features();
        assert_eq!(
            features,
            crate::PREFIX_QUOTAS | crate::HISTORY_QUOTAS,
            "a restore marks the state with them"
        );
    }
}
