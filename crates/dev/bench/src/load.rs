//! The loads. Each runs against one server and adds its results.

pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod failover;
pub(crate) mod fairness;
pub(crate) mod keys;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod memory;
pub(crate) mod proxy;
pub(crate) mod snapshot;
pub(crate) mod standby;
pub(crate) mod watch;

use std::cell::RefCell;

use anyhow::Result;

use crate::closed_loop::{Load, Outcome, Shape, run};
use crate::flags::Flags;
use crate::results::{Figure, Meter, Results, Unit};
use crate::server::Server;

/// The server being measured, and the results.
#[derive(Debug)]
pub(crate) struct Bench<'a> {
    pub(crate) flags: &'a Flags,
    pub(crate) server: &'a mut Server,
    /// The index of the server's product in the results.
    pub(crate) product: usize,
    pub(crate) results: &'a mut Results,
}

impl Bench<'_> {
    /// Runs a closed loop and adds its result under `name`.
    async fn measure<L: Load>(&mut self, name: &str, shape: Shape, load: L) -> Result<Outcome> {
        let load = RefCell::new(load);
        let meter = Meter::start(self.server)?;
        let outcome = run(&self.server.targets(), shape, &load).await?;
        let figure = meter.outcome(self.server, &outcome)?;
        self.add(name, Unit::PerSecond, figure);
        self.server.settle().await?;
        Ok(outcome)
    }

    /// Adds the server's resident memory under `name`.
    #[expect(clippy::cast_precision_loss, reason = "memory is not counted to the byte")]
    fn memory(&mut self, name: &str) -> Result<()> {
        let resident = self.server.usage()?.resident;
        self.add(name, Unit::Bytes, Figure { value: resident as f64, ..Figure::default() });
        Ok(())
    }

    fn add(&mut self, name: &str, unit: Unit, figure: Figure) {
        crate::report::progress(self.server.name(), name, unit, &figure);
        self.results.add(self.product, name, unit, figure);
    }
}
