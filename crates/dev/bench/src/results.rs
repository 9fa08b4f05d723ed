//! The results, by load and product.

use std::time::Duration;

use anyhow::Result;

use crate::closed_loop::Outcome;
use crate::machine::Pauses;
use crate::proc::Usage;
use crate::server::Server;
use crate::stats::Histogram;

/// The first part of the name of each row with updates at a fixed rate.
pub(crate) const FIXED: &str = "TLS: 8 kB updates at";

/// The unit of a figure, and whether higher or lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Operations per second; higher is better.
    PerSecond,
    /// Time; lower is better.
    Seconds,
    /// Memory or disk space; lower is better.
    Bytes,
    /// A part of a whole, shown in percent; lower is better.
    Share,
    /// How many times one amount contains another, or how often something happens; lower is better.
    Factor,
    /// A number of failures or files; lower is better.
    Count,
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

impl Figure {
    /// The median of durations as the value, for a row in [`Unit::Seconds`].
    pub(crate) fn median(durations: &Histogram) -> Self {
        Self { value: durations.quantile(0.5).as_secs_f64(), ..Self::default() }.with(durations)
    }

    /// Adds latencies.
    pub(crate) fn with(self, latencies: &Histogram) -> Self {
        let [p50, p99] = [0.5, 0.99].map(|share| Some(latencies.quantile(share)));
        Self { p50, p99, max: Some(latencies.max()), ..self }
    }
}

/// The figures of one load, for each product and round.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(crate) load: String,
    pub(crate) unit: Unit,
    pub(crate) figures: Vec<Vec<Figure>>,
}

impl Row {
    /// The median of each number over the rounds of a product, with the longest pause and all notes.
    pub(crate) fn median(&self, product: usize) -> Option<Figure> {
        let rounds = self.figures.get(product)?;
        let number = |column: &dyn Fn(&Figure) -> Option<f64>| {
            let mut numbers: Vec<f64> = rounds.iter().filter_map(column).collect();
            numbers.sort_by(f64::total_cmp);
            Some(f64::midpoint(numbers[numbers.len().checked_sub(1)? / 2], numbers[numbers.len() / 2]))
        };
        let time = |column: fn(&Figure) -> Option<Duration>| {
            number(&|round| Some(column(round)?.as_secs_f64())).map(Duration::from_secs_f64)
        };
        let mut notes: Vec<&str> = rounds.iter().filter_map(|round| round.note.as_deref()).collect();
        notes.dedup();
        Some(Figure {
            value: number(&|round| Some(round.value))?,
            p50: time(|round| round.p50),
            p99: time(|round| round.p99),
            max: time(|round| round.max),
            cpu_micros: number(&|round| round.cpu_micros),
            written: number(&|round| round.written),
            pause: rounds.iter().filter_map(|round| round.pause).max(),
            note: (!notes.is_empty()).then(|| notes.join("; ")),
        })
    }

    /// How many times better the first product is than the second.
    pub(crate) fn ratio(&self) -> Option<f64> {
        let ours = self.median(0)?.value;
        let peer = self.median(1)?.value;
        let ratio = match self.unit {
            Unit::PerSecond => ours / peer,
            Unit::Seconds | Unit::Bytes | Unit::Factor => peer / ours,
            // These figures are often zero, or differ from zero only by noise.
            Unit::Share | Unit::Count => return None,
        };
        ratio.is_finite().then_some(ratio)
    }
}

/// All rows, in the order of their first measurement.
#[derive(Debug, Clone, Default)]
pub(crate) struct Results {
    pub(crate) products: usize,
    pub(crate) rows: Vec<Row>,
    /// What could not be measured, and why.
    pub(crate) omissions: Vec<String>,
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

    /// Notes once what could not be measured, although several rounds report it.
    pub(crate) fn omit(&mut self, omission: String) {
        if !self.omissions.contains(&omission) {
            self.omissions.push(omission);
        }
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

    /// Does not count the usage between these two readings.
    pub(crate) fn leave_out(&mut self, from: Usage, to: Usage) {
        self.before.cpu += to.cpu.saturating_sub(from.cpu);
        self.before.written = self.before.written.zip(written(from, to)).map(|(before, more)| before + more);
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
            written: written(self.before, after).and_then(|bytes| each(bytes as f64)),
            ..Figure::default()
        })
    }

    /// The figure of a closed loop, with its rate and latencies.
    pub(crate) fn outcome(&self, server: &Server, outcome: &Outcome) -> Result<Figure> {
        Ok(self.figure(server, outcome.rate(), outcome.latencies.count())?.with(&outcome.latencies))
    }
}

/// The bytes that the device has written between two readings.
fn written(from: Usage, to: Usage) -> Option<u64> {
    Some(to.written?.saturating_sub(from.written?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_of_rounds_is_between_the_middle_two() {
        // Regression: the median of two rounds was the lower value.
        let median = |values: &[f64]| {
            let figures = values.iter().map(|value| Figure { value: *value, ..Figure::default() }).collect();
            let row = Row { load: String::new(), unit: Unit::Seconds, figures: vec![figures] };
            row.median(0).map(|figure| figure.value)
        };
        let rounds = [4.0, 2.0, 9.0, 5.0];
        let medians = [0, 1, 2, 3, 4].map(|count| median(&rounds[..count]));
        assert_eq!(medians, [None, Some(4.0), Some(3.0), Some(4.0), Some(4.5)]);
    }

    #[test]
    fn each_column_has_its_own_median() {
        // Regression: at a fixed rate, the noise in the rate chose the latency.
        let figures = [(199.1, 2), (199.2, 9), (199.3, 1)].map(|(value, millis)| Figure {
            value,
            p50: Some(Duration::from_millis(millis)),
            ..Figure::default()
        });
        let row =
            Row { load: format!("{FIXED} 200/s"), unit: Unit::PerSecond, figures: vec![figures.into()] };
        assert_eq!(row.median(0).and_then(|figure| figure.p50), Some(Duration::from_millis(2)));
    }
}
