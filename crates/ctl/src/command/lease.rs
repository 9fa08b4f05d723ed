//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use client::{Client, Code, Error, LeaseId};

use super::{Action, Command, Invocation, Session, say};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;
use crate::printer::{Answer, Format, ShowKeys};

pub(super) static COMMAND: Command = Command::new(
    "lease",
    "<subcommand>",
    "Lease related commands",
    Action::Parent(&[&GRANT, &KEEP_ALIVE, &LIST, &REVOKE, &TIME_TO_LIVE]),
);

static GRANT: Command =
    Command::new("grant", "<ttl>", "Creates a lease with the given time to live, in seconds", run!(grant));

static REVOKE: Command =
    Command::new("revoke", "<leaseID>", "Revokes a lease and deletes its keys", run!(revoke));

static TIME_TO_LIVE: Command = Command::new(
    "timetolive",
    "<leaseID> [options]",
    "Shows the remaining time to live of a lease",
    run!(time_to_live),
)
.flags(&[Flag::bool("keys", "print the keys attached to the lease")]);

static LIST: Command = Command::new("list", "", "Lists all leases", run!(list));

static KEEP_ALIVE: Command = Command::new(
    "keep-alive",
    "[options] <leaseID>",
    "Renews a lease until it expires or is revoked",
    run!(keep_alive),
)
.flags(&[Flag::bool("once", "renew the lease once and exit")]);

async fn grant(invocation: Invocation) -> Result {
    let text = only_argument(&invocation, "lease grant command needs TTL argument")?;
    let ttl = go::parse_int(&text, 10).map_err(|why| Failure::bad_args(format!("bad TTL ({why})")))?;
    let (session, client) = invocation.connect().await?;
    let response = session
        .within(client.lease_grant(ttl))
        .await
        .map_err(|error| Failure::error(format!("failed to grant lease ({error})")))?;
    session.print(&Answer::LeaseGrant(&response))
}

async fn revoke(invocation: Invocation) -> Result {
    let id = lease_id(&invocation, "lease revoke command needs 1 argument")?;
    let (session, client) = invocation.connect().await?;
    let response = session
        .within(client.lease_revoke(id))
        .await
        .map_err(|error| Failure::error(format!("failed to revoke lease ({error})")))?;
    session.print(&Answer::LeaseRevoke(&response, id.get()))
}

async fn time_to_live(invocation: Invocation) -> Result {
    let id = lease_id(&invocation, "lease timetolive command needs lease ID as argument")?;
    let (session, parsed) = invocation.session()?;
    let client = session.connect().await?;
    let keys = parsed.on("keys");
    let response = client.lease_time_to_live(id, keys).await.map_err(Failure::bad_connection)?;
    let keys = if keys { ShowKeys::Yes } else { ShowKeys::No };
    session.print(&Answer::LeaseTimeToLive(&response, keys))
}

async fn list(invocation: Invocation) -> Result {
    let (session, client) = invocation.connect().await?;
    let response = client.leases().await.map_err(Failure::bad_connection)?;
    session.print(&Answer::LeaseList(&response))
}

async fn keep_alive(invocation: Invocation) -> Result {
    let id = lease_id(&invocation, "lease keep-alive command needs lease ID as argument")?;
    let (session, parsed) = invocation.session()?;
    let client = session.connect().await?;
    if parsed.on("once") {
        let response = client.lease_keep_alive_once(id).await.map_err(Failure::bad_connection)?;
        return session.print(&Answer::LeaseKeepAlive(&response));
    }
    keep(&session, &client, id).await
}

async fn keep(session: &Session, client: &Client, id: LeaseId) -> Result {
    let mut keeper = client.lease_keep_alive(id);
    while let Some(renewal) = keeper.next().await {
        match renewal {
            Ok(response) => session.print(&Answer::LeaseKeepAlive(&response))?,
            Err(Error::LeaseExpired { .. }) => {
                // The client also gives up a lease that it could not renew in time. etcdctl calls it expired
                // even if no endpoint is reachable.
                match session.within(client.lease_time_to_live(id, false)).await {
                    Err(error) if matches!(error.code(), None | Some(Code::Unavailable)) => {
                        return Err(Failure::bad_connection(error));
                    }
                    _ => break,
                }
            }
            Err(error) => return Err(Failure::bad_connection(error)),
        }
    }
    match session.format() {
        Format::Simple => say(format!("lease {id} expired or revoked.")),
        Format::Json | Format::Fields | Format::Table | Format::Protobuf => Ok(()),
    }
}

fn only_argument(invocation: &Invocation, otherwise: &str) -> Result<String> {
    match invocation.args().len() {
        1 => Ok(invocation.text(0)),
        _ => Err(Failure::bad_args(otherwise)),
    }
}

fn lease_id(invocation: &Invocation, otherwise: &str) -> Result<LeaseId> {
    let text = only_argument(invocation, otherwise)?;
    go::parse_int(&text, 16)
        .map(LeaseId::new)
        .map_err(|why| Failure::bad_args(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}
