//! A figure of a sweep, and when it is a regression.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// A figure is a regression from this percentage of the earlier release's figure.
const LIMIT_PERCENT: u64 = 150;

/// What a [`Measurement`] counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quantity {
    /// The member's CPU time, in milliseconds.
    Cpu,
    /// The member's highest anonymous memory, in MiB.
    Memory,
    /// The time until a call succeeds, in milliseconds.
    Wait,
    /// The number of callers that got an error.
    Failures,
    /// The number of needless steps, such as elections.
    Count,
}

impl Quantity {
    const ALL: [Self; 5] = [Self::Cpu, Self::Memory, Self::Wait, Self::Failures, Self::Count];

    const fn word(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Wait => "wait",
            Self::Failures => "failures",
            Self::Count => "count",
        }
    }

    /// The difference that chance explains, whatever the ratio. A split vote adds an election timeout to a wait.
    const fn noise(self) -> u64 {
        match self {
            Self::Cpu => 25,
            Self::Memory => 16,
            Self::Wait => 1500,
            Self::Failures | Self::Count => 1,
        }
    }
}

/// One figure of a trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Measurement {
    /// The name of the step or the call, without spaces or equals signs.
    pub(super) step: String,
    pub(super) quantity: Quantity,
    pub(super) value: u64,
}

impl Measurement {
    /// A CPU time or a wait.
    pub(super) fn of_time(step: &str, quantity: Quantity, time: Duration) -> Self {
        Self { step: step.to_owned(), quantity, value: time.as_millis().try_into().unwrap_or(u64::MAX) }
    }

    /// A number of needless steps.
    pub(super) fn of_count(step: &str, value: u64) -> Self {
        Self { step: step.to_owned(), quantity: Quantity::Count, value }
    }

    /// An amount of memory.
    pub(super) fn of_memory(step: &str, bytes: u64) -> Self {
        Self { step: step.to_owned(), quantity: Quantity::Memory, value: bytes >> 20 }
    }

    /// The name of the figure in a verdict.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.step, self.quantity.word())
    }

    /// Whether this figure is a regression from the same figure of the earlier release.
    pub(super) const fn is_worse_than(&self, earlier: &Self) -> bool {
        self.reaches(LIMIT_PERCENT, earlier) && self.value > earlier.value + self.quantity.noise()
    }

    /// Whether this figure is at least this percentage of the other.
    pub(super) const fn reaches(&self, percent: u64, other: &Self) -> bool {
        self.value * 100 >= other.value * percent
    }

    /// The word that the process of a trial prints.
    pub(super) fn encode(&self) -> String {
        format!("{}={}={}", self.step, self.quantity.word(), self.value)
    }

    /// Reverses [`encode`](Self::encode).
    pub(super) fn decode(word: &str) -> Result<Self> {
        let [step, quantity, value] = word.split('=').collect::<Vec<_>>()[..] else {
            bail!("the trial printed {word}");
        };
        let quantity = Quantity::ALL.into_iter().find(|known| known.word() == quantity);
        let quantity = quantity.with_context(|| format!("the trial printed {word}"))?;
        Ok(Self { step: step.to_owned(), quantity, value: value.parse()? })
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = match self.quantity {
            Quantity::Cpu | Quantity::Wait => "ms",
            Quantity::Memory => "MiB",
            Quantity::Failures => "failed",
            Quantity::Count => "times",
        };
        write!(formatter, "{} {} {unit}", self.step, self.value)
    }
}
