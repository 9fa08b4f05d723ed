//! Calls between members outside the log: membership changes, lease renewals, hashes and status.
//!
//! Only the leader changes members and measures the TTL of leases. Other members forward such requests
//! unchanged, and the leader responds as it would to its own client.
//!
//! The connection to a frozen member stays open for seconds. So each call has a deadline of its own, and a call to the leader
//! also ends when another member leads.
//!
//! **Safety.** Only renewals and questions about leases are sent again. A replaced leader that gets the first copy late can at
//! most extend a lease, and it answers nothing without a quorum. **Progress.** A repeat needs no response from that member.

use std::time::Duration;

use api::etcdserverpb::{HashKvRequest, HashKvResponse, Member};
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{MemberStatus, MemberStatusRequest, PeerRequest, PeerResponse, Refusal};
use api::status;
use prost::Message as _;
use raftlog::{CallError, Node};

use crate::grpc::Failure;
use crate::member::MemberState;

/// The pause before the same leader is called again.
const RETRY: Duration = Duration::from_millis(50);
/// The timeout for the status of a learner, so that a dead one delays little.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a replaced leader may take to show that it still works on a change of membership.
const REPLACED_SILENCE_MAX: Duration = Duration::from_secs(1);
/// How fast the slowest member computes its hash.
const HASHED_BYTES_PER_SECOND: u64 = 4 << 20;

/// A client for calls to other members.
#[derive(Clone, Debug)]
pub(crate) struct PeerClient {
    node: Node,
    timeout: Duration,
}

impl PeerClient {
    pub(crate) const fn new(node: Node, timeout: Duration) -> Self {
        Self { node, timeout }
    }

    /// A client whose calls have the time to hash a history of this size.
    pub(crate) fn for_hash_of(&self, bytes: u64) -> Self {
        Self::new(self.node.clone(), self.timeout + Duration::from_secs(bytes / HASHED_BYTES_PER_SECOND))
    }

    /// Calls a member.
    ///
    /// # Errors
    /// Fails if the member cannot be reached, does not respond in time, or rejects the request.
    pub(crate) async fn ask(&self, member: u64, request: Request) -> Result<Response, CallError> {
        let request = PeerRequest { request: Some(request), ..PeerRequest::default() }.encode_to_vec();
        let answer = self.node.call(member, request.into(), self.timeout).await?;
        let decoded = PeerResponse::decode(answer).ok().and_then(|answer| answer.response);
        decoded.ok_or_else(|| CallError::Refused("cannot decode the response".to_owned()))
    }

    /// The status of a member; `None` if it does not respond.
    pub(crate) async fn status(&self, member: &Member) -> Option<MemberStatus> {
        let timeout = if member.is_learner { LEARNER_TIMEOUT } else { self.timeout };
        let asked = self.ask(member.id, Request::MemberStatus(MemberStatusRequest {}));
        match tokio::time::timeout(timeout, asked).await {
            Ok(Ok(Response::MemberStatus(status))) => Some(status),
            _ => None,
        }
    }

    /// Like [`ask`](Self::ask), but ends when `leader` is [lost](Self::lost).
    ///
    /// # Errors
    /// As there.
    pub(crate) async fn ask_as_leader(&self, leader: u64, request: Request) -> Result<Response, CallError> {
        let lost = Box::pin(self.lost(leader, is_repeatable(&request)));
        tokio::select! {
            biased;
            response = self.ask(leader, request) => response,
            () = lost => Err(CallError::NoAnswer("another member is the leader".to_owned())),
        }
    }

    /// Returns when another member leads. A request that cannot be repeated also waits until the old leader is silent,
    /// because that member may still report its result, or refuse it.
    async fn lost(&self, leader: u64, is_repeatable: bool) {
        let mut leadership = self.node.leadership();
        drop(leadership.wait_for(|now| now.leader.is_some_and(|now| now != leader)).await);
        let probe = || self.ask(leader, Request::MemberStatus(MemberStatusRequest {}));
        while !is_repeatable && tokio::time::timeout(REPLACED_SILENCE_MAX, probe()).await.is_ok() {
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Calls the leader, which may be this member. Retries as long as there is no leader, or the called
    /// member has just ceased to be the leader.
    ///
    /// # Errors
    /// Returns the leader's error. `TIMEOUT_DUE_TO_CONNECTION_LOST` means that the leader did not respond,
    /// and may have executed the request.
    pub(crate) async fn ask_leader(&self, request: &Request) -> Result<Response, Failure> {
        let mut leadership = self.node.leadership();
        loop {
            let led = leadership.wait_for(|leadership| leadership.leader.is_some()).await;
            let leader = led.map_err(|_| status::STOPPED)?.leader.unwrap_or_default();
            match self.ask_as_leader(leader, request.clone()).await {
                Ok(Response::Refusal(refusal)) if !is_passing(&refusal) => return Err(refused(refusal)),
                Err(CallError::NoAnswer(why)) if !is_repeatable(request) => {
                    tracing::warn!(
                        leader = format!("{leader:x}"),
                        error = why,
                        "no response from the leader"
                    );
                    return Err(status::TIMEOUT_DUE_TO_CONNECTION_LOST.into());
                }
                // There is no notification when the leader can be reached again or learns that it is the
                // leader, so poll.
                Ok(Response::Refusal(_)) | Err(_) => {
                    drop(tokio::time::timeout(RETRY, leadership.changed()).await);
                }
                Ok(response) => return Ok(response),
            }
        }
    }

    /// Like [`ask_leader`](Self::ask_leader), with the request timeout.
    ///
    /// # Errors
    /// As above, and a timeout.
    pub(crate) async fn ask_leader_in_time(&self, request: &Request) -> Result<Response, Failure> {
        let answer = tokio::time::timeout(self.timeout, self.ask_leader(request)).await;
        answer.unwrap_or_else(|_| {
            let leader = self.node.leadership().borrow().leader;
            Err(if leader.is_some() { status::TIMEOUT } else { status::NO_LEADER }.into())
        })
    }
}

/// Whether the request is idempotent.
fn is_repeatable(request: &Request) -> bool {
    matches!(request, Request::LeaseKeepAlive(_) | Request::LeasesKeepAlive(_) | Request::LeaseTimeToLive(_))
}

/// Whether another leader may accept the request.
fn is_passing(refusal: &Refusal) -> bool {
    [status::NOT_LEADER, status::NOT_PRIMARY_LESSOR].iter().any(|status| status.text() == refusal.text)
}

fn refused(refusal: Refusal) -> Failure {
    let known = status::ALL.iter().find(|status| status.text() == refusal.text);
    known.map_or_else(|| Failure::unknown(refusal.text), |status| Failure::from(*status))
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self { code: failure.code as u32, text: failure.text.into_owned() }
    }
}

/// The error for a response that does not match the request.
pub(crate) fn mismatched() -> Failure {
    Failure::internal("another member sent a response of the wrong type")
}

/// The hash of this member's keyspace.
pub(crate) async fn hash_kv(
    member: &MemberState,
    request: &HashKvRequest,
) -> Result<HashKvResponse, Failure> {
    let reader = member.reader.clone();
    let revision = request.revision;
    let found = member.hash(move || reader.hash_kv(revision));
    let found = found.await.map_err(|_| status::STOPPED)??;
    Ok(HashKvResponse {
        header: Some(member.header_now()),
        hash: found.hash,
        compact_revision: found.compact_revision,
        hash_revision: found.hash_revision,
    })
}
