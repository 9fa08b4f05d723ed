//! What a starting member does about a restore, as a pure function of the facts.
//!
//! ```text
//! old data ──no gap in the backup──► offers the restore ──all listed members offer it──► moves its data aside
//! no data ───► offers the restore ──all listed members are empty and offer it──► the first one restores
//! ```

#[cfg(test)]
mod tests;

use config::restore_request::RestoreRequest;

use crate::cluster::ids::request_number;

/// What a request must know about the data of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberData {
    pub(crate) cluster: u64,
    /// The request that was in the settings when this data ran for the first time, and so is older than the data.
    pub(crate) earlier_request: u64,
}

impl MemberData {
    /// The highest request that is older than the data.
    pub(super) fn last_request(self) -> u64 {
        request_number(self.cluster).max(self.earlier_request)
    }

    pub(super) fn is_replaced_by(self, request: &RestoreRequest) -> bool {
        self.last_request() < request.number && request.cluster.is_none_or(|named| named == self.cluster)
    }

    /// Data that runs for the first time. The request is older, even if the id of the cluster does not show that.
    pub(super) fn first_run(cluster: u64, request: &RestoreRequest) -> Self {
        let data = Self { cluster, earlier_request: 0 };
        Self { earlier_request: if data.is_replaced_by(request) { request.number } else { 0 }, ..data }
    }
}

/// Another member that responds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PeerState<'a> {
    Serving {
        url: &'a str,
        data: MemberData,
    },
    /// A listed member. `restores` is `None` unless it offers a new cluster with the settings of this member.
    Waiting {
        name: &'a str,
        has_data: bool,
        restores: Option<bool>,
    },
}

/// All that a decision depends on, except for the backup.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct RestoreFacts<'a, 'p> {
    pub(super) request: &'a RestoreRequest,
    /// Whether the request reads the backup of another cluster.
    pub(super) is_clone: bool,
    pub(super) data: Option<MemberData>,
    pub(super) peers: &'a [PeerState<'p>],
    /// Whether all listed members respond, and the rules of `--auto-join` let them bootstrap a cluster.
    pub(super) may_bootstrap: bool,
    /// Whether this member has the first name in the list.
    pub(super) is_first: bool,
    /// Whether this process has completed [`RestoreAction::CheckBackup`].
    pub(super) is_checked: bool,
    /// Whether this member or a listed one has waited with data, now or earlier in this process.
    pub(super) has_seen_data: bool,
}

/// How a new cluster begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Beginning {
    Ordinary,
    Requested,
}

impl Beginning {
    pub(crate) fn restores(self) -> bool {
        self == Self::Requested
    }
}

/// Why a member offers nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreObstacle<'a> {
    /// The member at this URL serves data that the request replaces.
    OldCluster(&'a str),
    /// The member at this URL serves data that the request does not replace.
    OtherCluster(&'a str),
    /// A rule of `--auto-join`.
    Bootstrap,
    UnreachableBackup,
    /// This member has data from before a request that the backup shows as done.
    UsedRequest,
    /// The named member waits with its data, and this one has no request to carry out.
    WaitingData(&'a str),
    /// All listed members are empty, and no request applies to them.
    NoRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreAction<'a> {
    /// Starts with the member's data.
    Serve,
    /// Joins a running cluster.
    Join,
    /// Compares the member's data with the backup. The first member also exports the requested point as a trial.
    CheckBackup,
    Wait(RestoreObstacle<'a>),
    /// Tells the others that this member is ready. The text names a member that is not ready yet.
    Offer(Beginning, Option<&'a str>),
    MoveAside,
    Begin(Beginning),
}

/// The highest request in the history of these clusters; `None` if there is no cluster.
pub(super) fn saved_number(clusters: &[u64]) -> Option<u64> {
    clusters.iter().copied().map(request_number).max()
}

impl RestoreFacts<'_, '_> {
    fn needs_check(&self) -> bool {
        !self.is_checked && !self.request.is_empty
    }
}

/// The next step of a member. `backup` has the ids of the clusters in its own backup; `None` if the store has failed.
pub(super) fn decide<'p>(facts: &RestoreFacts<'_, 'p>, backup: Option<&[u64]>) -> RestoreAction<'p> {
    if let Some(action) = decide_without_backup(facts) {
        return action;
    }
    let Some(clusters) = backup else { return RestoreAction::Wait(RestoreObstacle::UnreachableBackup) };
    let mut waiting = facts.peers.iter().filter_map(|peer| match *peer {
        PeerState::Waiting { name, has_data, restores } => Some((name, has_data, restores)),
        PeerState::Serving { .. } => None,
    });
    let holder = waiting.clone().find_map(|(name, has_data, _)| has_data.then_some(name));
    let beginning = match choose_beginning(facts, clusters, holder) {
        Ok(beginning) => beginning,
        Err(obstacle) => return RestoreAction::Wait(obstacle),
    };
    if facts.needs_check() && (facts.data.is_some() || facts.is_first && holder.is_some()) {
        return RestoreAction::CheckBackup;
    }
    match waiting.find(|(.., restores)| *restores != Some(beginning.restores())).map(|(name, ..)| name) {
        None if facts.data.is_some() => RestoreAction::MoveAside,
        None if facts.is_first && holder.is_none() => RestoreAction::Begin(beginning),
        differs => RestoreAction::Offer(beginning, differs),
    }
}

/// The part of [`decide`] that needs no listing. So members that serve or join do not depend on the backup's store.
pub(super) fn decide_without_backup<'p>(facts: &RestoreFacts<'_, 'p>) -> Option<RestoreAction<'p>> {
    let request = facts.request;
    let mut serving = facts.peers.iter().filter_map(|peer| match *peer {
        PeerState::Serving { url, data } => Some((url, data)),
        PeerState::Waiting { .. } => None,
    });
    let is_done = serving.clone().any(|(_, other)| request_number(other.cluster) >= request.number);
    let is_joinable = serving.clone().any(|(_, other)| !other.is_replaced_by(request));
    Some(match (facts.data, serving.next()) {
        (Some(data), _) if !data.is_replaced_by(request) => RestoreAction::Serve,
        (Some(_), _) if is_done => RestoreAction::MoveAside,
        (None, _) if is_joinable => RestoreAction::Join,
        // The first member reports a wrong request at once, while the others may still serve.
        (Some(_), _) if facts.is_first && facts.needs_check() => return None,
        (_, Some((url, other))) if other.is_replaced_by(request) => {
            RestoreAction::Wait(RestoreObstacle::OldCluster(url))
        }
        (_, Some((url, _))) => RestoreAction::Wait(RestoreObstacle::OtherCluster(url)),
        (_, None) if !facts.may_bootstrap => RestoreAction::Wait(RestoreObstacle::Bootstrap),
        (_, None) => return None,
    })
}

/// `holder` is another member that waits with its data.
fn choose_beginning<'p>(
    facts: &RestoreFacts<'_, 'p>,
    clusters: &[u64],
    holder: Option<&'p str>,
) -> Result<Beginning, RestoreObstacle<'p>> {
    let request = facts.request;
    let saved = saved_number(clusters);
    let needs_no_backup = clusters.is_empty() && (request.is_empty || facts.is_clone);
    let is_meant = request
        .cluster
        .is_none_or(|named| facts.has_seen_data || clusters.contains(&named) || needs_no_backup);
    match (saved, holder) {
        _ if is_meant && request.number > saved.unwrap_or(0) => Ok(Beginning::Requested),
        _ if facts.data.is_some() => Err(RestoreObstacle::UsedRequest),
        (_, Some(name)) => Err(RestoreObstacle::WaitingData(name)),
        (None, None) if request.number == 0 => Ok(Beginning::Ordinary),
        _ => Err(RestoreObstacle::NoRequest),
    }
}
