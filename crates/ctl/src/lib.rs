//! `etcd-rs-ctl`, a command line that is compatible with etcdctl.
//!
//! A command line is parsed with the flags of its command (`flags`, `command`), combined with the environment
//! (`global`) and sent with the client library. The response is printed in one of five formats (`printer`).
//! Messages and exit codes are the same as in etcdctl; a comment explains each deliberate difference.
//!
//! The package `etcd-rs` has the binary. The commands of `etcd-rs-utl` use the hidden modules of this crate.

#[macro_use]
#[doc(hidden)]
pub mod command;
mod discovery;
#[doc(hidden)]
pub mod failure;
#[doc(hidden)]
pub mod files;
#[doc(hidden)]
pub mod flags;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
#[doc(hidden)]
pub mod global;
#[doc(hidden)]
pub mod go;
mod https_proxy;
mod kubernetes;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod printer;
mod program;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
pub mod prompt;
#[doc(hidden)]
pub mod secrets;
#[doc(hidden)]
pub mod signals;
mod trouble;
mod v2;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use crate::command::Command;
use crate::failure::{Failure, Result};
use crate::output::{err_line, error_line};
use crate::program::Program;

pub use crate::command::root_with;

/// Runs the commands below `root` with the arguments, environment and standard input of the process.
#[must_use]
pub fn main(root: &'static Command) -> ExitCode {
    match run(root) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(message) = &failure.message {
                error_line(message);
            }
            if let Some(hint) = &failure.hint {
                err_line(hint);
                // etcdutl prints the error both before and after the usage.
                if let (Some(message), Program::Utl) = (&failure.message, Program::of(root))
                    && (hint.starts_with("Usage:") || hint.ends_with("for usage."))
                {
                    error_line(message);
                }
            }
            ExitCode::from(failure.code)
        }
    }
}

fn run(root: &'static Command) -> Result {
    let args: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    let environment = match Program::of(root) {
        Program::Ctl => global::environment(std::env::vars_os()),
        Program::Utl => global::Environment::default(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(resources::ThreadBudget::of_process().blocking())
        .enable_all()
        .build()
        .map_err(Failure::error)?;
    let is_v2 = environment.get("ETCDCTL_API").is_some_and(|version| version == "2");
    let outcome = if is_v2 {
        runtime.block_on(v2::run(args))
    } else {
        runtime.block_on(command::run(root, args, environment))
    };
    // Dropping the runtime would wait for a DNS lookup that was abandoned.
    runtime.shutdown_background();
    outcome
}
