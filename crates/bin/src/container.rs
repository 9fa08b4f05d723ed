//! The entry point of the container image, which has no shell for a script.
//!
//! | arguments of the container | what runs |
//! |---|---|
//! | none | the server, reachable from outside the container |
//! | flags, `gateway`, `grpc-proxy` | the server with these arguments |
//! | anything else | that command, as in etcd's image |

#![expect(clippy::print_stderr, reason = "the error is for the user of the container")]

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

/// The flags of a container without arguments, and the variables that replace them. Its port is published on the
/// host, where clients reach it as localhost.
const DEFAULTS: [(&str, &str); 2] = [
    ("--listen-client-urls=http://0.0.0.0:2379", "ETCD_LISTEN_CLIENT_URLS"),
    ("--advertise-client-urls=http://localhost:2379", "ETCD_ADVERTISE_CLIENT_URLS"),
];

/// The exit code of shells and container engines for a command that they cannot find.
const NOT_FOUND: u8 = 127;

/// Replaces this process by the command. The server is in the directory of `entrypoint`.
pub(crate) fn run(entrypoint: &Path) -> ExitCode {
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    let mut command = Command::new(entrypoint.with_file_name("etcd-rs"));
    match arguments.split_first() {
        None => {
            let is_unset = |variable| env::var_os(variable).is_none_or(|value| value.is_empty());
            command.args(DEFAULTS.iter().filter(|(_, variable)| is_unset(variable)).map(|(flag, _)| flag));
        }
        Some((first, _)) if is_for_the_server(&first.to_string_lossy()) => {
            command.args(&arguments);
        }
        Some((program, rest)) => {
            command = Command::new(program);
            command.args(rest);
        }
    }
    let error = command.exec();
    eprintln!(
        "cannot run {:?}: {error}. This image contains etcd, etcdctl and etcdutl, and no shell.",
        command.get_program()
    );
    ExitCode::from(NOT_FOUND)
}

fn is_for_the_server(argument: &str) -> bool {
    argument.starts_with('-') || ["gateway", "grpc-proxy"].contains(&argument)
}
