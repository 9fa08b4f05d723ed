//! Asks all members for their facts, for the method CheckCluster and the console. It needs no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdrs::v1::{CheckClusterRequest, CheckClusterResponse};
use api::etcdserverpb::Member;
use api::internal::{MemberStatus, PeerRequest, PeerResponse};
use bytes::Bytes;
use diagnosis::{CATCH_UP, Check, ClusterFacts, MemberFacts, Presence, SurveyedMember};
use futures_util::future::{join, join_all};
use http::request::Parts;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::space;
use crate::cluster::starting_status;
use crate::grpc::{Failure, Framed};
use crate::maintenance::member_reports::{self, TIMEOUT};
use crate::services::caller::{Caller, Needs};
use crate::services::{GrpcServer, ReadScope, decode, encode};

const POLL: Duration = Duration::from_millis(100);
const SIZES_TIMEOUT: Duration = Duration::from_secs(1);
/// From the start of a survey, which takes at most five seconds.
const SCAN_TIMEOUT: Duration = Duration::from_millis(4500);

/// What a member has responded.
struct SurveyResponse {
    status: MemberStatus,
    report: PeerResponse,
    /// `None` if the member is starting.
    facts: Option<MemberFacts>,
    /// The entries that it lacks after [`CATCH_UP`].
    lag: u64,
}

/// Each member with its response, or what is known without one.
type Responses = Vec<(Member, Result<SurveyResponse, Presence>)>;

pub(crate) async fn check_cluster(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Framed {
    decode::<CheckClusterRequest>(raw)?;
    encode::frame(&Box::pin(survey(server, caller, true)).await.0)
}

/// Returns the findings, raft's committed voters and the members that respond. Ids are strings, as in the gateway.
///
/// # Errors
/// Fails if the caller could not list the members and their builds.
pub(crate) async fn survey_members(server: &GrpcServer, head: &Parts) -> Result<Value, Failure> {
    let caller = server.caller(head);
    server.authorize_method(Needs::User, &caller).await?;
    // The console polls, and has a view of the prefixes.
    let (check, responses) = Box::pin(survey(server, &caller, false)).await;
    let responding = responses.into_iter().filter_map(|(member, response)| {
        let SurveyResponse { status, report, facts, lag } = response.ok()?;
        Some(json!({
            "ID": member.id.to_string(),
            "version": status.etcd_rs_version,
            "git_sha": status.git_sha,
            "behind": lag > 0,
            "lag_entries": lag,
            "fsync_seconds": facts.and_then(|facts| facts.fsyncs?.latency.mean()),
            "disk_full": status.disk_scarce,
            "disk_missing_bytes": report.missing_bytes,
            "snapshot_missing_bytes": report.snapshot_missing_bytes,
        }))
    });
    let voters: Vec<String> = server.node.voters().iter().map(u64::to_string).collect();
    Ok(
        json!({ "voters": voters, "responding": Vec::from_iter(responding), "check": diagnosis::json(&check) }),
    )
}

/// With `names_prefix`, a store that is filling up is scanned for its largest prefix.
async fn survey(
    server: &GrpcServer,
    caller: &Caller,
    names_prefix: bool,
) -> (CheckClusterResponse, Responses) {
    let _turn = server.surveys.acquire().await;
    let deadline = Instant::now() + SCAN_TIMEOUT;
    let (responses, read) = join(ask_all(server), timeout(CATCH_UP, server.read(ReadScope::Keys))).await;
    let is_root = server.root(caller).await.is_ok();
    let mut facts = responses.iter().filter_map(|(_, response)| response.as_ref().ok()?.facts.as_ref());
    let mut largest = None;
    if names_prefix && facts.any(diagnosis::is_filling) {
        largest = timeout_at(deadline, Box::pin(space::largest_prefix(server, caller))).await.ok().flatten();
    }
    let members = responses.iter().map(|(member, response)| SurveyedMember {
        differences: response.as_ref().ok().map(|own| differences(&own.status, &responses)),
        ..surveyed(server, member, response, is_root)
    });
    let cluster = ClusterFacts {
        members: members.collect(),
        read: Some(read.map_or_else(
            |_| Err("timeout".to_owned()),
            |read| read.map_err(|failure| failure.text.into_owned()),
        )),
        alarms: Some(server.standby.alarms()),
        has_auth: Some(server.member.users.enabled()),
        has_kubernetes: super::member_facts::has_kubernetes(&server.member),
        largest_prefix: largest
            .map(|(prefix, bytes)| (String::from_utf8_lossy(&prefix).into_owned(), bytes as f64)),
        ..ClusterFacts::default()
    };
    let mut check = diagnosis::diagnose(&cluster);
    check.header = Some(server.member.header_now());
    (check, responses)
}

async fn ask_all(server: &GrpcServer) -> Responses {
    let members = server.member.members.list();
    let wanted = PeerRequest { facts: true, ..PeerRequest::default() };
    let ask = |id| member_reports::ask_for(&server.node, id, wanted.clone(), TIMEOUT);
    let responses = join_all(members.iter().map(|member| ask(member.id))).await;
    let newest = responses.iter().flatten().map(|(status, ..)| applied(status)).max().unwrap_or(0);
    let responses = members.into_iter().zip(responses).map(|(member, response)| async move {
        let (status, report) = match response {
            Ok(response) => response,
            Err(error) => {
                let presence = absence(server, member.id, &error).await;
                return (member, Err(presence));
            }
        };
        let lag = lag(server, member.id, applied(&status), newest).await;
        (member, Ok(SurveyResponse { status, facts: MemberFacts::decode(&report.facts), report, lag }))
    });
    join_all(responses).await
}

/// A report is larger than a packet, so its loss need not mean that the member is down.
async fn absence(server: &GrpcServer, id: u64, error: &str) -> Presence {
    if let Some(obstacle) = starting_status::obstacle(error) {
        return Presence::Starting(obstacle.to_owned());
    }
    let how = format!("unreachable from {}: {error}", server.config.name);
    if id != server.member.member_id.get()
        && server.node.reaches_only_with_small_messages(id, SIZES_TIMEOUT).await
    {
        return Presence::OnlySmallMessages(how);
    }
    Presence::Unreachable(how)
}

/// The members that have another rolling hash for the same index.
fn differences(own: &MemberStatus, responses: &Responses) -> BTreeMap<u64, String> {
    let differing = responses.iter().filter_map(|(member, response)| {
        let theirs = &response.as_ref().ok()?.status.hashes;
        let first =
            own.hashes.iter().find(|a| theirs.iter().any(|b| a.index == b.index && a.hash != b.hash))?;
        Some((member.id, format!("the hashes of the applied entries differ at index {}", first.index)))
    });
    differing.collect()
}

/// The last hash belongs to the last applied entry.
fn applied(status: &MemberStatus) -> u64 {
    status.hashes.last().map_or(0, |last| last.index)
}

/// How many entries up to `newest` a member fails to apply in time.
async fn lag(server: &GrpcServer, id: u64, mut index: u64, newest: u64) -> u64 {
    let catching_up = async {
        while index < newest {
            sleep(POLL).await;
            index = member_reports::ask(&server.node, id, TIMEOUT)
                .await
                .map_or(index, |(status, _)| applied(&status));
        }
    };
    timeout(CATCH_UP, catching_up).await.map_or_else(|_| newest - index, |()| 0)
}

fn surveyed(
    server: &GrpcServer,
    member: &Member,
    response: &Result<SurveyResponse, Presence>,
    is_root: bool,
) -> SurveyedMember {
    let mut surveyed = SurveyedMember::listed(member);
    surveyed.is_voter = server.node.voters().contains(&member.id);
    let SurveyResponse { status, facts, lag, .. } = match response {
        Ok(response) => response,
        Err(presence) => {
            surveyed.presence = presence.clone();
            return surveyed;
        }
    };
    surveyed.presence = Presence::Responds;
    surveyed.lag = Some(*lag as f64);
    surveyed.version = Some(format!("etcd-rs {}", status.etcd_rs_version));
    match facts {
        Some(facts) => {
            surveyed.clock = Some(facts.now);
            surveyed.facts = facts.clone();
        }
        None => surveyed.why_unknown = "the member is starting".to_owned(),
    }
    if !is_root {
        surveyed.facts.clients = None;
        surveyed.gaps.insert(Check::Clients, "this needs the role root".to_owned());
    }
    surveyed
}
