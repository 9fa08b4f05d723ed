//! Stops a member that has bootstrapped a second cluster, because it had lost its disk and started before its peers.
//!
//! The first member of a grown cluster may list only itself, so an empty start looks like a first one. It then has the ids
//! of the old cluster, whose leader calls it as soon as there is one.
//!
//! No member of this member's own cluster can cause the stop, however late its call arrives. A caller that has been a
//! leader was added by an entry of this member's log, and the check waits until the state has the newest membership. The
//! leader repeats its calls, so a call that arrives too early is no loss.

use std::sync::{Arc, OnceLock};

use api::ClusterId;
use http::Request;
use raftlog::PeerService;

use super::PeerSource;
use crate::cluster::divergence;

/// Stops the member if a leader with its cluster id calls, although it began empty and has always been alone.
pub(super) fn stop_if_called<B>(source: &PeerSource, stop: &OnceLock<()>, request: &Request<B>) {
    // Every call between members passes here, so the cheapest test comes first.
    if source.initial.len() != 1 || source.node.membership().borrow().members.len() != 1 {
        return;
    }
    let member = &source.member;
    let cluster = PeerService::leader_cluster(request.uri().path(), request.headers());
    if cluster.map(ClusterId::new) != Some(member.cluster_id) || !has_always_been_alone(source) {
        return;
    }
    let from = Vec::from_iter(PeerService::caller_urls(request.headers())).join(",");
    let why = format!(
        "this member has started without data and bootstrapped a second cluster, but the leader of the first one calls it \
         from {from}; it stops serving clients. {} keeps the writes since that start. If the member's disk is not mounted, \
         mount it. If its data is lost, move that directory aside, and start with --auto-join; or run `member remove` and \
         `member add`, and start with the settings that `member add` prints. To keep the second cluster instead, start once with --force-new-cluster",
        member.data_dir.display()
    );
    let member = Arc::clone(member);
    stop.get_or_init(|| drop(tokio::spawn(async move { divergence::stop_for_good(&member, why).await })));
}

fn has_always_been_alone(source: &PeerSource) -> bool {
    let PeerSource { member, node, .. } = source;
    // Read before the state, so that the state has at least this membership.
    let is_current = node.membership_position() <= node.status().applied;
    let (start, forced_mark, _) = member.life.stored();
    let has_had_others = member.members.list().len() != 1 || !member.members.removed().is_empty();
    is_current && start == 0 && forced_mark == 0 && !has_had_others
}
