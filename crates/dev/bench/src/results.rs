//! The results, by load and product.

use std::time::Duration;

use anyhow::Result;

use crate::closed_loop::Outcome;
use crate::machine::Pauses;
use crate::proc::Usage;
use crate::server::Server;

/// The unit of a figure, and whether higher or lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Operations per second; higher is better.
    PerSecond,
    /// Time; lower is better.
    Seconds,
    /// Memory or disk space; lower is better.
    Bytes,
}

/// The result of one load in one round.
#[derive(Debug, Clone, Default)]
pub(crate) struct Figure {
    /// The value, in the unit of its row.
    pub(crate) value: f64,
    /// The median latency, if the load has single requests.
    pub(crate) p50: Option<Duration>,
    /// The 99th percentile of the latency.
    pub(crate) p99: Option<Duration>,
    /// The highest latency.
    pub(crate) max: Option<Duration>,
    /// The server's CPU time per request or event, in microseconds.
    pub(crate) cpu_micros: Option<f64>,
    /// The number of bytes written to disk per request.
    pub(crate) written: Option<f64>,
    /// The longest pause of the machine.
    pub(crate) pause: Option<Duration>,
    /// A remark for the reader, for example that the load was stopped early.
    pub(crate) note: Option<String>,
}

/// The figures of one load, for each product and round.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(crate) load: String,
    pub(crate) unit: Unit,
    pub(crate) figures: Vec<Vec<Figure>>,
}

impl Row {
    /// The median figure of a product.
    pub(crate) fn median(&self, product: usize) -> Option<&Figure> {
        let mut figures: Vec<&Figure> = self.figures.get(product)?.iter().collect();
        figures.sort_by(|a, b| a.value.total_cmp(&b.value));
        figures.get(figures.len().checked_sub(1)? / 2).copied()
    }

    /// How many times better the first product is than the second.
    pub(crate) fn ratio(&self) -> Option<f64> {
        let (ours, peer) = (self.median(0)?.value, self.median(1)?.value);
        let ratio = if self.unit == Unit::PerSecond { ours / peer } else { peer / ours };
        ratio.is_finite().then_some(ratio)
    }
}

/// All rows, in the order of their first measurement.
#[derive(Debug, Clone, Default)]
pub(crate) struct Results {
    pub(crate) products: usize,
    pub(crate) rows: Vec<Row>,
    /// The pace of the machine before each server's turn.
    pub(crate) paces: Vec<Duration>,
}

impl Results {
    /// Adds a figure to the row of its load.
    pub(crate) fn add(&mut self, product: usize, load: &str, unit: Unit, figure: Figure) {
        let position = self.rows.iter().position(|row| row.load == load).unwrap_or_else(|| {
            let figures = vec![Vec::new(); self.products];
            self.rows.push(Row { load: load.to_owned(), unit, figures });
            self.rows.len() - 1
        });
        self.rows[position].figures[product].push(figure);
    }
}

/// Measures the resources that a server uses between [`start`](Self::start) and [`figure`](Self::figure).
#[derive(Debug)]
pub(crate) struct Meter {
    before: Usage,
    pauses: Pauses,
}

impl Meter {
    /// Reads the server's usage before a load.
    pub(crate) fn start(server: &Server) -> Result<Self> {
        Ok(Self { before: server.usage()?, pauses: Pauses::watch() })
    }

    /// Reads the usage again, after `count` requests or events, and adds it to a figure with this value.
    #[expect(clippy::cast_precision_loss, reason = "an average needs no 53 bits")]
    pub(crate) fn figure(&self, server: &Server, value: f64, count: u64) -> Result<Figure> {
        let after = server.usage()?;
        let each = |total: f64| (count > 0).then(|| total / count as f64);
        Ok(Figure {
            value,
            pause: Some(self.pauses.longest()),
            cpu_micros: each(after.cpu.saturating_sub(self.before.cpu).as_secs_f64() * 1e6),
            written: each(after.written.saturating_sub(self.before.written) as f64),
            ..Figure::default()
        })
    }

    /// The figure of a closed loop, with its rate and latencies.
    pub(crate) fn outcome(&self, server: &Server, outcome: &Outcome) -> Result<Figure> {
        let latencies = &outcome.latencies;
        Ok(Figure {
            p50: Some(latencies.quantile(0.5)),
            p99: Some(latencies.quantile(0.99)),
            max: Some(latencies.max()),
            ..self.figure(server, outcome.rate(), latencies.count())?
        })
    }
}
