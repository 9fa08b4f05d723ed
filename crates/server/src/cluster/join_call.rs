//! The calls of `--auto-join`, as JSON on the peer port.
//!
//! GET asks a member without data for its [`EmptyMember`]. POST sends a [`JoinRequest`], and has these responses:
//!
//! | status | meaning |
//! |---|---|
//! | 200 | the cluster has the member |
//! | 409 | the leader refuses, for the reason in the body |
//! | 410 | the id was removed from the cluster |
//! | 503 | the called member is not the leader of this cluster |

use std::time::Duration;

use bytes::Bytes;
use config::url::Url;
use http::{Method, StatusCode};
use raftlog::Dial;
use serde::{Deserialize, Serialize};

use crate::cluster::http_client::fetch;

pub(crate) const PATH: &str = "/members/join";

/// What a member without data reports, and one whose data waits for a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EmptyMember {
    /// The member id that it has chosen at random.
    pub(crate) id: u64,
    /// A hash of the cluster that it is ready to bootstrap.
    pub(crate) view: Option<u64>,
    /// Whether the member has data, which waits for a restore.
    #[serde(default)]
    pub(crate) has_data: bool,
    /// Takes the place of `view` while the member has data, so that no version of etcd-rs counts it as empty.
    #[serde(default)]
    pub(crate) restore_view: Option<u64>,
}

/// Asks the leader to add a member, in place of the one that has its URLs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    /// The cluster that the member wants to join.
    pub(crate) cluster_id: u64,
    /// `--initial-cluster-token`.
    pub(crate) token: String,
    /// The id of the new member.
    pub(crate) id: u64,
    /// The member's `--name`.
    pub(crate) name: String,
    /// The member's peer URLs. The leader removes an existing member that has these URLs.
    pub(crate) peer_urls: Vec<String>,
    /// Whether the member joins as a learner.
    pub(crate) is_learner: bool,
}

/// Returns `None` if the member at `url` responds, but does not wait for a cluster.
///
/// # Errors
/// Fails if there is no response within `timeout`.
pub(crate) async fn ask_empty(
    dial: &dyn Dial,
    url: &Url,
    timeout: Duration,
) -> Result<Option<EmptyMember>, String> {
    let (head, body) = fetch(dial, url, Method::GET, PATH, Bytes::new(), timeout).await?;
    Ok(serde_json::from_slice(&body).ok().filter(|_| head.status == StatusCode::OK))
}

/// Sends the request to a member. Returns the first of its URLs that responds, with the status and the text.
pub(crate) async fn ask_to_join<'a>(
    dial: &dyn Dial,
    urls: &'a [Url],
    request: &JoinRequest,
    timeout: Duration,
) -> Option<(&'a Url, StatusCode, String)> {
    let request = Bytes::from(serde_json::to_vec(request).expect("a request is plain data"));
    for url in urls {
        if let Ok((head, body)) = fetch(dial, url, Method::POST, PATH, request.clone(), timeout).await {
            return Some((url, head.status, String::from_utf8_lossy(&body).trim_end().to_owned()));
        }
    }
    None
}

/// Decodes both messages, and checks that each survives another round of encoding.
#[cfg(any(test, feature = "fuzzing"))]
pub fn join_call(bytes: &[u8]) {
    fn again<M: Serialize + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug>(
        bytes: &[u8],
    ) -> Option<M> {
        let message: M = serde_json::from_slice(bytes).ok()?;
        let encoded = serde_json::to_vec(&message).expect("a message is plain data");
        assert_eq!(serde_json::from_slice::<M>(&encoded).ok().as_ref(), Some(&message));
        Some(message)
    }
    again::<EmptyMember>(bytes);
    if let Some(request) = again::<JoinRequest>(bytes) {
        drop(Url::parse_list(request.peer_urls.iter().map(String::as_str)));
    }
}
