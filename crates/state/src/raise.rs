//! Raises the revision beyond those that clients have seen, after a restore or a forced start has taken writes back.
//!
//! Only a compacted revision makes a caching client list again. No member knows how far the lost history went, and an
//! earlier restore may have raised it, too. So the revision goes to the milliseconds since 2026, which stay ahead of a
//! cluster that averages under 1,000 revisions a second. A store that is past that number gains a billion.
//!
//! All initial members must begin with the same state, so a restore only [marks](crate::Life::is_raise_due) it. Each member
//! that still finds the mark after it has caught up proposes the raise, and serves no client until it has applied one.
//! The first entry removes the mark, so a late or repeated entry has no effect. Any member with a quorum completes the raise.
//!
//! A forced start has the raise in the entry of its new membership, so a crash leaves both or neither.

use std::ops::Range;
use std::time::Duration;

use api::internal::RevisionRaise;
use mvcc::WriteTxn;

use crate::apply::Context;
use crate::{Command, Error, Event, Output};

/// The start of 2026, in milliseconds since 1970.
pub const EPOCH_MILLIS: i64 = 1_767_225_600_000;
const BILLION: i64 = 1_000_000_000;
/// A clock outside this range is wrong. The names of a backup's objects have 12 digits for a revision.
const CLOCK_REVISIONS: Range<i64> = BILLION..900 * BILLION;

/// The revision to which a raise goes at this time since 1970; 0 if the clock is wrong.
#[must_use]
pub fn clock_revision(now: Duration) -> i64 {
    let millis = i64::try_from(now.as_millis()).ok().map(|millis| millis - EPOCH_MILLIS);
    millis.filter(|millis| CLOCK_REVISIONS.contains(millis)).unwrap_or(0)
}

/// The command that a marked state waits for.
#[must_use]
pub fn after_restore(now: Duration) -> Command {
    Command::revision_raise(&RevisionRaise { clock_revision: clock_revision(now), is_forced: false })
}

/// The command for a forced start of a member that may lack writes.
#[must_use]
pub fn after_forced_start(now: Duration) -> Command {
    Command::revision_raise(&RevisionRaise { clock_revision: clock_revision(now), is_forced: true })
}

pub(crate) fn apply(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    request: RevisionRaise,
) -> Result<Output, Error> {
    let life = &cx.state.life;
    let before = txn.revision();
    // A standby gets its lost revisions from the source again.
    if cx.state.standby.is_active() || !(request.is_forced || life.is_raise_due()) {
        return Ok(Output::Revision(before));
    }
    let skipped = if request.clock_revision > before { request.clock_revision - before } else { BILLION };
    let revision = txn.raise_revision(skipped);
    life.raised(txn.tx(), request.is_forced.then_some(before..revision));
    tracing::info!(from = before, to = revision, "raised the revision, so that clients list again");
    cx.observer.notify(Event::RevisionRaised);
    // Only a store at the highest possible revision can have compacted it.
    if revision <= txn.compact_revision() {
        return Ok(Output::Revision(revision));
    }
    Ok(Output::Compaction { revision, running: txn.compact(revision)? })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::MemberId;
    use api::etcdserverpb::alarm_request::AlarmAction;
    use api::etcdserverpb::{AlarmRequest, AlarmType};
    use backend::{Backend as _, MemBackend};

    use super::*;
    use crate::testing::Member;
    use crate::{AppliedMeta, Life, RAISE_DUE};

    fn at(millis: i64) -> Duration {
        Duration::from_millis((EPOCH_MILLIS + millis).cast_unsigned())
    }

    fn marked() -> Arc<MemBackend> {
        let backend = Arc::new(MemBackend::new());
        let mut tx = backend.begin();
        Life::begin(&mut tx, MemberId::new(1), 5, 7, true);
        backend.commit(tx).unwrap();
        backend
    }

    fn revisions(member: &Member) -> (i64, i64) {
        (member.state.reader.revision(), member.state.reader.compact_revision())
    }

    #[test]
    fn only_the_first_entry_raises_a_restored_state() {
        let backend = marked();
        let mut member = Member::new(1, &backend);
        member.apply(1, bytes::Bytes::new());
        assert_eq!(AppliedMeta::open(&*backend).unwrap().features, RAISE_DUE, "0.2.0 refuses the state");
        member.apply(1, after_restore(at(40 * BILLION)).entry());
        assert_eq!(revisions(&member), (40 * BILLION, 40 * BILLION));
        assert_eq!(AppliedMeta::open(&*backend).unwrap().features, 0);

        let mut restarted = Member::new(1, &backend);
        restarted.apply(2, after_restore(at(41 * BILLION)).entry());
        assert_eq!(revisions(&restarted), (40 * BILLION, 40 * BILLION));
    }

    #[test]
    fn a_store_that_is_past_the_clock_or_has_a_wrong_clock_gains_a_billion() {
        let mut member = Member::new(1, &Arc::default());
        for (now, expected) in [
            (Duration::ZERO, BILLION + 1),
            (at(1000 * BILLION), 2 * BILLION + 1),
            (at(40 * BILLION), 40 * BILLION),
            (at(40 * BILLION), 41 * BILLION),
            (at(40 * BILLION + 5), 42 * BILLION),
        ] {
            member.apply(1, after_forced_start(now).entry());
            assert_eq!(revisions(&member), (expected, expected), "{now:?}");
        }
    }

    #[test]
    fn no_alarm_stops_the_raise() {
        let mut member = Member::new(1, &marked());
        for alarm in [AlarmType::Corrupt, AlarmType::Nospace] {
            let action = AlarmAction::Activate.into();
            member.apply(
                1,
                Command::alarm(&AlarmRequest { action, member_id: 1, alarm: alarm.into() }).entry(),
            );
        }
        member.apply(1, after_restore(at(40 * BILLION)).entry());
        assert_eq!(revisions(&member), (40 * BILLION, 40 * BILLION));
    }
}
