//! Tells the console which members vote, respond, keep up and have disk space.

use std::time::Duration;

use futures_util::future::join_all;
use http::request::Parts;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::GrpcServer;
use super::methods::Needs;
use super::peer_handler::member_status as own_status;
use crate::grpc::Failure;
use crate::maintenance::disk_reports;

/// How long another member may take to apply what this member has applied. Under load, each member lags a little.
const CATCH_UP: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(250);

/// Returns raft's committed voters and the members that respond. Ids are strings, as in the gateway.
///
/// # Errors
/// Fails if the caller could not list the members and their builds.
pub(crate) async fn survey_members(server: &GrpcServer, head: &Parts) -> Result<Value, Failure> {
    server.authorize_method(Needs::User, &server.caller(head)).await?;
    let (members, applied) = (server.member.members.list(), server.member.applied.index());
    let surveyed = join_all(members.iter().map(|member| survey(server, member.id, applied))).await;
    let responding: Vec<Value> = surveyed.into_iter().flatten().collect();
    let voters: Vec<String> = server.node.voters().iter().map(u64::to_string).collect();
    Ok(json!({ "voters": voters, "responding": responding }))
}

/// The build of a member, and whether it fails to apply the entry `index` in time; `None` if it does not respond.
async fn survey(server: &GrpcServer, id: u64, index: u64) -> Option<Value> {
    let (is_this, deadline) = (id == server.member.member_id.get(), Instant::now() + CATCH_UP);
    loop {
        let (status, disk) = if is_this {
            (own_status(&server.member), disk_reports::own(&server.member))
        } else {
            disk_reports::ask(&server.node, id, TIMEOUT).await?
        };
        // The last hash belongs to the last applied entry.
        let is_behind = status.hashes.last().map_or(0, |last| last.index) < index;
        if !is_behind || Instant::now() >= deadline {
            let (version, git_sha) = (status.etcd_rs_version, status.git_sha);
            return Some(json!({
                "ID": id.to_string(),
                "version": version,
                "git_sha": git_sha,
                "behind": is_behind,
                "disk_full": status.disk_scarce,
                "disk_missing_bytes": disk.missing_bytes,
                "snapshot_missing_bytes": disk.snapshot_missing_bytes,
            }));
        }
        sleep(POLL).await;
    }
}
