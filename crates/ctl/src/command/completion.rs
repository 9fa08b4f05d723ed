//! `completion`: prints shell completion scripts.

use clap_complete::Shell;

use super::{Action, Command, HELP, Invocation, VERSION};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind};
use crate::go::quote;
use crate::output::out;

pub static COMMAND: Command = Command::new(
    "completion",
    "[bash|zsh|fish|powershell]",
    "Prints a completion script for a shell",
    Action::Run(|invocation| Box::pin(async move { run(&invocation) })),
)
.long("For bash: source <(etcd-rs-ctl completion bash), and likewise for the other shells.");

fn run(invocation: &Invocation) -> Result {
    let program = crate::program::started_as();
    let [shell] = invocation.args() else {
        let count = invocation.args().len();
        return Err(Failure::error(format!("accepts 1 arg(s), received {count}"))
            .with_hint(super::help::usage(&invocation.path)));
    };
    let shell = match shell.as_slice() {
        b"bash" => Shell::Bash,
        b"zsh" => Shell::Zsh,
        b"fish" => Shell::Fish,
        b"powershell" => Shell::PowerShell,
        other => {
            let text = format!("invalid argument {} for \"{program} completion\"", quote(other));
            return Err(Failure::error(text).with_hint(super::help::usage(&invocation.path)));
        }
    };
    Ok(out(script(invocation.path[0], shell, &program))?)
}

fn script(root: &'static Command, shell: Shell, program: &str) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut described(root), program, &mut script);
    script
}

/// Describes a command to clap, which generates the scripts. Nothing is parsed with this.
fn described(command: &'static Command) -> clap::Command {
    let root = command.name.is_empty();
    let name = if root { "etcd" } else { command.name };
    clap::Command::new(name)
        .about(command.short)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .args(command.flags.iter().map(argument))
        .args(root.then(|| argument(&HELP)))
        .args(root.then(|| argument(&VERSION).global(false)))
        .subcommands(command.children().iter().map(|child| described(child)))
}

/// A flag, which is also valid for the subcommands.
fn argument(flag: &'static Flag) -> clap::Arg {
    let action = if flag.kind == Kind::Bool { clap::ArgAction::SetTrue } else { clap::ArgAction::Set };
    clap::Arg::new(flag.name).long(flag.name).short(flag.short).help(flag.help).action(action).global(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shell_completes_every_command_and_its_flags() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::PowerShell] {
            let script = String::from_utf8(script(&super::super::ROOT, shell, "etcdctl")).unwrap();
            for word in ["etcdctl", "grant-permission", "move-leader", "keys-only", "endpoints"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
        }
    }

    #[test]
    fn inherited_flags_are_completed() {
        let script = String::from_utf8(script(&super::super::ROOT, Shell::Bash, "etcdctl")).unwrap();
        let (_, health) = script.split_once("__endpoint__subcmd__health)").unwrap();
        let options = health.lines().nth(1).unwrap();
        assert!(options.contains("--cluster ") && options.contains("--endpoints "), "{options}");
    }
}
