//! The role of a cluster that follows another one, its *source*.
//!
//! ```text
//!            begin               promote
//! FOLLOWING ───────► PROMOTING ──────────► PRIMARY ──► a fence ──► follow ──► FOLLOWING
//!     ▲                  │
//!     └────── abort ─────┘                 force: from either phase of a standby to PRIMARY
//! ```
//!
//! On a standby only [records](crate::records) of the source change keys, leases, users and quotas. Each step names the
//! generation of the record, and the steps of a promotion also the number of their [`Fence`]. So a late step has no
//! effect, and an attempt ends either by `promote` or by `abort`, never by both.

mod source_notes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmType};
use api::internal::auth_change::Change;
use api::internal::request::Command;
use api::internal::standby_command::Step;
pub use api::internal::standby_record::Phase;
use api::internal::{StandbyRecord, StandbySource};
use api::status::{self, Status};
use backend::{Backend, Table, WriteTx};
use parking_lot::RwLock;
use prost::Message as _;

pub use self::source_notes::{KeySample, SourceNotes};
use crate::{Event, Fatal, Observer, STANDBY, Unobserved, alarms};

/// The key of the record in `Table::Meta`. Snapshots in etcd's format lack it, so a restored cluster is no standby.
const KEY: &[u8] = b"standby";
/// The key of the record from before the last promotion. A stored state may lack it, so no entry depends on it.
const FORMER_KEY: &[u8] = b"standby_former";
/// The key of the notes about the source.
const NOTES_KEY: &[u8] = b"standby_notes";

/// The role of the cluster. Only the state machine changes it.
///
/// A change is visible before the batch is committed. So a reader that loads the revision first never sees a role that
/// is older than that revision.
#[derive(Debug, Default)]
pub struct Standby {
    /// Held only briefly.
    record: RwLock<Arc<StandbyRecord>>,
    /// The record from before the last promotion. Held only briefly.
    former: RwLock<StandbyRecord>,
    /// Held only briefly.
    notes: RwLock<SourceNotes>,
    /// Whether the cluster is a standby in this phase. Each write and each linearizable read asks for it.
    is_active: AtomicBool,
}

impl Standby {
    /// Loads the role alone, for tools.
    ///
    /// # Errors
    /// Fails if the record cannot be read or is invalid.
    pub fn open(backend: &dyn Backend) -> Result<Self, Fatal> {
        let standby = Self::default();
        standby.reload(backend, &Unobserved)?;
        Ok(standby)
    }

    pub(crate) fn reload(&self, backend: &dyn Backend, observer: &dyn Observer) -> Result<(), Fatal> {
        let record = StandbyRecord::decode(backend.get(Table::Meta, KEY)?.unwrap_or_default()).ok();
        let record = record.filter(|record| Phase::try_from(record.phase).is_ok()).ok_or_else(|| {
            Fatal::Undecodable(
                "the record of the standby has an unknown format; the data may be from a newer version"
                    .to_owned(),
            )
        })?;
        let former = StandbyRecord::decode(backend.get(Table::Meta, FORMER_KEY)?.unwrap_or_default());
        *self.former.write() = former.unwrap_or_default();
        let notes = SourceNotes::decode(backend.get(Table::Meta, NOTES_KEY)?.unwrap_or_default());
        *self.notes.write() = notes.unwrap_or_default();
        if record != *self.record() {
            self.publish(record, observer);
        }
        Ok(())
    }

    /// Writes the record to a state that no state machine has opened yet.
    pub fn store(tx: &mut WriteTx, record: &StandbyRecord) {
        tx.put(Table::Meta, KEY, &record.encode_to_vec());
    }

    pub(crate) fn publish(&self, record: StandbyRecord, observer: &dyn Observer) {
        let mut current = self.record.write();
        self.is_active.store(record.phase() != Phase::Primary, Ordering::SeqCst);
        *current = Arc::new(record);
        drop(current);
        observer.notify(Event::StandbyChanged);
    }

    pub(crate) fn keep_former(&self, tx: &mut WriteTx, record: &StandbyRecord) {
        tx.put(Table::Meta, FORMER_KEY, &record.encode_to_vec());
        self.former.write().clone_from(record);
    }

    pub(crate) fn add_notes(&self, tx: &mut WriteTx, generation: u64, notes: SourceNotes) {
        let notes = SourceNotes { generation, ..notes }.or(self.notes(generation));
        tx.put(Table::Meta, NOTES_KEY, &notes.encode_to_vec());
        *self.notes.write() = notes;
    }

    /// The notes of a generation. They last until a later generation has notes.
    pub fn notes(&self, generation: u64) -> SourceNotes {
        let notes = self.notes.read();
        if notes.generation == generation { notes.clone() } else { SourceNotes::default() }
    }

    /// The source that this generation's primary followed before its promotion, until `standby forget`.
    pub fn old_source(&self, generation: u64) -> Option<StandbySource> {
        if self.notes(generation).is_forgotten {
            return None;
        }
        let former = self.former.read();
        former.source.clone().filter(|_| Some(former.generation) == generation.checked_sub(1))
    }

    /// The current record.
    pub fn record(&self) -> Arc<StandbyRecord> {
        Arc::clone(&self.record.read())
    }

    /// Whether the cluster is a standby.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    /// What a member must know to apply entries to a state with this role.
    pub fn features(&self) -> u64 {
        if self.is_active() { STANDBY } else { 0 }
    }

    /// Returns an error if a standby must not apply the command.
    pub(crate) fn admit(&self, command: &Command) -> Result<(), Status> {
        match command {
            _ if !self.is_active() => Ok(()),
            // The proposing member would have forwarded the request if it had known the role.
            _ if alarms::changes_keys(command) => Err(status::STANDBY_ROLE_CHANGED),
            Command::LeaseCheckpoint(_) => Err(status::STANDBY_ROLE_CHANGED),
            Command::AuthChange(request) if matches!(request.change, Some(Change::TokenAssign(_))) => Ok(()),
            Command::AuthChange(_) | Command::PrefixQuotaSet(_) | Command::HistoryQuotaSet(_) => {
                Err(status::STANDBY)
            }
            // A fence here would not stop the writes of the source.
            Command::Alarm(request) if request.action() == AlarmAction::Activate => {
                let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
                Fence::of(&alarm).map_or(Ok(()), |_| Err(status::STANDBY))
            }
            _ => Ok(()),
        }
    }
}

/// Whether all earlier entries must be committed before this step, because it takes effect at once: new rules must not
/// show old keys, and a read after the promotion must find all revisions of the source.
pub(crate) const fn begins_batch(step: &Step) -> bool {
    matches!(step, Step::Users(_) | Step::Promote(_) | Step::Force(_))
}

/// A CORRUPT alarm that stops the writes of a cluster, etcd or etcd-rs, so that its standby can be promoted.
/// NOSPACE would not do, because it lets deletes, compactions and the expiry of leases continue.
///
/// An alarm has a member id, which may be any number. In hexadecimal, a fence's member id is `fe4ced` or `fe4cee`,
/// six digits of the tag and four of the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fence {
    /// Why it was raised.
    pub kind: FenceKind,
    /// The tag of the cluster that has raised it.
    pub tag: u32,
    /// Counts the fences of that cluster, from 1. The [seal](Self::seal) has 0.
    pub number: u32,
}

/// Why a fence was raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FenceKind {
    /// A standby has raised it at its source.
    Promotion = 0xfe_4ced,
    /// A cluster has raised it on itself. It travels to another cluster in a snapshot.
    Handover = 0xfe_4cee,
}

impl Fence {
    /// The highest tag.
    pub const TAG_MAX: u32 = 0xff_ffff;
    /// The highest number.
    pub const NUMBER_MAX: u32 = 0xffff;

    /// The last fence of the cluster with this record.
    #[must_use]
    pub const fn last(kind: FenceKind, record: &StandbyRecord) -> Self {
        Self { kind, tag: record.tag, number: record.fences }
    }

    /// The fence by which the cluster with this tag tells its old source that it was promoted.
    #[must_use]
    pub const fn seal(tag: u32) -> Self {
        Self { kind: FenceKind::Promotion, tag, number: 0 }
    }

    /// The fence that an alarm is, if it is one.
    #[must_use]
    pub fn of(alarm: &AlarmMember) -> Option<Self> {
        let id = Some(alarm.member_id).filter(|_| alarm.alarm() == AlarmType::Corrupt)?;
        let kind =
            [FenceKind::Promotion, FenceKind::Handover].into_iter().find(|kind| *kind as u64 == id >> 40)?;
        let part = |shift: u32, max: u32| u32::try_from(id >> shift & u64::from(max)).ok();
        Some(Self { kind, tag: part(16, Self::TAG_MAX)?, number: part(0, Self::NUMBER_MAX)? })
    }

    /// The member id of the alarm.
    #[must_use]
    pub fn id(self) -> u64 {
        (self.kind as u64) << 40 | u64::from(self.tag & Self::TAG_MAX) << 16 | u64::from(self.number)
    }

    /// Whether a standby with this record may disarm the fence at its source. A record that is out of date allows fewer
    /// fences, never more: the attempt of a fence cannot succeed once it has been aborted.
    #[must_use]
    pub fn is_obsolete(self, record: &StandbyRecord) -> bool {
        self.tag == record.tag
            && match record.phase() {
                Phase::Following => self.number <= record.fences,
                Phase::Promoting => self.number < record.fences,
                Phase::Primary => false,
            }
    }
}
