//! What the members of a takeover tell each other. A request and its response are both a [`Status`] in JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The stages of an attempt, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Stage {
    /// The member has just started, and listens before it starts its child.
    #[default]
    Greeting,
    /// The child runs.
    Serving,
    /// The member has missed a decision, and stops its child to follow it.
    Following,
    /// The member has stopped its child, and waits for the calls of all others.
    Calling,
    /// The member answers a roll call while its child runs.
    Present,
    /// The member stops its child, and reads its log.
    Stopping,
    /// The member holds the lock of its old data, and has reported its log.
    Stopped,
    /// The member creates the new data from the most up-to-date log.
    Converting,
    /// The new data is durable.
    Converted,
    /// The new data has the place of the old data. This is the member's vote for the attempt.
    Swapped,
}

/// The log of a stopped member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The term and the index of the last entry.
    pub(super) log_end: (u64, u64),
    /// The newest term that the member has seen.
    pub(super) term: u64,
    /// The member needs the entries after this index.
    pub(super) base: u64,
    /// The voters according to the log.
    pub(super) members: BTreeSet<u64>,
    /// Members with different values for one key belong to different lives of the cluster.
    pub(super) life: BTreeMap<u64, u64>,
}

/// Hashes of the new data, by the names of its parts.
pub(super) type Digest = BTreeMap<String, u64>;

/// The state of one member, as it sends it to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    /// The sender's member id in the old cluster.
    pub(super) id: u64,
    /// The id of the old cluster.
    pub(super) cluster_id: u64,
    /// Whether the old data belongs to etcd-rs.
    pub(super) is_rollback: bool,
    /// The attempt that has created the old data, or 0. A member of etcd that has joined later learns it from the others.
    pub(super) finished: u64,
    /// The members that would answer a roll call, as far as this one knows. It lists itself only if it would.
    pub(super) ready: BTreeSet<u64>,
    /// The member's own delay. Members of 0.2.0 send none, and wait only for their own.
    pub(super) delay: Option<Duration>,
    /// The sender's stage. Within an attempt, the stage only advances until the member gives up.
    pub(super) stage: Stage,
    /// The current or the last attempt, or 0.
    pub(super) attempt: u64,
    /// The members of that attempt.
    pub(super) members: BTreeSet<u64>,
    /// The member whose silence has ended that attempt.
    pub(super) lost: Option<u64>,
    /// The end of the sender's log, once the sender has stopped for the attempt.
    pub(super) report: Option<Report>,
    /// The hashes of the sender's new data, once it has converted.
    pub(super) digest: Option<Digest>,
}

impl Status {
    pub(super) fn is_ready(&self) -> bool {
        self.ready.contains(&self.id)
    }

    pub(super) fn is_in(&self, attempt: u64) -> bool {
        self.attempt == attempt && self.stage >= Stage::Calling
    }
}

/// Who has responded at the peer URL of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The member itself, while it runs no child.
    Parent(Box<Status>),
    /// The program that uses the old data.
    Old,
    /// The program that uses the new data, with the attempt that has created its data; 0 if that is unknown.
    New(u64),
}

/// Decodes a status, and checks that it survives another round of encoding.
#[cfg(any(test, feature = "fuzzing"))]
pub fn takeover_status(bytes: &[u8]) {
    if let Ok(status) = serde_json::from_slice::<Status>(bytes) {
        let encoded = serde_json::to_vec(&status).expect("a status is plain data");
        assert_eq!(serde_json::from_slice::<Status>(&encoded).ok(), Some(status));
    }
}
