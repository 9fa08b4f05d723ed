//! What a client has found at a URL.

#![allow(
    missing_docs,
    reason = "the types are hidden, and a field has a comment where its name does not suffice"
)]

use api::etcdserverpb::{AlarmMember, Member};

use crate::facts::Certificate;

/// A client's attempt to use one URL. All URLs have a scheme.
#[derive(Clone, Debug)]
pub struct Visit {
    pub url: String,
    /// Whether it is one of `--endpoints`.
    pub is_given: bool,
    pub result: Result<Responder, Obstacle>,
    /// The chain that the server has presented.
    pub certificates: Vec<Certificate>,
}

/// Why a URL is unusable, with the last error.
#[derive(Clone, Debug)]
pub enum Obstacle {
    /// One side has rejected the other's certificate.
    Handshake(String),
    /// A learner has refused the request.
    Learner,
    Other(String),
}

/// The member that has responded at a URL.
#[derive(Clone, Debug, Default)]
pub struct Responder {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The endpoint's member list; empty from a proxy.
    pub members: Vec<Member>,
    /// The start of its process, in seconds since 1970.
    pub started: Option<f64>,
    /// Why a linearizable read has failed.
    pub read_error: Option<String>,
    /// Whether it rejects a token that another member has issued.
    pub rejects_token: bool,
    /// Whether its metrics, which take many packets, have timed out.
    pub is_stalling: bool,
    pub alarms: Vec<AlarmMember>,
    /// The URLs of the cluster that it follows as a standby.
    pub source: Vec<String>,
}

impl Responder {
    /// Equal cluster IDs do not suffice. A member keeps its ID after `--force-new-cluster`, and restores without
    /// the cluster flags give all hosts the same IDs.
    pub(crate) fn shares_cluster(&self, other: &Self) -> bool {
        let knows = |a: &Self, b: &Self| a.members.is_empty() || a.entry(b.member_id).is_some();
        self.cluster_id == other.cluster_id
            && knows(self, other)
            && knows(other, self)
            && !self.is_twin(other)
    }

    /// Whether two processes claim to be one member.
    fn is_twin(&self, other: &Self) -> bool {
        let entries = self.entry(self.member_id).zip(other.entry(other.member_id));
        // The kernel's boot time, and so the start of a process, may move by a whole second between two readings.
        let is_other_time = |apart: f64| apart > 0.005 && (apart - 1.0).abs() > 0.005;
        self.member_id == other.member_id
            && (entries.is_some_and(|(own, theirs)| own != theirs)
                || self
                    .started
                    .zip(other.started)
                    .is_some_and(|(own, theirs)| is_other_time((own - theirs).abs())))
    }

    pub(crate) fn entry(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.alarms.iter().any(|alarm| state::standby::Fence::of(alarm).is_some())
    }
}
