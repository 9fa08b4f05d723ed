//! `elect`: campaigns for leadership and holds it until a signal, or observes an election.

use super::any_member::AnyMember;
use super::{Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::printer::Answer;
use crate::signals::Signals;

/// The time to live of the leadership if this program dies, in seconds.
const TTL_SECONDS: i64 = 60;

pub(super) static COMMAND: Command = Command {
    name: "elect",
    usage: "<election-name> [proposal]",
    short: "Takes part in a leader election, or observes one",
    long: "With a proposal, campaigns, prints the key and the proposal once elected, and leads until SIGINT or SIGTERM.",
    flags: &[Flag::bool("listen", "observe the election: print each new leader and its proposal").short('l')],
    action: run!(elect),
};

async fn elect(invocation: Invocation) -> Result {
    let listen = invocation.parsed.on("listen");
    match (invocation.args().len(), listen) {
        (1, true) => observe(invocation).await,
        (2, false) => campaign(invocation).await,
        (1, false) => Err(Failure::bad_args("no proposal argument but -l not set")),
        (2, true) => Err(Failure::bad_args("proposal given but -l is set")),
        _ => {
            Err(Failure::bad_args("elect takes one election name argument and an optional proposal argument"))
        }
    }
}

async fn observe(invocation: Invocation) -> Result {
    let name = invocation.args()[0].clone();
    let (session, client) = invocation.connect().await?;
    let mut signals = Signals::listen()?;
    let mut observer = client.observe(name);
    loop {
        tokio::select! {
            told = observer.next() => match told {
                Ok(leader) => session.print(&Answer::Get(&leader))?,
                Err(error) if error.is(api::status::USER_EMPTY) => return Err(error.into()),
                Err(_) => return Err(Failure::error("elect: observer lost")),
            },
            () = signals.next() => return Ok(()),
        }
    }
}

async fn campaign(invocation: Invocation) -> Result {
    let name = invocation.args()[0].clone();
    let proposal = invocation.args()[1].clone();
    let (session, client) = invocation.connect().await?;
    let cluster = AnyMember { session: &session, client: &client };
    let election = cluster.open_session(TTL_SECONDS).await?;
    // Signals are handled only from here on. Until now there is nothing to clean up, so a signal can end the
    // program at once, even if no endpoint answers.
    let mut signals = Signals::listen()?;
    let elected = tokio::select! {
        elected = election.campaign(name, proposal) => Some(elected?),
        () = signals.next() => None,
    };
    let Some(leadership) = elected else {
        cluster.close_session(election).await;
        return Err(Failure::error("context canceled"));
    };
    tokio::select! {
        () = signals.next() => {
            cluster.release(&leadership.key(), leadership.revision()).await?;
            Ok(())
        }
        ended = lead(cluster, &election, &leadership) => ended,
    }
}

/// Prints the key and the proposal of the leader, and returns when the session is lost.
async fn lead(
    cluster: AnyMember<'_>,
    election: &client::Session,
    leadership: &client::Leadership<'_>,
) -> Result {
    cluster.session.print(&Answer::Get(&cluster.get(&leadership.key()).await?))?;
    drop(election.lost().await);
    Err(Failure::error("elect: session expired"))
}
