//! `etcd-rs-ctl` and `etcd-rs-utl`, command lines compatible with etcdctl and etcdutl.
//!
//! `etcd-rs-ctl` connects to members. `etcd-rs-utl` works on the files of stopped members (`utl`), and deploys clusters to
//! their hosts (`deployment`). Both are small programs on top of this library, and each can run as the other under the
//! other's name (`program`).
//!
//! A command line is parsed with the flags of its command (`flags`, `command`), combined with the environment
//! (`global`) and sent with the client library. The response is printed in one of five formats (`printer`).
//! Messages and exit codes are those of etcdctl; a comment explains each deliberate difference.

#[macro_use]
mod command;
mod deployment;
mod discovery;
mod failure;
mod files;
mod flags;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod global;
mod go;
mod https_proxy;
mod kubernetes;
mod output;
mod printer;
mod program;
mod progress;
mod prompt;
mod secrets;
mod signals;
mod trouble;
mod utl;
mod v2;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use crate::failure::{Failure, Outcome};
use crate::output::{err_line, error_line};

pub use crate::program::{NamedProgram, Program};

/// Runs the program with the arguments, environment and standard input of the process. `built_as` selects the
/// program if its file name does not.
#[must_use]
pub fn main(built_as: Program) -> ExitCode {
    let program = match NamedProgram::of_process() {
        Some(NamedProgram::Tool(program)) => program,
        Some(NamedProgram::Server) | None => built_as,
    };
    match run(program) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(message) = &failure.message {
                error_line(message);
            }
            if let Some(hint) = &failure.hint {
                err_line(hint);
                // etcdutl prints the error both before and after the usage.
                if let (Some(message), Program::Utl) = (&failure.message, program)
                    && (hint.starts_with("Usage:") || hint.ends_with("for usage."))
                {
                    error_line(message);
                }
            }
            ExitCode::from(failure.code)
        }
    }
}

fn run(program: Program) -> Outcome {
    let args: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    let environment = match program {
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
        runtime.block_on(command::run(program, args, environment))
    };
    // Dropping the runtime would wait for a DNS lookup that was abandoned.
    runtime.shutdown_background();
    outcome
}
