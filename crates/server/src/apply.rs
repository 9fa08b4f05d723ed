//! The Applier: the only writer of the replicated state.
//!
//! All queued committed entries are applied in one atomic backend batch: changes of keys, leases, alarms and
//! members, and the applied position. Then the Applier publishes the new revision to readers, passes the
//! changes to the watch hub, and answers the waiting requests of this member. Applying uses no clock and no
//! random numbers for the state, so all members reach the same state. An unexpected error stops the member.

mod auth;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod kv;
mod lease;
mod prefix_quotas;
mod reads;
#[cfg(test)]
mod rights;
#[cfg(test)]
pub(crate) mod testing;
mod txn;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::auth::{Access, Identity};
use api::internal::Request;
use api::internal::request::Command;
use api::status;
use bytes::Bytes;
use mvcc::{ChangeKind, Commit, Compaction, Store, WriteTxn};
use prost::Message as _;
use raftlog::{Application, ApplicationError, Applied, Entry, Flushing};

pub(crate) use txn::{compared, evaluate};

use self::reads::Awaited;
use crate::propose::{Answer, Output};
use crate::state::permit::Permit;
use crate::state::prefix_quotas::set as set_prefix_quota;
use crate::state::{AppliedMeta, MemberState, alarms, apply_times, attached, members};

/// Decodes a client's request. The proposing member has already validated it.
fn decode<M: prost::Message + Default>(request: Bytes) -> mvcc::Result<M> {
    M::decode(request).map_err(|error| mvcc::Error::undecodable(&error))
}

/// Returns from the function with etcd's error if a permission check fails.
macro_rules! allowed {
    ($asked:expr) => {
        if let Err(refusal) = $asked {
            return Ok(auth::refused(refusal)?);
        }
    };
}

/// What to publish once a batch is committed.
#[derive(Default)]
struct Outcome {
    /// When applying the first entry began.
    began: Duration,
    /// The number of applied requests of each kind.
    requests: apply_times::Requests,
    /// The results of this member's requests, by request id.
    answers: Vec<(u64, Answer)>,
    /// The number of entries that this member proposed.
    entries_of_ours: usize,
    /// The compactions to run in the background.
    compactions: Vec<Compaction>,
}

impl Outcome {
    fn begin(began: Duration) -> Self {
        Self { began, ..Self::default() }
    }
}

/// Applies committed entries to the state.
pub(crate) struct Applier {
    store: Store,
    meta: AppliedMeta,
    shared: Arc<MemberState>,
    /// Batches that take longer than this are logged.
    slow: Duration,
}

/// Unknown command from a newer version. Skipping it would diverge, so the member stops.
fn unknown_command(entry: &Entry) -> ApplicationError {
    let at = entry.log_id();
    format!(
        "log entry {at} has a command that etcd-rs {} does not know: other members run a newer version; upgrade this one",
        env!("CARGO_PKG_VERSION")
    )
    .into()
}

impl Applier {
    pub(crate) fn new(store: Store, meta: AppliedMeta, shared: Arc<MemberState>) -> Self {
        Self { store, meta, shared, slow: Duration::MAX }
    }

    /// Logs batches that take longer than `slow` to apply.
    pub(crate) fn warn_above(self, slow: Duration) -> Self {
        Self { slow, ..self }
    }

    /// Logs a slow batch with etcd's message.
    fn warn(&self, took: Duration, entries: usize) {
        if took > self.slow {
            self.shared.counters.slow_applies.add(1);
            tracing::warn!(?took, expected_duration = ?self.slow, entries, "apply request took too long");
        }
    }

    /// Publishes a commit to readers, the watch hub and the waiting requests.
    fn publish(&mut self, commit: Commit, outcome: Outcome) {
        for compaction in outcome.compactions {
            self.shared.compactions.start(compaction);
        }
        self.shared.applied(&mut self.meta);
        self.count(&commit);
        if commit.put_bytes > 0 && self.shared.quota.exceeded() {
            self.shared.quota.passed.notify_one();
        }
        if !commit.changes.is_empty() {
            self.shared.watches.publish(commit);
        }
        self.shared.proposals.applied(outcome.answers, outcome.entries_of_ours, outcome.began);
    }

    fn count(&self, commit: &Commit) {
        let changes = commit.changes.iter().flat_map(|request| &request.changes);
        let (mut puts, mut deletes) = (0, 0);
        for change in changes {
            self.shared.heat.wrote(&change.key, change.kv.len());
            match change.kind {
                ChangeKind::Put => puts += 1,
                ChangeKind::Delete => deletes += 1,
            }
        }
        self.shared.counters.puts.add(puts);
        self.shared.counters.deletes.add(deletes);
        self.shared.counters.put_bytes.add(commit.put_bytes);
    }

    /// Applies one request within the batch. Permissions are checked again, by the rules at this entry, so
    /// all members decide alike. Data that is only needed for the response is only read on the member where a
    /// client waits.
    ///
    /// # Errors
    /// Fails if the state cannot be read or is invalid, or if this version does not know the command.
    fn request(
        shared: &MemberState,
        txn: &mut WriteTxn<'_>,
        entry: &Entry,
        request: Request,
        awaited: Awaited<'_>,
    ) -> Result<Answer, ApplicationError> {
        let Some(command) = request.command else { return Err(unknown_command(entry)) };
        if request.term != 0 && request.term != entry.term {
            return Ok(Err(status::LEADER_CHANGED));
        }
        if let Err(status) = shared.alarms.admit(&command) {
            return Ok(Err(status));
        }
        let (username, revision) = (request.username, request.auth_revision);
        let identity = (!username.is_empty()).then(|| Identity { username: username.into(), revision });
        let rules = shared.users.rules();
        let permit = Permit { rules: &rules, identity: identity.as_ref(), lessor: &shared.lessor };
        let answer = match command {
            Command::Put(request) => {
                let request = decode(request)?;
                allowed!(permit.put(&request));
                kv::put(shared, txn, &request, awaited)?
            }
            Command::DeleteRange(request) => {
                let request = decode(request)?;
                allowed!(permit.delete_range(&request));
                kv::delete_range(shared, txn, &request, awaited)?
            }
            Command::Txn(request) => {
                let request = crate::propose::txn::decode(&request)
                    .map_err(|error| mvcc::Error::undecodable(&error))?;
                allowed!(permit.txn(&request));
                txn::apply(shared, txn, &request, awaited)?
            }
            Command::Compaction(request) => kv::compact(txn, &request)?,
            Command::LeaseGrant(request) => lease::grant(shared, txn, &request),
            Command::LeaseRevoke(request) => {
                allowed!(permit.lease(Access::Write, request.id));
                lease::revoke(shared, txn, request.id)?
            }
            Command::LeaseExpire(request) => lease::expire(shared, txn, &request.ids)?,
            Command::LeaseCheckpoint(request) => lease::checkpoint(shared, txn, &request),
            Command::Alarm(request) => alarms::apply(shared, txn, &request),
            Command::MembersFound(request) => members::found(shared, txn, request),
            Command::MemberPublish(request) => members::publish(shared, txn, request),
            Command::MemberAdd(request) => members::add(shared, txn, request),
            Command::MemberRemove(request) => members::remove(shared, txn, &request),
            Command::MemberUpdate(request) => members::update(shared, txn, request),
            Command::MemberPromote(request) => members::promote(shared, txn, &request),
            Command::MembersKeep(request) => members::keep(shared, txn, request),
            Command::DowngradeSet(request) => members::set_downgrade(shared, txn, request.target),
            Command::QuotaAlarm(request) => alarms::apply_quota(shared, txn, &request),
            Command::PrefixQuotaSet(request) => {
                allowed!(permit.root());
                set_prefix_quota(shared, txn, request)
            }
            Command::AuthChange(request) => match &request.change {
                Some(change) => auth::apply(shared, txn, entry.index, identity.as_ref(), change)?,
                None => return Err(unknown_command(entry)),
            },
            Command::ClusterVersionSet(request) => members::set_version(shared, txn, request.version),
        };
        txn.end_request();
        Ok(answer)
    }
}

/// Commits the batch with the applied position, and records the duration of the commit and of the whole batch.
fn committed(
    shared: &MemberState,
    meta: &mut AppliedMeta,
    mut txn: WriteTxn<'_>,
    outcome: &Outcome,
) -> mvcc::Result<Commit> {
    meta.features = shared.prefix_quotas.features();
    meta.record(txn.tx());
    let began = shared.clock.now();
    let commit = txn.commit()?;
    let ended = shared.clock.now();
    shared.counters.times.commits.add(ended.saturating_sub(began));
    shared.counters.applied.add(&outcome.requests, ended.saturating_sub(outcome.began));
    Ok(commit)
}

impl Application for Applier {
    fn applied(&self) -> Applied {
        self.meta.applied()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        // Only for the log and the metrics; the state must not depend on the clock.
        let began = self.shared.clock.now();
        let mut outcome = Outcome::begin(began);
        let mut txn = self.store.write();
        for (number, entry) in batch.iter().enumerate() {
            let decoded = api::internal::Batch::decode(entry.data.clone())
                .map_err(|error| format!("entry {} cannot be decoded: {error}", entry.log_id()))?;
            if number > 0 && auth::changes_rules(&decoded) {
                // New rules take effect at once. Commit the preceding writes first: otherwise a user who just
                // got the right to read could see the state before them.
                let commit = committed(&self.shared, &mut self.meta, txn, &outcome)?;
                self.publish(commit, outcome);
                outcome = Outcome::begin(self.shared.clock.now());
                txn = self.store.write();
            }
            let ours = self.shared.proposals.is_ours(decoded.proposer);
            outcome.entries_of_ours += usize::from(ours);
            for request in decoded.requests {
                let (id, op) = (request.id, request.command.as_ref().and_then(apply_times::op));
                let awaited = || ours && self.shared.proposals.is_awaited(id);
                let answer = Self::request(&self.shared, &mut txn, entry, request, &awaited)?;
                if let Some(op) = op {
                    outcome.requests.add(op, &answer);
                }
                // Compactions start only after the commit, because they delete data.
                if let Ok(Output::Compaction { running, .. }) = &answer {
                    outcome.compactions.push(running.clone());
                }
                if ours {
                    outcome.answers.push((id, answer));
                }
            }
            self.meta.advance(entry, txn.fingerprint());
        }
        let commit = committed(&self.shared, &mut self.meta, txn, &outcome)?;
        self.publish(commit, outcome);
        self.warn(self.shared.clock.now().saturating_sub(began), batch.len());
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        self.shared.files.get().flush()?;
        Ok(self.meta.applied())
    }

    /// Flushing may take most of a second. Doing it here would delay responses for that time.
    fn begin_flush(&mut self) -> Option<Flushing> {
        let (files, applied) = (self.shared.files.get(), self.meta.applied());
        Some(Box::new(move || {
            files.flush()?;
            Ok(applied)
        }))
    }

    fn snapshot(&mut self, dir: &Path) -> Result<(), ApplicationError> {
        // The checkpoint creates the directory itself.
        std::fs::remove_dir(dir)?;
        Ok(self.shared.files.get().checkpoint(dir)?)
    }

    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        self.shared.counters.installing.store(true, Ordering::Relaxed);
        let installed = self.take_over(dir);
        self.shared.counters.installing.store(false, Ordering::Relaxed);
        installed
    }
}

impl Applier {
    /// Replaces the state with a snapshot from another member. The files are replaced first, and the state in
    /// memory is then loaded from them. So a failure in between stops the member, and its next start loads
    /// the new state.
    fn take_over(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        let backend = self.shared.files.get().install(dir)?;
        self.meta = AppliedMeta::open(&*backend)?;
        let next = Store::open(Arc::clone(&backend))?;
        // Load the rules first, then publish the keys they protect. Otherwise users could read data written
        // after they lost the right to read it.
        self.shared.users.reload(&*backend)?;
        self.store.replace(next);
        self.shared.lessor.reset(&*backend, attached(&self.store))?;
        self.shared.alarms.reload(&*backend)?;
        self.shared.prefix_quotas.reload(&*backend)?;
        self.shared.life.reload(&*backend)?;
        self.shared.members.reload(&*backend)?;
        self.shared.files.replace(backend);
        if let Some(interrupted) = self.store.interrupted_compaction() {
            self.shared.compactions.start(interrupted);
        }
        self.shared.installed(&self.meta);
        self.shared.watches.installed();
        self.shared.proposals.installed();
        tracing::info!(
            applied_index = self.meta.index(),
            current_rev = self.shared.reader.revision(),
            "applied snapshot"
        );
        Ok(self.meta.applied())
    }
}

#[cfg(test)]
mod tests {
    use api::LeaseId;
    use api::etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
    };
    use backend::{Backend, MemBackend, Table};

    use super::testing::parts;
    use super::*;
    use crate::propose::command;

    /// Keys from a snapshot were visible while the previous rules were still active, so users could read keys
    /// after losing the right to.
    #[test]
    fn snapshot_data_is_not_visible_before_its_auth_rules_are_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let sent = dir.path().join("sent");
        let ahead: Arc<dyn Backend> = Arc::new(MemBackend::new());
        let mut store = Store::open(Arc::clone(&ahead)).unwrap();
        let mut txn = store.write();
        txn.put("secret".into(), "".into(), LeaseId::NONE).unwrap();
        txn.tx().put(Table::AuthUsers, b"alice", b"no user");
        txn.commit().unwrap();
        ahead.checkpoint(&sent).unwrap();

        let parts = parts(1, &Arc::default());
        let reader = parts.store.reader();
        let refused = Applier::new(parts.store, parts.meta, parts.shared).install(&sent);
        assert!(refused.is_err_and(|error| error.to_string().contains("alice")));
        assert_eq!(reader.keys(), 0);
    }

    /// During a rolling upgrade, an old member skipped a command it did not know, and its state diverged.
    #[test]
    fn a_command_of_a_newer_version_stops_the_member() {
        // An unknown field with the number 1000: in a request, and in a change of users.
        let unknown = [0xc2_u8, 0x3e, 0];
        let change = [[0xe2, 0x03, 3].as_slice(), &unknown].concat();
        for command in [unknown.as_slice(), &change] {
            let length = u8::try_from(command.len()).unwrap();
            let data = [[0x0a, length].as_slice(), command].concat().into();
            let backend = Arc::new(MemBackend::new());
            let parts = parts(1, &backend);
            let mut applier = Applier::new(parts.store, parts.meta, parts.shared);
            let refused = applier.apply(&[Entry { term: 1, index: 0, data, membership: None }]).unwrap_err();
            assert!(refused.to_string().contains("upgrade this one"), "{refused}");
            let stored = AppliedMeta::open(&*backend).unwrap().applied();
            assert_eq!(stored, Applied::default(), "the entry is applied after the upgrade");
        }
    }

    /// A transaction of half a megabyte can contain a hundred thousand ranges of one large key. Every member
    /// read them all and ran out of memory, and did so again at each restart.
    #[test]
    fn results_are_only_read_on_the_member_where_a_client_waits() {
        let backend = Arc::new(MemBackend::new());
        let mut parts = parts(1, &backend);
        let mut txn = parts.store.write();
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
            command::Command::txn(txn.encode_to_vec().into()),
            command::Command::put(put("c").encode_to_vec().into()),
            command::Command::delete_range(delete("d").encode_to_vec().into()),
        ];
        let reader = parts.store.reader();
        let mut applier = Applier::new(parts.store, parts.meta, parts.shared);
        for (index, command) in (0..).zip(commands) {
            let entry = Entry { term: 1, index, data: command.entry(), membership: None };
            applier.apply(&[entry]).unwrap();
        }
        assert_eq!((reader.revision(), reader.keys()), (5, 2));
    }
}
