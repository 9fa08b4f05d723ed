//! What members tell each other about their disks, their health and their load.

use std::time::Duration;

use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{MemberStatus, MemberStatusRequest, PeerRequest, PeerResponse};
use prost::Message as _;
use raftlog::{CallError, Node};

/// How long an operator's call waits for the report of a member.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// The status of a member, and the other fields of its response; `None` if the member does not respond.
pub(crate) async fn ask(node: &Node, id: u64, timeout: Duration) -> Option<(MemberStatus, PeerResponse)> {
    ask_for(node, id, PeerRequest::default(), timeout).await.ok()
}

/// Like [`ask`], with the error, and with the reports that `wanted` asks for.
pub(crate) async fn ask_for(
    node: &Node,
    id: u64,
    wanted: PeerRequest,
    timeout: Duration,
) -> Result<(MemberStatus, PeerResponse), String> {
    let request = PeerRequest { request: Some(Request::MemberStatus(MemberStatusRequest {})), ..wanted };
    let mut report = match node.call(id, request.encode_to_vec().into(), timeout).await {
        Ok(response) => PeerResponse::decode(response).unwrap_or_default(),
        Err(CallError::Unreachable(why) | CallError::NoAnswer(why)) => return Err(why),
        Err(error) => return Err(error.to_string()),
    };
    match report.response.take() {
        Some(Response::MemberStatus(status)) => Ok((status, report)),
        _ => Err("the response is invalid".to_owned()),
    }
}
