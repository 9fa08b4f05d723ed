//! Tells the lives of a cluster apart.
//!
//! A cluster that is restored, or bootstrapped again, has the ids of the old one, as in etcd. So each new data
//! directory gets a random number, its *incarnation*. The log stores it, and the member publishes it into the
//! replicated state. A life is identified by the incarnations of its members, and by the state with which it started:
//!
//! ```text
//! old life       start 0      a: 17   b: 52   c: 33
//! restored life  start 9f3e   a: 80   b: 06            c, with its old data, differs in start, a and b
//! ```
//!
//! Members send this record with each call, and refuse a caller whose record contradicts their own. Each of two
//! lives was run by a majority of the same initial members, so at least one member differs between them. An entry of
//! the record never changes. So a member that lags has only a part of the record, and contradicts no member of its
//! own life. No agreement is needed, and a restored member is protected from its first moment.

use std::collections::BTreeMap;
use std::ops::Range;

use api::MemberId;
use backend::{Backend, Table, WriteTx};
use bytes::Bytes;
use parking_lot::RwLock;
use prost::Message;

use crate::{Fatal, Members, RAISE_DUE};

/// The key of the record. It is in `Table::Meta`, which no hash covers: a member lacks what was published while it
/// ran an older version.
const KEY: &[u8] = b"life";

/// The record of a life, in the state and in calls.
#[derive(Clone, PartialEq, Message)]
struct LifeRecord {
    /// The rolling hash of a restored state. A call has 0 for a cluster that started empty, and none if the caller
    /// joins and has no state yet.
    #[prost(fixed64, optional, tag = "1")]
    start: Option<u64>,
    /// The incarnation of each member, by id. The state also keeps the incarnations of removed members.
    #[prost(btree_map = "fixed64, fixed64", tag = "2")]
    incarnations: BTreeMap<u64, u64>,
    /// The last member that was started with `--force-new-cluster`.
    #[prost(fixed64, tag = "3")]
    forced_member: u64,
    /// The random number of that forced start.
    #[prost(fixed64, tag = "4")]
    forced_mark: u64,
    /// Whether the state is restored, and waits for its [raise](crate::raise).
    #[prost(bool, tag = "5")]
    is_raise_due: bool,
    /// The revision before the raise of the last forced start that had one.
    #[prost(int64, tag = "6")]
    forced_from: i64,
    /// The revision after that raise.
    #[prost(int64, tag = "7")]
    forced_to: i64,
}

/// Why a log or a caller does not belong to this life.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LifeError {
    /// The log and the state are from different lives.
    #[error(
        "they are from different lives of the cluster, as before and after a restore. Start the member with the \
         --data-dir and the --wal-dir that belong together. After a restore, move the old --wal-dir aside. But if an \
         earlier build has run since the restore, the log holds its writes: start that build once more, and stop it \
         with SIGTERM"
    )]
    OtherLog,
    /// The caller is from another life.
    #[error(
        "members {caller} and {own} belong to different lives of the cluster, as before and after a restore: \
         {difference}. Stop the one with the unwanted data and move its data directory aside; see docs/recovery.md"
    )]
    OtherCaller {
        /// The id of the caller.
        caller: MemberId,
        /// The id of this member.
        own: MemberId,
        /// How their records contradict each other.
        difference: String,
    },
    /// The caller's record is invalid.
    #[error(transparent)]
    Undecodable(#[from] prost::DecodeError),
}

/// The life to which this member belongs. Only the state machine writes the record.
#[derive(Debug)]
pub struct Life {
    own_id: u64,
    /// Held only briefly.
    known: RwLock<KnownLife>,
}

#[derive(Debug, Default)]
struct KnownLife {
    record: LifeRecord,
    /// The incarnation in this member's log; 0 until the log is open.
    own: u64,
    /// Whether this member is an initial member of its cluster.
    is_founder: bool,
}

impl Life {
    pub(crate) fn new(own_id: MemberId) -> Self {
        Self { own_id: own_id.get(), known: RwLock::default() }
    }

    /// Loads the record alone, for checks before the state is opened.
    ///
    /// # Errors
    /// Fails if the record cannot be read or is invalid.
    pub fn open(backend: &dyn Backend, own_id: MemberId) -> Result<Self, Fatal> {
        let life = Self::new(own_id);
        life.reload(backend)?;
        Ok(life)
    }

    /// Reloads the record from the backend. This must happen before the members are reloaded.
    pub(crate) fn reload(&self, backend: &dyn Backend) -> Result<(), Fatal> {
        let record = LifeRecord::decode(backend.get(Table::Meta, KEY)?.unwrap_or_default());
        self.known.write().record = record.map_err(|error| {
            Fatal::Undecodable(format!(
                "cannot decode the record of the cluster's life ({error}); see docs/recovery.md"
            ))
        })?;
        Ok(())
    }

    /// Begins a new life in a restored state whose rolling hash is `start`. `incarnation` is a random
    /// number other than 0.
    pub fn begin(tx: &mut WriteTx, member: MemberId, incarnation: u64, start: u64, is_raise_due: bool) {
        let incarnations = BTreeMap::from([(member.get(), incarnation)]);
        let record = LifeRecord { start: Some(start), incarnations, is_raise_due, ..LifeRecord::default() };
        tx.put(Table::Meta, KEY, &record.encode_to_vec());
    }

    fn change(&self, tx: &mut WriteTx, change: impl FnOnce(&mut LifeRecord)) {
        let record = &mut self.known.write().record;
        change(record);
        tx.put(Table::Meta, KEY, &record.encode_to_vec());
    }

    /// Notes that this member is an initial member. Unless it was restored, its life starts empty.
    ///
    /// Its first log entry has the position of a restored state. So a restored leader would send it the log without
    /// that state, and must be refused before this member applies an entry.
    pub fn found(&self) {
        self.known.write().is_founder = true;
    }

    /// The incarnation of this member.
    pub fn own(&self) -> u64 {
        self.known.read().own
    }

    /// Whether the state contains the incarnation of this member.
    pub fn is_published(&self) -> bool {
        self.known.read().record.incarnations.contains_key(&self.own_id)
    }

    /// Stores the incarnation of a member, unless it has one.
    pub(crate) fn publish(&self, tx: &mut WriteTx, member: u64, incarnation: u64) {
        if incarnation != 0 && !self.known.read().record.incarnations.contains_key(&member) {
            self.change(tx, |record| _ = record.incarnations.insert(member, incarnation));
        }
    }

    /// Stores that a member has forced a new cluster.
    pub(crate) fn force(&self, tx: &mut WriteTx, member: u64, mark: u64) {
        self.change(tx, |record| {
            record.forced_member = member;
            record.forced_mark = mark;
        });
    }

    /// Whether the state is restored, and must serve no client before its [raise](crate::raise).
    pub fn is_raise_due(&self) -> bool {
        self.known.read().record.is_raise_due
    }

    /// The [features](crate::FEATURES) of the record.
    pub fn features(&self) -> u64 {
        if self.is_raise_due() { RAISE_DUE } else { 0 }
    }

    /// Stores that the revision was raised. `forced` goes from the old revision to the new one, if a forced start did it.
    pub(crate) fn raised(&self, tx: &mut WriteTx, forced: Option<Range<i64>>) {
        self.change(tx, |record| {
            record.is_raise_due = false;
            if let Some(forced) = forced {
                record.forced_from = forced.start;
                record.forced_to = forced.end;
            }
        });
    }

    /// Whether a forced start has ever raised the revision.
    pub fn has_forced_raise(&self) -> bool {
        self.known.read().record.forced_to != 0
    }

    /// The revisions before and after the last raise of a forced start, in an encoded record. A standby at a revision
    /// between them has writes that the cluster has lost.
    #[must_use]
    pub fn forced_raise(record: &[u8]) -> Option<Range<i64>> {
        let record = LifeRecord::decode(record).ok()?;
        Some(record.forced_from..record.forced_to).filter(|raise| raise.start > 0 && !raise.is_empty())
    }

    /// Compares the incarnation in the log with that in a state at index `applied`. `stored` is `None` for
    /// a new log, and 0 for a log of an older version. Returns the incarnation that the log must store, which is
    /// `new` if neither has one.
    ///
    /// # Errors
    /// Fails if the log and the state are from different lives.
    pub fn match_log(&self, stored: Option<u64>, new: u64, applied: u64) -> Result<u64, LifeError> {
        let known = &mut *self.known.write();
        let recorded = known.record.incarnations.get(&self.own_id).copied();
        known.own = match (stored, recorded) {
            (None | Some(0), None) => new,
            (None, Some(own)) | (Some(own), None) => own,
            // An older version has created the log, after this state was restored.
            (Some(0), Some(own)) if applied > 0 => own,
            (Some(own), Some(recorded)) if own == recorded => own,
            (Some(_), Some(_)) => return Err(LifeError::OtherLog),
        };
        Ok(known.own)
    }

    /// The record with what this member knows besides the state.
    fn view(&self, members: &Members) -> LifeRecord {
        // In this order, the record is at least as new as the members.
        let has_state = !members.is_empty();
        let known = self.known.read();
        let mut view = known.record.clone();
        view.start = view.start.or((has_state || known.is_founder).then_some(0));
        view.incarnations.insert(self.own_id, known.own);
        view
    }

    /// What the state has stored: its start, the mark of the last forced cluster, and the incarnations by member.
    pub fn stored(&self) -> (u64, u64, BTreeMap<u64, u64>) {
        let record = &self.known.read().record;
        (record.start.unwrap_or(0), record.forced_mark, record.incarnations.clone())
    }

    /// The record for a call to another member.
    pub fn introduction(&self, members: &Members) -> Bytes {
        let mut view = self.view(members);
        view.incarnations.retain(|id, _| *id == self.own_id || !members.is_removed(*id));
        view.encode_to_vec().into()
    }

    /// The record for a standby of this cluster. It has the removed members, too, because the standby may be away
    /// while all members are replaced.
    pub fn for_standby(&self, members: &Members) -> Bytes {
        self.view(members).encode_to_vec().into()
    }

    /// Whether two records of [`for_standby`](Self::for_standby) are from one history. `None` means that they do not
    /// tell: one is empty, or a new cluster was forced between them, perhaps from old data.
    #[must_use]
    pub fn is_same(one: &[u8], other: &[u8]) -> Option<bool> {
        let one = LifeRecord::decode(one).ok()?;
        let other = LifeRecord::decode(other).ok()?;
        let agreements: Vec<_> = one
            .incarnations
            .iter()
            .filter_map(|(id, own)| Some(other.incarnations.get(id)? == own))
            .collect();
        if one.start? != other.start? || agreements.contains(&false) {
            return Some(false);
        }
        (!agreements.is_empty() && one.forced_mark == other.forced_mark).then_some(true)
    }

    /// Refuses a caller from another life.
    pub fn admit(&self, members: &Members, from: u64, introduction: &[u8]) -> Result<(), LifeError> {
        // A member that is stopping sends no record.
        if introduction.is_empty() {
            return Ok(());
        }
        let theirs = LifeRecord::decode(introduction)?;
        let ours = self.view(members);
        let differs =
            |(id, theirs): (&u64, &u64)| ours.incarnations.get(id).is_some_and(|ours| ours != theirs);
        let difference = if let Some((id, _)) = theirs.incarnations.iter().find(|entry| differs(*entry)) {
            format!("they know member {} with different data directories", MemberId::new(*id))
        } else if ours.start.zip(theirs.start).is_some_and(|(ours, theirs)| ours != theirs) {
            "they started from different data".to_owned()
        } else if ours.forced_member == self.own_id
            && ours.forced_mark != theirs.forced_mark
            && members.get(from).is_none()
            && !members.is_removed(from)
        {
            // The caller joined the old cluster later than this member's data goes, so it was not removed.
            "one of them was started with --force-new-cluster".to_owned()
        } else {
            return Ok(());
        };
        Err(LifeError::OtherCaller {
            caller: MemberId::new(from),
            own: MemberId::new(self.own_id),
            difference,
        })
    }
}

#[cfg(test)]
mod tests;
