//! Refuses a single-member cluster whose `--initial-cluster` describes another cluster.
//!
//! A restore without the cluster flags gives such a directory. If each host of the list has one, each would serve its
//! own cluster. A cluster that has shrunk or was forced may have any list, because the list counts only at the first start.

use datadir::Origin;

use super::check_files::CheckedFiles;
use crate::cluster::bootstrap::InitialCluster;
use crate::config::Config;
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

/// # Errors
/// Fails if the cluster has only ever had this member, and the list has several members but none with its peer URLs.
pub(super) async fn check(
    config: &Config,
    member: &MemberState,
    origin: &Origin,
    files: &CheckedFiles,
) -> Result<()> {
    let mut members: Vec<_> = member.members.list().into_iter().map(|one| one.peer_ur_ls).collect();
    if members.is_empty() {
        members.extend(origin.members.iter().map(|one| one.peer_urls.clone()));
    }
    let [urls] = &members[..] else { return Ok(()) };
    let (_, forced_mark, _) = member.life.stored();
    let is_forced = config.force_new_cluster || forced_mark != 0;
    let had_others = origin.joined || !member.members.removed().is_empty();
    if !lists_only_others(config, urls) || is_forced || had_others {
        return Ok(());
    }
    // After a crash, only the log may have a new member or a new URL.
    for membership in files.memberships().await? {
        if membership.members.len() > 1
            || membership.members.values().any(|one| !lists_only_others(config, &one.peer_urls))
        {
            return Ok(());
        }
    }
    Err(Error::config(format!(
        "{} holds a cluster whose only member is {}, but --initial-cluster lists other members. Each of their hosts could \
         become a separate cluster. To keep its data and run it alone, list only this member in --initial-cluster. If you \
         have just restored a snapshot, move this directory aside, and restore it on each host with --name, \
         --initial-cluster and --initial-advertise-peer-urls",
        config.data_dir.display(),
        urls.join(",")
    )))
}
