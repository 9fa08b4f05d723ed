//! What members tell each other about their disks.

use std::time::Duration;

use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{DiskStatus, MemberStatus, MemberStatusRequest, PeerRequest, PeerResponse};
use bytes::Bytes;
use prost::Message as _;
use raftlog::Node;

use crate::state::MemberState;

/// The status of this member's disk.
pub(crate) fn own(member: &MemberState) -> DiskStatus {
    let (check, mut status) = (member.disk.last(), DiskStatus::default());
    status.missing_bytes = check.decision.missing;
    status.snapshot_missing_bytes = check.facts.snapshot_missing;
    status
}

/// The status of a member and of its disk; `None` if the member does not respond.
pub(crate) async fn ask(node: &Node, id: u64, timeout: Duration) -> Option<(MemberStatus, DiskStatus)> {
    let request = PeerRequest { request: Some(Request::MemberStatus(MemberStatusRequest {})) };
    decode(node.call(id, request.encode_to_vec().into(), timeout).await.ok()?)
}

/// Reads both messages from one response. A released member lacks no space, unless it says that space is scarce.
fn decode(response: Bytes) -> Option<(MemberStatus, DiskStatus)> {
    match PeerResponse::decode(response.clone()).ok()?.response? {
        Response::MemberStatus(status) => Some((status, DiskStatus::decode(response).ok()?)),
        _ => None,
    }
}
