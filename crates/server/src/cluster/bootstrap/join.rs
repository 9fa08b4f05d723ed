//! Joins a running cluster: gets its ids and members, and checks that they match the flags.

use std::time::Duration;

use api::MemberId;
use config::Config;
use config::flags::ETCD_VERSION;
use config::url::Url;
use raftlog::Dial;

use super::initial_cluster::RESOLVE_TIMEOUT;
use super::remote::{self, RemoteCluster};
use super::{InitialCluster, MemberRecord, Origin, already_bootstrapped, resolve, served_by_etcd};
use crate::error::{Error, Result};
use crate::member::Identity;

/// The timeout for a member of the running cluster to respond.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The oldest cluster version that this version may join, as in etcd.
const VERSION_MIN: (u64, u64, u64) = (3, 0, 0);

/// Determines the identity of this member in a running cluster.
pub(super) async fn join(
    config: &Config,
    cluster: InitialCluster,
    dial: &dyn Dial,
) -> Result<(Identity, Origin)> {
    cluster.check_duplicates()?;
    let running = remote::cluster(dial, &cluster.others(&config.name), TIMEOUT)
        .await
        .map_err(|why| Error::config(format!("cannot fetch cluster info from peer urls: {why}")))?;
    if running.is_etcd {
        return Err(served_by_etcd(running.id));
    }
    let members = assigned(&cluster, &running, RESOLVE_TIMEOUT)
        .await
        .map_err(|why| Error::config(format!("error validating peerURLs: {why}; {}", advice(&running))))?;
    let own = members.iter().find(|member| member.name == config.name);
    let own = MemberId::new(own.map(|member| member.id).unwrap_or_default());
    // Unlike etcd, reject a member that has lost its data: it could vote twice in a term or lose acknowledged
    // entries. It must be removed and added again.
    let before = running.members.iter().find(|member| member.id == own.get());
    if before.is_some_and(|member| !member.client_urls.is_empty()) {
        return Err(already_bootstrapped(own));
    }
    let others: Vec<MemberRecord> = members.iter().filter(|other| other.id != own.get()).cloned().collect();
    if !compatible(dial, &others, config.request_timeout()).await {
        return Err(Error::config("incompatible with current running cluster"));
    }
    let learners = members.iter().filter(|member| member.is_learner).count();
    if learners > config.max_learners {
        return Err(Error::config("membership: too many learner members in cluster"));
    }
    Ok((Identity::new(own, running.id), Origin::joined(members)))
}

/// Assigns the ids of the running cluster to the members of `--initial-cluster`. They are matched by their
/// URLs.
async fn assigned(
    cluster: &InitialCluster,
    running: &RemoteCluster,
    patience: Duration,
) -> std::result::Result<Vec<MemberRecord>, String> {
    if cluster.by_name().count() != running.members.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut assigned = Vec::new();
    for member in &running.members {
        let urls = Url::parse_list(member.peer_urls.iter().map(String::as_str))
            .map_err(|error| error.to_string())?;
        let mut why = String::new();
        let mut found = None;
        // Equal URLs come first, because they need no name server.
        let equal = cluster.by_name().find(|(_, named)| *named == urls);
        for (name, named) in equal.into_iter().chain(cluster.by_name()) {
            match resolve::same(&urls, named, patience).await {
                Ok(()) => {
                    found = Some(name);
                    break;
                }
                Err(unlike) => why = unlike,
            }
        }
        let Some(name) = found else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({}, [{}]), last resolver error ({why})",
                MemberId::new(member.id),
                member.peer_urls.join(" ")
            ));
        };
        assigned.push(MemberRecord { name: name.to_owned(), client_urls: Vec::new(), ..member.clone() });
    }
    Ok(assigned)
}

/// Says what `--initial-cluster` must be. A member has no name until it has started.
fn advice(cluster: &RemoteCluster) -> String {
    let entries = cluster.members.iter().flat_map(|member| {
        let name = if member.name.is_empty() { "NAME" } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    format!(
        "--initial-cluster must list the members of cluster {}, which are {}. If one of these URLs is wrong, correct \
         it with `member update`",
        cluster.id,
        entries.collect::<Vec<_>>().join(",")
    )
}

/// Whether the cluster versions reported by the members are all compatible with this version. At least one
/// member must report its version.
pub(super) async fn compatible(dial: &dyn Dial, others: &[MemberRecord], timeout: Duration) -> bool {
    let mut versions = Vec::new();
    for member in others {
        if let Some(version) = remote::cluster_version(dial, member, timeout).await {
            versions.push(version);
        }
    }
    compatible_versions(&versions, false)
        || (compatible_versions(&versions, true) && remote::downgrading(dial, others, timeout).await)
}

fn compatible_versions(versions: &[String], downgrading: bool) -> bool {
    let (major, minor, _) = parse_version(ETCD_VERSION).unwrap_or_default();
    let newest = (major, if downgrading { minor + 1 } else { minor }, 0);
    let mut agreed = false;
    for version in versions.iter().filter(|version| *version != "not_decided") {
        let Some(parsed) = parse_version(version) else {
            tracing::warn!(remote_member_cluster_version = version, "failed to parse cluster version");
            continue;
        };
        if parsed < VERSION_MIN || parsed > newest {
            tracing::warn!(
                remote_member_cluster_version = version,
                "cluster version of remote member is not compatible"
            );
            return false;
        }
        agreed = true;
    }
    agreed
}

fn parse_version(text: &str) -> Option<(u64, u64, u64)> {
    let mut parts = text.splitn(3, '.').map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??, parts.next()??))
}

#[cfg(test)]
mod tests;
