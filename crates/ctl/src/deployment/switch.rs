//! `switch-from-etcd` and `switch-to-etcd`: replace the store of a whole cluster in place, through the user's `ssh` and `sudo`.
//!
//! A switch keeps etcd's unit, and with it the user, the sandbox, the settings, the data directory and the dependent units. A
//! drop-in selects the binary. Within the data directory, the converted `member` takes the place of the old one.
//!
//! ```text
//! check ─► block the unit on all hosts ─► stop ─► compare ─► convert one member's data for all ─► swap ─► release ─► start
//! ```
//!
//! # Why this is safe
//!
//! **Only one store can serve.** A host has one unit, and either binary refuses the other's `member`. From before the first
//! stop until all hosts have swapped, a drop-in keeps that unit from starting, also at a boot.
//!
//! **No acknowledged write is lost.** All members have stopped before their data is compared, and the most up-to-date log of a
//! majority has every committed entry.
//!
//! **Each interrupted switch can be finished or undone.** No unit starts the target before a majority has recorded the release.
//! Until then the old data is complete, so a failed run and either command first undo the swaps. Afterwards the new data counts.

pub(crate) mod check;
mod comparison;
mod conversion;
mod member_host;
mod record;
mod rollback;
mod steps;
mod unit_command;
mod unit_text;

use std::collections::BTreeSet;
use std::time::Duration;

use self::check::{Report, SEVERAL_MEMBERS, Severity};
use self::member_host::{BLOCK_DROP_IN, DROP_IN, MemberHost, check, on_each, units_with};
use self::record::{Phase, Store, SwitchRecord, initial_cluster};
use super::hosts::{self, DRY_RUN, Host, LOCAL, confirm, report};
use super::init::quoted;
use crate::command::{Action, Command, Invocation};
use crate::failure::{Failure, Outcome};
use crate::flags::{Flag, Parsed};
use crate::go;
use crate::output::err_line;

const WAIT: &str = "2m";
const LOST_HOST: &str = "If a host is lost for good, follow \"A lost host\" in migration.md.";
const NEW_HOST: &str =
    "To add a new host to a switched cluster, follow \"After the switch\" in migration.md.";
const OTHER_ETCD: &str = "Stop the other members on this host, and repeat the command. Start them again once it asks for confirmation.";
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
           The command runs `migrate-from-etcd --check` on each host, and asks for confirmation. It then stops all members,\n\
           and compares their data. It converts the most up-to-date data of the majority, and starts etcd-rs in etcd's own\n\
           units. URLs, IDs, certificates, revisions, leases and users stay. etcd's data stays in DATA_DIR/member.etcd-TIME.\n\
           \n\
           After an interruption, repeat the command, or bring etcd back with switch-to-etcd.",
    flags: &FLAGS,
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation, Store::EtcdRs) })),
};

pub(crate) static TO_ETCD: Command = Command {
    name: "switch-to-etcd",
    usage: "[HOST]... [options]",
    short: "Brings etcd back after switch-from-etcd, with all writes",
    long: "Name the hosts of all present voters, which may be down. The command checks each unit's command with etcd's\n\
           binary, and asks for confirmation. It then stops all members, and compares their data. etcd's own tool restores\n\
           the most up-to-date data of the majority, so the members and the cluster get new IDs.\n\
           \n\
           If the switch has not finished and etcd-rs has never run, etcd continues with its old data and IDs.",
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
        let host = Host::connect(&address, &address, &mut password)
            .map_err(|failure| with_advice(failure, LOST_HOST))?;
        if !identities.insert(record::identity(&host)?) {
            return Err(host
                .failure("another argument names the same host, or one with the same machine ID and name"));
        }
        host.lock()?;
        hosts.push(host);
    }
    let switch = Switch { hosts: &hosts, parsed, limit, target, names };
    let last = SwitchRecord::newest(&hosts)?;
    let is_unfinished = last.as_ref().map_or(Ok(false), |last| switch.is_unfinished(last))?;
    match last.clone().filter(|_| is_unfinished) {
        Some(record) if record.phase == Phase::Blocked && record.target != target => switch.undo(record),
        Some(record) if record.phase == Phase::Released && record.target == target => switch.finish(record),
        _ if target == Store::Etcd => switch.roll_back(last.as_ref(), is_unfinished),
        Some(record) if record.phase == Phase::Blocked => switch.resume(record),
        // The etcd of an unfinished rollback may not run, so it cannot be checked.
        Some(record) if switch.is_current(&record)? => {
            switch.ask("All members will stop.", record.reversed(&hosts)?)
        }
        _ => switch.begin(last.is_some()),
    }
}

/// Prints a warning about a host, or about the cluster if the name is empty. The text may come from a host.
fn warn(host: &str, text: &str) {
    let separator = if host.is_empty() { "" } else { ": " };
    err_line(go::printable_lines(format!("Warning: {host}{separator}{}", text.trim()).as_bytes()));
}

fn with_advice(failure: Failure, advice: &str) -> Failure {
    let hint = failure.hint.as_deref().into_iter().chain([advice]).collect::<Vec<_>>().join("\n");
    failure.with_hint(hint)
}

/// Decides what a run has to do.
impl Switch<'_> {
    /// The record alone does not tell. A refusal and a rollback by hand leave it as it was.
    fn is_unfinished(&self, last: &SwitchRecord) -> Outcome<bool> {
        if last.phase == Phase::Done {
            return Ok(false);
        }
        let members = last.known_hosts(self.hosts)?;
        if on_each(&members, |member| member.is_held(last))?.contains(&true) {
            return Ok(true);
        } else if last.phase == Phase::Blocked || members.len() < self.hosts.len() {
            return Ok(false);
        } else if last.target == Store::Etcd {
            return Ok(true);
        }
        let runs_etcd = |member: &MemberHost<'_>| {
            Ok(check(member.host, self.parsed, Some(&member.facts))?.is_ok_and(|found| !found.is_etcd_rs))
        };
        Ok(on_each(&members, runs_etcd)?.contains(&false))
    }

    /// Whether these are the hosts of the record, and no running member has other peers or another directory than it says.
    fn is_current(&self, record: &SwitchRecord) -> Outcome<bool> {
        let members = record.known_hosts(self.hosts)?;
        let is_current = |member: &MemberHost<'_>| {
            let listed = check(member.host, self.parsed, Some(&member.facts))?
                .map(|found| found.member.members)
                .unwrap_or_default();
            let has_same_peers =
                listed.is_empty() || initial_cluster(&listed) == initial_cluster(&member.facts.members);
            Ok(has_same_peers && member.other_data_dir()?.is_none())
        };
        Ok([self.hosts.len(), record.members.len()] == [members.len(); 2]
            && !on_each(&members, is_current)?.contains(&false))
    }

    /// Starts nothing, because the operator may have stopped or replaced the members since.
    fn report_finished(&self) {
        report(format!("These hosts have already switched to {}, so nothing was changed.", self.target));
    }

    /// Checks the running etcd on each host, and switches to etcd-rs.
    fn begin(&self, has_record: bool) -> Outcome {
        let is_switched = on_each(self.hosts, |host| Ok(!units_with(host, DROP_IN)?.is_empty()))?;
        let Some(index) = is_switched.iter().position(|is_switched| !is_switched) else {
            self.report_finished();
            return Ok(());
        };
        if is_switched.contains(&true) {
            return Err(self.hosts[index]
                .failure("this host has not switched, but others have")
                .with_hint(NEW_HOST));
        }
        let reports = on_each(self.hosts, |host| {
            check(host, self.parsed, None)?.map_err(|error| match error.starts_with(SEVERAL_MEMBERS) {
                true => host.failure(SEVERAL_MEMBERS).with_hint(OTHER_ETCD),
                false => host.failure(&error).with_hint(NEW_HOST),
            })
        })?;
        // The site may have moved our binary from the drop-in into the unit.
        if has_record && reports.iter().all(|found| found.is_etcd_rs) {
            self.report_finished();
            return Ok(());
        }
        for (host, found) in self.hosts.iter().zip(&reports) {
            report(format!("{} runs the member {}", host.name(), found.member.own.name));
            found.findings.iter().for_each(|finding| report(finding.lines()));
        }
        let is_obstacle =
            |found: &Report| found.findings.iter().any(|finding| finding.severity <= Severity::Manual);
        if reports.iter().any(|found| is_obstacle(found) || found.is_etcd_rs) {
            let failure = Failure::error("this command cannot switch these members, so nothing was changed");
            // The etcd of a new host finds no peer, so it never serves.
            return Err(if reports.iter().all(|found| !found.member.members.is_empty()) {
                failure
            } else {
                failure.with_hint(NEW_HOST)
            });
        }
        let record = SwitchRecord::new(self.hosts, reports.into_iter().map(|found| found.member).collect())?;
        let seconds = record.members.values().map(|member| member.pause_seconds).max().unwrap_or(0);
        self.ask(&format!("All members will stop, so reads and writes pause for about {seconds} s."), record)
    }

    /// Continues a switch to etcd-rs that was interrupted before its release.
    fn resume(&self, record: SwitchRecord) -> Outcome {
        record.majority(self.hosts)?;
        record.hosts(self.hosts).map_err(|failure| self.with_reversal(failure))?;
        if !self.is_current(&record)? {
            return Err(self
                .with_reversal(Failure::error("the members have changed since the switch was interrupted")));
        }
        self.ask("An interrupted switch continues. All members will stop.", record)
    }

    fn roll_back(&self, last: Option<&SwitchRecord>, is_unfinished: bool) -> Outcome {
        let examined = rollback::examine(self.hosts, self.parsed, last, is_unfinished);
        let Some(facts) =
            examined.map_err(|failure| if is_unfinished { self.with_reversal(failure) } else { failure })?
        else {
            last.ok_or_else(|| {
                Failure::error(
                    "these hosts have not switched from etcd; for other clusters, see migration.md",
                )
            })?;
            for host in self.hosts {
                if check(host, self.parsed, None)?.is_ok_and(|found| found.is_etcd_rs) {
                    return Err(host
                        .failure("etcd-rs runs here, but etcd's unit has neither its binary nor its data")
                        .with_hint("Follow \"Roll back to etcd\" in migration.md."));
                } else if let Some(unit) = units_with(host, BLOCK_DROP_IN)?.first() {
                    return Err(host.failure(&format!("an interrupted switch still blocks {unit}")).with_hint(format!(
                        "On each host, remove /etc/systemd/system/{unit}.d/{BLOCK_DROP_IN}, run `systemctl daemon-reload`, and start the unit."
                    )));
                }
            }
            self.report_finished();
            return Ok(());
        };
        let mut text = "All members will stop. Keys, revisions, leases and users stay. Unless etcd-rs has never run, the cluster \
                        and its members get new IDs."
            .to_owned();
        if facts.iter().any(|facts| facts.has_v2_keys) {
            text += "\nThe keys of the v2 API will become v3 keys under __etcd_v2/, so clients of that API lose them.";
        }
        self.ask(&text, SwitchRecord::rollback(self.hosts, facts, last, is_unfinished)?)
    }

    fn ask(&self, consequence: &str, record: SwitchRecord) -> Outcome {
        confirm(self.parsed, "yes", consequence, &format!("Switch to {}?", self.target))?;
        if self.ends_dry_run() { Ok(()) } else { self.carry_out(record) }
    }

    fn ends_dry_run(&self) -> bool {
        let is_dry_run = self.parsed.on("dry-run");
        if is_dry_run {
            report("This was a dry run, so nothing was changed.");
        }
        is_dry_run
    }
}

/// Reads the bytes as what a host says of a switch.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn decode_record_and_report(bytes: &[u8]) {
    drop((serde_json::from_slice::<SwitchRecord>(bytes), serde_json::from_slice::<Report>(bytes)));
    drop(serde_json::from_slice::<check::LogFacts>(bytes));
    unit_command::decode(&String::from_utf8_lossy(bytes));
}
