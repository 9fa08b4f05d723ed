//! `restore`: replaces the data of a cluster from `init` with a point of its backup, through a restore request.
//!
//! ```text
//! choose the point ─► confirm ─► record it on all hosts ─► each host: add the request and restart ─► wait ─►
//! remove the request
//! ```
//!
//! The members make the request safe: they keep their data until all of them have the request, and run each number
//! once. The record makes the command repeatable, because it fixes the point and the number before the first member
//! stops.

mod point;
mod record;

use ctl::command::{Action, Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::files;
use ctl::flags::{Flag, Parsed};

use self::point::Choice;
use self::record::RestoreRecord;
pub(super) use self::record::expect_none_pending;
use super::hosts::{self, BACKUP, Census, ClusterHost, DRY_RUN, MEMBER, REQUEST, Waits, confirm, report};
use super::init::{ClusterDirectory, env_file, quoted};

const WAIT: &str = "1h";
/// After a withdrawn restore the members only restart.
const CANCEL_WAIT: &str = "2m";
/// Within this many milliseconds after a restore, the same command is a retry. Later it may be meant for new damage.
const RETRY_MILLIS: i64 = 3_600_000;

pub(crate) static COMMAND: Command = Command {
    name: "restore",
    usage: "<directory> [options]",
    short: "Restores a cluster of init from its continuous backup",
    long: "Logs in to each host as `deploy` does, replays the point as a trial, shows how many revisions it discards, and\n\
           asks. It then restarts all members with a restore request, and waits until the cluster serves and is backed up\n\
           again. Without a point it restores the newest one. The members may be down or empty, but all hosts must run.\n\
           \n\
           Each member keeps its old data in member.before-restore-NUMBER. After an interruption, the same command\n\
           finishes the restore with the same point. For example:\n\
           \n\
           etcd-rs-utl restore prod --to-time 10m",
    flags: &[
        Flag::bool("again", "restore although the last restore had the same flags"),
        Flag::bool("cancel", "withdraw a pending restore, and let the members serve their data"),
        Flag::string("chain", "", "use only this chain of `etcd-rs-ctl backup list`"),
        DRY_RUN,
        Flag::int("to-revision", "restore the state at this revision"),
        Flag::string(
            "to-time",
            "",
            "restore the state at this time: 2026-12-24T10:15:00+01:00, \"2026-12-24 09:15\" in UTC, or 10m for ten \
             minutes ago",
        ),
        Flag::string("wait", WAIT, "how long the members or the backup may take; 2m with --cancel"),
        Flag::bool("yes", "discard the later writes without asking"),
    ],
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation) })),
};

struct Restore<'a> {
    hosts: &'a [ClusterHost],
    parsed: &'a Parsed,
    waits: Waits<'a>,
}

fn run(invocation: &Invocation) -> Result {
    let parsed = &invocation.parsed;
    let [path] = &parsed.positionals[..] else {
        return Err(Failure::bad_args(
            "the only argument must be a directory of init, as in `restore prod --to-time 10m`",
        ));
    };
    let choice = Choice::parse(parsed)?;
    let cancels = parsed.on("cancel");
    let limit = hosts::wait_limit(parsed, if cancels { CANCEL_WAIT } else { WAIT })?;
    let directory = ClusterDirectory::open_for_restore(&files::path(path))?;
    let path = quoted(&directory.path);
    let hosts = hosts::connect(&directory, |name| {
        (!cancels).then(|| {
            format!(
                "No host was changed. A restore needs all hosts. If this one is lost, keep it switched off, and either\n\
                 - replace it: etcd-rs-utl init {path} {name}=ADDRESS\n\
                 - or move {path}/{name} away, for a smaller cluster.\n\
                 Then deploy, and repeat. Before that, withdraw a pending restore with --cancel."
            )
        })
    })?;
    let restore = Restore { hosts: &hosts, parsed, waits: Waits { limit, directory: &path } };
    let census = Census::take(&hosts)?;
    let last = RestoreRecord::newest(&hosts)?;
    census.warn_about_refusals(&hosts);
    if cancels {
        return restore.cancel(last, &census);
    }
    match last {
        Some(last) if last.finished.is_none() && last.flags != choice.flags => {
            Err(record::pending(&last, &path))
        }
        Some(last) if last.finished.is_none() => restore.resume(last, &census),
        Some(last) if last.flags == choice.flags && restore.is_retry(&last, &census)? => restore.repeat(last),
        last => {
            restore.check_settings()?;
            let record = choice.verify(&hosts, &census, last.map_or(0, |last| last.number), &path)?;
            restore.begin(record, &census)
        }
    }
}

impl Restore<'_> {
    /// Fails unless the members would agree on the cluster that they bootstrap, and read the backup where it is written.
    fn check_settings(&self) -> Result {
        for host in self.hosts {
            let found = MEMBER.settings(host)?;
            let wanted = env_file::values(&host.member.text(MEMBER.file));
            if !wanted.contains_key("ETCD_BACKUP_LOCATION") {
                return Err(Failure::error(format!("{} has no backup", self.waits.directory)));
            }
            if found.get("ETCD_OBSERVER").is_some_and(|value| ctl::go::parse_bool(value) == Ok(true)) {
                let text =
                    "an observer cannot take part in a restore. Stop it, move its directory away, and deploy";
                return Err(host.failure(text));
            } else if found.contains_key("ETCD_STANDBY_OF") {
                return Err(host.failure(
                    "a standby cannot restore. After its promotion, remove ETCD_STANDBY_OF and deploy",
                ));
            }
            let names = ["ETCD_INITIAL_CLUSTER_TOKEN", "ETCD_NAME", "ETCD_INITIAL_CLUSTER"];
            if let Some(name) = names.iter().find(|name| found.get(**name) != wanted.get(**name)) {
                let directory = self.waits.directory;
                let text =
                    format!("{name} differs from {directory}. Run `etcd-rs-utl deploy {directory}` first");
                return Err(host.failure(&text));
            }
        }
        hosts::expect_one_location(&Vec::from_iter(self.hosts), self.waits.directory)
    }

    fn resume(&self, record: RestoreRecord, census: &Census) -> Result {
        report(format!("Continuing the restore of {}.", record.point));
        match record.has_run(census) && !self.parsed.on("dry-run") {
            true => self.carry_out(record),
            false => self.begin(record, census),
        }
    }

    /// Whether a command with the flags of a finished restore means that restore. Fails if that is unclear.
    fn is_retry(&self, record: &RestoreRecord, census: &Census) -> Result<bool> {
        let age = self.hosts[0].now()? - record.finished.unwrap_or_default();
        match (self.parsed.on("again"), age < RETRY_MILLIS && record.has_run(census)) {
            (true, is_recent) => Ok(is_recent && !record.is_backed_up),
            (false, true) => Ok(true),
            (false, false) => Err(Failure::error(done_already(record))),
        }
    }

    fn repeat(&self, record: RestoreRecord) -> Result {
        report(format!("Nothing to restore: {}.", done_already(&record)));
        if self.parsed.on("dry-run") { Ok(()) } else { self.finish(record) }
    }

    fn begin(&self, record: RestoreRecord, census: &Census) -> Result {
        let mut consequences = point::consequences(&record, self.hosts, census)?;
        if self.parsed.is_set("to-time") && !self.parsed.on("yes") {
            // A relative time would mean a later point in the next run.
            let flags: Vec<String> =
                record.request.split('@').skip(1).map(|flag| format!("--{flag}")).collect();
            consequences += &format!("\nTo name exactly this point later, use {}.", flags.join(" "));
        }
        confirm(self.parsed, "yes", &consequences, "Stop all members, and restore?")?;
        if self.parsed.on("dry-run") {
            report("This was a dry run, so nothing was changed.");
            return Ok(());
        }
        self.hosts.iter().try_for_each(|host| record.store(host))?;
        self.carry_out(record)
    }

    fn carry_out(&self, mut record: RestoreRecord) -> Result {
        self.run_request(&record).map_err(|failure| {
            let advice = record::pending(&record, self.waits.directory).message.unwrap_or_default();
            let hint = failure
                .hint
                .iter()
                .cloned()
                .chain([format!("Note: {advice}")])
                .collect::<Vec<_>>()
                .join("\n");
            failure.with_hint(hint)
        })?;
        record.finished = Some(self.hosts[0].now()?);
        report(format!("Restored {}.", record.point));
        self.finish(record)
    }

    fn run_request(&self, record: &RestoreRecord) -> Result {
        for host in self.hosts {
            let process = MEMBER.process(host)?;
            if !process.is_started() || process.variable(REQUEST) != record.request {
                report(format!("{}: restarting the member with the request", host.name()));
                record.arm(host)?;
            }
        }
        let all = Vec::from_iter(self.hosts);
        for host in self.hosts {
            if server::request_number(self.waits.serving(host, &all)?.cluster) != record.number {
                return Err(MEMBER.failure(host, "the member has ignored the request"));
            }
        }
        Ok(())
    }

    /// Removes the request, and waits until the restored cluster is backed up.
    fn finish(&self, mut record: RestoreRecord) -> Result {
        self.hosts.iter().try_for_each(|host| record.store(host))?;
        let status = self.waits.cluster(self.hosts, &Vec::from_iter(self.hosts))?;
        for host in self.hosts.iter().filter(|host| host.member.files.contains_key(BACKUP.file)) {
            if !BACKUP.process(host)?.is_started() {
                report(format!("{}: starting the backup", host.name()));
                host.run(&BACKUP.restarting())?;
            }
            self.waits.backup(host, &status)?;
        }
        record.is_backed_up = true;
        self.hosts.iter().try_for_each(|host| record.store(host))?;
        report("The cluster is serving.");
        Ok(())
    }

    /// Also withdraws a request that the operator has added by hand.
    fn cancel(&self, last: Option<RestoreRecord>, census: &Census) -> Result {
        let pending = last.filter(|last| last.finished.is_none());
        if let Some(pending) = &pending {
            let moved = pending.hosts_that_moved_data(self.hosts)?;
            if pending.has_run(census) {
                return Err(too_late(pending, self.waits.directory));
            } else if !moved.is_empty() {
                let moved = moved.join(", ");
                let number = pending.number;
                let text = format!(
                    "The data of {moved} is in member.before-restore-{number} already, and stays there."
                );
                confirm(
                    self.parsed,
                    "yes",
                    &format!("{text} The cluster may need another restore."),
                    "Cancel?",
                )?;
            }
        }
        for host in self.hosts {
            let process = MEMBER.process(host)?;
            let is_armed = MEMBER.settings(host)?.contains_key(REQUEST);
            let restarts = !process.is_ready() && (is_armed || !process.variable(REQUEST).is_empty());
            report(format!(
                "{}: {}",
                host.name(),
                if is_armed { "removing the request" } else { "no request" }
            ));
            if !self.parsed.on("dry-run") {
                record::withdraw(host, restarts)?;
            }
        }
        if self.parsed.on("dry-run") {
            report("This was a dry run, so nothing was changed.");
            return Ok(());
        }
        report("No restore is pending on these hosts.");
        let status = self.waits.cluster(self.hosts, &Vec::from_iter(self.hosts))?;
        if let Some(pending) =
            pending.filter(|pending| server::request_number(status.cluster) == pending.number)
        {
            self.hosts.iter().try_for_each(|host| pending.store(host))?;
            return Err(too_late(&pending, self.waits.directory));
        }
        report("The cluster is serving.");
        Ok(())
    }
}

fn done_already(record: &RestoreRecord) -> String {
    let time = backup::times::format(record.finished.unwrap_or_default());
    format!("this command has restored {} at {time}. For another restore, add --again", record.point)
}

fn too_late(record: &RestoreRecord, directory: &str) -> Failure {
    let point = &record.point;
    let command = record.command(directory);
    Failure::error(format!("the members have restored {point} already. To finish, run `{command}`"))
}

#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn decode_record(bytes: &[u8]) {
    drop(serde_json::from_slice::<RestoreRecord>(bytes));
}
