//! `deploy`: applies a cluster directory to the hosts, and restarts the services whose processes are outdated.
//!
//! A run keeps no state on the workstation. It compares the directory with the hosts' files and processes, so the same
//! command finishes an interrupted one.

mod check_result;
mod hazards;
mod host_plan;
mod judge;
mod package;
pub(super) mod problem;
mod restart_reasons;
mod rollout;
mod secrets;
mod trust;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use ctl::command::{Action, Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::flags::{Flag, Parsed};
use ctl::output::err_line;
use ctl::{files, go};

use self::host_plan::HostPlan;
use self::judge::Judge;
use self::package::Package;
use self::restart_reasons::Variables;
use self::rollout::Rollout;
use super::hosts::{self, BACKUP, Census, DRY_RUN, MEMBER, REQUEST, Waits, confirm, report};
use super::init::{ClusterDirectory, quoted};
use super::restore;

const WAIT: &str = "2m";

pub(crate) static COMMAND: Command = Command {
    name: "deploy",
    usage: "<directory> [MEMBER]... [options]",
    short: "Applies a directory of init to the cluster's hosts",
    long: "Logs in to each host with ssh and sudo, shows what will change, and copies the member's files. It restarts a\n\
           service if its settings or its binary have changed. New certificates and lists of members need no restart.\n\
           \n\
           It finishes one host before the next: members that are down come first, and the leader last. It stops at the\n\
           first member that does not return, and if `check cluster` then finds a new failed handshake, unusable TLS file,\n\
           alarm or divergence. The exit status is 0 if the deployed members serve without these, and the backup follows\n\
           them. After an interruption, repeat the command.\n\
           \n\
           Users, ports and jump hosts come from ~/.ssh/config. Without a terminal, sudo's password is the first line of\n\
           stdin. For example:\n\
           \n\
           etcd-rs-utl deploy prod --package etcd-rs_0.2.0_amd64.deb\n\
           etcd-rs-utl deploy prod node2 --dry-run",
    flags: &[
        DRY_RUN,
        Flag::bool(
            "overwrite",
            "do not ask before undoing another copy's deploy, dropping a key that the backup needs, or starting empty on new hosts",
        ),
        Flag::string("package", "", "also install this Debian or RPM package, or change to its version"),
        Flag::string("wait", WAIT, "how long a member or the backup may take to return"),
        Flag::bool("yes", "do not ask before a downgrade, or before a restart that pauses the writes"),
    ],
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation) })),
};

fn run(invocation: &Invocation) -> Result {
    let parsed = &invocation.parsed;
    let Some((path, names)) = parsed.positionals.split_first() else {
        return Err(Failure::bad_args("the first argument must be a directory of init, as in `deploy prod`"));
    };
    let limit = hosts::wait_limit(parsed, WAIT)?;
    let is_dry_run = parsed.on("dry-run");
    let package = parsed.get("package").map(Package::read).transpose()?;
    let directory = ClusterDirectory::open(&files::path(path), is_dry_run)?;
    let selected = selection(&directory, names)?;
    let path = quoted(&directory.path);
    let waits = Waits { limit, directory: &path };
    if directory.members.iter().any(host_plan::has_request) {
        err_line(format!(
            "Warning: deploy leaves out {REQUEST}. Remove it from {path}, and use `etcd-rs-utl restore`"
        ));
    }

    if directory.members.iter().all(|member| !member.files.contains_key(BACKUP.file)) {
        err_line(format!(
            "Warning: the cluster has no backup. Add one with `etcd-rs-utl init {path} --backup LOCATION`"
        ));
    }

    let hosts = hosts::connect(&directory, |name| {
        let others: Vec<&str> = selected.iter().map(String::as_str).filter(|other| *other != name).collect();
        let hint = match others.is_empty() {
            true => "No host was changed.".to_owned(),
            false => {
                format!("No host was changed. To leave this one out, name the others: {}", others.join(" "))
            }
        };
        selected.iter().any(|chosen| chosen == name).then_some(hint)
    })?;
    restore::expect_none_pending(&hosts, &path)?;
    let census = Census::take(&hosts)?;
    let cluster_ids = hosts::cluster_ids(&hosts)?;
    let mut plans = Vec::new();
    let mut newer = Vec::new();
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_reached()) {
        let is_selected = selected.iter().any(|name| name == host.name());
        match HostPlan::survey(host, index, package.as_ref().filter(|_| is_selected), &cluster_ids) {
            Ok(plan) => {
                // A host outside the selection also shows that this copy of the cluster directory is stale.
                newer.extend(plan.is_stale.then_some(host.name()));
                plans.extend(is_selected.then_some(plan));
            }
            Err(failure) if is_selected => return Err(failure),
            Err(_) => {}
        }
    }
    host_plan::report_all(&plans);
    warn_about_former_hosts(&directory, &plans);
    plans.iter().try_for_each(|plan| hazards::check(plan, &census, &path))?;
    trust::check_directory(&directory, &plans)?;
    census.warn_about_refusals(&hosts);
    // If no member shows a quorum, the certificates or their CA may have expired. All of them may then change at once.
    if census.has_quorum() {
        trust::check_rollout(&hosts, &plans)?;
    }
    let judge = Judge::new(&hosts, &plans, &census)?;
    let mut rollout = Rollout { hosts: &hosts, parsed, waits, judge, may_pause: false };
    if !newer.is_empty() {
        let text = format!(
            "Someone has deployed changes to {} that {path} lacks. This deploy would undo them, so first update {path}.",
            newer.join(", ")
        );
        confirm(parsed, "overwrite", &text, "Undo them?")?;
    }
    if directory.has_moved && cluster_ids.is_empty() {
        confirm_move_without_data(&directory, parsed)?;
    }
    secrets::expect_new_password(&plans, &census, &path)?;
    secrets::check_backup_keys(&plans, parsed, &path)?;
    // Only a user at a terminal must confirm a downgrade. A script can roll back without a flag.
    if plans.iter().any(HostPlan::is_downgrade) && std::io::stdin().is_terminal() {
        confirm(parsed, "yes", "The package is older than the installed one.", "Downgrade?")?;
    }
    rollout.check(&plans, &census)?;
    if is_dry_run {
        report("This was a dry run, so nothing was changed.");
        return Ok(());
    }
    rollout.run(&plans)?;
    let is_reached = |name: &str| hosts.iter().any(|host| host.name() == name && host.is_reached());
    if let Some(member) = directory
        .members
        .iter()
        .find(|member| member.files.contains_key(BACKUP.file) && !is_reached(&member.name))
    {
        let name = &member.name;
        return Err(Failure::error(format!(
            "the members are deployed and serve, but {name}, which runs the backup, is unreachable"
        )));
    }
    report("The cluster is serving.");
    Ok(())
}

/// Asks for confirmation before moved members may start empty. They may have their files already, from a deploy
/// that found a backup.
fn confirm_move_without_data(directory: &ClusterDirectory, parsed: &Parsed) -> Result {
    let moved = "members have moved, and no reachable host has data";
    let undo = "If the old hosts have the data, undo the runs of init one by one. Then deploy after each member that you move.";
    if directory.is_guarded {
        err_line(format!(
            "Warning: all {moved}.\n{undo}\nOtherwise keep those hosts off, or a restore makes a second cluster."
        ));
        return Ok(());
    }
    let text = format!(
        "All {moved}. Unless they find a backup, they start a second, empty cluster.\n{undo}\n\
         If those hosts are lost or were never deployed, keep them off, and go on. A restore also needs this deploy first."
    );
    confirm(parsed, "overwrite", &text, "Start without the data?")
}

/// Names the hosts that the deployed list of members has, and the directory no longer has. No run reaches them again.
fn warn_about_former_hosts(directory: &ClusterDirectory, plans: &[HostPlan<'_>]) {
    let hosts = |variables: &Variables| -> BTreeMap<String, String> {
        let members = variables.get("ETCD_INITIAL_CLUSTER").into_iter().flat_map(|list| list.split(','));
        let host = |member: &str| {
            let (name, url) = member.split_once('=')?;
            let (address, _port) = url.split_once("://")?.1.rsplit_once(':')?;
            Some((address.trim_matches(['[', ']']).to_owned(), name.to_owned()))
        };
        members.filter_map(host).collect()
    };
    let mut former = BTreeMap::new();
    for plan in plans.iter().filter(|plan| !plan.is_first) {
        let wanted = hosts(&plan.member.target.variables);
        former.extend(
            hosts(&plan.member.installed).into_iter().filter(|(address, _)| !wanted.contains_key(address)),
        );
    }
    for (address, name) in former {
        let text = format!(
            "Warning: {name} at {address} has left {}. Its host keeps its data, its keys and root's password, and a backup \
             there goes on reading all keys. Once that host has no member of the cluster, run there:\n  \
             systemctl disable --now {} {}\n\
             If you no longer trust that host, see \"Lock out a host\" in security.md.",
            quoted(&directory.path),
            MEMBER.unit,
            BACKUP.unit
        );
        err_line(go::printable_lines(text.as_bytes()));
    }
}

/// The members that the command line names, or all.
fn selection(directory: &ClusterDirectory, names: &[Vec<u8>]) -> Result<Vec<String>> {
    let all: Vec<String> = directory.members.iter().map(|member| member.name.clone()).collect();
    let known = |name: &Vec<u8>| {
        let name = String::from_utf8_lossy(name);
        all.iter().find(|known| **known == name).cloned().ok_or_else(|| {
            let path = directory.path.display();
            let all = all.join(", ");
            Failure::bad_args(format!("{path} has no member {name:?}; its members are {all}"))
        })
    };
    if names.is_empty() { Ok(all.clone()) } else { names.iter().map(known).collect() }
}
