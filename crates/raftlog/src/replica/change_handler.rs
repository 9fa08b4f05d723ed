//! Passes a change of the membership from any replica to the leader.
//!
//! A request names the wanted result, and the leader takes the steps that are missing. So a request can be repeated
//! after any failure. A late one adds no member again, because the id of a removed member is refused.

use std::sync::{OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::sync::watch;
use tokio::time::sleep;

use super::ReplicaError;
use super::founders::Founders;
use super::standing::{MemberReport, Standing};
use crate::config::Member;
use crate::dial::RequestHandler;
use crate::error::{CallError, Error};
use crate::network::refusals::MISMATCH;
use crate::node::Node;
use crate::writes::change::{Change, ChangeError};

/// A step on the leader waits for up to five seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(50);

/// The response is empty on success. Otherwise it says what the change waits for. An error is final.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeRequest {
    /// The id of the member to add, update or remove.
    #[prost(uint64, required, tag = "1")]
    pub(super) id: u64,
    /// The URL of the member; `None` removes the member.
    #[prost(string, optional, tag = "2")]
    pub(super) url: Option<String>,
    /// An earlier attempt may have removed the member.
    #[prost(bool, tag = "3")]
    pub(super) is_repeated: bool,
    /// The member exists, and only gets the URL.
    #[prost(bool, tag = "4")]
    pub(super) is_update: bool,
}

impl ChangeRequest {
    /// Repeats the request until a leader has completed or refused it.
    pub(super) async fn send(mut self, node: &Node, timeout: Duration) -> Result<(), ReplicaError> {
        let mut obstacle = "no leader has responded, or the new member has not caught up".to_owned();
        let removes_itself = self.url.is_none() && self.id == node.status().id;
        let attempts = async {
            loop {
                let leader = node
                    .leadership()
                    .wait_for(|now| now.leader.is_some())
                    .await
                    .ok()
                    .and_then(|now| now.leader);
                let leader = leader.ok_or(ReplicaError::Stopped)?;
                let mut leadership = node.leadership();
                let response = tokio::select! {
                    biased;
                    response = node.call(leader, self.encode_to_vec().into(), CALL_TIMEOUT) => response,
                    // A frozen leader never responds.
                    _ = leadership.wait_for(|now| now.leader.is_some_and(|now| now != leader)) => {
                        Err(CallError::NoAnswer("another member is the leader".to_owned()))
                    }
                };
                obstacle = match response {
                    Ok(response) if response.is_empty() => return Ok(()),
                    Ok(response) => String::from_utf8_lossy(&response).into_owned(),
                    Err(CallError::Refused(why)) => return Err(ReplicaError::Refused(why)),
                    Err(error) => error.to_string(),
                };
                self.is_repeated = true;
                sleep(BACKOFF).await;
            }
        };
        let outcome = tokio::time::timeout(timeout, attempts).await;
        if removes_itself && matches!(node.failed().now_or_never(), Some(Error::Removed { .. })) {
            return Ok(());
        }
        outcome.unwrap_or(Err(ReplicaError::Unfinished(obstacle)))
    }

    /// Takes the missing steps on the leader.
    async fn execute(
        self,
        node: &Node,
        election_timeout: Duration,
        cluster_version: u32,
    ) -> Result<(), ReplicaError> {
        let waits = |error: ChangeError| ReplicaError::Unfinished(error.to_string());
        let failed = |error| match error {
            ChangeError::Refused(why) => ReplicaError::Refused(why),
            error => waits(error),
        };
        let refuse = |why: String| Err(ReplicaError::Refused(why));
        // The membership that decides is committed, and includes all changes that succeeded before the request.
        node.read_index_as_leader().await.ok_or(ChangeError::NotLeader).map_err(waits)?;
        let (basis, membership) = node.settled_membership().await.map_err(waits)?;
        let id = self.id;
        let own = node.status().id;
        let Some(url) = self.url else {
            if self.is_repeated && !membership.members.contains_key(&id) {
                return Ok(());
            }
            let progress = node.progress();
            let age = |voter: u64| progress.get(&voter)?.acknowledged;
            let responds =
                |voter: &u64| *voter == own || age(*voter).is_some_and(|age| age < election_timeout);
            let (up, down): (Vec<u64>, Vec<u64>) =
                membership.voters.into_iter().filter(|voter| *voter != id).partition(responds);
            if !down.is_empty() && up.len() <= down.len() {
                return Err(ReplicaError::Unfinished(format!(
                    "the voters {down:x?} do not respond, so no quorum would remain"
                )));
            }
            return node
                .change_membership_after(basis, Change::Remove { id }, Bytes::new())
                .await
                .map(drop)
                .map_err(failed);
        };
        if self.is_update {
            return match membership.members.iter().find(|(_, member)| member.peer_urls.contains(&url)) {
                Some((&owner, _)) if owner == id => Ok(()),
                Some((owner, _)) => refuse(format!("member {owner:x} exists already, at {url}")),
                None => {
                    let change = Change::Update { id, member: Member { peer_urls: vec![url] } };
                    node.change_membership_after(basis, change, Bytes::new()).await.map(drop).map_err(failed)
                }
            };
        }
        for (&other, member) in &membership.members {
            if member.peer_urls.is_empty() {
                return refuse(format!(
                    "member {other:x} has no URL; give it one with `bootstrap` or `update_url`"
                ));
            }
            if (other == id) != member.peer_urls.contains(&url) {
                return refuse(format!("member {other:x} exists already, at {}", member.peer_urls.join(" ")));
            }
        }
        if !membership.members.contains_key(&id) {
            let change = Change::AddLearner { id, member: Member { peer_urls: vec![url.clone()] } };
            node.guard_change(&change).await.map_err(failed)?;
            // As a learner, a member with older code would stop before it is asked.
            if cluster_version > 1
                && let Some(report) = node.call_at(id, &url, election_timeout).await
            {
                check_report(id, report, cluster_version)?;
            }
            node.change_membership_after(basis, change, Bytes::new()).await.map_err(failed)?;
        }
        if !membership.voters.contains(&id) {
            let report = node.call(id, Bytes::new(), CALL_TIMEOUT / 2).await.map_err(|error| {
                let why = format!("learner {id:x}: {error}");
                if why.contains(MISMATCH) {
                    ReplicaError::Refused(why)
                } else {
                    ReplicaError::Unfinished(why)
                }
            })?;
            check_report(id, report, cluster_version)?;
            node.change_membership(Change::Promote { id }, Bytes::new()).await.map_err(waits)?;
        }
        Ok(())
    }
}

/// Finds the reason why a new member cannot catch up.
fn check_report(id: u64, report: Bytes, cluster_version: u32) -> Result<(), ReplicaError> {
    let MemberReport { version, missing_bytes, .. } = MemberReport::decode(report).unwrap_or_default();
    if version < cluster_version {
        return Err(ReplicaError::Refused(format!(
            "member {id:x} runs version {version} of the machine, but the cluster needs version {cluster_version}"
        )));
    }
    if missing_bytes > 0 {
        let mib = missing_bytes.div_ceil(1 << 20);
        return Err(ReplicaError::Unfinished(format!(
            "learner {id:x} needs {mib} MiB more disk space for the state"
        )));
    }
    Ok(())
}

/// Also responds to an empty request with a [`MemberReport`].
pub(super) struct ChangeHandler {
    /// The node owns its handler, and must stop with the last handle of the application.
    pub(super) node: OnceLock<Weak<Node>>,
    pub(super) election_timeout: Duration,
    pub(super) founders: Founders,
    pub(super) version: u32,
    pub(super) standing: watch::Receiver<Standing>,
}

impl RequestHandler for ChangeHandler {
    fn introduction(&self) -> Bytes {
        Bytes::copy_from_slice(&self.founders.get())
    }

    fn admit(&self, _from: u64, introduction: &[u8]) -> Result<(), String> {
        self.founders.admit(introduction)
    }

    fn answer(&self, _from: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let node = self.node.get().and_then(Weak::upgrade);
        let election_timeout = self.election_timeout;
        let standing = self.standing.clone();
        let version = self.version;
        async move {
            if request.is_empty() {
                let missing_bytes = node.map_or(0, |node| node.snapshot_missing_bytes());
                return Ok(standing.borrow().report(version, missing_bytes).encode_to_vec().into());
            }
            let request = ChangeRequest::decode(request).map_err(|error| error.to_string())?;
            let Some(node) = node else { return Ok("the leader has stopped".into()) };
            let Standing { is_founded: true, cluster_version, .. } = *standing.borrow() else {
                return Ok("the first voters have not agreed on the initial state".into());
            };
            match request.execute(&node, election_timeout, cluster_version).await {
                Ok(()) => Ok(Bytes::new()),
                Err(ReplicaError::Unfinished(obstacle)) => Ok(obstacle.into()),
                Err(error) => Err(error.to_string()),
            }
        }
        .boxed()
    }
}
