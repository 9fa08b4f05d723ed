//! What members tell each other about their disks, their health and their load.

use std::time::Duration;

use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{
    DiskStatus, MemberStatus, MemberStatusRequest, PeerRequest, PeerResponse, Report, ReportRequest,
};
use bytes::Bytes;
use prost::Message as _;
use raftlog::{CallError, Node};

use crate::member::MemberState;

/// How long an operator's call waits for the report of a member.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// The status of this member's disk.
pub(crate) fn own_disk(member: &MemberState) -> DiskStatus {
    let (check, mut status) = (member.disk.last(), DiskStatus::default());
    status.missing_bytes = check.decision.missing;
    status.snapshot_missing_bytes = check.facts.snapshot_missing;
    status
}

/// The status of a member and of its disk; `None` if the member does not respond.
pub(crate) async fn ask(node: &Node, id: u64, timeout: Duration) -> Option<(MemberStatus, DiskStatus)> {
    ask_for(node, id, &ReportRequest::default(), timeout).await.ok().map(|(status, disk, _)| (status, disk))
}

/// Like [`ask`], with the error and a report. The report is empty if the member is older, or has only begun to start.
pub(crate) async fn ask_for(
    node: &Node,
    id: u64,
    wanted: &ReportRequest,
    timeout: Duration,
) -> Result<(MemberStatus, DiskStatus, Report), String> {
    let request = PeerRequest { request: Some(Request::MemberStatus(MemberStatusRequest {})) };
    let request = [request.encode_to_vec(), wanted.encode_to_vec()].concat();
    match node.call(id, request.into(), timeout).await {
        Ok(response) => decode(response).ok_or_else(|| "the response is invalid".to_owned()),
        Err(CallError::Unreachable(why) | CallError::NoAnswer(why)) => Err(why),
        Err(error) => Err(error.to_string()),
    }
}

/// Reads all messages from one response. A released member lacks no space, unless it says that space is scarce.
fn decode(response: Bytes) -> Option<(MemberStatus, DiskStatus, Report)> {
    let Response::MemberStatus(status) = PeerResponse::decode(response.clone()).ok()?.response? else {
        return None;
    };
    Some((status, DiskStatus::decode(response.clone()).ok()?, Report::decode(response).ok()?))
}
