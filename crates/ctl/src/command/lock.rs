//! `lock`: holds a lock until a signal, or while a command runs.

use std::convert::Infallible;
use std::process::{ExitStatus, Stdio};

use api::etcdserverpb::RangeResponse;
use tokio::process::Command as Process;

use super::{Command, Invocation, Session};
use crate::failure::{Failure, Outcome};
use crate::flags::{Flag, Kind};
use crate::go;
use crate::output::err_line;
use crate::printer::Answer;
use crate::signals::Signals;

pub(super) static COMMAND: Command = Command {
    name: "lock",
    usage: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: "With a command, runs it while holding the lock, with ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment, and\n\
           exits with its exit code. Warns if it cannot renew the lock, but lets the command finish. Then fails if the\n\
           lock is lost or cannot be checked.\n\
           Without a command, prints the key of the lock and holds it until SIGINT or SIGTERM.",
    flags: &[Flag::new("ttl", Kind::Int, "10", "time to live of the lock if this client fails, in seconds")],
    action: run!(lock),
};

async fn lock(invocation: Invocation) -> Outcome {
    let Some((name, command)) = invocation.args().split_first() else {
        return Err(Failure::bad_args("lock takes a lock name argument and an optional command to execute"));
    };
    let (name, command) = (name.clone(), command.to_vec());
    let ttl = if invocation.parsed.is_set("ttl") { invocation.parsed.int("ttl") } else { 10 };
    let (session, client) = invocation.connect().await?;
    let lock_session = client.session(ttl).await?;
    // Signals are handled only from here on. Until now there is nothing to clean up, so a signal can end the
    // program at once, even if no endpoint answers.
    let mut signals = Signals::listen()?;
    let lock = tokio::select! {
        lock = lock_session.lock(name) => lock?,
        () = signals.next() => {
            // Revoking the lease deletes the key. If that fails, the key expires with the lease.
            drop(session.within(lock_session.close()).await);
            return Err(Failure::error("context canceled"));
        }
    };
    if !command.is_empty() {
        let ended = tokio::select! {
            ended = run(&command, &lock) => ended,
            never = warn_of_loss(&lock_session) => match never {},
        };
        let found = session.within(client.get(lock.key()).keys_only()).await;
        let held = expect_held(&found, &lock);
        // Without a response, the key expires with its lease. A second timeout would only delay the exit.
        let unlocked = if found.is_ok() { session.within(lock.unlock()).await.map(drop) } else { Ok(()) };
        if let (Err(_), Err(Failure { message: Some(lost), .. })) = (&ended, &held) {
            err_line(format!("Warning: {lost}"));
        }
        ended?;
        held?;
        unlocked?;
        return Ok(());
    }
    tokio::select! {
        () = signals.next() => {
            session.within(lock.unlock()).await?;
            Ok(())
        }
        ended = hold(&session, &lock_session, &lock) => ended,
    }
}

/// Warns once the renewals have failed. Only the key tells whether the lock is lost, because a new leader extends leases.
async fn warn_of_loss(lock_session: &client::Session) -> Infallible {
    drop(lock_session.lost().await);
    err_line("Warning: cannot renew the lock; another client may take it while the command runs");
    std::future::pending().await
}

/// Fails unless the lock has been held since it was acquired.
fn expect_held(found: &client::Result<RangeResponse>, lock: &client::Lock) -> Outcome {
    match found {
        Ok(found) if found.kvs.iter().any(|kv| kv.create_revision == lock.revision()) => Ok(()),
        Ok(_) => Err(Failure::error("the command has ended, but the lock was lost while it ran")),
        Err(error) => {
            Err(Failure::error(format!("the command has ended, but its lock cannot be checked: {error}")))
        }
    }
}

/// Prints the key of the lock, and returns when the lock is lost.
async fn hold(session: &Session, lock_session: &client::Session, lock: &client::Lock) -> Outcome {
    let held = lock_session.client().get(lock.key()).await?;
    if held.kvs.is_empty() {
        return Err(Failure::error("lock lost on init"));
    }
    session.print(&Answer::Get(&held))?;
    drop(lock_session.lost().await);
    Err(Failure::error("session expired"))
}

/// Runs the command until it ends. Signals are ignored meanwhile: the terminal sends them to the command,
/// too.
async fn run(command: &[Vec<u8>], lock: &client::Lock) -> Outcome {
    let words: Vec<std::ffi::OsString> = command.iter().map(|word| super::os_string(word)).collect();
    let mut process = Process::new(&words[0]);
    process.args(&words[1..]).stdin(Stdio::null());
    let variables = [
        ("ETCD_LOCK_KEY", super::os_string(&lock.key())),
        ("ETCD_LOCK_REV", lock.header().revision.to_string().into()),
    ];
    for (name, value) in variables {
        // Existing variables take precedence.
        if std::env::var_os(name).is_none() {
            process.env(name, value);
        }
    }
    match process.status().await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(ended(status)),
        Err(error) => Err(Failure::error(go::process::not_started(&command[0], &error))),
    }
}

/// The program exits with the exit code of the command. If a signal killed the command, Go's code is -1,
/// which a shell sees as 255.
fn ended(status: ExitStatus) -> Failure {
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(255);
    Failure { code, ..Failure::error(go::process::ended(status)) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn the_exit_code_is_that_of_the_command() {
        let of = |raw| {
            let failure = ended(ExitStatus::from_raw(raw));
            (failure.code, failure.message.unwrap())
        };
        assert_eq!(of(7 << 8), (7, "exit status 7".to_owned()));
        assert_eq!(of(9), (255, "signal: killed".to_owned()));
    }
}
