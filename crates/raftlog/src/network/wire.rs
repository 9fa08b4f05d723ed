//! The messages between members. They are our own gRPC messages, so that the protocol does not depend on
//! openraft.

use bytes::Bytes;
use openraft::errors::NetworkError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use prost::Message;
use tonic::Status;

use crate::types::record::{self, EntryRecord, LogIdRecord, VoteRecord};
use crate::types::{self, LogEntry, RaftLogId, TypeConfig, Vote};

/// The prefix of all paths.
pub(crate) const SERVICE: &str = "/raftlog.Peer/";

pub(crate) const APPEND: &str = "/raftlog.Peer/Append";
pub(crate) const HEARTBEAT: &str = "/raftlog.Peer/Heartbeat";
pub(crate) const VOTE: &str = "/raftlog.Peer/Vote";
pub(crate) const TRANSFER: &str = "/raftlog.Peer/TransferLeader";
pub(crate) const LOST_LEADER: &str = "/raftlog.Peer/LostLeader";
pub(crate) const READ_INDEX: &str = "/raftlog.Peer/ReadIndex";
pub(crate) const PROPOSE: &str = "/raftlog.Peer/Propose";
pub(crate) const CALL: &str = "/raftlog.Peer/Call";
pub(crate) const PING: &str = "/raftlog.Peer/Ping";
pub(crate) const IDENTIFY: &str = "/raftlog.Peer/Identify";
pub(crate) const TUNNEL: &str = "/raftlog.Peer/Tunnel";
pub(crate) const SNAPSHOT_OFFER: &str = "/raftlog.Peer/SnapshotOffer";
pub(crate) const SNAPSHOT_SEND: &str = "/raftlog.Peer/SnapshotSend";

/// The maximum size of a message. The log limits batches of entries, so only a single entry can be large.
pub(crate) const MESSAGE_BYTES: usize = 256 << 20;

/// Entries that follow `previous` without gaps. Without entries this is a heartbeat.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AppendRequest {
    /// The vote by which the sender leads. A receiver with a higher vote refuses the request.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
    /// The entry before `entries`, which the receiver must have; `None` at the start of the log.
    #[prost(message, optional, tag = "2")]
    pub(crate) previous: Option<LogIdRecord>,
    /// The entries to append. Their indexes follow from `previous`.
    #[prost(message, repeated, tag = "3")]
    pub(crate) entries: Vec<EntryRecord>,
    /// The last entry that the leader knows to be committed. Its term is at most the term of `vote`.
    #[prost(message, optional, tag = "4")]
    pub(crate) committed: Option<LogIdRecord>,
    /// In a heartbeat and at the start of a stream: the [time](crate::network::leader_clock) by the leader's clock.
    #[prost(uint64, tag = "5")]
    pub(crate) time: u64,
    /// In a heartbeat: the leader has [stopped committing](crate::leader::commits).
    #[prost(bool, tag = "6")]
    pub(crate) is_stuck: bool,
}

/// The position up to which the logs of sender and receiver match, or the reason why the entries were
/// refused.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AppendResponse {
    /// The receiver's log equals the leader's log up to this entry. It counts only without `conflict` and
    /// `higher_vote`.
    #[prost(message, optional, tag = "1")]
    pub(crate) matching: Option<LogIdRecord>,
    /// The receiver has a different entry at this position, or none.
    #[prost(message, optional, tag = "2")]
    pub(crate) conflict: Option<LogIdRecord>,
    /// The receiver has voted in a later term.
    #[prost(message, optional, tag = "3")]
    pub(crate) higher_vote: Option<VoteRecord>,
    /// In a response to a heartbeat: the beacon of the receiver's application.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) beacon: Bytes,
    /// In an answer to a heartbeat: the receiver [cannot reach](crate::leader::unreachable_leader) the leader, and a majority can
    /// do without it.
    #[prost(bool, tag = "5")]
    pub(crate) cut_off: bool,
    /// In an answer to a heartbeat: how long the receiver takes for a write to its log.
    #[prost(uint64, tag = "6")]
    pub(crate) write_millis: u64,
    /// In an answer to a heartbeat: the receiver's priority for the [policy](crate::leader::policy).
    #[prost(uint32, tag = "7")]
    pub(crate) priority: u32,
    /// In an answer to a heartbeat: the receiver recently gave up leadership for a fault of its own, so the policy
    /// avoids it as a successor.
    #[prost(bool, tag = "8")]
    pub(crate) rests: bool,
    /// In an answer to a heartbeat: how many voters the receiver reaches.
    #[prost(uint32, tag = "9")]
    pub(crate) reached: u32,
}

/// A request for a vote, or the response to it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct VoteMessage {
    /// In a request: the candidate and its term. In a response: the voter's current vote.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
    /// The last entry in the sender's log. A voter refuses a candidate whose log is less up to date than its own.
    #[prost(message, optional, tag = "2")]
    pub(crate) last: Option<LogIdRecord>,
    /// In a request: whether the leader asked the candidate to campaign.
    #[prost(bool, tag = "3")]
    pub(crate) transfer: bool,
    /// In a request: whether this is a pre-vote.
    #[prost(bool, tag = "4")]
    pub(crate) pre: bool,
    /// In a response: whether the vote is granted.
    #[prost(bool, tag = "5")]
    pub(crate) granted: bool,
}

/// Asks a voter to start an election at once, as the sender's successor.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TransferRequest {
    /// The vote by which the sender leads.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
    /// The id of the successor.
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
    /// The last entry in the leader's log. The successor refuses if it lacks this entry.
    #[prost(message, optional, tag = "3")]
    pub(crate) last: Option<LogIdRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TransferResponse {
    /// Why the receiver refused to start an election; empty if it starts one.
    #[prost(string, tag = "1")]
    pub(crate) refused: String,
}

/// Asks whether the receiver has [lost the leader](crate::leader::failover), too.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LostLeaderRequest {
    /// The vote by which the leader was elected.
    #[prost(message, optional, tag = "1")]
    pub(crate) leader: Option<VoteRecord>,
    /// The last entry in the log of the sender.
    #[prost(message, optional, tag = "2")]
    pub(crate) last: Option<LogIdRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LostLeaderResponse {
    /// The receiver followed the same leader, which refuses its connections.
    #[prost(bool, tag = "1")]
    pub(crate) lost: bool,
    /// The receiver requests votes itself, so the sender should not.
    #[prost(bool, tag = "2")]
    pub(crate) stands: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadIndexRequest {
    /// The vote of the sender, if it has one.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadIndexResponse {
    /// The sender of the request may read once it has applied the entry at this index.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
}

/// Entries that a follower forwards to the leader.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProposeRequest {
    /// The application data of the first entry.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    /// When no caller waits for the entry any more, by the [receiver's clock](crate::network::leader_clock); 0 if the
    /// sender does not say.
    #[prost(uint64, tag = "2")]
    pub(crate) until: u64,
    /// Entries to propose after `data`, in this order.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) more: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProposeResponse {
    /// The position of the entry, once the leader has applied it.
    #[prost(message, optional, tag = "1")]
    pub(crate) log_id: Option<LogIdRecord>,
    /// The entry was not proposed because the receiver does not lead, or got it too late.
    #[prost(bool, tag = "2")]
    pub(crate) not_leader: bool,
    /// The entry was not proposed because too many proposals are pending.
    #[prost(bool, tag = "3")]
    pub(crate) overloaded: bool,
    /// The entry was proposed, but another leader took over.
    #[prost(bool, tag = "4")]
    pub(crate) leader_changed: bool,
    /// The responses for the further entries of the request. An entry without one was not proposed.
    #[prost(message, repeated, tag = "5")]
    pub(crate) more: Vec<Self>,
}

/// A request from the application of one member to the application of another, or the response to it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CallMessage {
    /// The application's bytes, which the log does not interpret.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) body: Bytes,
    /// In a response: the error of the application.
    #[prost(string, optional, tag = "2")]
    pub(crate) error: Option<String>,
}

/// A ping, and the response to it for a caller that needs no [`PingResponse`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PingMessage {}

/// A large [`PingMessage`]. The member that gets it skips the unknown field.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PaddedPing {
    /// Only the length matters.
    #[prost(bytes = "bytes", tag = "1000")]
    pub(crate) padding: Bytes,
}

/// The response to a ping.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PingResponse {
    /// The stored vote of the member. A stopped member sends none.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
    /// The called member cannot call the caller, and has no spare [tunnel](super::tunnels).
    #[prost(bool, tag = "2")]
    pub(crate) wants_tunnel: bool,
}

/// Says [which process](super::callers) runs a member. The request is a [`PingMessage`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IdentifyResponse {
    /// The random number of the responding process.
    #[prost(fixed64, tag = "1")]
    pub(crate) process: u64,
}

/// The next bytes of a [tunnel](super::tunnels), in either direction.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TunnelBytes {
    /// A piece of the tunnelled connection, with arbitrary boundaries.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) bytes: Bytes,
}

/// A file in a snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct FileRecord {
    /// The name within the snapshot's directory.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The size of the whole file in bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) size: u64,
}

/// The position and the files of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotOffer {
    /// The vote by which the sender leads.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
    /// The last entry that the snapshot contains.
    #[prost(message, optional, tag = "2")]
    pub(crate) last: Option<LogIdRecord>,
    /// The encoded membership, as applications store it.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) membership: Bytes,
    /// All files of the snapshot. Later messages refer to a file by its position in this list.
    #[prost(message, repeated, tag = "4")]
    pub(crate) files: Vec<FileRecord>,
    /// The offer of the sender's application.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) application: Bytes,
    /// Whether the sender has offered these files before, and reads [`SnapshotHave::done`].
    #[prost(bool, tag = "6")]
    pub(crate) is_repeated: bool,
}

/// The response to a [`SnapshotOffer`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotHave {
    /// How many bytes of each file the receiver has from an earlier attempt, in the order of the offer.
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) bytes: Vec<u64>,
    /// The response to an earlier attempt, if that attempt has installed the snapshot.
    #[prost(message, optional, tag = "2")]
    pub(crate) done: Option<SnapshotDone>,
}

/// A chunk of a file. Files are sent in the order of the offer, and the chunks of each file in order.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotPiece {
    /// The position of the file in [`SnapshotOffer::files`].
    #[prost(uint32, tag = "1")]
    pub(crate) file: u32,
    /// The bytes that follow what the receiver has of this file.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) data: Bytes,
    /// In the last chunk of a file: the CRC-32C of the whole file.
    #[prost(fixed32, optional, tag = "3")]
    pub(crate) checksum: Option<u32>,
}

/// The response to the last [`SnapshotPiece`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotDone {
    /// The receiver's current vote. If it is higher than the offer's vote, the sender no longer leads.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<VoteRecord>,
}

/// The error for a message with a missing or invalid field.
pub(crate) fn malformed(what: &str) -> Status {
    Status::invalid_argument(format!("missing or invalid {what} in the message of a peer"))
}

/// Drops a commit position whose term is later than the leader's term. The receiver would otherwise commit entries
/// that the later term has overwritten.
fn known_to(leader: &Vote, committed: Option<RaftLogId>) -> Option<RaftLogId> {
    committed.filter(|committed| committed.leader_id.term <= leader.leader_id.term)
}

impl AppendRequest {
    pub(crate) fn new(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: Some(VoteRecord::new(&request.vote)),
            previous: request.prev_log_id.as_ref().map(LogIdRecord::of_raft),
            entries: request.entries.iter().map(EntryRecord::new).collect(),
            committed: request.leader_commit.as_ref().map(LogIdRecord::of_raft),
            ..Self::default()
        }
    }

    pub(crate) fn into_raft(self) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        // There must be an index left after the last entry.
        let first = self.previous.as_ref().map_or(Some(0), |previous| previous.index.checked_add(1));
        let first = first.filter(|first| first.checked_add(self.entries.len() as u64).is_some());
        let first = first.ok_or_else(|| malformed("position"))?;
        let entries: Result<Vec<LogEntry>, _> =
            self.entries.into_iter().zip(first..).map(|(record, index)| record.into_entry(index)).collect();
        let vote = self.vote.ok_or_else(|| malformed("vote"))?.into_vote();
        Ok(AppendEntriesRequest {
            vote,
            prev_log_id: self.previous.map(LogIdRecord::into_raft),
            entries: entries.map_err(|error| Status::invalid_argument(error.to_string()))?,
            leader_commit: known_to(&vote, self.committed.map(LogIdRecord::into_raft)),
        })
    }
}

/// The result of appending entries.
pub(crate) type Appended = AppendResult<TypeConfig>;

impl AppendResponse {
    pub(crate) fn new(appended: &Appended) -> Self {
        match appended {
            Ok(matching) => Self { matching: matching.as_ref().map(LogIdRecord::of_raft), ..Self::default() },
            Err(AppendError::Conflict { log_id, hint: _ }) => {
                Self { conflict: Some(LogIdRecord::of_raft(log_id)), ..Self::default() }
            }
            Err(AppendError::HigherVote(vote)) => {
                Self { higher_vote: Some(VoteRecord::new(vote)), ..Self::default() }
            }
        }
    }

    pub(crate) fn into_raft(self) -> Appended {
        match (self.conflict, self.higher_vote) {
            // The message has no hint. An empty one would mean an empty log, and cause a snapshot.
            (Some(conflict), _) => Err(AppendError::Conflict { log_id: conflict.into_raft(), hint: None }),
            (None, Some(vote)) => Err(AppendError::HigherVote(vote.into_vote())),
            (None, None) => Ok(self.matching.map(LogIdRecord::into_raft)),
        }
    }
}

impl VoteMessage {
    pub(crate) fn request(request: &VoteRequest<TypeConfig>, pre: bool) -> Self {
        Self {
            vote: Some(VoteRecord::new(&request.vote)),
            last: request.last_log_id.as_ref().map(LogIdRecord::of_raft),
            transfer: request.leadership_transfer_from.is_some(),
            pre,
            granted: false,
        }
    }

    /// The request without its [`transfer`](Self::transfer).
    pub(crate) fn into_request(self) -> Result<VoteRequest<TypeConfig>, Status> {
        let vote = self.vote.ok_or_else(|| malformed("vote"))?.into_vote();
        Ok(VoteRequest::new(vote, self.last.map(LogIdRecord::into_raft)))
    }

    pub(crate) fn response(response: &VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: Some(VoteRecord::new(&response.vote)),
            last: response.last_log_id.as_ref().map(LogIdRecord::of_raft),
            granted: response.vote_granted,
            ..Self::default()
        }
    }

    pub(crate) fn into_response(self) -> Result<VoteResponse<TypeConfig>, NetworkError<TypeConfig>> {
        let vote = self.vote.ok_or_else(|| NetworkError::from_string("a response without a vote"))?;
        Ok(VoteResponse::new(vote.into_vote(), self.last.map(LogIdRecord::into_raft), self.granted))
    }
}

impl SnapshotOffer {
    /// The term of the sender.
    pub(crate) fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.into_vote().leader_id.term)
    }

    /// The position and membership of the snapshot, as openraft needs them.
    pub(crate) fn meta(&self) -> Result<types::SnapshotMeta, Status> {
        let membership = record::decode_stored_membership(&self.membership)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(types::SnapshotMeta {
            last_log_id: self.last.map(LogIdRecord::into_raft),
            last_membership: membership,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_position_of_a_later_term_is_not_accepted() {
        for (term, is_kept) in [(2, true), (3, true), (4, false)] {
            let vote = Vote::new_committed(3, 1);
            let committed = LogIdRecord { term, index: 9 };
            let leader_commit = Some(committed.into_raft());
            let sent = AppendRequest::new(&AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit,
            });
            let received = sent.into_raft().unwrap();
            assert_eq!(received.leader_commit.is_some(), is_kept);
        }
    }
}
