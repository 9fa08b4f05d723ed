//! `member shrink`: removes the members that a new list lacks, before a deployment stops them.

use std::collections::BTreeSet;
use std::time::Duration;

use api::MemberId;
use api::etcdserverpb::Member;

use crate::command::{Command, Invocation, Session, say};
use crate::failure::{Failure, Result};

pub(super) static COMMAND: Command = Command::new(
    "shrink",
    "<old list> <new list>",
    "Removes the members that are in the old list but not the new one (only in etcd-rs)",
    run!(shrink),
)
.long(
    "The lists have the format of --initial-cluster. The command is safe to retry.\n\
     If there is no member to remove, the command does not connect to the cluster.",
);

/// A removal may end the connection or cause an election, so the command tolerates this many failures.
const FAILURES_MAX: u32 = 8;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

fn pairs(list: &str) -> impl Iterator<Item = (&str, &str)> {
    list.split(',').filter_map(|pair| pair.split_once('='))
}

async fn shrink(invocation: Invocation) -> Result {
    if invocation.args().len() != 2 {
        return Err(Failure::bad_args("member shrink expects the arguments <old list> <new list>"));
    }
    let old = invocation.text(0);
    let new = invocation.text(1);
    let (kept, dropped): (Vec<_>, Vec<_>) =
        pairs(&old).partition(|(name, url)| pairs(&new).any(|new| new.0 == *name || new.1 == *url));
    if kept.is_empty() {
        return Err(Failure::bad_args("the new list has no member of the old list"));
    }
    let urls: BTreeSet<&str> = dropped.into_iter().map(|(_, url)| url).collect();
    let (session, _) = invocation.session()?;
    let mut failures = 0;
    while !urls.is_empty() {
        match Box::pin(remove_one(&session, &urls)).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(failure) if failures == FAILURES_MAX => return Err(failure),
            Err(_) => {
                failures += 1;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
    say("No member is left to remove")
}

/// Removes a member with one of these peer URLs. Returns whether there was one.
async fn remove_one(session: &Session, urls: &BTreeSet<&str>) -> Result<bool> {
    let client = session.connect().await?;
    let members = session.within(client.members()).await?.members;
    let is_dropped = |member: &&Member| member.peer_ur_ls.iter().any(|url| urls.contains(url.as_str()));
    let mut outcome = Ok(false);
    // While a member is down, the cluster may refuse to remove any other one.
    for member in members.iter().filter(is_dropped) {
        let id = MemberId::new(member.id);
        match session.within(client.member_remove(id)).await {
            Ok(_) => return say(format!("Member {id} ({}) removed", member.name)).map(|()| true),
            Err(error) => outcome = Err(error.into()),
        }
    }
    outcome
}
