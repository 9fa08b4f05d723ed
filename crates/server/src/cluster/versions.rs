//! The cluster version: the lowest version of its members. Clients use it to decide which features they can
//! use.

use std::sync::Arc;
use std::time::Duration;

use api::internal::ClusterVersionSet;
use config::flags::ETCD_VERSION;
use raftlog::Node;
use state::Command;

use crate::cluster::peer_client::PeerClient;
use crate::error::{Error, Result};
use crate::member::MemberState;

/// How often the members' versions are polled; as in etcd's `server/etcdserver/server.go`
/// (`monitorVersionInterval`).
const INTERVAL: Duration = Duration::from_secs(4);

/// Polls the members' versions while this member is the leader.
pub(crate) async fn watch(member: Arc<MemberState>, node: Node, peer_client: PeerClient) {
    let mut leadership = node.leadership();
    loop {
        let is_leader = leadership.borrow_and_update().is_leader;
        if is_leader {
            agree(&member, &ask(&member, &peer_client).await).await;
        }
        // A new leader polls at once.
        tokio::select! {
            () = member.clock.tick(INTERVAL) => {}
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

/// The version of each member; `None` for a voter that does not respond. Such a learner is left out.
pub(crate) async fn ask(member: &MemberState, peer_client: &PeerClient) -> Vec<Option<String>> {
    let members = member.members.list();
    let asked = members.iter().map(|peer| async {
        let version = peer_client.status(peer).await.map(|status| status.version);
        (version.is_some() || !peer.is_learner).then_some(version)
    });
    futures_util::future::join_all(asked).await.into_iter().flatten().collect()
}

/// The body of `/version`.
pub(crate) fn json(member: &MemberState) -> String {
    let cluster = member.members.version();
    // Versions need no escaping. The fields are in etcd's order for clients that compare the text.
    format!(
        r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{}","storage":"{}"}}"#,
        cluster.as_deref().unwrap_or("not_decided"),
        cluster.as_deref().unwrap_or("unknown"),
    )
}

/// A major and minor version. Members only need to agree on these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Minor {
    major: u32,
    minor: u32,
}

impl Minor {
    /// Formats it as `major.minor.0`, like the cluster version.
    pub(crate) fn long(self) -> String {
        format!("{}.{}.0", self.major, self.minor)
    }

    /// Formats it as `major.minor`.
    pub(crate) fn short(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }

    /// The previous minor version, if it has the same major version.
    pub(crate) fn before(self) -> Option<Self> {
        Some(Self { minor: self.minor.checked_sub(1)?, ..self })
    }
}

/// Parses the major and minor version.
pub(crate) fn minor(version: &str) -> Option<Minor> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some(Minor { major: numbers.next()??, minor: numbers.next()?? })
}

/// Parses a version from a user: `major.minor`, or a complete semantic version.
pub(crate) fn target(version: &str) -> Option<Minor> {
    let number = |part: &str| -> Option<u32> {
        part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse().ok())?
    };
    let core = version.split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<u32> = core.split('.').map(number).collect::<Option<_>>()?;
    match parts[..] {
        [major, minor] if core == version => Some(Minor { major, minor }),
        [major, minor, _] => Some(Minor { major, minor }),
        _ => None,
    }
}

/// The new cluster version, if it must change: the lowest version of all members, once all are known. It is
/// only lowered to the target of a downgrade, and stays there while the downgrade is enabled. As long as
/// there is no cluster version, the known members are sufficient.
fn decide(current: Option<&str>, downgrade: Option<&str>, members: &[Option<String>]) -> Option<String> {
    let known: Vec<Minor> = members.iter().flatten().filter_map(|version| minor(version)).collect();
    let current = current.and_then(minor);
    if current.is_some() && known.len() < members.len() {
        return None;
    }
    let least = known.into_iter().min()?;
    match (current, downgrade.and_then(minor)) {
        (Some(current), Some(target)) => (current.before() == Some(target)).then(|| target.long()),
        (current, _) => current.is_none_or(|current| current < least).then(|| least.long()),
    }
}

/// Proposes a new cluster version, if the versions of these members require one.
pub(crate) async fn agree(member: &Arc<MemberState>, members: &[Option<String>]) {
    let current = member.members.version();
    let downgrade = member.members.downgrade();
    let Some(version) = decide(current.as_deref(), downgrade.as_deref(), members) else { return };
    let set = Command::cluster_version_set(&ClusterVersionSet { version: version.clone() });
    // If this fails, the leader tries again soon.
    if member.proposals.propose(set).await.is_ok() {
        match current {
            None => tracing::info!(cluster_version = version, "set initial cluster version"),
            Some(from) => tracing::info!(from, to = version, "updated cluster version"),
        }
    }
}

/// Rejects the start of a member that is older than the cluster version, unless a downgrade is enabled.
///
/// # Errors
/// The error begins with etcd's message.
pub(crate) fn check(cluster: Option<&str>, downgrade: Option<&str>) -> Result<()> {
    match (cluster.and_then(minor), minor(ETCD_VERSION)) {
        (Some(cluster), Some(own)) if own < cluster && downgrade.is_none() => Err(Error::DataDir(format!(
            "invalid downgrade; server version is lower than determined cluster version: this member has version {}, its \
             cluster version {}; upgrade this member",
            own.short(),
            cluster.short()
        ))),
        _ => Ok(()),
    }
}

/// This member's version.
pub(crate) fn own() -> String {
    ETCD_VERSION.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downgrade_target_is_a_minor_or_a_complete_version() {
        let read = |version: &str| target(version).map(Minor::long);
        for version in ["3.6", "3.6.0", "3.6.9", "3.6.0-rc.1", "3.6.0+x", "3.6.1-a+b"] {
            assert_eq!(read(version).as_deref(), Some("3.6.0"), "{version}");
        }
        for version in ["", "3", "3.", "3.6.", "3.6.0.0", "v3.6", "3.x", "+3.6", "3.6-rc", " 3.6", "3.-1"] {
            assert_eq!(read(version), None, "{version}");
        }
    }

    #[test]
    fn a_member_may_only_be_older_than_the_cluster_version_during_a_downgrade() {
        for cluster in [None, Some("3.6.0"), Some("3.7.0")] {
            assert!(check(cluster, None).is_ok(), "{cluster:?}");
        }
        for cluster in ["3.8.0", "3.10.0", "4.0.0"] {
            let refused = check(Some(cluster), None).unwrap_err().to_string();
            assert!(refused.starts_with("invalid downgrade; server version is lower than"), "{refused}");
            assert!(check(Some(cluster), Some("3.7.0")).is_ok());
        }
    }

    #[test]
    fn only_a_downgrade_lowers_the_cluster_version() {
        let members: Vec<_> = ["3.7.1", "3.7.1"].map(|version| Some(version.to_owned())).into();
        assert_eq!(decide(Some("3.7.0"), Some("3.6.0"), &members).as_deref(), Some("3.6.0"));
        assert_eq!(decide(Some("3.6.0"), Some("3.6.0"), &members), None);
        assert_eq!(decide(Some("3.7.0"), Some("3.5.0"), &members), None);
        assert_eq!(decide(Some("3.6.0"), None, &members).as_deref(), Some("3.7.0"));
        assert_eq!(decide(Some("3.7.0"), Some("3.6.0"), &[Some("3.7.1".to_owned()), None]), None);
    }

    #[test]
    fn the_cluster_version_is_the_lowest_of_all_members_and_never_decreases() {
        let decided = |current, members: &[&str]| {
            let members: Vec<_> =
                members.iter().map(|version| (!version.is_empty()).then(|| (*version).to_owned())).collect();
            decide(current, None, &members)
        };
        assert_eq!(decided(None, &["3.7.1"]).as_deref(), Some("3.7.0"));
        assert_eq!(decided(None, &["3.7.1", ""]).as_deref(), Some("3.7.0"));
        assert_eq!(decided(None, &["", ""]), None);
        assert_eq!(decided(Some("3.6.0"), &["3.7.1", ""]), None);
        assert_eq!(decided(Some("3.6.0"), &["3.7.1", "3.7.0"]).as_deref(), Some("3.7.0"));
        assert_eq!(decided(Some("3.6.0"), &["3.7.1", "3.6.9"]), None);
        assert_eq!(decided(Some("3.7.0"), &["3.10.0"]).as_deref(), Some("3.10.0"));
        assert_eq!(decided(Some("3.7.0"), &["3.6.0"]), None);
    }
}
