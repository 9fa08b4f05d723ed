//! What a trial has observed, and when that is worse than another trial.

use anyhow::{Context, Result, bail};

use super::measurement::Measurement;

/// The name of the step that records a `member update`. Its failure is no outage.
pub(super) const UPDATE: &str = "update";
/// The prefix of the steps that record whether a stage of a load was served. Their failure is no outage either.
pub(super) const SERVES: &str = "serves-";

/// The state of a cluster after one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Observation {
    /// The name of the step, without spaces or colons.
    pub(super) step: String,
    /// The number of members that should take writes.
    pub(super) started: usize,
    /// The number of members that take writes.
    pub(super) writing: usize,
    /// Whether `/health` passes at exactly those members.
    pub(super) is_health_true: bool,
}

/// The outcome of a cell for one product.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CellOutcome {
    pub(super) steps: Vec<Observation>,
    /// The state after the cause has ended.
    pub(super) end: Observation,
    /// The figures, which only the cell of a sweep has.
    pub(super) measurements: Vec<Measurement>,
}

impl CellOutcome {
    fn observations(&self) -> impl Iterator<Item = &Observation> {
        self.steps.iter().chain([&self.end])
    }

    fn false_health(&self) -> Option<&Observation> {
        self.observations().find(|seen| !seen.is_health_true)
    }

    /// Whether no outcome can be better.
    pub(super) fn is_flawless(&self) -> bool {
        self.observations().all(|seen| seen.writing == seen.started && seen.is_health_true)
    }

    /// In a cell with a load, the first step after which a member takes no writes. A member may refuse a load, but must
    /// survive it even if no other product does.
    pub(super) fn outage_under_load(&self) -> Option<&str> {
        let is_stage = |seen: &Observation| seen.step.starts_with(SERVES);
        let outage = self.observations().find(|seen| !is_stage(seen) && seen.writing < seen.started)?;
        self.steps.iter().any(is_stage).then_some(&outage.step)
    }

    /// Names the first respect in which this outcome is worse. A better step does not make up for a worse one.
    pub(super) fn worse_than(&self, other: &Self) -> Option<String> {
        let mut pairs = self.observations().zip(other.observations());
        if let Some((ours, theirs)) = pairs.find(|(ours, theirs)| ours.writing < theirs.writing) {
            if let Some(stage) = ours.step.strip_prefix(SERVES) {
                return Some(format!("{stage}: not served"));
            }
            return Some(format!("{}: {} write, not {}", ours.step, ours.writing, theirs.writing));
        }
        let seen = self.false_health().filter(|_| other.false_health().is_none())?;
        Some(format!("{}: health is false", seen.step))
    }

    /// The text in the table.
    pub(super) fn summary(&self) -> String {
        if self.measurements.is_empty() {
            return self.availability();
        }
        let figures = self.measurements.iter().map(ToString::to_string);
        figures.chain((!self.is_flawless()).then(|| self.availability())).collect::<Vec<_>>().join(", ")
    }

    fn availability(&self) -> String {
        let (updates, steps): (Vec<_>, Vec<_>) = self.steps.iter().partition(|seen| seen.step == UPDATE);
        let update = if updates.iter().any(|seen| seen.writing == 0) { ", NO UPDATE" } else { "" };
        let (stages, steps): (Vec<&Observation>, Vec<_>) =
            steps.into_iter().partition(|seen| seen.step.starts_with(SERVES));
        let unserved = stages.iter().find(|seen| seen.writing == 0);
        let unserved = unserved.map(|seen| seen.step.replace(SERVES, ", FAILS AT ")).unwrap_or_default();
        let writes = if steps.iter().any(|seen| seen.writing == 0) {
            "WRITES STOP"
        } else if steps.iter().any(|seen| seen.writing < seen.started) {
            "some write"
        } else {
            "all write"
        };
        let recovery = if self.end.writing == self.end.started { "recovers" } else { "NO RECOVERY" };
        let health = if self.false_health().is_none() { "true health" } else { "FALSE HEALTH" };
        format!("{writes}{update}{unserved}, {recovery}, {health}")
    }

    /// The line that the process of a trial prints.
    pub(super) fn encode(&self) -> String {
        let word = |Observation { step, started, writing, is_health_true }: &Observation| {
            format!("{step}:{started}:{writing}:{is_health_true}")
        };
        self.observations()
            .map(word)
            .chain(self.measurements.iter().map(Measurement::encode))
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Reverses [`encode`](Self::encode).
    pub(super) fn decode(line: &str) -> Result<Self> {
        let observation = |word: &str| {
            let [step, started, writing, health] = word.split(':').collect::<Vec<_>>()[..] else {
                bail!("the trial printed {line}");
            };
            let started = started.parse()?;
            let writing = writing.parse()?;
            Ok(Observation { step: step.to_owned(), started, writing, is_health_true: health.parse()? })
        };
        let (figures, steps): (Vec<_>, Vec<_>) = line.split_whitespace().partition(|word| word.contains('='));
        let mut steps = steps.into_iter().map(observation).collect::<Result<Vec<_>>>()?;
        let measurements = figures.into_iter().map(Measurement::decode).collect::<Result<_>>()?;
        Ok(Self { end: steps.pop().context("the trial printed nothing")?, steps, measurements })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_writers_at_any_step_and_false_health_are_worse() {
        let other = CellOutcome::decode("cut:3:2:true down:2:0:true end:3:3:true").unwrap();
        for (line, expected) in [
            ("cut:3:2:true down:2:0:true end:3:3:true", None),
            ("cut:3:3:true down:2:2:true end:3:3:true put=wait=900", None),
            ("cut:3:0:true down:2:2:true end:3:3:true", Some("cut: 0 write, not 2")),
            ("cut:3:3:true down:2:2:true end:3:2:true", Some("end: 2 write, not 3")),
            ("cut:3:2:true down:2:0:false end:3:3:true", Some("down: health is false")),
        ] {
            let outcome = CellOutcome::decode(line).unwrap();
            assert_eq!(outcome.encode(), line);
            assert_eq!(outcome.worse_than(&other).as_deref(), expected);
            assert_eq!(outcome.worse_than(&outcome), None);
        }
    }

    #[test]
    fn a_refusal_is_worse_only_if_the_other_product_serves_that_stage() {
        let [refuses, serves, dies] = [(0, 1), (1, 1), (0, 0)].map(|(served, lives)| {
            CellOutcome::decode(&format!("serves-fill:1:{served}:true end:1:{lives}:true")).unwrap()
        });
        assert_eq!(refuses.worse_than(&serves).unwrap(), "fill: not served");
        assert_eq!(refuses.worse_than(&dies), None);
        assert_eq!([refuses.outage_under_load(), dies.outage_under_load()], [None, Some("end")]);
        assert_eq!(refuses.summary(), "all write, FAILS AT fill, recovers, true health");
    }

    #[test]
    fn the_summary_has_the_worst_step() {
        let summary = |line| CellOutcome::decode(line).unwrap().summary();
        assert_eq!(summary("update:1:0:true end:3:3:true"), "all write, NO UPDATE, recovers, true health");
        assert_eq!(summary("a:3:3:true end:3:2:true"), "all write, NO RECOVERY, true health");
        assert_eq!(summary("a:3:2:false b:2:2:true end:3:3:true"), "some write, recovers, FALSE HEALTH");
        assert_eq!(summary("a:3:2:true b:2:0:true end:3:3:true"), "WRITES STOP, recovers, true health");
    }
}
