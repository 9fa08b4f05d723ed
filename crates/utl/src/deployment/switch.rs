//! `switch-from-etcd` and `switch-to-etcd`: start a takeover or its rollback in etcd's own units, through `ssh` and `sudo`.
//!
//! ```text
//! examine all hosts ─► write a drop-in and restart, host by host ─► wait until all serve as the target
//!                                                                   └─► after a rollback, remove it and restart again
//! ```
//!
//! The members convert their data themselves, and their protocol is safe at any restart. So these commands move no data, and
//! keep no record. Each run reads the units as they are, which lets either command continue after an interruption of the other.

pub(crate) mod check;
mod member_host;
mod membership;
mod rollback;
mod step;
mod unit;
mod unit_command;
mod unit_text;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ctl::command::{Action, Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::flags::{Flag, Parsed};
use datadir::takeover::Store;

use self::check::Severity;
use self::member_host::{MemberHost, on_each};
use self::step::{Step, UnitState};
use self::unit::Unit;
use super::hosts::{self, DRY_RUN, Host, LOCAL, Waits, confirm, report};
use super::init::quoted;

const WAIT: &str = "2m";
/// Each wait may include a greeting, the delay and a roll call, however fast the members are.
const PROTOCOL_TIME: Duration = Duration::from_secs(10);
/// A member that does not serve may be the reason for a rollback, so a rollback waits only this long for it.
const PATIENCE: Duration = Duration::from_secs(20);
/// A member that follows a decision of the others also reports an obstacle, but only for some seconds.
const OBSTACLE_AGE: Duration = Duration::from_secs(10);
const LOST_HOST: &str = "If a host is lost for good, follow \"A lost host\" in migration.md.";
const NEW_HOST: &str =
    "To add a new host to a switched cluster, follow \"After the switch\" in migration.md.";
pub(crate) const CERT: Flag = Flag::string(
    "cert",
    "",
    "a client certificate on etcd's host, if the member's own ones cannot call its client port",
);
pub(crate) const KEY: Flag = Flag::string("key", "", "the key of --cert");
const FLAGS: [Flag; 6] = [
    CERT,
    DRY_RUN,
    KEY,
    Flag::string("step", "", "internal: the command passes this to its copy on each host"),
    Flag::string(
        "wait",
        WAIT,
        "how long a restart or the conversion may take, beyond 10 s for the members to agree",
    ),
    Flag::bool("yes", "restart the members without asking"),
];

pub(crate) static FROM_ETCD: Command = Command {
    name: "switch-from-etcd",
    usage: "[HOST]... [options]",
    short: "Replaces the etcd on these hosts with etcd-rs, in place",
    long: "Name the hosts of all members as ssh knows them. `localhost`, or no name, is this host. Each host needs etcd-rs.\n\
           \n\
           The command runs `migrate-from-etcd --check` on each host, and asks for confirmation. It then adds a drop-in to\n\
           etcd's units, and restarts one member at a time. After the last one, the members convert their data together.\n\
           URLs, IDs, certificates, revisions, leases and users stay. etcd's data stays in DATA_DIR/member/previous,\n\
           until the next defragmentation.\n\
           \n\
           After an interruption, repeat the command, or bring etcd back with switch-to-etcd.",
    flags: &FLAGS,
    action: Action::Run(|invocation| Box::pin(run(invocation, Store::EtcdRs))),
};

pub(crate) static TO_ETCD: Command = Command {
    name: "switch-to-etcd",
    usage: "[HOST]... [options]",
    short: "Brings etcd back after switch-from-etcd, with all writes",
    long: "Name the hosts of all members, which may be down. The command checks each unit's command with etcd's binary, and\n\
           asks for confirmation. It then restarts one member at a time, or all at once if there is no quorum. etcd's own\n\
           tool restores the most up-to-date data, so the members and the cluster get new IDs. In the end, the command\n\
           removes its drop-in, and restarts each member again.\n\
           \n\
           If the members have not converted their data yet, etcd keeps its data and its IDs.",
    flags: &FLAGS,
    action: Action::Run(|invocation| Box::pin(run(invocation, Store::Etcd))),
};

struct Switch<'a> {
    members: Vec<MemberHost<'a>>,
    parsed: &'a Parsed,
    waits: Waits<'a>,
    target: Store,
    /// The hosts, as words of a shell.
    names: String,
}

async fn run(invocation: Invocation, target: Store) -> Result {
    let parsed = &invocation.parsed;
    let words: Vec<String> =
        parsed.positionals.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    if let (Some(unit::REFRESH_STEP), [name]) = (parsed.get("step"), &words[..]) {
        return Unit::read(name)
            .ok_or_else(|| Failure::error(format!("systemd has no unit {name}")))?
            .refresh();
    }
    if let Some(step) = parsed.get("step") {
        return Box::pin(step::run(step, words.first().map(String::as_str), target, parsed)).await;
    }
    let waits =
        Waits { limit: hosts::wait_limit(parsed, WAIT)?.saturating_add(PROTOCOL_TIME), directory: "" };
    let names = words.iter().flat_map(|address| [" ".to_owned(), quoted(address.as_ref())]).collect();
    let hosts = connect(words)?;
    let members = on_each(&hosts, |host| MemberHost::find(host, target, parsed))?;
    Switch { members, parsed, waits, target, names }.run()
}

fn connect(mut addresses: Vec<String>) -> Result<Vec<Host>> {
    if let Some(word) = addresses
        .iter()
        .find(|address| address.is_empty() || address.starts_with('-') || address.contains([',', '/', '=']))
    {
        return Err(Failure::bad_args(format!(
            "{word:?} is no host; give each host as an argument of its own"
        )));
    }
    addresses.extend(addresses.is_empty().then(|| LOCAL.to_owned()));
    addresses.sort();
    addresses.dedup();
    let mut hosts = Vec::new();
    let mut password = None;
    let mut identities = BTreeSet::new();
    for address in addresses {
        let host = Host::connect(&address, &address, &mut password)
            .map_err(|failure| with_advice(failure, LOST_HOST))?;
        // Cloned hosts may share their machine ID.
        if !identities.insert(host.run("cat /etc/machine-id; uname -n")?) {
            return Err(host
                .failure("another argument names the same host, or one with the same machine ID and name"));
        }
        host.lock()?;
        hosts.push(host);
    }
    Ok(hosts)
}

fn with_advice(failure: Failure, advice: &str) -> Failure {
    let hint = failure.hint.as_deref().into_iter().chain([advice]).collect::<Vec<_>>().join("\n");
    failure.with_hint(hint)
}

impl Switch<'_> {
    fn run(&self) -> Result {
        let target = self.target;
        let states = self.examine()?;
        let chosen = |is_chosen: &dyn Fn(&UnitState) -> bool| -> Vec<_> {
            self.members.iter().zip(&states).filter(|(_, state)| is_chosen(state)).collect()
        };
        let is_converted = states.iter().any(|state| !state.has_etcd_data);
        let is_on_etcd = states.iter().any(|state| state.has_etcd_data);
        let converting = chosen(&|state| !self.is_done(state) && (target == Store::EtcdRs || is_converted));
        let releasing =
            chosen(&|state| target == Store::Etcd && (state.has_our_binary || !self.is_done(state)));
        if converting.is_empty() && releasing.is_empty() {
            report(format!("These hosts already run {target}, so nothing was changed."));
            return self.expect_writes(&states);
        }
        let consequence = match (target, converting.is_empty()) {
            (Store::EtcdRs, _) => {
                let seconds = states.iter().map(|state| state.report.member.pause_seconds).max().unwrap_or(0);
                let pause = format!(
                    "The members will restart. Then reads and writes pause for about {} s.",
                    seconds.max(1)
                );
                let risks = BTreeSet::from_iter(states.iter().flat_map(|state| &state.report.member.risks));
                risks.into_iter().fold(pause, |text, risk| format!("{text}\nYou also accept this: {risk}."))
            }
            (Store::Etcd, true) => "The members will restart. They have etcd's data, which stays.".to_owned(),
            (Store::Etcd, false) => {
                "The members will restart twice. Reads and writes pause in between. Keys, revisions, leases \
                                     and users stay, but the cluster and its members get new IDs."
                    .to_owned()
            }
        };
        confirm(self.parsed, "yes", &consequence, &format!("Switch to {target}?"))?;
        if self.parsed.on("dry-run") {
            report("This was a dry run, so nothing was changed.");
            return Ok(());
        }
        self.expect_no_conversion_since(&states)?;
        let (direction, old) = if target == Store::Etcd { ("from", "etcd-rs") } else { ("to", "etcd") };
        let reversal = format!("etcd-rs-utl switch-{direction}-etcd{}", self.names);
        report(format!("If this run does not finish, repeat it, or bring {old} back with:\n  {reversal}"));
        let change = || {
            if !converting.is_empty() {
                self.restart(converting.iter().map(|(member, _)| *member), Step::Select)?;
                self.wait_for_target()?;
            }
            self.restart(releasing.iter().map(|(member, _)| *member), Step::Release)?;
            self.wait_for_target()
        };
        let states = change().map_err(|failure| {
            with_advice(failure, &format!("Repeat the command, or bring {old} back with:\n  {reversal}"))
        })?;
        self.expect_writes(&self.after_disarming(states)?)?;
        let units = BTreeSet::from_iter(self.members.iter().map(|member| member.unit.as_str()));
        report(format!("The cluster runs {target}, in {}.", Vec::from_iter(units).join(", ")));
        if !converting.is_empty() && target == Store::EtcdRs && is_on_etcd {
            report(
                "On each host, member/previous has the data of etcd, with all secrets, until the next defragmentation.",
            );
        }
        Ok(())
    }

    /// Gives etcd-rs the time to clear the alarm NOSPACE of etcd, whose format needs more space.
    fn after_disarming(&self, mut states: Vec<UnitState>) -> Result<Vec<UnitState>> {
        let waits = Waits { limit: self.waits.limit.min(PATIENCE), ..self.waits };
        drop(waits.poll("the end of NOSPACE", || {
            if self.target == Store::Etcd || states.iter().all(|state| !state.report.is_full) {
                return Ok(Ok(()));
            }
            states = on_each(&self.members, MemberHost::running_state)?;
            Ok(Err(String::new()))
        })?);
        Ok(states)
    }

    fn expect_writes(&self, states: &[UnitState]) -> Result {
        if states.iter().any(|state| state.report.is_full) {
            return Err(Failure::error(format!(
                "the members run {}, but the alarm NOSPACE rejects writes",
                self.target
            ))
            .with_hint(
                "Raise --quota-backend-bytes, or compact and defragment. Then run `etcdctl alarm disarm`.",
            ));
        }
        Ok(())
    }

    fn is_done(&self, state: &UnitState) -> bool {
        state.serving() == Some(self.target) && (self.target == Store::Etcd || !state.rolls_back)
    }

    /// Fails if a host has a problem, or if the hosts are not exactly the hosts of one cluster.
    fn examine(&self) -> Result<Vec<UnitState>> {
        let before = self.settled()?;
        let states = on_each(&self.members, |member| member.ask(Step::Examine))?;
        // A member that converts would be reported as down.
        self.expect_no_conversion_since(&before)?;
        for (member, state) in self.members.iter().zip(&states) {
            let name = &state.report.member.own.name;
            let host = member.host.name();
            let unit = &member.unit;
            report(match name.is_empty() {
                true => format!("{host}: the member in {unit} is stopped, or does not respond yet"),
                false => format!("{host} runs the member {name} in {unit}"),
            });
            state.report.findings.iter().for_each(|finding| report(finding.lines()));
        }
        if states
            .iter()
            .flat_map(|state| &state.report.findings)
            .any(|finding| finding.severity <= Severity::Manual)
        {
            let failure = Failure::error("this command cannot switch these members, so nothing was changed");
            // The etcd of a new host finds no peer, so it never serves.
            let may_be_new =
                |state: &UnitState| !state.has_our_binary && state.report.member.members.is_empty();
            return Err(if states.iter().any(may_be_new) { failure.with_hint(NEW_HOST) } else { failure });
        }
        membership::expect_one_cluster(&self.members, &states, self.target)?;
        Ok(states)
    }

    /// The members of an interrupted run continue their conversion by themselves.
    fn expect_no_conversion_since(&self, states: &[UnitState]) -> Result {
        if self.settled()?.iter().zip(states).any(|(now, then)| now.has_etcd_data != then.has_etcd_data) {
            return Err(Failure::error(
                "the members have converted their data meanwhile; repeat the command",
            ));
        }
        Ok(())
    }

    /// Waits until no member converts, because a restart would end the attempt.
    fn settled(&self) -> Result<Vec<UnitState>> {
        let mut states = Vec::new();
        let waited = self.waits.poll("the conversion", || {
            states = on_each(&self.members, |member| member.ask(Step::Status))?;
            Ok(if states.iter().any(|state| state.is_converting) { Err(String::new()) } else { Ok(()) })
        })?;
        let busy =
            "the members are still converting their data, so nothing was changed; --wait can extend the time";
        waited.map(|()| states).map_err(|_| Failure::error(busy))
    }

    /// Restarts the members that do not serve at once, and then the others one at a time, so that a quorum stays.
    fn restart<'a>(&self, members: impl Iterator<Item = &'a MemberHost<'a>>, step: Step) -> Result {
        let members = Vec::from_iter(members);
        let states = on_each(&members, |member| member.ask(Step::Status))?;
        let (up, down): (Vec<_>, Vec<_>) =
            members.iter().zip(states).partition(|(_, state)| state.serving().is_some());
        on_each(&down, |(member, _)| member.restart(step))?;
        for (member, _) in down.iter().filter(|_| !up.is_empty()) {
            if self.target == Store::Etcd && step == Step::Select {
                drop(
                    member
                        .wait_until_serving(Waits { limit: self.waits.limit.min(PATIENCE), ..self.waits })?,
                );
            } else {
                member.wait_until_serving(self.waits)??;
            }
        }
        for (member, _) in up {
            // After an earlier run, the first restart may suffice for a conversion.
            if step == Step::Select && self.settled()?.iter().all(|state| self.is_done(state)) {
                break;
            }
            member.restart(step)?;
            member.wait_until_serving(self.waits)??;
        }
        Ok(())
    }

    fn wait_for_target(&self) -> Result<Vec<UnitState>> {
        let mut states = Vec::new();
        let mut held_since = None;
        let waited = self.waits.poll(&self.target.to_string(), || {
            states = on_each(&self.members, MemberHost::running_state)?;
            // A member that was stopped has only now reported its identity.
            membership::expect_one_cluster(&self.members, &states, self.target)?;
            if states.iter().all(|state| self.is_done(state)) {
                return Ok(Ok(true));
            }
            held_since = held_since
                .or(Some(Instant::now()))
                .filter(|_| states.iter().any(|state| state.is_held_back && !self.is_done(state)));
            let is_held_back = held_since.is_some_and(|since| since.elapsed() >= OBSTACLE_AGE);
            Ok(if is_held_back { Ok(false) } else { Err(String::new()) })
        })?;
        let target = self.target;
        let text = match waited {
            Ok(true) => return Ok(states),
            Ok(false) => format!("the members cannot switch to {target}"),
            Err(_) => {
                let limit = ctl::go::Duration::from(self.waits.limit);
                format!("not all members serve as {target} after {limit}, which --wait can extend")
            }
        };
        let described =
            self.members.iter().zip(&states).map(|(member, state)| state.describe(member.host.name()));
        Err(Failure::error(text).with_hint(Vec::from_iter(described).join("\n")))
    }
}

/// Reads the bytes as what a host says of a switch, and as a unit.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn decode_state_and_unit(bytes: &[u8]) {
    drop(serde_json::from_slice::<UnitState>(bytes).map(|state| state.describe("")));
    unit_command::decode(&String::from_utf8_lossy(bytes));
}
