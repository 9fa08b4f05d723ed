//! `move-leader`: finds the leader among the endpoints and asks it to transfer leadership.

use api::MemberId;
use client::Client;

use super::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::go;
use crate::printer::Answer;

pub(super) static COMMAND: Command = Command::new(
    "move-leader",
    "<transferee-member-id>",
    "Transfers leadership to another member",
    run!(move_leader),
)
.long("--endpoints must include the leader.");

async fn move_leader(invocation: Invocation) -> Result {
    if invocation.args().len() != 1 {
        return Err(Failure::bad_args("move-leader command needs 1 argument"));
    }
    let target = go::parse_uint(&invocation.text(0), 16).map(MemberId::new).map_err(Failure::bad_args)?;
    let (session, _) = invocation.session()?;
    // The command timeout covers all steps together.
    let steps = async {
        let (client, leader) = leader(&session).await?;
        let response = client.move_leader(target).await?;
        session.print(&Answer::MoveLeader { response: &response, from: leader, to: target })
    };
    match tokio::time::timeout(session.globals.command_timeout(), steps).await {
        Ok(outcome) => outcome,
        Err(_) => Err(client::Error::DeadlineExceeded.into()),
    }
}

/// A client connected only to the leader, and the ID of the leader.
async fn leader(session: &Session) -> Result<(Client, MemberId)> {
    let all = session.connect().await?;
    for endpoint in all.endpoints() {
        let client = session.globals.connect_to(vec![endpoint.clone()]).await?;
        let status = client.status().await?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok((client, MemberId::new(status.leader)));
        }
    }
    let endpoints = all.endpoints().join(" ");
    Err(Failure::bad_args(format!("no leader endpoint given at [{endpoints}]")))
}
