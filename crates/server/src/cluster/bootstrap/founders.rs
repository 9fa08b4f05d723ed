//! Asks the other initial members of a new cluster whether they already know this member.
//!
//! A member that has lost its data could vote twice in a term or lose acknowledged entries, so it must not
//! start again. etcd asks the others once, and continues if there is no response. But if all members start at
//! the same time, none can respond yet. So this waits until a majority of the initial members, including this
//! one, has responded. That costs no time, because there is no leader without a majority.
//!
//! An initial member that belongs to another cluster counts as not responding. Nothing is stored until this
//! check succeeds, so the member can be restarted with other flags.
//!
//! A sole initial member knows no peer, although its cluster may have grown. So it [listens](listen) for their calls.

use std::time::Duration;

use api::ClusterId;
use config::Config;
use config::url::Url;
use futures_util::future::join_all;
use raftlog::Dial;

use super::{InitialCluster, already_bootstrapped, remote, served_by_etcd};
use crate::cluster::peer::EmptyPort;
use crate::error::{Error, Result};
use crate::member::Identity;

/// The timeout for a connection to each URL of an initial member, which may not be running yet.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before members that did not respond are asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// The response of an initial member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FounderResponse {
    /// No response, with the last error; it may not be running yet.
    Silence(String),
    /// The other member already knows this member.
    Known,
    /// The other member belongs to the same cluster, from which this member was removed.
    Removed,
    /// The other member belongs to the same cluster, and does not know this member yet.
    New,
    /// The other member belongs to another cluster.
    Elsewhere(ClusterId),
    /// The other member runs etcd, in this cluster.
    Etcd(ClusterId),
}

/// Waits until a majority of the initial members has confirmed that this member is new.
///
/// # Errors
/// Fails if one of them already knows this member, has removed it, or runs etcd.
pub(super) async fn agree(
    dial: &dyn Dial,
    cluster: &InitialCluster,
    name: &str,
    own: Identity,
) -> Result<()> {
    let mut missing: Vec<(&str, &[Url])> = cluster.by_name().filter(|(other, _)| *other != name).collect();
    let dispensable = missing.len() / 2;
    for round in 1_u32.. {
        let answers = join_all(missing.iter().map(|(_, urls)| ask(dial, urls, own))).await;
        if answers.contains(&FounderResponse::Known) {
            return Err(already_bootstrapped(own.member_id));
        }
        if answers.contains(&FounderResponse::Removed) {
            return Err(Error::config(format!(
                "{}, and was removed from its cluster. To add it again, start it with --auto-join, or with \
                 --initial-cluster-state=existing after `member add`",
                already_bootstrapped(own.member_id)
            )));
        }
        for answer in &answers {
            if let FounderResponse::Etcd(cluster) = answer {
                return Err(served_by_etcd(*cluster));
            }
        }
        if round.is_power_of_two() {
            tell_of_other_clusters(&missing, &answers, own.cluster_id);
        }
        let errors = missing.iter().zip(&answers).filter_map(|((name, _), answer)| match answer {
            FounderResponse::Silence(error) => Some(format!("{name}: {error}")),
            _ => None,
        });
        let error = Vec::from_iter(errors).join("; ");
        let mut answers = answers.iter();
        missing.retain(|_| answers.next() != Some(&FounderResponse::New));
        if missing.len() <= dispensable {
            break;
        }
        if round.is_power_of_two() {
            let names: Vec<&str> = missing.iter().map(|(name, _)| *name).collect();
            tracing::info!(
                founders = names.join(","),
                error,
                "waiting for a majority of the initial members"
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Waits until a cluster that counts on a member at this address must have called it. Each member greets the others
/// once per election timeout, also without a leader. If no call arrives, the start looks like a first one.
///
/// # Errors
/// Fails if a cluster calls.
pub(super) async fn listen(config: &Config, port: &EmptyPort) -> Result<()> {
    if !can_be_called(config) {
        return Ok(());
    }
    let window = config.election_timeout + config.heartbeat_interval;
    while !port.was_called() {
        let left = window.saturating_sub(port.quiet_for());
        if left.is_zero() {
            return Ok(());
        }
        tokio::time::sleep(left.min(PAUSE)).await;
    }
    let callers: Vec<String> = port.callers().iter().map(Url::to_string).collect();
    let from = if callers.is_empty() { String::new() } else { format!(" from {}", callers.join(",")) };
    Err(Error::config(format!(
        "this member has no data, but an existing cluster calls it{from}. If its disk is not mounted, mount it. If its data \
         is lost, start it with --auto-join; or set --initial-cluster-state=existing, and then run `member remove` and \
         `member add`. To bootstrap a new cluster at this address, first remove the old member from its cluster"
    )))
}

/// Whether a cluster on other hosts can know the address of this member.
fn can_be_called(config: &Config) -> bool {
    let is_free_port = |url: &Url| url.port() == 0 && !url.scheme().is_unix();
    let parsed = |urls: &[String]| Vec::from_iter(urls.iter().filter_map(|url| Url::parse(url).ok()));
    let advertised = parsed(&config.initial_advertise_peer_urls);
    advertised.iter().any(|url| url.host() != "localhost" && !is_free_port(url))
        && !parsed(&config.listen_peer_urls).iter().all(is_free_port)
}

fn tell_of_other_clusters(founders: &[(&str, &[Url])], answers: &[FounderResponse], own: ClusterId) {
    for ((name, _), answer) in founders.iter().zip(answers) {
        if let FounderResponse::Elsewhere(other) = answer {
            tracing::warn!(
                member = name,
                remote_peer_cluster_id = %other,
                local_member_cluster_id = %own,
                "cluster ID mismatch: the members of a new cluster need the same --initial-cluster and --initial-cluster-token; \
                 to join a running cluster, add this member there (`member add`) and start it with --initial-cluster-state=existing"
            );
        }
    }
}

/// Asks an initial member at its URLs, until one responds.
async fn ask(dial: &dyn Dial, urls: &[Url], own: Identity) -> FounderResponse {
    let mut last_error = String::new();
    for url in urls {
        match remote::ask(dial, url, TIMEOUT).await {
            Ok(cluster) => {
                let record = cluster.members.iter().find(|member| member.id == own.member_id.get());
                return if cluster.is_etcd {
                    FounderResponse::Etcd(cluster.id)
                } else if record.is_some_and(|record| !record.client_urls.is_empty()) {
                    FounderResponse::Known
                } else if cluster.id != own.cluster_id {
                    FounderResponse::Elsewhere(cluster.id)
                } else if record.is_some() {
                    FounderResponse::New
                } else {
                    FounderResponse::Removed
                };
            }
            Err(error) => last_error = error,
        }
    }
    FounderResponse::Silence(last_error)
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_member_with_a_reachable_address_listens() {
        for (listened, advertised, waits) in [
            ("http://127.0.0.1:2380", "http://localhost:2380", false),
            ("http://127.0.0.1:0", "http://127.0.0.1:0", false),
            ("http://127.0.0.1:0", "http://a.test:2380", false),
            ("http://127.0.0.1:2380", "http://127.0.0.1:2380", true),
            ("http://0.0.0.0:2380", "http://a.test:2380", true),
        ] {
            let config = Config {
                listen_peer_urls: vec![listened.to_owned()],
                initial_advertise_peer_urls: vec![advertised.to_owned()],
                ..Config::default()
            };
            let start = Instant::now();
            listen(&config, &EmptyPort::default()).await.unwrap();
            assert_eq!(start.elapsed().as_secs(), u64::from(waits), "{listened} {advertised}");
        }
    }
}
