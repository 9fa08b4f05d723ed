//! Secrets that cannot be changed safely by copying a file: root's password is stored in the cluster, and the
//! backup needs its keys.

use backup::Keys;
use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use ctl::go;
use ctl::output::err_line;
use ctl::progress::ElapsedTime;

use super::host_plan::HostPlan;
use crate::deployment::hosts::{
    Census, ETC, as_service, confirm, report, saved_ends, scratch_directory, shell_word,
};
use crate::deployment::init::backup_location;

const PASSWORD_FILE: &str = "ETCD_AUTH_ROOT_PASSWORD_FILE";
const KEY_FILE: &str = "backup.key";

/// The file of the member's directory that has root's password.
fn password_file<'a>(plan: &'a HostPlan<'_>) -> Option<&'a str> {
    let file = match plan.member.target.variables.get(PASSWORD_FILE) {
        Some(path) => path.strip_prefix(ETC)?.strip_prefix('/')?,
        None => "root-password",
    };
    plan.host.member.files.contains_key(file).then_some(file)
}

fn changes_password(plan: &HostPlan<'_>) -> bool {
    let named = plan.member.target.variables.get(PASSWORD_FILE);
    let is_new_path = named.is_some() && named != plan.member.installed.get(PASSWORD_FILE);
    !plan.is_first
        && password_file(plan)
            .is_some_and(|file| is_new_path || plan.files.iter().any(|changed| changed == file))
}

/// Why root cannot log in with the password in a member's directory, and the step that sets that password.
fn password_failure(plan: &HostPlan<'_>, census: &Census, directory: &str) -> Result<Option<Failure>> {
    let Some(file) = password_file(plan) else { return Ok(None) };
    let Err(error) = census.log_in(plan.host, &format!("member/{file}"))? else { return Ok(None) };
    let path = format!("{directory}/{}/{file}", plan.host.name());
    if !error.contains("authentication failed") {
        let text = format!("cannot check root's password: {}", go::printable(error.as_bytes()));
        return Ok(Some(Failure::error(text)));
    }
    let failure = Failure::error(format!("root has another password than the one in {path}"));
    Ok(Some(failure.with_hint(format!(
        "The cluster keeps its password until you set the new one:\n  etcd-rs-utl init {directory}\n  . {directory}/root/env\n  \
         etcd-rs-ctl user passwd root --interactive=false <{path}"
    ))))
}

/// Fails if a host gets a new password that the cluster does not have. Without a quorum, each login fails.
///
/// A deploy never sets the password. The file may be older than a `user passwd`, and may have leaked.
pub(super) fn expect_new_password(plans: &[HostPlan<'_>], census: &Census, directory: &str) -> Result {
    for plan in plans.iter().filter(|plan| census.has_quorum() && changes_password(plan)) {
        password_failure(plan, census, directory)?.map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Checks the password of a cluster that serves. An unchanged file only causes a warning, because `user passwd` and a
/// restore also change the password.
pub(super) fn check_password(plans: &[HostPlan<'_>], census: &Census, directory: &str) -> Result {
    expect_new_password(plans, census, directory)?;
    let uses_file = |plan: &&HostPlan<'_>| {
        let variables = &plan.member.target.variables;
        variables.contains_key(PASSWORD_FILE) && !variables.contains_key("ETCD_STANDBY_OF")
    };
    if let Some(plan) = plans.iter().find(uses_file).filter(|plan| !changes_password(plan))
        && let Some(Failure { message: Some(text), hint: Some(hint), .. }) =
            password_failure(plan, census, directory)?
    {
        err_line(format!(
            "Warning: {text}. If that file is outdated, correct {directory}/root/root-password.\n{hint}"
        ));
    }
    Ok(())
}

/// Asks for confirmation before the hosts lose a key, unless the backup is readable without it.
pub(super) fn check_backup_keys(plans: &[HostPlan<'_>], parsed: &Parsed, directory: &str) -> Result {
    let mut checked = Vec::new();
    for plan in plans.iter().filter(|plan| !plan.is_first && plan.files.iter().any(|file| file == KEY_FILE)) {
        let host = plan.host;
        let name = plan.host.name();
        let kept = Keys::parse(host.member.text(KEY_FILE).as_bytes())
            .map_err(|error| Failure::error(format!("{directory}/{name}/{KEY_FILE}: {error}")))?
            .ids();
        let installed = Keys::parse(host.read(&format!("{ETC}/{KEY_FILE}"))?.as_bytes());
        if checked.contains(&kept) || installed.iter().flat_map(Keys::ids).all(|id| kept.contains(&id)) {
            continue;
        }
        checked.push(kept);
        if let Err(reason) = verify(plan)? {
            let text = format!(
                "{directory}/{name}/{KEY_FILE} lacks a key of that host, and the backup may need it: {reason}\n\
                 To keep the backup readable, append the lines of {ETC}/{KEY_FILE} on {name} to {directory}/root/{KEY_FILE}."
            );
            confirm(parsed, "overwrite", &text, "Drop the key?")?;
        }
    }
    Ok(())
}

/// Verifies the backup that the host has used so far, with the directory's keys. The inner error says what has failed.
fn verify(plan: &HostPlan<'_>) -> Result<Result<(), String>> {
    let host = plan.host;
    let settings = &plan.member.installed;
    let Some(location) = settings.get(backup_location::READ) else { return Ok(Ok(())) };
    match saved_ends(host, settings, location)? {
        Ok(ends) if !ends.is_empty() => {}
        listed => return Ok(listed.map(drop)),
    }
    report(format!("{}: verifying the backup without the keys that it would lose", host.name()));
    let _shown = ElapsedTime::show("verifying the backup");
    let command =
        format!("verify {} --key-file=\"$scratch/key\" --temp-dir=\"$scratch\"", shell_word(location));
    let response = host.try_run_job(&format!(
        "{}install -m 600 -o etcd-rs member/{KEY_FILE} \"$scratch/key\"\n{}",
        scratch_directory(settings),
        as_service(settings, &command)
    ))?;
    let error = response.stderr.split_once("Error: ").map_or(&*response.stderr, |(_, error)| error);
    Ok(if response.is_success { Ok(()) } else { Err(error.lines().next().unwrap_or_default().to_owned()) })
}
