//! The host of one member, as the workstation sees it. The host's own `etcd-rs-utl` carries out each [step](super::step).

use std::thread;

use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use datadir::takeover::Store;

use super::step::{Step, UnitState};
use crate::deployment::hosts::{Host, Waits, report, shell_word};

#[derive(Debug)]
pub(super) struct MemberHost<'a> {
    pub(super) host: &'a Host,
    pub(super) unit: String,
    /// The command for a step, without the step and the unit.
    command: String,
}

/// Runs a step for all items at once.
pub(super) fn on_each<'a, I: Sync, T: Send>(
    items: &'a [I],
    step: impl Fn(&'a I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            items.iter().map(|item| thread::Builder::new().spawn_scoped(scope, || step(item))).collect();
        let join = |thread: std::io::Result<thread::ScopedJoinHandle<'_, _>>| {
            thread?.join().unwrap_or_else(|_| Err(Failure::error("a step has panicked")))
        };
        threads.into_iter().map(join).collect::<Vec<_>>().into_iter().collect()
    })
}

impl<'a> MemberHost<'a> {
    pub(super) fn find(host: &'a Host, target: Store, parsed: &Parsed) -> Result<Self> {
        let mut command =
            format!("etcd-rs-utl switch-{}-etcd", if target == Store::Etcd { "to" } else { "from" });
        if !host.try_run(&format!("{command} --help | grep -e --step"))?.is_success {
            return Err(host.failure("install this release of etcd-rs first"));
        }
        for flag in ["cert", "key", "dry-run"] {
            command.extend(parsed.get(flag).map(|value| format!(" --{flag}={}", shell_word(value))));
        }
        let member = Self { host, unit: String::new(), command };
        Ok(Self { unit: member.run(Step::Find)?.trim().to_owned(), ..member })
    }

    fn run(&self, step: Step) -> Result<String> {
        let unit = if self.unit.is_empty() { String::new() } else { shell_word(&self.unit) };
        let response = self.host.try_run(&format!("{} --step={} -- {unit}", self.command, step.name()))?;
        match response.is_success {
            true => Ok(response.stdout),
            false => Err(self.host.failure(response.stderr.trim_start_matches("Error: "))),
        }
    }

    pub(super) fn ask(&self, step: Step) -> Result<UnitState> {
        serde_json::from_str(&self.run(step)?)
            .map_err(|_| self.host.failure("its response is invalid; install this release of etcd-rs there"))
    }

    /// Fails if the unit has ended.
    pub(super) fn running_state(&self) -> Result<UnitState> {
        let state = self.ask(Step::Status)?;
        if state.has_ended {
            Err(self.host.failure_with_log(&self.unit, "the member has ended"))
        } else {
            Ok(state)
        }
    }

    /// Changes the drop-in, and returns when the old process has ended.
    pub(super) fn restart(&self, step: Step) -> Result {
        report(format!("{}: restarting {}", self.host.name(), self.unit));
        self.run(step)?.lines().for_each(|line| report(format!("{}: {line}", self.host.name())));
        Ok(())
    }

    /// Waits until the member serves, as either store. The inner error says that it runs, but does not serve yet.
    pub(super) fn wait_until_serving(&self, waits: Waits<'_>) -> Result<Result> {
        let served = waits.poll(self.host.name(), || {
            let state = self.running_state()?;
            Ok(state.serving().map(drop).ok_or_else(|| state.describe("it")))
        })?;
        Ok(served.map_err(|reason| {
            let limit = ctl::go::Duration::from(waits.limit);
            let text = format!("the member is not back after {limit}, which --wait can extend: {reason}");
            self.host.failure_with_log(&self.unit, &text)
        }))
    }
}
