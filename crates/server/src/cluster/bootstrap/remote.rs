//! Gets information from members of a running cluster over their peer URLs.

use std::time::Duration;

use api::ClusterId;
use bytes::Bytes;
use config::url::Url;
use http::{HeaderMap, Method, StatusCode};
use raftlog::Dial;
use serde::Deserialize;

use super::MemberRecord;
use super::restorer::policy::MemberData;
use crate::cluster::http_client::fetch;
use crate::cluster::peer::{CLUSTER_ID, EARLIER_REQUEST};

/// A running cluster, as reported by one of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RemoteCluster {
    pub(super) id: ClusterId,
    pub(super) members: Vec<MemberRecord>,
    /// Whether the reporting member runs etcd instead of etcd-rs.
    pub(super) is_etcd: bool,
    pub(super) earlier_request: u64,
}

impl RemoteCluster {
    /// The data of the reporting member.
    pub(super) const fn data(&self) -> MemberData {
        MemberData { cluster: self.id.get(), earlier_request: self.earlier_request }
    }
}

/// Gets the cluster from the first of these URLs that responds. The timeout applies to each URL.
///
/// # Errors
/// Fails if no URL responds, or the response contains no members.
pub(super) async fn cluster(
    dial: &dyn Dial,
    urls: &[Url],
    timeout: Duration,
) -> Result<RemoteCluster, String> {
    for url in urls {
        let error = match ask(dial, url, timeout).await {
            Ok(cluster) if cluster.members.is_empty() => {
                return Err("failed to get raft cluster member(s) from the given URLs".to_owned());
            }
            Ok(cluster) => return Ok(cluster),
            Err(error) => error,
        };
        tracing::warn!(address = format!("{url}/members"), error, "failed to get cluster response");
    }
    Err("could not retrieve cluster information from the given URLs".to_owned())
}

/// Gets the cluster from the member at this URL.
///
/// # Errors
/// Fails if there is no valid response within `timeout`.
pub(super) async fn ask(dial: &dyn Dial, url: &Url, timeout: Duration) -> Result<RemoteCluster, String> {
    let (head, body) = get(dial, url, "/members", timeout).await?;
    let mut members: Vec<MemberRecord> = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    let id = head.get(CLUSTER_ID).and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
    let id = id.ok_or("the response has no cluster id")?;
    members.sort_by_key(|member| member.id);
    let earlier_request =
        head.get(EARLIER_REQUEST).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
    let is_etcd = is_etcd(dial, url, timeout).await;
    Ok(RemoteCluster { id: ClusterId::new(id), members, is_etcd, earlier_request })
}

/// Whether the member at this URL runs etcd. etcd accepts raft messages at `/raft` by POST, so it rejects a
/// GET. etcd-rs does not have this path.
async fn is_etcd(dial: &dyn Dial, url: &Url, timeout: Duration) -> bool {
    let answer = fetch(dial, url, Method::GET, "/raft", Bytes::new(), timeout).await;
    answer.is_ok_and(|(head, _)| head.status == StatusCode::METHOD_NOT_ALLOWED)
}

#[derive(Deserialize)]
struct Versions {
    #[serde(default)]
    etcdcluster: String,
}

/// The cluster version that a member reports; `None` if it cannot be reached.
pub(super) async fn cluster_version(
    dial: &dyn Dial,
    member: &MemberRecord,
    timeout: Duration,
) -> Option<String> {
    for url in &member.peer_urls {
        let answer = match Url::parse(url) {
            Ok(url) => get(dial, &url, "/version", timeout).await,
            Err(error) => Err(error.to_string()),
        };
        match answer.map(|(_, body)| serde_json::from_slice::<Versions>(&body)) {
            Ok(Ok(versions)) => return Some(versions.etcdcluster),
            Ok(Err(error)) => tracing::warn!(url, error = error.to_string(), "failed to unmarshal version"),
            Err(error) => tracing::warn!(url, error, "failed to get version"),
        }
    }
    None
}

/// Whether a downgrade is enabled, according to the first member that responds.
pub(super) async fn downgrading(dial: &dyn Dial, members: &[MemberRecord], timeout: Duration) -> bool {
    for url in members.iter().flat_map(|member| &member.peer_urls) {
        if let Ok(url) = Url::parse(url)
            && let Ok((_, body)) = get(dial, &url, "/downgrade/enabled", timeout).await
        {
            return &body[..] == b"true";
        }
    }
    false
}

/// Sends a GET request and reads the whole response. Fails unless the status is 200.
async fn get(
    dial: &dyn Dial,
    url: &Url,
    path: &str,
    timeout: Duration,
) -> Result<(HeaderMap, Bytes), String> {
    let (head, body) = fetch(dial, url, Method::GET, path, Bytes::new(), timeout).await?;
    match head.status {
        StatusCode::OK => Ok((head.headers, body)),
        status => Err(format!("status code {status}")),
    }
}
