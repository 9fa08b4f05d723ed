//! What happens to clients that require a leader while there is none: a new call waits for an election, and streams
//! end after a while.

use std::time::Duration;

use raftlog::Leadership;
use tokio::sync::watch;

/// Streams end after this many election timeouts without a leader. That is the third check without one in etcd's
/// `server/etcdserver/api/v3rpc/interceptor.go`.
const STREAM_TIMEOUTS_MAX: u32 = 2;

/// Tells for how long there has been no leader.
#[derive(Clone, Debug)]
pub(crate) struct Leaderless {
    leadership: watch::Receiver<Leadership>,
    /// The number of election timeouts that have passed without a leader.
    timeouts: watch::Receiver<u32>,
}

impl Leaderless {
    /// Also returns the task that counts, which the caller must run.
    pub(crate) fn new(
        leadership: watch::Receiver<Leadership>,
        election_timeout: Duration,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (sender, timeouts) = watch::channel(0);
        (
            Self { leadership: leadership.clone(), timeouts },
            count_timeouts(leadership, election_timeout, sender),
        )
    }

    /// Whether there is a leader. If it was lost less than an election timeout ago, this waits for the election:
    /// the clients of a dead leader arrive at the other members just then, and Go's client gives up a watch that is
    /// refused.
    pub(crate) async fn finds_leader(&self) -> bool {
        if self.leadership.borrow().leader.is_some() {
            return true;
        }
        let Self { mut leadership, mut timeouts } = self.clone();
        let elected = async move {
            tokio::select! {
                biased;
                led = leadership.wait_for(|now| now.leader.is_some()) => led.is_ok(),
                _ = timeouts.wait_for(|timeouts| *timeouts > 0) => false,
            }
        };
        // The box keeps the future of every call small.
        Box::pin(elected).await
    }

    /// Returns when a stream that requires a leader must end.
    pub(crate) async fn ends_streams(mut self) {
        // The count may still come from an earlier loss of the leader, so wait for its next change.
        self.timeouts.mark_unchanged();
        let counted = async {
            self.timeouts.changed().await?;
            self.timeouts.wait_for(|timeouts| *timeouts >= STREAM_TIMEOUTS_MAX).await.map(drop)
        };
        if counted.await.is_err() {
            // The member is stopping, which ends the stream with another status.
            std::future::pending::<()>().await;
        }
    }
}

async fn count_timeouts(
    mut leadership: watch::Receiver<Leadership>,
    interval: Duration,
    timeouts: watch::Sender<u32>,
) {
    while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
        loop {
            let elected = tokio::time::timeout(interval, leadership.wait_for(|now| now.leader.is_some()));
            match elected.await.map(|led| led.is_ok()) {
                Ok(true) => break,
                Ok(false) => return,
                Err(_late) => timeouts.send_modify(|timeouts| *timeouts = timeouts.saturating_add(1)),
            }
        }
        // Open streams need not be woken for this.
        timeouts.send_if_modified(|timeouts| {
            *timeouts = 0;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn led_by(leader: Option<u64>) -> Leadership {
        Leadership { leader, term: 1, is_leader: false }
    }

    fn start() -> (watch::Sender<Leadership>, Leaderless) {
        let (leadership, seen) = watch::channel(led_by(Some(2)));
        let (leaderless, counting) = Leaderless::new(seen, TIMEOUT);
        tokio::spawn(counting);
        (leadership, leaderless)
    }

    /// Regression: watches that moved from a dead leader to another member were refused during the election.
    #[tokio::test(start_paused = true)]
    async fn a_call_waits_for_an_election_but_not_on_a_member_that_has_been_without_a_leader() {
        let (leadership, leaderless) = start();
        for _ in 0..2 {
            leadership.send_replace(led_by(None));
            let elect = async {
                sleep(TIMEOUT / 2).await;
                leadership.send_replace(led_by(Some(3)));
            };
            assert!(tokio::join!(leaderless.finds_leader(), elect).0);
            sleep(TIMEOUT).await;

            leadership.send_replace(led_by(None));
            let lost = Instant::now();
            assert!(!leaderless.finds_leader().await);
            assert!(!leaderless.finds_leader().await);
            assert_eq!(lost.elapsed(), TIMEOUT, "only the first call waits");
            leadership.send_replace(led_by(Some(2)));
            sleep(TIMEOUT).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_end_after_two_election_timeouts_without_a_leader() {
        let (leadership, leaderless) = start();
        let ends_within = async |time| timeout(time, leaderless.clone().ends_streams()).await.is_ok();
        for _ in 0..2 {
            assert!(!ends_within(10 * TIMEOUT).await, "there is a leader");
            leadership.send_replace(led_by(None));
            assert!(!ends_within(TIMEOUT * 3 / 2).await);
            assert!(ends_within(TIMEOUT).await);
            leadership.send_replace(led_by(Some(3)));
            sleep(TIMEOUT / 100).await;
        }
    }
}
