//! Automatic compaction, as configured by `--auto-compaction-mode` and `--auto-compaction-retention`.
//!
//! The rules are the same as in etcd (`server/etcdserver/api/v3compactor`):
//! - By revision: every five minutes, all but the given number of newest revisions are compacted.
//! - Periodic: the current revision is recorded ten times per hour, or ten times per period if that is
//!   shorter. Once per hour or period, the store is compacted to the oldest record. Records are kept for one
//!   period.
//!
//! Every member records revisions, and the leader compacts. [`Schedule`] gets the time and the revision as
//! arguments, so that its tests need not wait.
//!
//! ```text
//! period 24h     0h        1h        2h   ...   24h        25h
//! records        ||||||||||||||||||||||   ...   ||||||||||||||||||
//! compacts                                      to 0h      to 54min
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::CompactionRequest;
use api::status;
use config::Retention;
use raftlog::Node;
use state::Command;

use crate::member::MemberState;

/// How often to check whether a compaction by revision is due.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The maximum time between two periodic compactions.
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);
/// The number of revisions recorded in that time.
const NOTES: u32 = 10;

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub(crate) struct Schedule {
    retention: Retention,
    /// In the periodic mode, the recorded revisions, oldest first.
    notes: VecDeque<i64>,
    /// The revision of the last compaction.
    last: i64,
    /// In the periodic mode, when the next compaction is due.
    next: Duration,
}

impl Schedule {
    /// A schedule that starts at `now`, with the store at `revision`.
    pub(crate) fn new(retention: Retention, now: Duration, revision: i64) -> Self {
        // The first compaction is due after a whole period.
        let next = if let Retention::Period(period) = retention { now + period } else { now };
        Self { retention, notes: VecDeque::from([revision]), last: 0, next }
    }

    /// The time between two calls of [`due`](Self::due).
    pub(crate) fn interval(&self) -> Duration {
        match self.retention {
            Retention::Period(period) => period.min(PERIODIC_INTERVAL_MAX) / NOTES,
            Retention::Revisions(_) => REVISION_INTERVAL,
        }
    }

    /// Records the revision. Returns the revision to compact to, if a compaction is due and this member is
    /// the leader.
    pub(crate) fn due(&mut self, now: Duration, revision: i64, leads: bool) -> Option<i64> {
        let to = match self.retention {
            Retention::Period(period) => {
                let notes_max = period.as_nanos() / self.interval().as_nanos().max(1);
                let oldest = self.notes.front().copied().unwrap_or(revision);
                self.notes.push_back(revision);
                if self.notes.len() as u128 > notes_max + 1 {
                    self.notes.pop_front();
                }
                oldest
            }
            Retention::Revisions(keep) => revision.saturating_sub(keep),
        };
        (leads && now >= self.next && to > 0 && to != self.last).then_some(to)
    }

    /// Records a successful compaction to `revision`. A failed one is due again at the next call.
    pub(crate) fn done(&mut self, now: Duration, revision: i64) {
        self.last = revision;
        if let Retention::Period(period) = self.retention {
            self.next = now + period.min(PERIODIC_INTERVAL_MAX);
        }
    }
}

/// Compacts by the schedule until the member stops.
pub(crate) async fn run(member: Arc<MemberState>, node: Node, retention: Retention) {
    let clock = member.clock;
    let mut schedule = Schedule::new(retention, clock.now(), member.reader.revision());
    loop {
        tokio::time::sleep(schedule.interval()).await;
        // A standby compacts when its source does.
        let leads = node.leadership().borrow().is_leader && !member.standby.is_active();
        if let Some(revision) = schedule.due(clock.now(), member.reader.revision(), leads) {
            compact(&member, &mut schedule, retention, revision).await;
        }
    }
}

/// Logs a step of a compaction with etcd's message and fields for the mode.
macro_rules! say {
    ($level:ident, $retention:expr, $what:literal, $($fields:tt)*) => {
        match $retention {
            Retention::Period(period) => {
                tracing::$level!($($fields)*, compact_period = ?period, concat!($what, " auto periodic compaction"));
            }
            Retention::Revisions(keep) => tracing::$level!(
                $($fields)*,
                revision_compaction_retention = keep,
                concat!($what, " auto revision compaction")
            ),
        }
    };
}

async fn compact(member: &Arc<MemberState>, schedule: &mut Schedule, retention: Retention, revision: i64) {
    let began = member.clock.now();
    say!(info, retention, "starting", revision);
    let request = CompactionRequest { revision, physical: false };
    match member.proposals.propose(Command::compaction(&request).own("compaction")).await {
        // Another compaction to the same revision or a newer one has the same effect.
        Ok(_) | Err(status::COMPACTED) => {
            let now = member.clock.now();
            schedule.done(now, revision);
            say!(info, retention, "completed", revision, took = ?now.saturating_sub(began));
        }
        Err(refusal) => {
            let error = refusal.text();
            say!(warn, retention, "failed", revision, retry_interval = ?schedule.interval(), error);
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::PutRequest;
    use prost::Message as _;

    use super::*;
    use crate::{Config, Server};
    use config::AutoCompaction;

    const HOUR: Duration = Duration::from_secs(3600);
    const MINUTE: Duration = Duration::from_secs(60);

    /// A store at revision 1, which grows by `growth` revisions between two checks.
    struct World {
        schedule: Schedule,
        now: Duration,
        revision: i64,
        growth: i64,
        leads: bool,
    }

    impl World {
        fn new(retention: Retention, growth: i64) -> Self {
            let schedule = Schedule::new(retention, Duration::ZERO, 1);
            Self { schedule, now: Duration::ZERO, revision: 1, growth, leads: true }
        }

        fn due(&mut self) -> Option<i64> {
            self.now += self.schedule.interval();
            self.revision += self.growth;
            self.schedule.due(self.now, self.revision, self.leads)
        }

        /// The compactions in the next `checks` checks, each with its minute and revision.
        fn run(&mut self, checks: usize) -> Vec<(u64, i64)> {
            let mut compacted = Vec::new();
            for _ in 0..checks {
                if let Some(revision) = self.due() {
                    compacted.push((self.now.as_secs() / 60, revision));
                    self.schedule.done(self.now, revision);
                }
            }
            compacted
        }
    }

    #[test]
    fn each_mode_compacts_at_the_same_times_and_revisions_as_etcd() {
        use Retention::{Period, Revisions};
        // Retention, growth of the revision between two checks, number of checks, and the expected
        // compactions as (minute, revision).
        type Row<'a> = (Retention, i64, usize, &'a [(u64, i64)]);
        let rows: [Row<'_>; 9] = [
            // Checks every 6 minutes. The first compaction is after one period, the others are hourly.
            (Period(24 * HOUR), 1, 239, &[]),
            (Period(24 * HOUR), 1, 260, &[(1440, 1), (1500, 10), (1560, 20)]),
            (Period(2 * HOUR), 1, 40, &[(120, 1), (180, 10), (240, 20)]),
            (Period(HOUR), 1, 30, &[(60, 1), (120, 10), (180, 20)]),
            // Periods below an hour are scaled: checks every half minute.
            (Period(5 * MINUTE), 1, 30, &[(5, 1), (10, 10), (15, 20)]),
            // No revision is compacted twice.
            (Period(HOUR), 0, 40, &[(60, 1)]),
            // Checks every five minutes, at revision 1 + 100 for each.
            (Revisions(250), 100, 4, &[(15, 51), (20, 151)]),
            (Revisions(1000), 100, 9, &[]),
            (Revisions(10), 0, 100, &[]),
        ];
        for (retention, growth, checks, expected) in rows {
            assert_eq!(World::new(retention, growth).run(checks), expected, "{retention:?}, {checks} checks");
        }
    }

    #[test]
    fn only_the_leader_compacts_and_a_new_one_has_the_recorded_revisions() {
        let mut world = World::new(Retention::Period(2 * HOUR), 1);
        world.leads = false;
        assert_eq!(world.run(95), []);
        world.leads = true;
        // It compacts at once, to the revision of two hours ago, which it recorded as a follower.
        assert_eq!(world.run(15), [(96 * 6, 96 - 20), (106 * 6, 106 - 20)]);

        let mut world = World::new(Retention::Revisions(1), 1);
        world.leads = false;
        assert_eq!(world.run(3), []);
        world.leads = true;
        assert_eq!(world.run(1), [(20, 4)]);
    }

    #[test]
    fn a_failed_compaction_is_retried_at_the_next_check() {
        let mut world = World::new(Retention::Period(HOUR), 1);
        assert_eq!(world.run(9), []);
        assert_eq!(world.due(), Some(1));
        assert_eq!(world.due(), Some(1), "the first attempt was not marked as done");
        assert_eq!(world.due(), Some(2), "the oldest recorded revision is from an hour ago again");
        world.schedule.done(world.now, 2);
        assert_eq!(world.run(10), [(132, 12)]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_compacts_revisions_older_than_the_retention() {
        let dir = tempfile::tempdir().unwrap();
        let auto_compaction = AutoCompaction { retention: "100ms".to_owned(), ..AutoCompaction::default() };
        let config = Config { auto_compaction, ..Config::on_free_ports(dir.path()) };
        let server = Server::start(config).await.unwrap();
        let put = PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
        for _ in 0..2 {
            server.proposals.propose(Command::put(put.clone().into())).await.unwrap();
        }
        let reader = &server.membership.member().reader;
        let mut first = mvcc::RangeOptions::new("k", "");
        first.revision = reader.revision() - 1;
        let mut applied = server.membership.node().applied();
        let forgotten = async {
            while !matches!(reader.range(&first), Err(mvcc::Error::Compacted)) {
                applied.changed().await.unwrap();
            }
        };
        tokio::time::timeout(MINUTE, forgotten).await.expect("the first put is compacted away");
        server.shutdown().await.unwrap();
    }
}
