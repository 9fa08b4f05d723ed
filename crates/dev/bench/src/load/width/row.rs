//! A row of the workload: its work, the state in which the work begins, and what it costs.

use std::rc::Rc;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;

use super::data::Data;
use super::session::Session;
use crate::flags::Flags;
use crate::results::Unit;

/// One call and the check of its response. The calls of a row have the numbers from 0.
pub(super) type Call = Box<dyn for<'a> Fn(&'a Session<'a>, u64) -> LocalBoxFuture<'a, Result<()>>>;

/// What a row measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cost {
    /// The CPU time of the member, with the background work that follows.
    Member,
    /// The CPU time of the proxy that these arguments start. The calls go through it.
    Proxy(&'static str),
    /// The CPU time of the tools that the calls run.
    Tool,
    /// The CPU time of the tools, and of the member's next start.
    ToolAndStart,
    /// The member's anonymous memory after the calls.
    Memory,
    /// The bytes of the HTTP bodies that the calls receive.
    Received,
}

impl Cost {
    pub(super) const fn unit(self) -> Unit {
        if matches!(self, Self::Memory | Self::Received) { Unit::Bytes } else { Unit::Seconds }
    }
}

/// The state of the member when the calls begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Running,
    /// The member has restarted before the preparation, so only the page cache holds its data.
    Cold,
    Stopped,
    /// The member has stopped, and its data directory is deleted.
    Lost,
}

/// Fixed work, with a name of dotted words.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) data: Data,
    pub(super) cost: Cost,
    pub(super) state: State,
    pub(super) in_flight: usize,
    /// Whether etcd lacks the feature.
    pub(super) is_ours_only: bool,
    /// Whether the row destroys history or keys. Such rows get another member, whose history no restore has dropped.
    pub(super) is_destructive: bool,
    /// Work that is not measured.
    pub(super) preparation: Option<Call>,
    /// The calls that are made first, and not measured.
    pub(super) warm_up: u64,
    pub(super) call: Call,
    calls: u64,
}

/// A row that makes its calls one after the other, and measures the member.
pub(super) fn row(
    name: &str,
    calls: u64,
    call: impl AsyncFn(&Session<'_>, u64) -> Result<()> + 'static,
) -> Row {
    Row {
        name: name.to_owned(),
        data: Data::Few,
        cost: Cost::Member,
        state: State::Running,
        in_flight: 1,
        is_ours_only: false,
        is_destructive: false,
        preparation: None,
        warm_up: 0,
        call: boxed(call),
        calls,
    }
}

/// Gives rows their data, and the first words of their names. The size of a list's values becomes the last word.
pub(super) fn on(data: Data, prefix: &str, rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
    let suffix = match data {
        Data::Small => ".small",
        Data::Large => ".large",
        _ => "",
    };
    rows.into_iter().map(|row| Row { name: format!("{prefix}.{}{suffix}", row.name), data, ..row }).collect()
}

fn boxed(call: impl AsyncFn(&Session<'_>, u64) -> Result<()> + 'static) -> Call {
    let call = Rc::new(call);
    Box::new(move |session, number| {
        let call = Rc::clone(&call);
        Box::pin(async move { call(session, number).await })
    })
}

impl Row {
    /// The number of measured calls.
    pub(super) fn calls(&self, flags: &Flags) -> u64 {
        if flags.quick { self.calls.div_ceil(10) } else { self.calls }
    }

    /// Keeps 16 calls in flight.
    pub(super) fn concurrent(self) -> Self {
        Self { in_flight: 16, ..self }
    }

    pub(super) fn cost(self, cost: Cost) -> Self {
        Self { cost, ..self }
    }

    pub(super) fn state(self, state: State) -> Self {
        Self { state, ..self }
    }

    pub(super) fn cold(self) -> Self {
        self.state(State::Cold)
    }

    pub(super) fn warm_up(self, warm_up: u64) -> Self {
        Self { warm_up, ..self }
    }

    pub(super) fn ours_only(self) -> Self {
        Self { is_ours_only: true, ..self }
    }

    pub(super) fn destructive(self) -> Self {
        Self { is_destructive: true, ..self }
    }

    /// Sets the preparation, which gets the number of calls.
    pub(super) fn after(self, preparation: impl AsyncFn(&Session<'_>, u64) -> Result<()> + 'static) -> Self {
        Self { preparation: Some(boxed(preparation)), ..self }
    }
}
