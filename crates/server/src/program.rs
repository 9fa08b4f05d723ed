//! The program `etcd-rs`.

use std::io::Write as _;
use std::process::ExitCode;

use config::flags;
use config::logging::{self, FATAL};
use resources::ThreadBudget;

use crate::startup::{Server, threads};
use crate::takeover;

/// Runs the program `etcd-rs` with the arguments and the environment of the process: parses the flags, sets up
/// logging and runs a member, or a proxy if the arguments begin with the name of one. The proxies need the default
/// feature `program`.
#[must_use]
pub fn main() -> ExitCode {
    #[cfg(feature = "program")]
    if let Some(launch) = proxy::from_process() {
        return run_proxy(launch);
    }
    if let Some(code) = takeover::run() {
        return code;
    }
    let (config, notices) = match flags::settings_from_process() {
        Ok(parsed) => parsed,
        Err(code) => return code,
    };
    if let Err(error) = logging::init(&config) {
        tracing::warn!(error = error.to_string(), "failed to verify flags");
        if !tracing::dispatcher::has_been_set() {
            // The log lacks its thread.
            drop(writeln!(std::io::stderr(), "{error}"));
        }
        return ExitCode::FAILURE;
    }
    notices.log();
    if let Err(error) = threads::try_out(ThreadBudget::of_process_within(config.memory_limit_bytes)) {
        tracing::error!(target: FATAL, %error, "cannot start threads; allow 100 tasks with pids.max, TasksMax or ulimit -u");
        return ExitCode::FAILURE;
    }
    // The threads belong to the process, so an embedded server leaves them to its host.
    backend::size_thread_pools();
    Server::run(config)
}

#[cfg(feature = "program")]
fn run_proxy(launch: proxy::Launch) -> ExitCode {
    match launch {
        proxy::Launch::Run(command) => {
            let mut config = config::Config::default();
            if command.is_debug() {
                config.log_level = tracing_subscriber::filter::LevelFilter::DEBUG;
            }
            // Standard error can always be opened.
            drop(logging::init(&config));
            command.run(crate::startup::notify_systemd)
        }
        proxy::Launch::Done(code) => code,
    }
}
