//! The verdict on a cell of a sweep. A figure fails only if it is a regression in each run.

use anyhow::Result;

use super::matches;
use super::measurement::Measurement;
use super::outcome::CellOutcome;

/// The deliberate regressions. Delete an entry once `earlier` is no longer the last release.
pub(super) const TRADES: &[Trade] = &[];

/// The name of the complaint that the members do not write after a trial.
const RECOVERY: &str = "recovery";

/// A regression that buys something else.
#[derive(Debug)]
pub(super) struct Trade {
    /// The version with which the figure is compared.
    earlier: &'static str,
    /// A pattern as for `--cells`.
    cells: &'static str,
    /// The figure's name in a verdict, such as `cold cpu`.
    figure: &'static str,
    /// The figure still fails from this percentage of the earlier figure.
    limit_percent: u64,
    reason: &'static str,
}

/// Collects the runs of one cell.
#[derive(Debug)]
pub(super) struct SweepVerdict<'a> {
    trades: Vec<&'a Trade>,
    /// The name and the text of each complaint that all measured runs have; `None` before the first such run.
    complaints: Option<Vec<(String, String)>>,
    /// The accepted trades, the runs that were not measured, and the complaints that a later run did not confirm.
    remarks: Vec<String>,
}

impl<'a> SweepVerdict<'a> {
    /// `version` is what the earlier release reports.
    pub(super) fn new(trades: &'a [Trade], cell: &str, version: &str) -> Self {
        let applies =
            |trade: &&Trade| version.split(' ').next() == Some(trade.earlier) && matches(cell, trade.cells);
        Self { trades: trades.iter().filter(applies).collect(), complaints: None, remarks: Vec::new() }
    }

    /// Adds a run of this build and of the earlier release.
    pub(super) fn add(&mut self, ours: &Result<CellOutcome>, earlier: &Result<CellOutcome>) {
        let mut found = match (ours, earlier) {
            (Ok(ours), Ok(earlier)) => self.compare(ours, earlier),
            (Err(error), _) => return self.remark(format!("this build not measured ({error:#})")),
            (_, Err(error)) => return self.remark(format!("earlier not measured ({error:#})")),
        };
        if let Some(before) = self.complaints.take() {
            found.retain(|(name, _)| before.iter().any(|(known, _)| known == name));
            for (name, text) in before {
                if !found.iter().any(|(confirmed, _)| *confirmed == name) {
                    self.remark(format!("not confirmed: {text}"));
                }
            }
        }
        self.complaints = Some(found);
    }

    fn compare(&mut self, ours: &CellOutcome, earlier: &CellOutcome) -> Vec<(String, String)> {
        let mut found = Vec::from_iter(ours.worse_than(earlier).map(|text| (RECOVERY.to_owned(), text)));
        for figure in &ours.measurements {
            let name = figure.name();
            // A trial omits the steps after one that has used up its CPU time.
            let other = earlier.measurements.iter().find(|other| other.name() == name);
            let Some(other) = other.filter(|other| figure.is_worse_than(other)) else { continue };
            match self.trade(figure, other) {
                Some(trade) => self.remark(format!("{name} is a trade: {}", trade.reason)),
                None => found.push((name, format!("{figure}, not {}", other.value))),
            }
        }
        found
    }

    fn trade(&self, figure: &Measurement, other: &Measurement) -> Option<&'a Trade> {
        let covers =
            |trade: &&Trade| trade.figure == figure.name() && !figure.reaches(trade.limit_percent, other);
        self.trades.iter().copied().find(covers)
    }

    fn remark(&mut self, text: String) {
        if !self.remarks.contains(&text) {
            self.remarks.push(text);
        }
    }

    /// Whether the cell fails unless a further run clears it.
    pub(super) fn has_failed(&self) -> bool {
        self.complaints.as_ref().is_none_or(|complaints| !complaints.is_empty())
    }

    /// The text in the table.
    pub(super) fn text(&self) -> String {
        let complaints =
            self.complaints.iter().flatten().map(|(_, text)| format!("worse than earlier ({text})"));
        let details = complaints.chain(self.remarks.iter().cloned()).collect::<Vec<_>>().join("; ");
        let word = if self.has_failed() { "**FAILED**" } else { "ok" };
        if details.is_empty() { word.to_owned() } else { format!("{word}: {details}") }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    const EARLIER: &str = "cold=cpu=100 warm=cpu=10 cold=memory=40 put=wait=1200 calls=failures=0";
    const TRADE: [Trade; 1] = [Trade {
        earlier: "0.1.3",
        cells: "cost.list",
        figure: "cold cpu",
        limit_percent: 300,
        reason: "it checks more",
    }];

    fn outcome(figures: &str) -> Result<CellOutcome> {
        CellOutcome::decode(&format!("end:1:1:true {figures}"))
    }

    fn judge(cell: &str, version: &str, runs: &[&str]) -> SweepVerdict<'static> {
        let mut verdict = SweepVerdict::new(&TRADE, cell, version);
        runs.iter().for_each(|run| verdict.add(&outcome(run), &outcome(EARLIER)));
        verdict
    }

    #[test]
    fn a_figure_fails_from_one_and_a_half_times_the_earlier_one_unless_chance_explains_it() {
        for (figure, has_failed) in [
            (EARLIER, false),
            ("cold=cpu=149", false),
            ("cold=cpu=150", true),
            ("warm=cpu=30", false),
            ("warm=cpu=40", true),
            ("cold=memory=59", false),
            ("cold=memory=60", true),
            ("put=wait=2500", false),
            ("put=wait=5000", true),
            ("calls=failures=1", false),
            ("calls=failures=2", true),
        ] {
            assert_eq!(judge("cost.watch", "0.1.3", &[figure, figure]).has_failed(), has_failed, "{figure}");
        }
    }

    #[test]
    fn only_the_same_figure_confirms_a_regression() {
        let text = |runs| judge("cost.watch", "0.1.3", runs).text();
        assert_eq!(
            text(&["cold=cpu=200", "cold=cpu=100 warm=cpu=90"]),
            "ok: not confirmed: cold 200 ms, not 100"
        );
        assert_eq!(
            text(&["cold=cpu=200", "cold=cpu=210 warm=cpu=90"]),
            "**FAILED**: worse than earlier (cold 210 ms, not 100)"
        );
    }

    #[test]
    fn a_trade_covers_only_its_cells_figure_release_and_size() {
        let accepted = judge("cost.list.single", "0.1.3 (f8427ee)", &["cold=cpu=250"]);
        assert_eq!(accepted.text(), "ok: cold cpu is a trade: it checks more");
        for (cell, version, figure) in [
            ("cost.watch.single", "0.1.3", "cold=cpu=250"),
            ("cost.list.single", "0.1.30", "cold=cpu=250"),
            ("cost.list.single", "0.1.3", "cold=memory=100"),
            ("cost.list.single", "0.1.3", "cold=cpu=300"),
        ] {
            assert!(judge(cell, version, &[figure]).has_failed(), "{cell} {version} {figure}");
        }
    }

    #[test]
    fn a_run_that_was_not_measured_clears_nothing() {
        for runs in [&[][..], &["cold=cpu=200"]] {
            let mut verdict = judge("cost.watch", "0.1.3", runs);
            verdict.add(&Err(anyhow!("no member")), &outcome(EARLIER));
            verdict.add(&outcome(EARLIER), &Err(anyhow!("no member")));
            assert!(verdict.has_failed());
            verdict.add(&outcome(EARLIER), &outcome(EARLIER));
            assert!(!verdict.has_failed());
        }
    }

    #[test]
    fn a_cluster_that_does_not_recover_fails_with_good_figures() {
        let mut verdict = judge("calls.leader", "0.1.3", &[]);
        verdict.add(&CellOutcome::decode(&format!("end:1:0:true {EARLIER}")), &outcome(EARLIER));
        assert!(verdict.has_failed());
    }
}
