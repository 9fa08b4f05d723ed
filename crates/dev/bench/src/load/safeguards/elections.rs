//! The sweep `elections`: an idle cluster loses its quorum for a moment. Elections are random, so each fault is repeated.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::GridCell;
use super::measurement::{Measurement, Quantity};
use super::trial::Trial;
use crate::load::faults::members::{call, retry, status};
use crate::messages::{self, PUT};

const FAULTS: [(&str, QuorumFault); 2] =
    [("followers-paused", QuorumFault::FollowersPaused), ("all-restarted", QuorumFault::AllRestarted)];
const REPETITIONS: usize = 5;
/// The time without writes before each fault.
const IDLE: Duration = Duration::from_secs(2);
/// A little more than an election timeout.
const PAUSE: Duration = Duration::from_millis(1400);
/// With these timeouts, the wait for an election outweighs the start of the processes.
const LONG_TIMEOUTS: [&str; 2] = ["ETCD_HEARTBEAT_INTERVAL=500", "ETCD_ELECTION_TIMEOUT=5000"];
/// A put without a leader may wait longer than the election.
const PUT_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuorumFault {
    /// The processes of both followers are stopped for [`PAUSE`].
    FollowersPaused,
    /// All members are killed, and started together.
    AllRestarted,
}

pub(super) fn cells() -> Vec<Box<dyn GridCell>> {
    let cell = |(name, fault)| Box::new(ElectionCell { name, fault }) as Box<dyn GridCell>;
    FAULTS.into_iter().map(cell).collect()
}

struct ElectionCell {
    name: &'static str,
    fault: QuorumFault,
}

impl GridCell for ElectionCell {
    fn name(&self) -> String {
        format!("elections.{}", self.name)
    }

    fn is_sweep(&self) -> bool {
        true
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if self.fault == QuorumFault::AllRestarted {
                trial.variables.extend(LONG_TIMEOUTS);
            }
            trial.found(3).await?;
            let first_term = status(0).await?.raft_term;
            let mut wait = Duration::ZERO;
            for _ in 0..REPETITIONS {
                sleep(IDLE).await;
                let roles = trial.roles().await?;
                self.fault.cause(trial, roles).await?;
                let ended = Instant::now();
                let put = messages::put("key".into(), messages::value(0));
                retry("put after the fault", async || {
                    timeout(PUT_TIMEOUT, call(roles[0], PUT, &put)).await?
                })
                .await?;
                trial.note(&format!("a put succeeds after {:.1?}", ended.elapsed()))?;
                wait += ended.elapsed();
            }
            trial.measure(Measurement::of_time("puts", Quantity::Wait, wait))?;
            let term = retry("read the term", async || status(0).await).await?.raft_term;
            trial.measure(Measurement::of_count("elections", term.saturating_sub(first_term)))
        })
    }
}

impl QuorumFault {
    /// Returns when the fault has ended.
    async fn cause(self, trial: &mut Trial<'_>, roles: [u8; 3]) -> Result<()> {
        match self {
            Self::FollowersPaused => {
                let signal = |signal| roles[1..].iter().try_for_each(|member| trial.signal(*member, signal));
                signal(Signal::STOP)?;
                sleep(PAUSE).await;
                signal(Signal::CONT)
            }
            Self::AllRestarted => {
                // The followers would replace a leader that dies first.
                roles.into_iter().rev().try_for_each(|member| trial.kill(member))?;
                roles.into_iter().try_for_each(|member| trial.start(member))
            }
        }
    }
}
