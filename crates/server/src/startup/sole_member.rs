//! Refuses a single-member cluster whose `--initial-cluster` describes another cluster, unless it has served its keys.
//!
//! A restore without the cluster flags gives such a directory, and so does a first start before the member was configured.
//! If each host of the list has one, each would serve its own cluster. A member that has served keys may have any list:
//! some tools grow a cluster that way. So may a cluster that has shrunk or was forced.

use config::Config;
use datadir::Origin;

use crate::cluster::bootstrap::InitialCluster;
use crate::error::{Error, Result};
use crate::member::MemberState;

/// Whether `--initial-cluster` has several members, but none of these peer URLs.
#[must_use]
pub fn lists_only_others(config: &Config, peer_urls: &[String]) -> bool {
    InitialCluster::parse(&config.initial_cluster).is_ok_and(|listed| {
        let mut known = listed.by_name().flat_map(|(_, urls)| urls);
        listed.by_name().count() > 1 && !known.any(|known| peer_urls.iter().any(|url| url == known.as_str()))
    })
}

/// Checks a member that has no log yet.
///
/// # Errors
/// Fails if it is the only initial member, and the list has several members but none with its peer URLs.
pub(super) fn check_unused(config: &Config, origin: &Origin) -> Result<()> {
    match &origin.members[..] {
        [only] if !origin.joined && !config.force_new_cluster => check(config, &only.peer_urls),
        _ => Ok(()),
    }
}

/// Checks a member that has applied its log. Before that, a crash may hide its keys and its other members.
///
/// # Errors
/// Fails if the cluster has no keys and has only ever had this member, and the list has several members but none with
/// its peer URLs.
pub(super) fn check_empty(config: &Config, member: &MemberState) -> Result<()> {
    let (_, forced_mark, _) = member.life.stored();
    let is_unused = member.reader.keys() == 0 && forced_mark == 0 && member.members.removed().is_empty();
    match &member.members.list()[..] {
        [only] if is_unused => check(config, &only.peer_ur_ls),
        _ => Ok(()),
    }
}

fn check(config: &Config, peer_urls: &[String]) -> Result<()> {
    if !lists_only_others(config, peer_urls) {
        return Ok(());
    }
    Err(Error::config(format!(
        "{} holds a cluster whose only member is {}, but --initial-cluster lists other members. Each of their hosts could \
         become a separate cluster. To keep its data and run it alone, list only this member in --initial-cluster. If you \
         have just restored a snapshot, move this directory aside, and restore it on each host with --name, \
         --initial-cluster and --initial-advertise-peer-urls",
        config.data_dir.display(),
        peer_urls.join(",")
    )))
}
