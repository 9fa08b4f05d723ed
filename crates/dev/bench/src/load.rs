//! The loads. Each runs against one server and adds its results.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod cloud;
pub(crate) mod cluster;
pub(crate) mod failover;
pub(crate) mod fairness;
pub(crate) mod faults;
mod guarded;
pub(crate) mod keys;
pub(crate) mod kubernetes;
pub(crate) mod kv;
pub(crate) mod large;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod memory;
pub(crate) mod rates;
pub(crate) mod safeguards;
pub(crate) mod snapshot;
pub(crate) mod takeover;
pub(crate) mod watch;
pub(crate) mod width;

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Result;

use crate::baton::Baton;
use crate::closed_loop::{Load, Outcome, Shape, Until, run};
use crate::flags::Flags;
use crate::results::{Figure, Meter, Results, Unit};
use crate::server::Server;

/// How long one server works before the other takes its turn. The speed of a shared machine changes within seconds.
const TURN: Duration = Duration::from_millis(500);

/// The server being measured, and the results.
#[derive(Debug)]
pub(crate) struct Bench<'a> {
    pub(crate) flags: &'a Flags,
    pub(crate) server: &'a mut Server,
    /// The index of the server's product in the results.
    pub(crate) product: usize,
    pub(crate) results: &'a RefCell<Results>,
    pub(crate) baton: Baton<'a>,
}

impl Bench<'_> {
    /// Runs a closed loop and adds its result under `name`.
    async fn measure<L: Load>(&self, name: &str, shape: Shape, load: L) -> Result<Outcome> {
        let load = RefCell::new(load);
        let meter = Meter::start(self.server)?;
        let outcome = run(&self.server.targets(), shape, &load).await?;
        let figure = meter.outcome(self.server, &outcome)?;
        self.add(name, Unit::PerSecond, figure);
        self.server.settle().await?;
        Ok(outcome)
    }

    /// Runs a loop for `window` in short turns with the other server, and adds its result under `name`. The CPU time and
    /// the writes include the work that each turn leaves behind.
    async fn measure_in_turns(
        &mut self,
        name: &str,
        window: Duration,
        mut run: impl AsyncFnMut(Until) -> Result<Outcome>,
    ) -> Result<Outcome> {
        let turns = u32::try_from(window.as_millis().div_ceil(TURN.as_millis()))?.max(1);
        let mut outcome = Outcome::default();
        let mut meter = Meter::start(self.server)?;
        for _ in 0..turns {
            let before = self.server.usage()?;
            self.baton.pass().await;
            meter.leave_out(before, self.server.usage()?);
            outcome.extend(&run(Until::Drained(window / turns)).await?);
            self.server.settle().await?;
        }
        let figure = meter.outcome(self.server, &outcome)?;
        self.add(name, Unit::PerSecond, figure);
        Ok(outcome)
    }

    /// Adds the server's resident memory under `name`.
    #[expect(clippy::cast_precision_loss, reason = "memory is not counted to the byte")]
    fn memory(&self, name: &str) -> Result<()> {
        let resident = self.server.usage()?.resident;
        self.add(name, Unit::Bytes, Figure { value: resident as f64, ..Figure::default() });
        Ok(())
    }

    fn add(&self, name: &str, unit: Unit, figure: Figure) {
        crate::report::progress(self.server.name(), name, unit, &figure);
        self.results.borrow_mut().add(self.product, name, unit, figure);
    }
}
