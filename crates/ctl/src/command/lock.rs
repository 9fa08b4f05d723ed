//! `lock`: holds a lock until a signal, or while a command runs.

mod process_tree;
mod witness;

use std::process::{Command as Process, ExitStatus, Stdio};
use std::time::Duration;

use api::etcdserverpb::RangeResponse;
use client::FilterType;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use self::process_tree::ProcessTree;
use super::any_member::AnyMember;
use super::{Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind};
use crate::go;
use crate::printer::Answer;
use crate::signals::Signals;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) static COMMAND: Command = Command {
    name: "lock",
    usage: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: "With a command, runs it while holding the lock, with ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment, and\n\
           exits with its exit code. If the lock is lost, or cannot be renewed for its --ttl, sends SIGTERM to the command\n\
           and its descendants, and SIGKILL after 5 seconds. The exit code is then 1.\n\
           Passes SIGTERM on to the command and its descendants, and holds the lock until they have ended. On Linux, the\n\
           command gets SIGKILL if this program dies, unless it has changed its user.\n\
           Without a command, prints the key of the lock and holds it until SIGINT or SIGTERM.",
    flags: &[Flag::new("ttl", Kind::Int, "10", "time to live of the lock if this client fails, in seconds")],
    action: run!(lock),
};

async fn lock(invocation: Invocation) -> Result {
    let Some((name, command)) = invocation.args().split_first() else {
        return Err(Failure::bad_args("lock takes a lock name argument and an optional command to execute"));
    };
    let name = name.clone();
    let command = command.to_vec();
    let ttl = if invocation.parsed.is_set("ttl") { invocation.parsed.int("ttl") } else { 10 };
    let (session, client) = invocation.connect().await?;
    let cluster = AnyMember { session: &session, client: &client };
    let lock_session = cluster.open_session(ttl).await?;
    // Signals are handled only from here on. Until now there is nothing to clean up, so a signal can end the
    // program at once, even if no endpoint answers.
    let mut signals = Signals::listen()?;
    let lock = tokio::select! {
        lock = lock_session.lock(name) => lock?,
        () = signals.next() => {
            cluster.close_session(lock_session).await;
            return Err(Failure::error("context canceled"));
        }
    };
    if !command.is_empty() {
        let ended = match spawn(&command, &lock) {
            Ok(mut tree) => tokio::select! {
                biased;
                status = tree.ended(&mut signals) => if status.success() { Ok(()) } else { Err(ended(status)) },
                reason = loss(&lock_session, &lock) => return Err(stop(tree, &reason).await),
            },
            Err(failure) => Err(failure),
        };
        let found = session.within(cluster.get(&lock.key())).await;
        let held = expect_held(&found, &lock);
        // Without a response, the key expires with its lease. A second timeout would only delay the exit.
        let unlocked =
            if found.is_ok() { cluster.release(&lock.key(), lock.revision()).await } else { Ok(()) };
        ended?;
        held?;
        unlocked?;
        return Ok(());
    }
    tokio::select! {
        () = signals.next() => {
            cluster.release(&lock.key(), lock.revision()).await?;
            Ok(())
        }
        ended = hold(cluster, &lock_session, &lock) => ended,
    }
}

/// Returns the reason once another client may have the lock.
///
/// The session counts the TTL from the last renewal that it has sent and seen confirmed. No member counts from an earlier
/// time, so a late response cannot let the command outlast the lease. The watch only notices a revocation sooner.
async fn loss(lock_session: &client::Session, lock: &client::Lock) -> String {
    let deleted = async {
        let watch = lock_session.client().watch(lock.key()).start_revision(lock.header().revision + 1);
        let mut deletions = watch.filter(FilterType::Noput).await.ok()?;
        while deletions.next().await?.ok()?.events.is_empty() {}
        Some(())
    };
    tokio::select! {
        error = expiry(lock_session) => error.to_string(),
        Some(()) = deleted => "its key was deleted".to_owned(),
    }
}

/// Returns once the lease may have expired. A session ends at the first refusal, as after a change of the password, although
/// its lease lasts. So this renews the lease, too, and goes on until the TTL of the last confirmed renewal has passed.
async fn expiry(lock_session: &client::Session) -> client::Error {
    let (confirm, mut valid_until) = watch::channel(Instant::now());
    let renew = async {
        loop {
            let sent = Instant::now();
            let ttl = match lock_session.client().lease_keep_alive_each(&[lock_session.lease()]).await {
                Ok(renewed) => {
                    renewed.first().map(|response| Duration::from_secs(response.ttl.max(0).unsigned_abs()))
                }
                Err(_) => None,
            };
            if let Some(ttl) = ttl {
                confirm.send_replace(sent + ttl);
            }
            sleep((ttl.unwrap_or_default() / 3).max(RETRY_INTERVAL)).await;
        }
    };
    let lapse = async {
        let error = lock_session.lost().await;
        let was_refused = !matches!(error, client::Error::LeaseExpired { .. });
        loop {
            let until = *valid_until.borrow_and_update();
            if !was_refused || timeout_at(until, valid_until.changed()).await.is_err() {
                return error;
            }
        }
    };
    tokio::select! {
        never = renew => never,
        error = lapse => error,
    }
}

/// Stops a command that has lost its lock.
async fn stop(tree: ProcessTree, reason: &str) -> Failure {
    let survivors = Vec::from_iter(tree.stop().await.iter().map(|pid| pid.as_raw_nonzero().to_string()));
    let result = match survivors.is_empty() {
        true => "the command was stopped".to_owned(),
        false => format!("these processes of the command could not be killed: {}", survivors.join(", ")),
    };
    Failure::error(format!("the lock was lost ({reason}); {result}"))
}

/// Fails unless the lock has been held since it was acquired.
fn expect_held(found: &client::Result<RangeResponse>, lock: &client::Lock) -> Result {
    match found {
        Ok(found) if found.kvs.iter().any(|kv| kv.create_revision == lock.revision()) => Ok(()),
        Ok(_) => Err(Failure::error("the command has ended, but the lock was lost while it ran")),
        Err(error) => {
            Err(Failure::error(format!("the command has ended, but its lock cannot be checked: {error}")))
        }
    }
}

/// Prints the key of the lock, and returns when the lock is lost.
async fn hold(cluster: AnyMember<'_>, lock_session: &client::Session, lock: &client::Lock) -> Result {
    let held = cluster.get(&lock.key()).await?;
    if held.kvs.is_empty() {
        return Err(Failure::error("lock lost on init"));
    }
    cluster.session.print(&Answer::Get(&held))?;
    loss(lock_session, lock).await;
    Err(Failure::error("session expired"))
}

/// Starts the command. SIGINT is ignored while it runs: the terminal sends it to the command, too.
fn spawn(command: &[Vec<u8>], lock: &client::Lock) -> Result<ProcessTree> {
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
    ProcessTree::spawn(&mut process)
        .map_err(|error| Failure::error(go::process::not_started(&command[0], &error)))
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
