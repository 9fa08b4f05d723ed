//! The Applier: passes committed entries to the [`StateMachine`], and publishes the results.
//!
//! After each commit the Applier starts the compactions, publishes the applied position, passes the changes to the
//! watch hub, and sends the responses to the waiting requests of this member. A fatal error stops the member.

#[cfg(test)]
pub(crate) mod testing;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::auth::Rules;
use api::etcdserverpb::AlarmType;
use datadir::{log_position, state_entry};
use mvcc::{ChangeKind, Commit};
use raftlog::{Application, ApplicationError, Applied, Entry, Flushing};
use state::{Event, Observer, Outcome, StateMachine};

use crate::member::{MemberState, memory};

/// Connects the state machine to the proposals, tasks and counters of a running member.
struct MemberObserver<'a> {
    member: &'a MemberState,
    /// When the backend began to commit the batch.
    commit_began: Cell<Duration>,
    /// Whether the batch has skipped revisions.
    has_skipped: Cell<bool>,
}

impl<'a> MemberObserver<'a> {
    fn new(member: &'a MemberState) -> Self {
        Self { member, commit_began: Cell::default(), has_skipped: Cell::new(false) }
    }
}

impl Observer for MemberObserver<'_> {
    fn is_proposer(&self, proposer: u64) -> bool {
        self.member.proposals.is_ours(proposer)
    }

    fn is_awaited(&self, request_id: u64) -> bool {
        self.member.proposals.is_awaited(request_id)
    }

    fn wants_causes(&self) -> bool {
        self.member.audit.get().is_some()
    }

    fn notify(&self, event: Event) {
        let MemberState { signals, counters, clock, .. } = self.member;
        match event {
            Event::MembersChanged(role) => signals.members_changed(role),
            Event::TxnStarted => counters.txns.add(1),
            Event::LeaseGranted(ttl) => counters.leases_granted.add(ttl),
            Event::LeaseRevoked => counters.leases_revoked.add(1),
            Event::LeaseExpired => counters.leases_expired.add(1),
            Event::StandbyChanged => signals.standby.send_replace(()),
            Event::RevisionRaised => self.has_skipped.set(true),
            Event::CommitStarted => self.commit_began.set(clock.now()),
            _ => {}
        }
    }
}

/// Applies committed entries to the state of a running member.
pub(crate) struct Applier {
    machine: StateMachine,
    member: Arc<MemberState>,
    /// Batches that take longer than this are logged.
    slow: Duration,
    /// The rules of which the watch hub was told.
    rules: Arc<Rules>,
}

impl Applier {
    pub(crate) fn new(machine: StateMachine, member: Arc<MemberState>) -> Self {
        let rules = Arc::clone(&member.users.rules());
        Self { machine, member, slow: Duration::MAX, rules }
    }

    /// Logs batches that take longer than `slow` to apply.
    pub(crate) fn warn_above(self, slow: Duration) -> Self {
        Self { slow, ..self }
    }

    /// Logs a slow batch with etcd's message.
    fn warn(&self, took: Duration, entries: usize) {
        if took > self.slow {
            self.member.counters.slow_applies.add(1);
            tracing::warn!(?took, expected_duration = ?self.slow, entries, "apply request took too long");
        }
    }

    fn follow_memory_limit(&mut self) {
        let budget = self.member.memory.last().budget;
        self.machine.limit_memory(budget.loaded_keys_max(), budget.apply);
    }

    fn announce_rules(&mut self) {
        let rules = self.member.users.rules();
        if !Arc::ptr_eq(&self.rules, &rules) {
            self.rules = Arc::clone(&rules);
            self.member.watches.rules_changed();
        }
    }

    /// Applies and publishes as many entries as make one batch. Returns their number.
    fn apply_some(&mut self, entries: &[Entry], began: Duration) -> Result<usize, ApplicationError> {
        let observer = MemberObserver::new(&self.member);
        let before = self.member.reader.revision();
        let lease_now = || self.member.lease_clock.now();
        let token_now = || self.member.clock.now();
        let mut outcome = self.machine.apply_with_clocks(
            entries.iter().map(state_entry),
            &lease_now,
            &token_now,
            &observer,
        )?;
        let counters = &self.member.counters;
        let ended = self.member.clock.now();
        counters.times.commits.add(ended.saturating_sub(observer.commit_began.get()));
        counters.applied.add(&outcome.requests, ended.saturating_sub(began));
        let applied = outcome.entries;
        self.count(&outcome.commit);
        if let Some(audit) = self.member.audit.get() {
            audit.record_commit(before, &outcome, observer.has_skipped.get());
        }
        self.member.divide_memory(false);
        if outcome.bulk_deleted > 0 {
            counters.deletes.add(outcome.bulk_deleted);
            // The files may have only some parts of the delete, so a restart would have to repeat it.
            self.member.wants_flush.store(true, Ordering::Relaxed);
        }
        if observer.has_skipped.get() || outcome.bulk_deleted > 0 {
            // The hub reads what is left of these changes from the history.
            outcome.commit.changes.clear();
            if observer.has_skipped.get() {
                self.member.watches.installed();
            } else {
                self.member.watches.publish_stored(outcome.commit.revision);
            }
        }
        self.announce_rules();
        self.publish(outcome, began);
        Ok(applied)
    }

    /// Publishes a commit to readers, the watch hub and the waiting requests.
    fn publish(&self, outcome: Outcome, began: Duration) {
        let Outcome { commit, responses, compactions, hashes, own_entries, .. } = outcome;
        for compaction in compactions {
            self.member.compactions.start(compaction);
        }
        self.member.applied.set(self.machine.meta(), hashes);
        self.member.signals.set_alarms(self.member.alarms.list(AlarmType::None));
        if commit.put_bytes > 0 && self.member.quota.exceeded() {
            self.member.signals.quota_exceeded.notify_one();
        }
        if !commit.changes.is_empty() {
            self.member.watches.publish(commit);
        }
        self.member.proposals.applied(responses, own_entries, began);
    }

    fn count(&self, commit: &Commit) {
        let changes = commit.changes.iter().flat_map(|request| &request.changes);
        let mut puts = 0;
        let mut deletes = 0;
        for change in changes {
            self.member.access_sampler.wrote(&change.key, change.kv.len());
            match change.kind {
                ChangeKind::Put => puts += 1,
                ChangeKind::Delete => deletes += 1,
            }
        }
        self.member.counters.puts.add(puts);
        self.member.counters.deletes.add(deletes);
        self.member.counters.put_bytes.add(commit.put_bytes);
    }

    fn load(&mut self, backend: &Arc<dyn backend::Backend>) -> Result<(), ApplicationError> {
        self.follow_memory_limit();
        // Both indexes are in memory for a moment.
        self.member.reader.limit_caches(0, 0);
        if let Err(fatal) = self.machine.load(Arc::clone(backend), &MemberObserver::new(&self.member)) {
            return Err(memory::explain(&fatal, &self.member.memory.last().budget)
                .map_or_else(|| fatal.into(), Into::into));
        }
        self.member.divide_memory(true);
        Ok(())
    }

    /// Replaces the state with a snapshot from another member. The files are replaced first, and the state in
    /// memory is then loaded from them. So a failure in between stops the member, and its next start loads
    /// the new state.
    fn take_over(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        let backend = self.member.backend.get().install(dir)?;
        let before = self.member.reader.revision();
        self.load(&backend)?;
        if let Some(audit) = self.member.audit.get() {
            audit.record_skip(before, self.member.reader.revision());
        }
        self.member.backend.replace(backend);
        if let Some(interrupted) = self.machine.interrupted_compaction() {
            self.member.compactions.start(interrupted);
        }
        self.member.signals.set_alarms(self.member.alarms.list(AlarmType::None));
        self.member.applied.restart(self.machine.meta());
        self.member.watches.installed();
        self.member.proposals.installed();
        self.announce_rules();
        tracing::info!(
            applied_index = self.machine.meta().index(),
            current_rev = self.member.reader.revision(),
            "applied snapshot"
        );
        Ok(self.applied())
    }
}

impl Application for Applier {
    fn applied(&self) -> Applied {
        log_position(self.machine.meta())
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        self.follow_memory_limit();
        let began = self.member.clock.now();
        let mut applied = self.apply_some(batch, began)?;
        while applied < batch.len() {
            applied += self.apply_some(&batch[applied..], self.member.clock.now())?;
        }
        self.warn(self.member.clock.now().saturating_sub(began), batch.len());
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        self.member.backend.get().flush()?;
        Ok(self.applied())
    }

    /// Flushing may take most of a second. Doing it here would delay responses for that time.
    fn begin_flush(&mut self) -> Option<Flushing> {
        let backend = self.member.backend.get();
        let applied = self.applied();
        Some(Box::new(move || {
            backend.flush()?;
            Ok(applied)
        }))
    }

    fn snapshot(&mut self, dir: &Path) -> Result<(), ApplicationError> {
        Ok(self.member.backend.get().checkpoint(dir)?)
    }

    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        self.member.counters.installing.store(true, Ordering::Relaxed);
        let installed = self.take_over(dir);
        self.member.counters.installing.store(false, Ordering::Relaxed);
        installed
    }
}
