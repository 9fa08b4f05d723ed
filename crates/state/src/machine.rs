//! The state machine: the only writer of the replicated state.
//!
//! A batch of entries becomes one atomic commit of the backend: the changes of keys, leases, alarms and members,
//! and the applied position.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use api::internal::Batch;
use api::{ClusterId, MemberId};
use auth::{AuthStore, Tokens};
use backend::{Backend, MemBackend};
use lease::Lessor;
use mvcc::{Commit, Compaction, Store};
use prost::Message as _;

use crate::apply::{self, Context};
use crate::cause::{Cause, Causes};
use crate::{
    Alarms, AppliedMeta, ApplyResult, Entry, Error, Event, Fatal, Life, Members, Observer, Output,
    PrefixQuotas, Quota, ReplicatedState, RequestCounts, Standby, Unobserved, Users, request_counts,
};

/// The settings of a state machine.
#[non_exhaustive]
pub struct Options {
    /// The id of this member.
    pub member_id: MemberId,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The settings of leases.
    pub lease: lease::Options,
    /// Receives the tokens that entries assign.
    pub tokens: Tokens,
    /// The limit of the [`Quota`], in bytes.
    pub quota_bytes: Option<u64>,
    /// The budget of the [value cache](Store::open_with_cache).
    pub value_cache_bytes: usize,
    /// A state is not loaded if its [keys](ReplicatedState::key_memory_bytes) and the previous state's keys need more
    /// memory than this.
    pub key_bytes_max: usize,
    /// A batch ends when it takes about this much memory. Larger deletes are [written in parts](Outcome::bulk_deleted).
    pub batch_bytes_max: usize,
}

impl Options {
    /// The settings of a replay: etcd's defaults for leases, no tokens, no quota, no cache and no limits of memory.
    #[must_use]
    pub fn new(member_id: MemberId, cluster_id: ClusterId) -> Self {
        let tokens = Tokens::parse("", Duration::ZERO).expect("an empty specification disables tokens");
        Self {
            member_id,
            cluster_id,
            lease: lease::Options::default(),
            tokens,
            quota_bytes: None,
            value_cache_bytes: 0,
            key_bytes_max: usize::MAX,
            batch_bytes_max: usize::MAX,
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("member_id", &self.member_id).finish_non_exhaustive()
    }
}

/// The result of a committed batch, which the caller publishes.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Outcome {
    /// The number of applied entries.
    pub entries: usize,
    /// The number of those entries that the caller [proposed](Observer::is_proposer).
    pub own_entries: usize,
    /// The changes of keys, for watchers.
    pub commit: Commit,
    /// The number of deletes that `commit` lacks because of [`Options::batch_bytes_max`]. If there are any, watchers must
    /// read this batch from the history.
    pub bulk_deleted: u64,
    /// The requests behind the revisions, if the observer [wants](Observer::wants_causes) them.
    pub causes: Vec<Cause>,
    /// The deletes that `commit` lacks, under the same condition.
    pub bulk_deletes: Vec<mvcc::BulkDelete>,
    /// The results of the caller's requests, by request id.
    pub responses: Vec<(u64, ApplyResult)>,
    /// The compactions whose records the caller must delete.
    pub compactions: Vec<Compaction>,
    /// The number of applied requests of each kind.
    pub requests: RequestCounts,
    /// The indexes in the batch at which members are compared, each with its rolling hash.
    pub hashes: Vec<(u64, u64)>,
}

/// Applies committed entries to the state.
#[derive(Debug)]
pub struct StateMachine {
    store: Store,
    meta: AppliedMeta,
    state: Arc<ReplicatedState>,
    key_bytes_max: usize,
    batch_bytes_max: usize,
}

impl StateMachine {
    /// Opens the state in `backend`. The caller should then run the
    /// [interrupted compaction](Self::interrupted_compaction).
    ///
    /// # Errors
    /// Fails if the state cannot be read, is invalid, or is from a newer version.
    pub fn open(backend: Arc<dyn Backend>, options: Options) -> Result<Self, Fatal> {
        let mut machine = Self::empty(options)?;
        machine.load(backend, &Unobserved)?;
        Ok(machine)
    }

    fn empty(options: Options) -> Result<Self, Fatal> {
        let Options {
            member_id,
            cluster_id,
            lease,
            tokens,
            quota_bytes,
            value_cache_bytes,
            key_bytes_max,
            batch_bytes_max,
        } = options;
        let empty: Arc<dyn Backend> = Arc::new(MemBackend::new());
        let store = Store::open_with_cache(Arc::clone(&empty), value_cache_bytes)?;
        let state = ReplicatedState {
            member_id,
            cluster_id,
            reader: store.reader(),
            lessor: Lessor::open(&*empty, lease)?,
            alarms: Alarms::default(),
            members: Members::new(member_id),
            life: Life::new(member_id),
            users: Users { store: AuthStore::open(&*empty)?, tokens },
            quota: Quota::new(quota_bytes, store.reader()),
            prefix_quotas: PrefixQuotas::default(),
            standby: Standby::default(),
        };
        Ok(Self {
            store,
            meta: AppliedMeta::default(),
            state: Arc::new(state),
            key_bytes_max,
            batch_bytes_max,
        })
    }

    /// Changes [`Options::key_bytes_max`] and [`Options::batch_bytes_max`].
    pub fn limit_memory(&mut self, key_bytes_max: usize, batch_bytes_max: usize) {
        self.key_bytes_max = key_bytes_max;
        self.batch_bytes_max = batch_bytes_max;
    }

    /// Replaces all tables with those in `backend`, at startup and after a snapshot. Later batches are written to
    /// that backend. The caller should then run the [interrupted compaction](Self::interrupted_compaction).
    ///
    /// # Errors
    /// As [`open`](Self::open). Some tables may be replaced already.
    pub fn load(&mut self, backend: Arc<dyn Backend>, observer: &dyn Observer) -> Result<(), Fatal> {
        let state = &self.state;
        let tables = &*backend;
        self.meta = AppliedMeta::open(tables)?;
        let room = self.key_bytes_max.saturating_sub(state.key_memory_bytes());
        let next = Store::open_within(Arc::clone(&backend), state.reader.cache_stats().bytes_max, room)?;
        // Load the rules first, then publish the keys they protect. Otherwise users could read data written
        // after they lost the right to read it.
        state.users.reload(tables)?;
        // Likewise, the role must show where a revision came from before that revision is visible.
        state.standby.reload(tables, observer)?;
        self.store.replace(next);
        let mut bytes = state.key_memory_bytes();
        let fits = |(_, key): &(_, Vec<u8>)| {
            bytes += Lessor::key_memory_bytes(key);
            bytes <= self.key_bytes_max
        };
        state.lessor.reset(tables, self.store.leased().filter(fits))?;
        if bytes > self.key_bytes_max {
            return Err(mvcc::Error::OutOfMemory { bytes }.into());
        }
        state.alarms.reload(tables)?;
        state.prefix_quotas.reload(tables, &self.store.write())?;
        state.life.reload(tables)?;
        state.members.reload(tables, observer)
    }

    /// Applies consecutive entries and commits them as one batch. `now` reads a monotonic clock, from
    /// which new leases and tokens live. The commit is durable only after the backend is flushed.
    ///
    /// The batch ends before an entry that changes users or roles, unless that entry is the first. New rules take
    /// effect at once, so a user who gets the right to read could otherwise see the state before the preceding
    /// writes. It also ends at [`Options::batch_bytes_max`]. The caller publishes the outcome, and then passes
    /// the entries after [`Outcome::entries`] again.
    ///
    /// # Errors
    /// Fails if the backend does, or if an entry is damaged or from a newer version. The batch is not committed.
    pub fn apply(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        now: impl Fn() -> Duration,
        observer: &dyn Observer,
    ) -> Result<Outcome, Fatal> {
        self.apply_with_clocks(entries, &now, &now, observer)
    }

    /// Like [`apply`](Self::apply), with one clock for leases and another for tokens.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    pub fn apply_with_clocks(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        lease_now: &dyn Fn() -> Duration,
        token_now: &dyn Fn() -> Duration,
        observer: &dyn Observer,
    ) -> Result<Outcome, Fatal> {
        let mut causes = observer.wants_causes().then(Causes::default);
        let mut outcome = Outcome::default();
        let mut txn = self.store.write();
        txn.limit_memory(self.batch_bytes_max);
        for entry in entries {
            // The other half is for the next entry, so that only large deletes are written in parts.
            if outcome.entries > 0 && txn.memory_bytes() > self.batch_bytes_max / 2 {
                break;
            }
            let position = entry.position;
            let batch = Batch::decode(entry.data.clone()).map_err(|error| {
                Fatal::Undecodable(format!("entry {position} cannot be decoded: {error}"))
            })?;
            if outcome.entries > 0 && apply::changes_rules(&batch) {
                break;
            }
            let is_own = observer.is_proposer(batch.proposer);
            if let Some(causes) = &mut causes {
                causes.begin_entry(&entry.data);
            }
            for request in batch.requests {
                let id = request.id;
                let op = request.command.as_ref().and_then(request_counts::op);
                let awaited = || is_own && observer.is_awaited(id);
                let before = (txn.revision(), txn.compact_revision());
                if let Some(causes) = &mut causes {
                    causes.begin_request(request.command.as_ref(), txn.revision());
                }
                let cx =
                    Context { state: &self.state, observer, lease_now, token_now, causes: causes.as_ref() };
                let result = match apply::request(cx, &mut txn, position, request, &awaited) {
                    Ok(output) => Ok(output),
                    Err(Error::Refused(status)) => Err(status),
                    Err(Error::Fatal(fatal)) => return Err(fatal),
                };
                txn.end_request();
                if let Some(causes) = &mut causes {
                    causes.end_request(txn.revision());
                }
                self.state.prefix_quotas.count_history(&txn, before);
                if let Some(op) = op {
                    outcome.requests.add(op, &result);
                }
                // Compactions start only after the commit, because they delete data.
                if let Ok(Output::Compaction { running, .. }) = &result {
                    outcome.compactions.push(running.clone());
                }
                if is_own {
                    outcome.responses.push((id, result));
                }
            }
            self.meta.advance(&entry, txn.fingerprint());
            outcome.entries += 1;
            outcome.own_entries += usize::from(is_own);
        }
        self.meta.features =
            self.state.prefix_quotas.features() | self.state.standby.features() | self.state.life.features();
        self.meta.record(txn.tx());
        observer.notify(Event::CommitStarted);
        outcome.bulk_deleted = txn.bulk_deleted();
        if let Some(causes) = causes {
            outcome.causes = causes.finish();
            outcome.bulk_deletes = txn.bulk_deletes().to_vec();
        }
        outcome.commit = txn.commit()?;
        outcome.hashes = self.meta.take_passed();
        Ok(outcome)
    }

    /// The tables, for readers.
    #[must_use]
    pub fn state(&self) -> &Arc<ReplicatedState> {
        &self.state
    }

    /// The position of the last applied entry, and the rolling hash.
    #[must_use]
    pub fn meta(&self) -> &AppliedMeta {
        &self.meta
    }

    /// The compaction that had not finished when the loaded state was written.
    #[must_use]
    pub fn interrupted_compaction(&self) -> Option<Compaction> {
        self.store.interrupted_compaction()
    }

    /// Returns the keyspace, for a tool that writes keys without a log.
    #[must_use]
    pub fn into_store(self) -> Store {
        self.store
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use api::LeaseId;
    use api::etcdserverpb::{
        DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
    };
    use backend::Table;

    use super::*;
    use crate::Command;
    use crate::testing::open;

    /// Regression: keys from a snapshot were visible while the previous rules were still active, so users could read keys
    /// after losing the right to.
    #[test]
    fn snapshot_data_is_not_visible_before_its_auth_rules_are_loaded() {
        let ahead: Arc<dyn Backend> = Arc::new(MemBackend::new());
        let mut store = Store::open(Arc::clone(&ahead)).unwrap();
        let mut txn = store.write();
        txn.put("secret".into(), "".into(), LeaseId::NONE).unwrap();
        txn.tx().put(Table::AuthUsers, b"alice", b"no user");
        txn.commit().unwrap();

        let mut machine = open(1, &Arc::default());
        let refused = machine.load(ahead, &Unobserved);
        assert!(refused.is_err_and(|error| error.to_string().contains("alice")));
        assert_eq!(machine.state.reader.keys(), 0);
    }

    /// Regression: a lease lived from the start of its batch, so slow entries before it used up its TTL.
    #[test]
    fn each_lease_of_a_batch_lives_from_its_own_grant() {
        let mut machine = open(1, &Arc::default());
        machine.state.lessor.promote(Duration::ZERO, Duration::ZERO);
        let seconds = Cell::new(0);
        let slow_clock = || Duration::from_secs(seconds.replace(seconds.get() + 30));
        let grant =
            |id: u64| Command::lease_grant(&LeaseGrantRequest { id: id.cast_signed(), ttl: 100 }).entry();
        machine.apply([1, 2].map(|id| Entry::new(1, id, grant(id))), slow_clock, &Unobserved).unwrap();
        let left =
            |id| machine.state.lessor.time_to_live(LeaseId::new(id), Duration::from_secs(50), false).unwrap();
        assert_eq!([left(1).remaining_ttl, left(2).remaining_ttl], [50, 80]);
    }

    /// Regression: during a rolling upgrade, an old member skipped a command it did not know, and its state diverged.
    #[test]
    fn a_command_of_a_newer_version_stops_the_member() {
        // An unknown field with the number 1000: in a request, and in a change of users.
        let unknown = [0xc2_u8, 0x3e, 0];
        let change = [[0xe2, 0x03, 3].as_slice(), &unknown].concat();
        for command in [unknown.as_slice(), &change] {
            let length = u8::try_from(command.len()).unwrap();
            let data = [[0x0a, length].as_slice(), command].concat().into();
            let backend = Arc::new(MemBackend::new());
            let refused = open(1, &backend)
                .apply([Entry::new(1, 0, data)], Duration::default, &Unobserved)
                .unwrap_err();
            assert!(refused.to_string().contains("upgrade this one"), "{refused}");
            let stored = AppliedMeta::open(&*backend).unwrap().last();
            assert_eq!(stored, None, "the entry is applied after the upgrade");
        }
    }

    /// Regression: a transaction of half a megabyte can contain a hundred thousand ranges of one large key. Every member
    /// read them all and ran out of memory, and did so again at each restart.
    #[test]
    fn results_are_only_read_on_the_member_where_a_client_waits() {
        let backend = Arc::new(MemBackend::new());
        let mut machine = open(1, &backend);
        let mut txn = machine.store.write();
        for key in ["a", "b", "c", "d"] {
            txn.put(key.into(), "old".into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        // Delete the records but not the index, so that reading one of these keys fails.
        let mut tx = backend.begin();
        tx.delete_range(Table::Rev, &[], &[u8::MAX]);
        backend.commit(tx).unwrap();

        let put = |key: &'static str| PutRequest { key: key.into(), prev_kv: true, ..Default::default() };
        let delete =
            |key: &'static str| DeleteRangeRequest { key: key.into(), prev_kv: true, ..Default::default() };
        let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
        let ops = [
            request_op::Request::RequestRange(all),
            request_op::Request::RequestPut(put("a")),
            request_op::Request::RequestDeleteRange(delete("b")),
        ];
        let success = ops.map(|request| RequestOp { request: Some(request) }).to_vec();
        let txn = TxnRequest { success, ..Default::default() };
        let commands = [
            Command::txn(txn.encode_to_vec().into()),
            Command::put(put("c").encode_to_vec().into()),
            Command::delete_range(delete("d").encode_to_vec().into()),
        ];
        for (index, command) in (0..).zip(commands) {
            machine.apply([Entry::new(1, index, command.entry())], Duration::default, &Unobserved).unwrap();
        }
        let reader = &machine.state.reader;
        assert_eq!((reader.revision(), reader.keys()), (5, 2));
    }
}
