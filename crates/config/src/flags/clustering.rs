//! Flags for clustering: advertised URLs, the initial cluster, and membership changes.

use super::features::gates;
use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, duration, number, put, text, urls};
use crate::ClusterState;

pub(super) const FLAGS: &[Flag] = flags! {
    "initial-advertise-peer-urls", Kind::Urls, "http://localhost:2380", [initial_advertise_peer_urls: urls],
        "URLs at which the other members reach this one.";
    "advertise-client-urls", Kind::Urls, "http://localhost:2379", [advertise_client_urls: urls],
        "URLs at which clients reach this member. Required with --listen-client-urls.";
    "initial-cluster", Kind::Pairs("NAME=URL,..."), "default=http://localhost:2380", [initial_cluster: text],
        "Name and peer URL of each initial member, for bootstrapping.";
    "initial-cluster-state", Kind::Choice(&["new", "existing"]), "new",
        [initial_cluster_state: |v| Ok(if v == "new" { ClusterState::New } else { ClusterState::Existing })],
        "Whether the first start bootstraps a new cluster or joins an existing one.";
    "initial-cluster-token", Kind::Text, "etcd-cluster", [initial_cluster_token: text],
        "Token that distinguishes clusters with the same URLs; the same on all initial members.";
    "auto-join", Kind::Switch, "false", [auto_join: boolean],
        "If this member has no data, query the members in --initial-cluster, and then bootstrap the cluster, \
         join it, or replace the member that had this name (only in etcd-rs).";
    "observer", Kind::Switch, "false", [observer: boolean],
        "Serve all client requests as a learner; with --auto-join, join as a learner (only in etcd-rs).";
    "leader-priority", Kind::Number("NUMBER"), "0", [leader_priority: number],
        "The leader transfers leadership to a voter with a higher priority that has kept up for ten seconds \
         (only in etcd-rs).";
    "peer-skip-url-verification", Kind::Switch, "false", [peer_skip_url_verification: boolean],
        "Let a member that is unreachable at its peer URLs participate over its outbound connections, as \
         etcd does. A copy of its data may then take its place while it is down (only in etcd-rs).";
    "strict-reconfig-check", Kind::Switch, "true", [strict_reconfig_check: boolean],
        "Reject membership changes that would lose the quorum.";
    "pre-vote", Kind::Switch, "true", [pre_vote: boolean],
        "Before an election, check that this member could win it.";
    "max-learners", Kind::Number("MEMBERS"), "1", [max_learners: number],
        "Maximum number of learners in the cluster.";
    "downgrade-check-time", Kind::Duration, "5s", [downgrade_check_time: duration],
        "Interval at which the leader checks whether a downgrade is complete (0: never).";
    "feature-gates", Kind::Pairs("NAME=true|false,..."), "", [gates],
        "Features to enable or disable: InitialCorruptCheck, CompactHashCheck, StopGRPCServiceOnDefrag.";
    "force-new-cluster", Kind::Switch, "false", [force_new_cluster: boolean],
        "UNSAFE. Remove all other members from the cluster, after a permanent loss of the quorum. If this member may lack \
         writes, the revision is raised and the history is compacted. Once the cluster has three voters again, the flag is \
         ignored until the member has started without it.";
};
