//! Measures the CPU time and the memory that the steps of a workload cost the member.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};

use crate::load::safeguards::measurement::{Measurement, Quantity};
use crate::load::safeguards::trial::Trial;
use crate::proc::{anonymous, cpu_clock};

/// A step ends at this CPU time, and the later steps are omitted. So a large regression does not prolong the sweep.
const CPU_MAX: Duration = Duration::from_secs(3);
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// A member is idle if it uses less than a twentieth of this interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// The meter of the first member's process.
pub(super) struct CostMeter<'a, 'b> {
    trial: &'a mut Trial<'b>,
    pid: u32,
    is_spent: bool,
}

impl<'a, 'b> CostMeter<'a, 'b> {
    pub(super) fn new(trial: &'a mut Trial<'b>) -> Result<Self> {
        Ok(Self { pid: trial.pid(0)?, trial, is_spent: false })
    }

    /// Runs a step once the member is idle. If the step has a name, records its figures, with the work that it leaves behind.
    pub(super) async fn run(
        &mut self,
        step: Option<&str>,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        if self.is_spent {
            return Ok(());
        }
        let pid = self.pid;
        timeout(STEP_TIMEOUT, idle(pid)).await.context("the member does not become idle")??;
        let before = cpu_clock(pid)?;
        let mut memory = 0;
        let mut work = pin!(timeout(STEP_TIMEOUT, async {
            Box::pin(work).await?;
            idle(pid).await
        }));
        while !self.is_spent {
            let result = timeout(SAMPLE_INTERVAL, &mut work).await;
            memory = memory.max(anonymous(pid)?);
            if let Ok(result) = result {
                result.context("the step does not end")??;
                break;
            }
            self.is_spent = cpu_clock(pid)? > before + CPU_MAX;
        }
        // A second read that uses up its time stands for the third.
        let Some(step) = step.or(self.is_spent.then_some("warm")) else { return Ok(()) };
        self.trial.measure(Measurement::of_time(
            step,
            Quantity::Cpu,
            cpu_clock(pid)?.saturating_sub(before),
        ))?;
        self.trial.measure(Measurement::of_memory(step, memory))
    }
}

async fn idle(pid: u32) -> Result<()> {
    loop {
        let before = cpu_clock(pid)?;
        sleep(IDLE_INTERVAL).await;
        if cpu_clock(pid)? < before + IDLE_INTERVAL / 20 {
            return Ok(());
        }
    }
}
