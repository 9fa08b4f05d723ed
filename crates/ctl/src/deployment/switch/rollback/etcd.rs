//! Whether etcd can start on a host: its binary, its command, its restore tool, and its limits. This never starts etcd.

use super::switched_host::{SwitchedHost, read_command};
use crate::deployment::hosts::shell_word;
use crate::deployment::switch::check::RESTORE_TOOL;
use crate::deployment::switch::member_host::{DROP_IN, FLAGS_DROP_IN, MemberHost};
use crate::deployment::switch::unit_command::UnitCommand;
use crate::deployment::switch::warn;
use crate::failure::Outcome;
use crate::printer::si;

const SIZES: [&str; 2] = ["max-request-bytes", "quota-backend-bytes"];
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// A value of just over 2 kB takes a whole page of etcd's database.
const GROWTH: u64 = 2;
/// etcd allocates two segments of its log in advance.
const WAL_BYTES: u64 = 128_000_000;

/// Also stores etcd's binary and tool in the facts of the unit. A switch that has not finished may need no tool.
pub(super) fn examine(switched: &mut SwitchedHost<'_>, is_unfinished: bool) -> Outcome {
    let command = next_command(switched)?;
    let (host, member) = (switched.member.host, &mut switched.member);
    let UnitCommand { file, binary, .. } = &command;
    if binary.is_empty() || command.is_etcd_rs() {
        let text = format!(
            "the command in {file} would not start etcd; name etcd's binary there, and repeat the command"
        );
        return Err(host.failure(&text));
    }
    let [now, then] = [&switched.command, &command].map(|it| (it.data_dir(), it.wal_dir()));
    if now != then {
        let [now, then] = [now, then].map(|(data_dir, wal_dir)| match wal_dir {
            Some(wal_dir) => format!("{} with the log in {}", data_dir.display(), wal_dir.display()),
            None => data_dir.display().to_string(),
        });
        let text = format!("etcd-rs has the data directory {now}, but etcd would get {then}");
        let hint = format!(
            "Name the right one in both {} and {file}. Then repeat the command.",
            switched.command.file
        );
        return Err(host.failure(&text).with_hint(hint));
    }
    let path = host
        .try_run(&format!(r#"readlink -e "$(command -v {})""#, shell_word(binary)))?
        .stdout
        .trim_end()
        .to_owned();
    // The package etcd-rs-as-etcd links this name to our binary.
    if path.is_empty() || path.ends_with("/etcd-rs") {
        return Err(host.failure(&format!("the rollback needs {binary}; install etcd again")));
    }
    expect_flags(member, &command, &path)?;
    member.unit.restore_tool = member.run_with(&[("etcd", &path)], RESTORE_TOOL)?.trim_end().into();
    if member.unit.restore_tool.as_os_str().is_empty() {
        let text = format!(
            "the rollback needs the etcdutl of the same release as {binary}, or the etcdctl of etcd 3.4; install it"
        );
        if !is_unfinished {
            return Err(host.failure(&text));
        }
        warn(host.name(), &format!("unless etcd-rs has never run, {text}"));
    }
    Ok(())
}

/// The command that the unit has once the rollback has replaced our drop-in.
fn next_command(switched: &mut SwitchedHost<'_>) -> Outcome<UnitCommand> {
    let SwitchedHost { member, text, command, .. } = switched;
    let without = text.clone().without(DROP_IN);
    let own = read_command(member, &without)?;
    let [etcd, etcd_rs] = &mut member.unit.binaries;
    if !own.binary.is_empty() && !own.is_etcd_rs() {
        etcd.clone_from(&own.binary);
    }
    if command.is_etcd_rs() {
        etcd_rs.clone_from(&command.binary);
    }
    if member.unit.command.is_empty() {
        member.unit.command = own.line.replacen(&*etcd, etcd_rs, 1);
    }
    match member.flags_for_etcd(text.drop_in(DROP_IN).unwrap_or_default()) {
        Some(flags) => {
            let path = format!("/etc/systemd/system/{}.d/{DROP_IN}", member.unit.name);
            read_command(member, &without.with(FLAGS_DROP_IN, path, flags))
        }
        None => Ok(own),
    }
}

/// etcd parses its flags before it prints its version, but not its variables and its file. It ignores unknown ones there.
fn expect_flags(member: &MemberHost<'_>, command: &UnitCommand, path: &str) -> Outcome {
    // A later `--version=false` would start etcd.
    let args = command
        .args
        .iter()
        .filter(|arg| !(arg.starts_with('-') && arg.trim_start_matches('-').starts_with("version")));
    // Only etcd-rs accepts a unit in a size, so such a value becomes a flag wherever it is set.
    let sizes = SIZES.iter().filter_map(|flag| {
        let value = command.setting(flag).filter(|value| value.ends_with(char::is_alphabetic))?;
        Some(format!("--{flag}={value}"))
    });
    let args: String =
        sizes.chain(args.cloned()).flat_map(|arg| [" ".to_owned(), shell_word(&arg)]).collect();
    let response =
        member.host.try_run(&format!("timeout 60 env -i {} --version{args} 2>&1", shell_word(path)))?;
    if response.is_success {
        return Ok(());
    }
    let reason = response.stdout.lines().next().unwrap_or("it prints no version");
    if command.is_exact || reason.contains("flag provided but not defined") {
        let hint = format!(
            "Correct the flags in {}, or in the variables or the configuration file that it uses. Then repeat the command.",
            command.file
        );
        return Err(member
            .host
            .failure(&format!("etcd rejects the unit's command: {reason}"))
            .with_hint(hint));
    }
    warn(member.host.name(), &format!("the flags in {} cannot be checked: {reason}", command.file));
    Ok(())
}

/// These are estimates, so they must not block a rollback.
pub(super) fn warn_of_limits(switched: &SwitchedHost<'_>, data_bytes: u64) -> Outcome {
    let (member, database_bytes) = (&switched.member, data_bytes.saturating_mul(GROWTH));
    let quota = switched.command.setting("quota-backend-bytes").map_or(Some(0), |quota| quota.parse().ok());
    // A negative quota is no limit.
    if let Some(quota) = quota
        .map(|quota| if quota == 0 { DEFAULT_QUOTA_BYTES } else { quota })
        .filter(|quota| database_bytes > *quota)
    {
        let (needed, quota) = (si(database_bytes), si(quota));
        let text = format!(
            "etcd may need {needed}, and rejects writes above its quota of {quota}. Raise --quota-backend-bytes, or compact the history"
        );
        warn(member.host.name(), &text);
    }
    // The snapshot, and the restored copy.
    let needed = database_bytes.saturating_mul(2).saturating_add(WAL_BYTES);
    let free = member.run(r#"df --output=avail --block-size=1 "$data" 2>/dev/null | tail -n 1"#)?;
    if let Some(free) = free.trim().parse().ok().filter(|free| *free < needed) {
        warn(
            member.host.name(),
            &format!("the data's disk has {} free, but the rollback may need {}", si(free), si(needed)),
        );
    }
    Ok(())
}
