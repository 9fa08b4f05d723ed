//! `endpoint health`, `status` and `hashkv`: requests to each endpoint separately.

use std::sync::Arc;

use api::etcdserverpb::{AlarmResponse, AlarmType};
use client::Client;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Action, Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::printable;
use crate::output::{err_line, out};
use crate::printer::{Answer, Format, Health, status_with_builds};

pub(super) static COMMAND: Command = Command::new(
    "endpoint",
    "<subcommand>",
    "Shows the health, status and hashes of members",
    Action::Parent(&[&HASH_KV, &HEALTH, &STATUS]),
)
.flags(&[Flag::bool("cluster", "use the endpoints of all members of the cluster")]);

static HEALTH: Command = Command::new("health", "", "Checks the health of each endpoint", run!(health));

static STATUS: Command = Command {
    name: "status",
    usage: "",
    short: "Shows the status of each endpoint",
    long: "With --write-out=simple, prints for each endpoint: endpoint, ID, version, storage version, db size, in use,\n\
           percentage not in use, quota, is leader, is learner, raft term, raft index, raft applied index, errors,\n\
           downgrade target version, downgrade enabled. With --write-out=table, members of etcd-rs add their own version.",
    flags: &[],
    action: run!(status),
};

static HASH_KV: Command =
    Command::new("hashkv", "", "Shows the hash of the key history at each endpoint", run!(hash_kv))
        .flags(&[Flag::int("rev", "hash the history up to this revision (0: latest)")]);

/// The endpoints to query: the endpoints in the global flags, or with `cluster` the client URLs of all members.
pub(super) async fn endpoints(session: &Session, cluster: bool) -> Result<Vec<String>> {
    if !cluster {
        return session.globals.endpoints().await;
    }
    let client = session.connect().await?;
    let response = session.within(client.members()).await.map_err(|error| {
        Failure::error(format!("failed to fetch endpoints from etcd cluster member list: {error}"))
    })?;
    Ok(response.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

async fn health(invocation: Invocation) -> Result {
    let (session, parsed) = invocation.session()?;
    let session = Arc::new(session);
    let mut checks = JoinSet::new();
    for endpoint in endpoints(&session, parsed.on("cluster")).await? {
        let session = session.clone();
        checks.spawn(async move { check(&session, endpoint).await });
    }
    // Results are printed in the order of completion, as in etcdctl.
    let mut found = Vec::new();
    while let Some(checked) = checks.join_next().await {
        found.push(checked.map_err(Failure::error)?);
    }
    if session.format() == Format::Simple {
        for health in &found {
            let line = session.printer().print(&Answer::Health(std::slice::from_ref(health)))?;
            match health.error {
                None => out(line)?,
                Some(_) => err_line(line.trim_ascii_end()),
            }
        }
    } else {
        session.print(&Answer::Health(&found))?;
    }
    if found.iter().any(|health| health.error.is_some()) {
        return Err(Failure::error("unhealthy cluster"));
    }
    Ok(())
}

/// Reads a key with a linearizable read, which needs a quorum. "Permission denied" also proves that the
/// member is healthy.
async fn check(session: &Session, endpoint: String) -> Health {
    let started = Instant::now();
    let client = match session.globals.connect_to(vec![endpoint.clone()]).await {
        Ok(client) => client,
        Err(failure) => return Health { endpoint, took: started.elapsed(), error: failure.message },
    };
    let started = Instant::now();
    let read = session.within(client.get("health")).await;
    let took = started.elapsed();
    let error = match read {
        Err(error) if !error.is(api::status::PERMISSION_DENIED) => Some(error.to_string()),
        _ => match session.within(client.alarms()).await {
            Ok(response) => active_alarms(&response),
            Err(_) => Some("Unable to fetch the alarm list".to_owned()),
        },
    };
    Health { endpoint, took, error }
}

fn active_alarms(response: &AlarmResponse) -> Option<String> {
    if response.alarms.is_empty() {
        return None;
    }
    let names = response.alarms.iter().map(|alarm| match alarm.alarm() {
        AlarmType::Nospace => "NOSPACE ",
        AlarmType::Corrupt => "CORRUPT ",
        AlarmType::None => "UNKNOWN ",
    });
    Some(format!("Active Alarm(s): {}", names.collect::<String>()))
}

async fn status(invocation: Invocation) -> Result {
    let (session, parsed) = invocation.session()?;
    let mut found = Vec::new();
    let mut builds = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&session, parsed.on("cluster")).await? {
        let client = session.globals.connect_to(vec![endpoint.clone()]).await?;
        match session.within(client.status()).await {
            Ok(status) => {
                found.push((endpoint, status));
                if session.format() == Format::Table {
                    builds.push(build(&session, &client).await.unwrap_or_default());
                }
            }
            Err(error) => {
                err_line(format!("Failed to get the status of endpoint {endpoint} ({error})"));
                failed = true;
            }
        }
    }
    if builds.iter().all(String::is_empty) {
        session.print(&Answer::Status(&found))?;
    } else {
        out(status_with_builds(&found, builds))?;
    }
    if failed { Err(Failure::silent(1)) } else { Ok(()) }
}

/// The version of etcd-rs and its commit; `None` for an etcd, or an etcd-rs that is too old to tell them.
async fn build(session: &Session, client: &Client) -> Option<String> {
    let build = session.within(client.builds(false)).await.ok()?.members.pop()?;
    Some(printable(format!("{} ({})", build.version, build.git_sha).as_bytes()))
}

async fn hash_kv(invocation: Invocation) -> Result {
    let (session, parsed) = invocation.session()?;
    let mut found = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints(&session, parsed.on("cluster")).await? {
        let client = session.globals.connect_to(vec![endpoint.clone()]).await?;
        match session.while_responding(&client, "hashing", client.hash_kv(parsed.int("rev"))).await {
            Ok(hash) => found.push((endpoint, hash)),
            Err(error) => {
                err_line(format!("Failed to get the hash of endpoint {endpoint} ({error})"));
                last_error = Some(error);
            }
        }
    }
    session.print(&Answer::HashKv(&found))?;
    last_error.map_or(Ok(()), |error| Err(error.into()))
}
