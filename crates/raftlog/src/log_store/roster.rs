//! Which log each member has, and which members were removed.
//!
//! A member that returns with an empty directory has forgotten its votes and entries. Together with a member that lags,
//! it could elect a leader without acknowledged entries. So each log has a random number, each call carries all numbers
//! that its sender knows, and each member keeps the first number that it hears for an id. Two members that disagree about
//! the log of either one refuse each other.
//!
//! **Safety.** A follower calls its leader [back](crate::network::callers) before it takes an entry, and the leader's
//! next call tells the others. A number is queued for the disk before any vote or entry that follows it. Numbers never
//! change, so late messages and pauses do no harm. Only members that have never heard of the first log accept a second one.
//!
//! **Progress.** No call waits for the roster, and members with their first logs never refuse each other. An older
//! version sends no numbers, and is accepted.

use std::collections::BTreeMap;
use std::fmt;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;

use super::disk::Meta;
use super::{LogStore, Step, damaged};
use crate::application::LogId;
use crate::error::{Error, Result};
use crate::types::record::LogIdRecord;

/// The number of each member's log.
pub(crate) type LogNumbers = BTreeMap<u64, u64>;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RosterRecord {
    /// The random number of each member's log, by member id. A number never changes once it is stored.
    #[prost(btree_map = "uint64, fixed64", tag = "1")]
    logs: LogNumbers,
    /// The newest committed membership that this member has seen.
    #[prost(message, optional, tag = "2")]
    position: Option<LogIdRecord>,
    /// The ids of the members at `position`.
    #[prost(uint64, repeated, tag = "3")]
    members: Vec<u64>,
    /// The members that only earlier memberships have.
    #[prost(uint64, repeated, tag = "4")]
    removed: Vec<u64>,
}

/// What a member remembers about the others.
pub(crate) struct Roster {
    id: u64,
    log: LogStore,
    record: Mutex<RosterRecord>,
}

impl fmt::Debug for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.record.fmt(f)
    }
}

impl Roster {
    /// Loads the roster of member `id`. The number of its own log is durable on return.
    pub(crate) async fn open(log: LogStore, id: u64) -> Result<Self> {
        let disk = &*log.shared.disk;
        let record = RosterRecord::decode(&*disk.meta(Meta::Roster)?.unwrap_or_default());
        let mut record =
            record.map_err(|error| damaged(disk, format!("cannot decode the roster: {error}")))?;
        if record.logs.is_empty() {
            record.logs.insert(id, log.random_number());
            log.shared.save(Meta::Roster, record.encode_to_vec()).await?;
        }
        Ok(Self { id, log, record: Mutex::new(record) })
    }

    fn save(&self, record: &RosterRecord) {
        // A failed write stops the node.
        let (done, _) = oneshot::channel();
        self.log.shared.queue.push(Step::Meta { meta: Meta::Roster, value: record.encode_to_vec(), done });
    }

    pub(crate) fn logs(&self) -> LogNumbers {
        self.record.lock().logs.clone()
    }

    /// Adds the numbers that member `from` knows. Fails with the id of the caller or of this member, if the two know
    /// different logs for it.
    pub(crate) fn merge(&self, from: u64, mut heard: LogNumbers) -> Result<(), u64> {
        let record = &mut *self.record.lock();
        let differs =
            |id: &u64| record.logs.get(id).zip(heard.get(id)).is_some_and(|(known, heard)| known != heard);
        if let Some(member) = [from, self.id].into_iter().find(differs) {
            return Err(member);
        }
        heard.retain(|id, _| !record.logs.contains_key(id) && !record.removed.contains(id));
        if !heard.is_empty() {
            record.logs.append(&mut heard);
            self.save(record);
        }
        Ok(())
    }

    /// Stops this member, because another member knows an earlier log of it.
    pub(crate) fn stop_as_replaced(&self) {
        self.log.shared.failure.set(Error::LogReplaced { path: self.log.path().to_owned(), member: self.id });
    }

    /// Takes note of a committed membership.
    pub(crate) fn follow(&self, position: LogId, members: Vec<u64>) {
        let record = &mut *self.record.lock();
        if record.position.is_some_and(|known| known.index >= position.index) {
            return;
        }
        record.removed.append(&mut record.members);
        record.removed.retain(|id| !members.contains(id));
        record.logs.retain(|id, _| *id == self.id || !record.removed.contains(id));
        record.position = Some(LogIdRecord::new(position));
        record.members = members;
        self.save(record);
    }

    /// Whether a member was removed, unless the membership at `known` is newer than the roster.
    pub(crate) fn is_removed(&self, member: u64, known: Option<LogId>) -> bool {
        let record = self.record.lock();
        record.removed.contains(&member) && known <= record.position.map(LogIdRecord::into_log_id)
    }
}
