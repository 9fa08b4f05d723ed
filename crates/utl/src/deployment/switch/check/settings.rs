//! Passes etcd's flags and files to the server's parser and key loaders, with etcd's user and view of the file system.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use config::Config;
use ctl::failure::{Failure, Result};
use serde::{Deserialize, Serialize};

use super::Report;
use super::Severity::{Advice, Problem};
use super::process::MemberProcess;

/// The arguments and the `ETCD_*` variables of a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Launch {
    args: Vec<String>,
    environment: Vec<(String, String)>,
}

/// Reports each flag and variable that the server rejects, and returns the others with their settings.
pub(super) fn parse(process: &MemberProcess, report: &mut Report) -> Option<(Launch, Config)> {
    let environment =
        process.environment.iter().filter(|(name, _)| name.starts_with("ETCD_")).cloned().collect();
    let mut launch = Launch { args: process.args.clone(), environment };
    loop {
        match config::flags::settings_from(&launch.args, &launch.environment) {
            Ok((config, notices)) => {
                if !notices.ignored().is_empty() {
                    let text = format!("etcd-rs accepts and ignores {}", notices.ignored().join(", "));
                    report.add(
                        Advice,
                        "flags",
                        text,
                        "No action is needed, unless you rely on such a setting.",
                    );
                }
                return Some((launch, config));
            }
            Err(error) => {
                let error = error.to_string();
                let error = error.lines().next().unwrap_or_default();
                report.add(
                    Problem,
                    "flags",
                    error,
                    "Change or remove it in etcd's settings, and restart etcd.",
                );
                launch.remove_named(error)?;
            }
        }
    }
}

impl Launch {
    /// Removes the flag or the variable that an error is about, so that the next error shows. `None` if it names none.
    fn remove_named(&mut self, error: &str) -> Option<()> {
        let words: Vec<&str> = error.split([' ', ':', '"']).collect();
        if let Some(index) = self.environment.iter().position(|(name, _)| words.contains(&&**name)) {
            self.environment.remove(index);
            return Some(());
        }
        let is_named = |arg: &String| {
            let name = arg.trim_start_matches('-').split('=').next().unwrap_or_default();
            arg.starts_with('-') && words.contains(&&*format!("-{name}"))
        };
        let index = self.args.iter().position(is_named)?;
        if !self.args.remove(index).contains('=')
            && self.args.get(index).is_some_and(|next| !next.starts_with('-'))
        {
            self.args.remove(index);
        }
        Some(())
    }
}

pub(super) fn examine(
    process: &MemberProcess,
    launch: &Launch,
    config: &Config,
    has_unit: bool,
    report: &mut Report,
) {
    if config.force_new_cluster {
        let text = "--force-new-cluster is set, so the next start splits the cluster";
        report.add(Problem, "flags", text, "Remove it, and restart etcd.");
    }
    if matches!(&report.member.members[..], [only] if server::lists_only_others(config, &only.peer_urls)) {
        let text =
            "this member is alone, but --initial-cluster lists only others, so etcd-rs may refuse to start";
        report.add(Problem, "flags", text, "List only this member there, and restart etcd.");
    }
    let result = match has_unit {
        true => check_in_sandbox(process, launch),
        false => server::check_keys(config).map_err(|error| error.to_string()),
    };
    if let Err(error) = result {
        let action = "Let etcd's user read that file within its unit's sandbox, or replace the certificate or the key.";
        report.add(Problem, "files", error, action);
    }
}

/// Runs [`check_start`] as etcd's user in etcd's mount namespace. That also shows whether the unit can run our binary.
fn check_in_sandbox(process: &MemberProcess, launch: &Launch) -> Result<(), String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("etcd-rs-utl");
    let [user, group] = ["Uid", "Gid"].map(|name| process.status(name).get(1).cloned().unwrap_or_default());
    let groups = match process.status("Groups").join(",") {
        groups if groups.is_empty() => "--clear-groups".to_owned(),
        groups => format!("--groups={groups}"),
    };
    let mut command = Command::new("nsenter");
    command.args([
        format!("--target={}", process.pid),
        "--mount".to_owned(),
        "--wd".to_owned(),
        "setpriv".to_owned(),
    ]);
    command.args([format!("--reuid={user}"), format!("--regid={group}"), groups]);
    command.arg(own).args(["migrate-from-etcd", "--check", "-"]);
    let run = || {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        // If the command fails at once, its own message says why.
        drop(child.stdin.take().map(|mut stdin| stdin.write_all(&serde_json::to_vec(launch)?)));
        child.wait_with_output()
    };
    let output = { run }().map_err(|error: std::io::Error| format!("cannot run nsenter: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    let last =
        said.lines().last().unwrap_or("the check in the sandbox has failed").trim_start_matches("Error: ");
    if output.status.success() { Ok(()) } else { Err(last.to_owned()) }
}

/// `--check -`: reads a [`Launch`] from stdin, and loads what a start would load.
pub(super) fn check_start() -> Result {
    let mut input = Vec::new();
    std::io::stdin().read_to_end(&mut input)?;
    let Launch { args, environment } = serde_json::from_slice(&input).map_err(Failure::invalid_input)?;
    let (config, _) = config::flags::settings_from(&args, &environment).map_err(Failure::error)?;
    server::check_keys(&config).map_err(Failure::error)
}
