//! Times how long this member has not been known to be current, for `--watch-leaderless-timeout`.
//!
//! Heartbeats prove nothing: their leader may have lost its quorum, and their link may drop the larger packets of entries. So
//! the timer restarts only when the member applies an entry, receives bytes of a snapshot, or has applied a read index
//! that it asked for. Only this cluster's raft counts, so a standby keeps its watches without its source.
//!
//! **Safety.** The timer only ends streams, which clients resume. No event depends on it, however late a message is. It counts
//! steps instead of reading a clock, so a pause of the process of any length counts as one step.
//!
//! **Progress.** A step waits for nothing but its time. A member that is cut off from the quorum, or gets no entries, has only
//! finitely many entries left to apply, and can apply no newer read index. In a healthy cluster, each step confirms one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use raftlog::Node;
use tokio::sync::{Notify, watch};

/// The timeout is divided into this many steps. Each costs one read index while the member has watches.
const STEPS: u32 = 10;
/// The timeout lasts at least this many election timeouts. So a failover ends no watch, and a stream that requires a leader
/// gets [its own error](super::leaderless) first.
const ELECTION_TIMEOUTS_MIN: u32 = 4;

/// What tells that a member keeps up with its cluster.
pub(crate) trait Signs: Send + Sync {
    /// Changes whenever the member gets further: its applied index, and the bytes of snapshots that it has received.
    fn position(&self) -> (u64, u64);

    /// Waits until the member has applied all that was committed before the call. Returns `false` if it stops.
    fn confirm(&self) -> impl Future<Output = bool> + Send;
}

impl Signs for Node {
    fn position(&self) -> (u64, u64) {
        let applied = self.applied().borrow().map_or(0, |applied| applied.index);
        (applied, self.snapshot_bytes_received())
    }

    async fn confirm(&self) -> bool {
        let Ok(index) = self.read_index().await else { return false };
        self.wait_applied(index).await.is_ok()
    }
}

/// The steps that have ended.
#[derive(Clone, Copy, Debug, Default)]
struct Steps {
    all: u64,
    /// How many of the latest steps had no sign that the member is current.
    stale: u32,
}

/// The timer of a member, which all its watches share.
#[derive(Debug)]
pub(crate) struct Staleness {
    /// Zero means never.
    timeout: Duration,
    /// Each watch has a receiver.
    steps: watch::Sender<Steps>,
    has_new_watch: Notify,
}

impl Staleness {
    pub(crate) fn new(timeout: Duration, election_timeout: Duration) -> Self {
        let timeout =
            if timeout.is_zero() { timeout } else { timeout.max(ELECTION_TIMEOUTS_MIN * election_timeout) };
        Self { timeout, steps: watch::Sender::default(), has_new_watch: Notify::new() }
    }

    /// Completes when the member has been stale for the timeout. The time before the call does not count, so a client that has
    /// no other member does not reconnect in a tight loop.
    pub(crate) fn timed_out(&self) -> impl Future<Output = ()> + use<> {
        let mut steps = self.steps.subscribe();
        // The running step has begun before the call.
        let earliest = steps.borrow().all + 1 + u64::from(STEPS);
        self.has_new_watch.notify_one();
        async move {
            if steps.wait_for(|steps| steps.stale >= STEPS && steps.all >= earliest).await.is_err() {
                // The member is stopping, which ends the stream, too.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Counts the steps while there are watches. It never returns.
    pub(crate) async fn run(self: Arc<Self>, signs: impl Signs) {
        loop {
            self.has_new_watch.notified().await;
            if !self.timeout.is_zero() {
                self.count_steps(&signs).await;
            }
        }
    }

    async fn count_steps(&self, signs: &impl Signs) {
        let step = self.timeout / STEPS;
        let mut confirmation = pin!(signs.confirm());
        let mut stale = 0_u32;
        while self.steps.receiver_count() > 0 {
            let position = signs.position();
            let mut end = pin!(tokio::time::sleep(step));
            // On a slow link, one confirmation may take several steps.
            let confirmed = tokio::select! {
                biased;
                is_confirmed = &mut confirmation => Some(is_confirmed),
                () = &mut end => None,
            };
            if confirmed.is_some() {
                end.await;
                confirmation.set(signs.confirm());
            }
            let is_current = confirmed == Some(true) || signs.position() != position;
            stale = if is_current { 0 } else { stale.saturating_add(1) };
            if stale == STEPS {
                tracing::warn!(timeout = ?self.timeout, "this member cannot confirm that it is current; ending its watches");
            }
            self.steps.send_if_modified(|steps| {
                *steps = Steps { all: steps.all + 1, stale };
                // No watch needs to be woken before.
                stale >= STEPS
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::{Instant, advance, sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(30);
    const STEP: Duration = Duration::from_secs(3);

    #[derive(Default)]
    struct FakeNode {
        applied: AtomicU64,
        snapshot_bytes: AtomicU64,
        is_cut_off: watch::Sender<bool>,
        round_trip: Duration,
        confirmations: AtomicU64,
    }

    impl Signs for Arc<FakeNode> {
        fn position(&self) -> (u64, u64) {
            (self.applied.load(Ordering::Relaxed), self.snapshot_bytes.load(Ordering::Relaxed))
        }

        async fn confirm(&self) -> bool {
            self.confirmations.fetch_add(1, Ordering::Relaxed);
            sleep(self.round_trip).await;
            self.is_cut_off.subscribe().wait_for(|is_cut_off| !is_cut_off).await.is_ok()
        }
    }

    fn start(timeout: Duration, node: FakeNode) -> (Arc<Staleness>, Arc<FakeNode>) {
        let staleness = Arc::new(Staleness::new(timeout, SECOND));
        let node = Arc::new(node);
        tokio::spawn(Arc::clone(&staleness).run(Arc::clone(&node)));
        (staleness, node)
    }

    async fn takes_the_timeout(timed_out: impl Future<Output = ()>) {
        let began = Instant::now();
        timeout(TIMEOUT + STEP + SECOND, timed_out).await.unwrap();
        assert!(began.elapsed() >= TIMEOUT, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unbroken_time_without_a_confirmation_counts_and_each_watch_gets_all_of_it() {
        let (staleness, node) = start(TIMEOUT, FakeNode::default());
        let mut timed_out = pin!(staleness.timed_out());
        for is_cut_off in [false, false, true, false, true, false] {
            node.is_cut_off.send_replace(is_cut_off);
            timeout(TIMEOUT - SECOND, &mut timed_out).await.unwrap_err();
        }
        sleep(SECOND).await;
        node.is_cut_off.send_replace(true);
        takes_the_timeout(timed_out).await;
        sleep(SECOND).await;
        takes_the_timeout(staleness.timed_out()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_catches_up_keeps_its_watches_until_it_gets_no_further() {
        let (staleness, node) = start(TIMEOUT, FakeNode::default());
        node.is_cut_off.send_replace(true);
        let mut timed_out = pin!(staleness.timed_out());
        for counter in [&node.snapshot_bytes, &node.snapshot_bytes, &node.applied, &node.applied] {
            timeout(TIMEOUT * 5 / 6, &mut timed_out).await.unwrap_err();
            counter.fetch_add(1, Ordering::Relaxed);
        }
        takes_the_timeout(timed_out).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_confirmation_may_take_longer_than_a_step() {
        let (staleness, _) = start(TIMEOUT, FakeNode { round_trip: TIMEOUT / 2, ..FakeNode::default() });
        timeout(10 * TIMEOUT, staleness.timed_out()).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_timeout_outlasts_an_election() {
        let (staleness, node) = start(SECOND / 1000, FakeNode::default());
        node.is_cut_off.send_replace(true);
        let mut timed_out = pin!(staleness.timed_out());
        timeout(4 * SECOND, &mut timed_out).await.unwrap_err();
        timeout(SECOND, timed_out).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_process_counts_as_one_step() {
        let (staleness, node) = start(TIMEOUT, FakeNode::default());
        node.is_cut_off.send_replace(true);
        let mut timed_out = pin!(staleness.timed_out());
        sleep(SECOND).await;
        advance(100 * TIMEOUT).await;
        timeout(TIMEOUT - 2 * STEP, &mut timed_out).await.unwrap_err();
        timeout(3 * STEP, timed_out).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn without_watches_or_a_timeout_the_member_asks_for_nothing() {
        let (staleness, node) = start(TIMEOUT, FakeNode::default());
        timeout(TIMEOUT, staleness.timed_out()).await.unwrap_err();
        sleep(2 * STEP).await;
        node.confirmations.store(0, Ordering::Relaxed);
        sleep(10 * TIMEOUT).await;
        assert_eq!(node.confirmations.load(Ordering::Relaxed), 0);
        node.is_cut_off.send_replace(true);
        takes_the_timeout(staleness.timed_out()).await;

        let (staleness, node) = start(Duration::ZERO, FakeNode::default());
        node.is_cut_off.send_replace(true);
        timeout(10 * TIMEOUT, staleness.timed_out()).await.unwrap_err();
        assert_eq!(node.confirmations.load(Ordering::Relaxed), 0);
    }
}
