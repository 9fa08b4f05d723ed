//! The steps of a run that change the hosts: a whole switch, or the end of an interrupted one.

use std::collections::BTreeSet;

use super::member_host::{MemberHost, on_each};
use super::record::{Phase, Store, SwitchRecord, initial_cluster};
use super::{LOST_HOST, Switch, conversion, warn, with_advice};
use crate::deployment::hosts::{Waits, report};
use crate::failure::{Failure, Outcome};

impl Switch<'_> {
    pub(super) fn carry_out(&self, record: SwitchRecord) -> Outcome {
        let members = record.hosts(self.hosts)?;
        let is_meant_to_run = on_each(&members, MemberHost::is_meant_to_run)?;
        report(format!(
            "If this run does not finish, repeat it, or bring {} back with:\n  {}",
            self.target.other(),
            self.reversal()
        ));
        let swapped = || {
            report("Blocking the units");
            members.iter().try_for_each(|member| member.store(&record))?;
            on_each(&members, MemberHost::block)?;
            report("Stopping the members");
            on_each(&members, |member| member.stop().and_then(|()| member.unswap(&record)))?;
            conversion::convert(&members, &record)?;
            report("Replacing the data");
            on_each(&members, |member| member.swap(&record))
        };
        match swapped() {
            Ok(_) => self.release(record, &members),
            Err(failure) => {
                Err(self.give_up(failure, &record, &members.iter().zip(is_meant_to_run).collect::<Vec<_>>()))
            }
        }
    }

    /// Returns each host that responds to its state before the run.
    fn give_up(
        &self,
        failure: Failure,
        record: &SwitchRecord,
        members: &[(&MemberHost<'_>, bool)],
    ) -> Failure {
        let old = self.target.other();
        let returned = on_each(members, |(member, is_meant_to_run)| {
            member.unswap(record)?;
            member.unblock(old, record)?;
            if *is_meant_to_run { member.start().and_then(|()| member.start_dependents()) } else { Ok(()) }
        });
        match returned {
            Ok(_) => with_advice(
                failure,
                &format!("The data is unchanged, and the members that ran are starting {old} again."),
            ),
            Err(other) => {
                warn("", &format!("a unit may stay blocked: {}", other.message.unwrap_or_default()));
                with_advice(self.with_reversal(failure), LOST_HOST)
            }
        }
    }

    /// Brings the old store back after a switch that was interrupted before its release.
    pub(super) fn undo(&self, record: SwitchRecord) -> Outcome {
        let Some(members) = self.remaining(&record)? else { return Ok(()) };
        let record = record.renumbered();
        members.iter().try_for_each(|member| member.store(&record))?;
        members.iter().try_for_each(|member| member.unswap(&record))?;
        if members.len() < record.members.len() {
            // The record stays as it is, because the other hosts still have to undo their swaps.
            return self.start(&record, &members);
        }
        let mut record = record;
        record.target = self.target;
        self.release(record, &members)
    }

    /// Starts the target of a switch that was interrupted after its release.
    pub(super) fn finish(&self, record: SwitchRecord) -> Outcome {
        self.remaining(&record)?.map_or(Ok(()), |members| self.release(record, &members))
    }

    /// The members of an interrupted switch that can start, even if a host is lost. `None` ends a dry run.
    fn remaining(&self, record: &SwitchRecord) -> Outcome<Option<Vec<MemberHost<'_>>>> {
        let members = record.majority(self.hosts)?;
        let missing = initial_cluster(record.missing(&members));
        if !missing.is_empty() {
            warn(
                "",
                &format!(
                    "these members may stay blocked until you repeat the command with all hosts: {missing}"
                ),
            );
        }
        if self.parsed.on("dry-run") {
            report(format!("The members would start with the data that {} has on the hosts.", self.target));
        }
        Ok((!self.ends_dry_run()).then_some(members))
    }

    fn release(&self, mut record: SwitchRecord, members: &[MemberHost<'_>]) -> Outcome {
        record.phase = Phase::Released;
        let mut released = || {
            on_each(members, |member| member.store(&record))?;
            self.start(&record, members)?;
            if members.len() == record.members.len() {
                record.phase = Phase::Done;
            }
            members.iter().try_for_each(|member| member.store(&record))
        };
        released().map_err(|failure| self.with_reversal(failure))
    }

    fn start(&self, record: &SwitchRecord, members: &[MemberHost<'_>]) -> Outcome {
        report(format!("Starting {}", self.target));
        on_each(members, |member| member.unblock(self.target, record).and_then(|()| member.start()))?;
        let waits = Waits { limit: self.limit, directory: "" };
        for member in members {
            member.wait_until_healthy(waits, self.parsed, self.target, members)?;
            report(format!("{}: {} is serving", member.host.name(), self.target));
        }
        on_each(members, MemberHost::start_dependents)?;
        let units = BTreeSet::from_iter(members.iter().map(|member| member.unit.name.as_str()));
        report(format!("The cluster runs {}, in {}.", self.target, Vec::from_iter(units).join(", ")));
        Ok(())
    }

    /// The opposite command.
    fn reversal(&self) -> String {
        let direction = if self.target == Store::EtcdRs { "to" } else { "from" };
        format!("etcd-rs-utl switch-{direction}-etcd{}", self.names)
    }

    pub(super) fn with_reversal(&self, failure: Failure) -> Failure {
        with_advice(failure, &format!("To bring {} back, run:\n  {}", self.target.other(), self.reversal()))
    }
}
