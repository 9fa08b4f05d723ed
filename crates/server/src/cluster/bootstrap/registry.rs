//! Discovery: the initial members of a new cluster register in another etcd cluster, and find each other
//! there.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size     the number of initial members, written by the operator
//! /_etcd/registry/TOKEN/members/ID       NAME=URL[,NAME=URL], written by each member
//! ```
//!
//! The members that register first form the cluster, up to that number.

use std::time::Duration;

use api::MemberId;
use client::{Client, ConnectOptions, SortOrder, SortTarget, TlsOptions};
use config::{Registry, url};

use super::InitialCluster;
use crate::error::Error;

/// The maximum pause between attempts, in seconds. The pauses double up to this.
const PAUSE_MAX: u64 = 256;

/// The error if all places are taken.
const FULL: &str = "discovery: cluster is full";

/// Why an attempt failed.
#[derive(Debug)]
enum AttemptError {
    /// The registry does not accept this member.
    Refused(&'static str),
    /// The registry cannot be reached, so the attempt is repeated.
    Unreachable(client::Error),
}

impl From<client::Error> for AttemptError {
    fn from(error: client::Error) -> Self {
        Self::Unreachable(error)
    }
}

/// The registration of a cluster.
struct Registered {
    /// The number of initial members.
    size: usize,
    /// The key and the value of each registered member, the oldest first.
    members: Vec<(String, String)>,
    revision: i64,
}

/// Registers a member with the name and URLs in `own`, and waits until all initial members are registered. As
/// in etcd, this retries forever if the registry cannot be reached.
///
/// # Errors
/// Fails if the registry does not have this cluster, if all its members are already registered, or if its
/// data is invalid.
pub(super) async fn join(
    registry: &Registry,
    id: MemberId,
    own: &InitialCluster,
) -> Result<InitialCluster, Error> {
    let mut pause = 1;
    loop {
        match attempt(registry, id, own).await {
            Ok(cluster) => return parsed(&cluster),
            Err(AttemptError::Refused(why)) => return Err(advised(why)),
            Err(AttemptError::Unreachable(error)) => {
                pause = (pause * 2).min(PAUSE_MAX);
                tracing::warn!(
                    error = error.to_string(),
                    after_seconds = pause,
                    "retry connecting to discovery service"
                );
                tokio::time::sleep(Duration::from_secs(pause)).await;
            }
        }
    }
}

fn failed(why: &str) -> Error {
    Error::config(format!("failed to join discovery cluster ({why})"))
}

/// Adds advice to an error of the registry. It omits the token, which lets others join the cluster.
fn advised(why: &str) -> Error {
    let advice = match why {
        FULL => {
            "all members of the cluster with this --discovery-token are registered already; generate a new token for a new cluster"
        }
        _ => {
            "write the number of initial members to the key /_etcd/registry/TOKEN/_config/size, with the --discovery-token as TOKEN"
        }
    };
    Error::config(format!("{}: {advice}", failed(why)))
}

fn parsed(cluster: &str) -> Result<InitialCluster, Error> {
    let cluster = InitialCluster::parse(cluster).map_err(|_| failed("discovery: invalid peer URL"))?;
    if cluster.has_duplicates() {
        return Err(Error::config(format!("discovery cluster {cluster} has duplicate url")));
    }
    Ok(cluster)
}

async fn attempt(registry: &Registry, id: MemberId, own: &InitialCluster) -> Result<String, AttemptError> {
    let client = Client::connect(options(registry)).await?;
    let own_key = format!("{}{id}", members_prefix(registry));
    let before = registered(&client, registry).await?;
    is_among_the_first(&before, &own_key)?;
    client.put(own_key.clone(), own.to_string()).await?;
    let mut registered = registered(&client, registry).await?;
    is_among_the_first(&registered, &own_key)?;
    if registered.members.len() < registered.size {
        wait_for_the_rest(&client, registry, &mut registered).await?;
    }
    registered.members.truncate(registered.size);
    let members: Vec<String> = registered.members.into_iter().map(|(_, member)| member).collect();
    Ok(members.join(","))
}

/// Checks that this member is, or can become, one of the initial members.
fn is_among_the_first(registered: &Registered, own_key: &str) -> Result<(), AttemptError> {
    let first = registered.members.iter().take(registered.size);
    if registered.members.len() >= registered.size && !first.into_iter().any(|(key, _)| key == own_key) {
        return Err(AttemptError::Refused(FULL));
    }
    Ok(())
}

async fn registered(client: &Client, registry: &Registry) -> Result<Registered, AttemptError> {
    let size = client.get(size_key(registry)).await?;
    let size = size.kvs.first().ok_or(AttemptError::Refused("discovery: size key not found"))?;
    let size = std::str::from_utf8(&size.value).ok().and_then(|size| size.parse().ok());
    let size = size.filter(|size| *size > 0).ok_or(AttemptError::Refused("discovery: size key is bad"))?;
    let found =
        client.get(members_prefix(registry)).prefix().sort(SortTarget::Create, SortOrder::Ascend).await?;
    let revision = found.header.map_or(0, |header| header.revision);
    let members = found.kvs.iter().filter_map(|kv| member(&kv.key, &kv.value)).collect();
    Ok(Registered { size, members, revision })
}

/// The key and value of a member; `None` if they are invalid.
fn member(key: &[u8], value: &[u8]) -> Option<(String, String)> {
    let key = std::str::from_utf8(key).ok()?.trim();
    let value = std::str::from_utf8(value).ok()?.trim();
    match InitialCluster::parse(value) {
        Ok(_) => {
            tracing::info!(member = value, "found peer from discovery service");
            Some((key.to_owned(), value.to_owned()))
        }
        Err(error) => {
            // The rest of the key has the token.
            let id = key.rsplit('/').next();
            tracing::warn!(id, error, "failed to parse cluster member: discovery: invalid peer URL");
            None
        }
    }
}

async fn wait_for_the_rest(
    client: &Client,
    registry: &Registry,
    registered: &mut Registered,
) -> Result<(), AttemptError> {
    let mut events =
        client.watch(members_prefix(registry)).prefix().start_revision(registered.revision + 1).await?;
    while registered.members.len() < registered.size {
        tracing::info!(
            found = registered.members.len(),
            needed = registered.size,
            "waiting for peers from discovery service"
        );
        let response = events.next().await.unwrap_or(Err(client::Error::Closed))?;
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            // Members may register again; count them once.
            let member = member(&kv.key, &kv.value);
            registered
                .members
                .extend(member.filter(|(key, _)| registered.members.iter().all(|(known, _)| known != key)));
        }
    }
    Ok(())
}

fn size_key(registry: &Registry) -> String {
    format!("/_etcd/registry/{}/_config/size", registry.token)
}

fn members_prefix(registry: &Registry) -> String {
    format!("/_etcd/registry/{}/members/", registry.token)
}

fn options(registry: &Registry) -> ConnectOptions {
    let endpoints = registry.endpoints.iter().map(|endpoint| {
        // A client ignores the credentials in a URL, but its errors would quote them.
        let endpoint = url::replace_credentials(endpoint, "");
        let bare = !endpoint.contains("://") && !endpoint.starts_with("unix");
        if bare && !registry.insecure_transport { format!("https://{endpoint}") } else { endpoint }
    });
    let mut options = ConnectOptions::new(endpoints)
        .connect_timeout(registry.dial_timeout)
        .request_timeout(registry.request_timeout)
        .keepalive_time(registry.keepalive_time)
        .keepalive_timeout(registry.keepalive_timeout);
    let mut tls = TlsOptions::new().insecure_skip_verify(registry.insecure_skip_tls_verify);
    let mut is_secure = registry.insecure_skip_tls_verify;
    if let Some(authority) = &registry.cacert {
        tls = tls.ca_file(authority);
        is_secure = true;
    }
    if let (Some(cert), Some(key)) = (&registry.cert, &registry.key) {
        tls = tls.certificate_files(cert, key);
        is_secure = true;
    }
    if is_secure {
        options = options.tls(tls);
    }
    if !registry.user.is_empty() {
        let (name, password) = registry.user.split_once(':').unwrap_or((&registry.user, &registry.password));
        options = options.user(name, password);
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registered_with(size: usize, keys: &[&str]) -> Registered {
        let members = keys.iter().map(|key| ((*key).to_owned(), String::new())).collect();
        Registered { size, members, revision: 1 }
    }

    #[test]
    fn only_the_first_registered_members_belong_to_the_cluster() {
        let full = |size, keys: &[&str]| is_among_the_first(&registered_with(size, keys), "own").is_err();
        assert!(!full(2, &[]) && !full(2, &["x"]) && !full(2, &["x", "own"]) && !full(2, &["own", "x", "y"]));
        assert!(full(2, &["x", "y"]) && full(2, &["x", "y", "own"]));
    }

    #[test]
    fn invalid_member_entries_are_ignored() {
        assert_eq!(member(b" k ", b"a=http://a:1\n"), Some(("k".to_owned(), "a=http://a:1".to_owned())));
        assert_eq!(member(b"k", b"a=nonsense"), None);
        assert_eq!(member(b"k", b"\xff"), None);
    }

    #[test]
    fn an_error_of_the_registry_contains_advice() {
        assert_eq!(
            advised(FULL).to_string(),
            "failed to join discovery cluster (discovery: cluster is full): all members of the cluster with \
             this --discovery-token are registered already; generate a new token for a new cluster"
        );
        let unknown = advised("discovery: size key not found").to_string();
        assert!(
            unknown.contains(
                "write the number of initial members to the key /_etcd/registry/TOKEN/_config/size"
            )
        );
    }

    #[test]
    fn an_invalid_registered_cluster_is_rejected_with_etcds_messages() {
        assert_eq!(
            parsed("a=http://a:1,b=http://a:1").unwrap_err().to_string(),
            "discovery cluster a=http://a:1,b=http://a:1 has duplicate url"
        );
        assert_eq!(
            parsed("a").unwrap_err().to_string(),
            "failed to join discovery cluster (discovery: invalid peer URL)"
        );
    }
}
