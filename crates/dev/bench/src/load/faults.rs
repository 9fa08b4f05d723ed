//! The time without writes under faults that do not end.
//!
//! A trial is one fault in a new cluster. This program starts itself for each trial, in namespaces of its own. So a trial
//! can drop packets without root, trials run side by side, and the members end with their trial.

mod fault;
pub(super) mod members;
mod name_server;
pub(super) mod network;
mod writer;

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use futures_util::future::join_all;
use tokio::process::Command;

pub(crate) use self::fault::Fault;
use self::members::Members;
use self::network::Network;
use self::writer::GAP_MAX;
use super::Bench;
use crate::flags::Flags;
use crate::results::{Figure, Row, Unit};

/// The time between the starts of two trials, so that their elections do not compete for the cores.
const STAGGER: Duration = Duration::from_secs(1);
/// The timeout of a whole trial.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs each fault once in each round, and adds the median and the longest time.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let chosen = &bench.flags.faults;
    let faults = if chosen.is_empty() { Fault::value_variants() } else { chosen };
    let mut outcomes: Vec<Vec<Result<Duration>>> = faults.iter().map(|_| Vec::new()).collect();
    for round in 1..=bench.flags.rounds {
        let trials = faults.iter().zip(0..).map(async |(fault, position)| {
            tokio::time::sleep(STAGGER * position).await;
            start_trial(bench, *fault, round).await
        });
        for (outcomes, outcome) in outcomes.iter_mut().zip(join_all(trials).await) {
            outcomes.push(outcome);
        }
        bench.baton.pass().await;
    }
    for (fault, outcomes) in faults.iter().zip(outcomes) {
        let name = format!("no writes: {}", fault.description());
        match outcomes.into_iter().collect::<Result<Vec<_>>>().and_then(|gaps| figure(&gaps)) {
            Ok(figure) => bench.add(&name, Unit::Seconds, figure),
            Err(error) => {
                let remark = format!("{}, {name}: not measured: {error:#}", bench.server.name());
                bench.results.borrow_mut().omissions.push(remark);
            }
        }
    }
    Ok(())
}

fn figure(gaps: &[Duration]) -> Result<Figure> {
    let figures = gaps.iter().map(|gap| Figure { value: gap.as_secs_f64(), ..Figure::default() }).collect();
    let row = Row { load: String::new(), unit: Unit::Seconds, figures: vec![figures] };
    let capped = gaps.iter().filter(|gap| **gap >= GAP_MAX).count();
    let note = (capped > 0)
        .then(|| format!("{capped} of {} rounds ended after {GAP_MAX:?} without a write", gaps.len()));
    Ok(Figure { max: gaps.iter().max().copied(), note, ..row.median(0).context("there was no round")? })
}

/// Runs [`trial`] in a new process.
async fn start_trial(bench: &Bench<'_>, fault: Fault, round: usize) -> Result<Duration> {
    let value = fault.to_possible_value().context("the fault has no name")?;
    let directory = Path::new("faults").join(format!("{}-{}-{round}", value.get_name(), bench.server.name()));
    let trial = ["--trial", value.get_name()];
    let program = bench.server.program();
    let output = run_in_namespaces(bench.flags, &trial, program, &directory, TRIAL_TIMEOUT).await?;
    Ok(Duration::from_micros(output.parse()?))
}

/// Starts this program with the flags of a trial, and returns its output. The logs of the members stay in `directory`,
/// below the directory of the results.
pub(super) async fn run_in_namespaces(
    flags: &Flags,
    trial: &[&str],
    server: &Path,
    directory: &Path,
    timeout: Duration,
) -> Result<String> {
    let data = flags.data.join(directory);
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "--net", "--pid", "--kill-child"]).arg(env::current_exe()?);
    command.args(trial).arg("--server").arg(server);
    command.arg("--data").arg(&data).arg("--out").arg(flags.out.join(directory));
    // The path of an ordinary user lacks `tc`.
    command.env("PATH", env::var("PATH")? + ":/usr/sbin:/sbin").env("RUST_BACKTRACE", "0");
    let output = tokio::time::timeout(timeout, output_of(&mut command)).await;
    // The directory is missing if the trial could not start.
    drop(fs::remove_dir_all(data));
    output.context("the trial did not end")?
}

/// Runs one trial, and prints the time without writes in microseconds.
#[expect(clippy::print_stdout, reason = "the process that started the trial reads the figure")]
pub(crate) async fn trial(flags: &Flags, fault: Fault) -> Result<()> {
    let network = Network::create(&flags.data).await?;
    let members = Members::start(flags, fault.members(), fault.flags()).await?;
    println!("{}", Box::pin(fault.measure(members, &network)).await?.as_micros());
    Ok(())
}

/// Runs a program. If it fails, the error has its complaint in one line.
pub(super) async fn output_of(command: &mut Command) -> Result<String> {
    let output = command.kill_on_drop(true).output().await;
    let output = output.with_context(|| format!("run {}", command.as_std().get_program().display()))?;
    let line = |bytes| String::from_utf8_lossy(bytes).split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(output.status.success(), "{}", line(&output.stderr));
    Ok(line(&output.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_does_not_hide_a_round_without_writes() {
        let [short, long] = [1, 2].map(Duration::from_secs);
        let found = figure(&[GAP_MAX, short, long]).unwrap();
        assert_eq!((found.value, found.max), (2.0, Some(GAP_MAX)));
        assert_eq!(found.note.unwrap(), "1 of 3 rounds ended after 30s without a write");
        assert_eq!(figure(&[short, long]).unwrap().note, None);
    }
}
