//! `switch-from-etcd` and `switch-to-etcd`: replace the store of a whole cluster in place, through the user's `ssh` and `sudo`.
//!
//! A switch keeps etcd's unit, and with it the user, the sandbox, the settings, the data directory and the dependent units. A
//! drop-in selects the binary. Within the data directory, the converted `member` takes the place of the old one.
//!
//! ```text
//! check ─► block the unit on all hosts ─► stop ─► convert the furthest log for all ─► swap ─► release ─► start
//! ```
//!
//! # Why this is safe
//!
//! **Only one store can serve.** A host has one unit, and either binary refuses the other's `member`. From before the first
//! stop until all hosts have swapped, a drop-in keeps that unit from starting, also at a boot.
//!
//! **No acknowledged write is lost.** All members have stopped before their logs are compared, and the furthest of a majority
//! has every committed entry.
//!
//! **Each interruption has a way on, and a way back.** No unit starts before a host has recorded the release. Until then the
//! old data is complete, so either command first undoes the swaps. Afterwards the new data counts.

pub(crate) mod check;
mod comparison;
mod conversion;
mod member_host;
mod record;

use std::collections::BTreeSet;
use std::time::Duration;

use self::check::{Report, Severity};
use self::member_host::{MemberHost, check, on_each};
use self::record::{Phase, Store, SwitchRecord};
use super::hosts::{self, DRY_RUN, Host, LOCAL, Waits, confirm, report};
use super::init::quoted;
use crate::command::{Action, Command, Invocation};
use crate::failure::{Failure, Outcome};
use crate::flags::{Flag, Parsed};
use crate::go;
use crate::output::err_line;

const WAIT: &str = "2m";
pub(crate) const CERT: Flag = Flag::string(
    "cert",
    "",
    "a client certificate on etcd's host, if the member's own ones cannot call its client port",
);
pub(crate) const KEY: Flag = Flag::string("key", "", "the key of --cert");
const FLAGS: [Flag; 5] = [
    CERT,
    DRY_RUN,
    KEY,
    Flag::string("wait", WAIT, "how long the members may take to start"),
    Flag::bool("yes", "stop the members without asking"),
];

pub(crate) static FROM_ETCD: Command = Command {
    name: "switch-from-etcd",
    usage: "[HOST]... [options]",
    short: "Replaces the etcd on these hosts with etcd-rs, in place",
    long: "Name the hosts of all members as ssh knows them. `localhost`, or no name, is this host. Each host needs etcd-rs.\n\
           \n\
           The command runs `migrate-from-etcd --check` on each host, and asks. It then stops all members, converts the data\n\
           of the one with the furthest log, and starts etcd-rs in etcd's own units. URLs, IDs, certificates, revisions,\n\
           leases and users stay. etcd's data stays in DATA_DIR/member.etcd-TIME.\n\
           \n\
           After an interruption, repeat the command, or bring etcd back with switch-to-etcd.",
    flags: &FLAGS,
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation, Store::EtcdRs) })),
};

pub(crate) static TO_ETCD: Command = Command {
    name: "switch-to-etcd",
    usage: "[HOST]... [options]",
    short: "Brings etcd back after switch-from-etcd, with all writes",
    long: "If etcd-rs has never run, etcd continues with its old data. Otherwise etcd's own tool restores a snapshot of the\n\
           member with the furthest log. The members and the cluster then get new IDs. The members of etcd-rs may be down.",
    flags: &FLAGS,
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation, Store::Etcd) })),
};

struct Switch<'a> {
    hosts: &'a [Host],
    parsed: &'a Parsed,
    limit: Duration,
    target: Store,
    /// The hosts, as words of a shell.
    names: String,
}

fn run(invocation: &Invocation, target: Store) -> Outcome {
    let parsed = &invocation.parsed;
    let limit = hosts::wait_limit(parsed, WAIT)?;
    let mut addresses: Vec<String> =
        parsed.positionals.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect();
    if let Some(word) =
        addresses.iter().find(|it| it.is_empty() || it.starts_with('-') || it.contains([',', '/', '=']))
    {
        return Err(Failure::bad_args(format!(
            "{word:?} is no host; give each host as an argument of its own"
        )));
    }
    let names: String =
        addresses.iter().flat_map(|address| [" ".to_owned(), quoted(address.as_ref())]).collect();
    addresses.extend(addresses.is_empty().then(|| LOCAL.to_owned()));
    addresses.sort();
    addresses.dedup();
    let (mut hosts, mut password, mut identities) = (Vec::new(), None, BTreeSet::new());
    for address in addresses {
        let host = Host::connect(&address, &address, &mut password)?;
        if !identities.insert(record::identity(&host)?) {
            return Err(host
                .failure("another argument names the same host, or one with the same machine ID and name"));
        }
        host.lock()?;
        hosts.push(host);
    }
    let switch = Switch { hosts: &hosts, parsed, limit, target, names };
    match SwitchRecord::newest(&hosts)? {
        Some(record) if !switch.has_returned_to_etcd(&record)? => switch.continue_from(record),
        // A later switch to etcd-rs checks the hosts again.
        _ if target == Store::EtcdRs => switch.carry_out(switch.check()?),
        Some(_) => {
            switch.report_finished();
            Ok(())
        }
        None => Err(Failure::error(
            "these hosts have not switched from etcd; for other clusters, see migration.md",
        )),
    }
}

/// Prints a warning about a host, or about the cluster if the name is empty. The text may come from a host.
fn warn(host: &str, text: &str) {
    let separator = if host.is_empty() { "" } else { ": " };
    err_line(go::printable_lines(format!("Warning: {host}{separator}{}", text.trim()).as_bytes()));
}

impl Switch<'_> {
    /// The operator may have rolled back by hand, which leaves the record as it was.
    fn has_returned_to_etcd(&self, last: &SwitchRecord) -> Outcome<bool> {
        if last.target == Store::Etcd || last.phase == Phase::Blocked {
            return Ok(last.phase == Phase::Done);
        }
        let recorded = last.members.values().filter_map(|facts| facts.unit.as_ref());
        for host in self.hosts {
            // Only the report about an etcd has a unit.
            let unit = check(host, self.parsed, None)?.ok().and_then(|found| found.member.unit);
            if !unit.is_some_and(|unit| recorded.clone().any(|it| it.name == unit.name)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts nothing, because the operator may have stopped or replaced the members since.
    fn report_finished(&self) {
        report(format!("These hosts have already switched to {}, so nothing was changed.", self.target));
    }

    /// Checks the running etcd on each host, and asks.
    fn check(&self) -> Outcome<Option<SwitchRecord>> {
        let reports = on_each(self.hosts, |host| {
            check(host, self.parsed, None)?.map_err(|error| host.failure(&error))
        })?;
        for (host, found) in self.hosts.iter().zip(&reports) {
            report(format!("{} runs the member {}", host.name(), found.member.own.name));
            found.findings.iter().for_each(|finding| report(finding.lines()));
        }
        let is_obstacle =
            |found: &Report| found.findings.iter().any(|finding| finding.severity <= Severity::Manual);
        if reports.iter().any(|found| is_obstacle(found) || found.is_etcd_rs) {
            return Err(Failure::error("this command cannot switch these members, so nothing was changed"));
        }
        let record = SwitchRecord::new(self.hosts, reports.into_iter().map(|found| found.member).collect())?;
        let seconds = record.members.values().map(|member| member.pause_seconds).max().unwrap_or(0);
        self.ask(&format!("All members will stop, so reads and writes pause for about {seconds} s."), record)
    }

    /// `None` ends a dry run.
    fn ask(&self, consequence: &str, record: SwitchRecord) -> Outcome<Option<SwitchRecord>> {
        confirm(self.parsed, "yes", consequence, &format!("Switch to {}?", self.target))?;
        Ok((!self.parsed.on("dry-run")).then_some(record))
    }

    fn continue_from(&self, mut record: SwitchRecord) -> Outcome {
        let members = record.hosts(self.hosts)?;
        let (is_released, is_same) = (record.phase != Phase::Blocked, record.target == self.target);
        if is_same && !is_released {
            return self
                .carry_out(self.ask("An interrupted switch continues. All members will stop.", record)?);
        } else if is_released && !is_same {
            return self.reverse(record, &members);
        } else if record.phase == Phase::Done {
            self.report_finished();
            return Ok(());
        } else if self.parsed.on("dry-run") {
            report(format!("The members would start with the data that {} has on the hosts.", self.target));
            return self.carry_out(None);
        } else if !is_same {
            members.iter().try_for_each(|member| member.unswap(&record))?;
            record.target = self.target;
        }
        self.release(record, &members)
    }

    /// Switches away from a store that may have served.
    fn reverse(&self, mut last: SwitchRecord, members: &[MemberHost<'_>]) -> Outcome {
        for member in members {
            // A finished switch may be months old. An unfinished one still has to start the units that it has stopped.
            if last.phase == Phase::Done {
                member.expect_etcd()?;
                last.set_dependents(member.host, member.running_dependents()?)?;
            }
            let found = check(member.host, self.parsed, Some(&member.facts))?.ok();
            let listed = found.map(|found| found.member.members).filter(|listed| !listed.is_empty());
            if listed.is_some_and(|listed| {
                record::initial_cluster(&listed) != record::initial_cluster(&member.facts.members)
            }) {
                return Err(Failure::error(
                    "the members have changed since the switch; follow the manual steps in migration.md",
                ));
            }
        }
        let mut text = "All members will stop.".to_owned();
        if self.target == Store::Etcd {
            text += " Keys, revisions, leases and users stay. Unless etcd-rs has never run, the cluster and its members get new IDs.";
            if members.iter().any(|member| member.facts.has_v2_keys) {
                text += "\nThe keys of the v2 API will become v3 keys under __etcd_v2/, so clients of that API lose them.";
            }
        }
        self.carry_out(self.ask(&text, last.reversed(self.hosts)?)?)
    }

    fn carry_out(&self, record: Option<SwitchRecord>) -> Outcome {
        let Some(record) = record else {
            report("This was a dry run, so nothing was changed.");
            return Ok(());
        };
        let members = record.hosts(self.hosts)?;
        report(format!(
            "If this run does not finish, repeat it, or bring {} back with:\n  {}",
            self.target.other(),
            self.way_back()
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
        swapped().map_err(|failure| self.with_way_back(failure))?;
        self.release(record, &members)
    }

    fn release(&self, mut record: SwitchRecord, members: &[MemberHost<'_>]) -> Outcome {
        let mut started = || {
            record.phase = Phase::Released;
            on_each(members, |member| member.store(&record))?;
            report(format!("Starting {}", self.target));
            on_each(members, |member| member.start(&record))?;
            let waits = Waits { limit: self.limit, directory: "" };
            for member in members {
                member.wait_until_healthy(waits, self.parsed, self.target, members)?;
                report(format!("{}: {} is serving", member.host.name(), self.target));
            }
            on_each(members, MemberHost::start_dependents)?;
            record.phase = Phase::Done;
            members.iter().try_for_each(|member| member.store(&record))
        };
        started().map_err(|failure| self.with_way_back(failure))?;
        let units = BTreeSet::from_iter(members.iter().map(|member| member.unit.name.as_str()));
        report(format!("The cluster runs {}, in {}.", self.target, Vec::from_iter(units).join(", ")));
        Ok(())
    }

    fn way_back(&self) -> String {
        let direction = if self.target == Store::EtcdRs { "to" } else { "from" };
        format!("etcd-rs-utl switch-{direction}-etcd{}", self.names)
    }

    fn with_way_back(&self, failure: Failure) -> Failure {
        let advice = format!("To bring {} back, run:\n  {}", self.target.other(), self.way_back());
        let hint = failure.hint.iter().cloned().chain([advice]).collect::<Vec<_>>().join("\n");
        failure.with_hint(hint)
    }
}

#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn decode_record_and_report(bytes: &[u8]) {
    drop((serde_json::from_slice::<SwitchRecord>(bytes), serde_json::from_slice::<Report>(bytes)));
    drop(serde_json::from_slice::<check::LogFacts>(bytes));
}
