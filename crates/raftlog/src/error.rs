//! Error types.

use std::path::PathBuf;
use std::sync::Arc;

use crate::application::LogId;

/// The result of opening or stopping a node.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a node could not open, or had to stop. It can be cloned, because all waiting callers receive it.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(String),

    /// Another process, or another node in this process, uses the directory.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },

    /// The directory was written by a newer version.
    #[error("{} has format {found}, and this version understands formats up to {supported}", path.display())]
    Format {
        /// The directory.
        path: PathBuf,
        /// The format of the directory.
        found: u64,
        /// The newest format that this version supports.
        supported: u64,
    },

    /// The directory belongs to another member or cluster.
    #[error(
        "{} belongs to member {found_id:x} of cluster {found_cluster:x}, not to member {id:x} of cluster {cluster:x}",
        path.display()
    )]
    Identity {
        /// The directory.
        path: PathBuf,
        /// The member to which the directory belongs.
        found_id: u64,
        /// The cluster to which the directory belongs.
        found_cluster: u64,
        /// The configured member.
        id: u64,
        /// The configured cluster.
        cluster: u64,
    },

    /// The application has refused the [incarnation](crate::RequestHandler::incarnation) of the log.
    #[error("the log in {} does not belong to the state: {reason}", path.display())]
    ForeignLog {
        /// The directory of the log.
        path: PathBuf,
        /// The application's reason.
        reason: String,
    },

    /// A file contains other bytes than were written.
    #[error("{} is corrupt at offset {offset}: {reason}", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Where the damage begins.
        offset: u64,
        /// Why it is corrupt.
        reason: String,
    },

    /// The log is inconsistent. The reason contains RocksDB's message, which names the file.
    #[error("the log in {} is damaged: {reason}", path.display())]
    Damaged {
        /// The directory of the log.
        path: PathBuf,
        /// What is inconsistent.
        reason: String,
    },

    /// The state is ahead of the log: durable entries are missing from the log.
    #[error("the log in {} ends at {}, but the state has applied {applied}: entries of the log are lost",
        path.display(), or_none(.last.as_ref()))]
    LogLost {
        /// The directory of the log.
        path: PathBuf,
        /// The last entry of the log.
        last: Option<LogId>,
        /// The last entry that the state has applied.
        applied: LogId,
    },

    /// The state is too old for the log: entries that it needs were purged.
    #[error("the log in {} begins after {purged}, but the state has applied only {}: the state was lost",
        path.display(), or_none(.applied.as_ref()))]
    StateLost {
        /// The directory of the log.
        path: PathBuf,
        /// The last entry that was purged.
        purged: LogId,
        /// The last entry that the state has applied.
        applied: Option<LogId>,
    },

    /// Reading or writing the log failed. After a failed write or sync the log is not written again.
    #[error("{operation} in {} failed: {message}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The directory of the log.
        path: PathBuf,
        /// The error message of the storage.
        message: String,
    },

    /// The application returned an error.
    #[error("{operation} failed: {source}")]
    Application {
        /// The operation that failed.
        operation: &'static str,
        /// The error of the application.
        source: Arc<dyn std::error::Error + Send + Sync>,
    },

    /// Another member has reported that this one was removed from the cluster.
    #[error("member {member:x} was removed from the cluster")]
    Removed {
        /// This member.
        member: u64,
    },

    /// openraft stopped. This is a bug in this crate or in openraft.
    #[error("the consensus core stopped: {0}")]
    Core(String),

    /// Another member knows this one with another log. This member has forgotten its votes and entries, so it must not
    /// vote again.
    #[error(
        "member {member:x} has run before with another log than the one in {}: start it with its directory, or remove \
         it from the cluster and add a member with a new id",
        path.display()
    )]
    LogReplaced {
        /// The directory of the new log.
        path: PathBuf,
        /// This member.
        member: u64,
    },
}

impl Error {
    /// The error for blocking work that has panicked, or whose runtime has ended.
    pub(crate) fn of_task(error: tokio::task::JoinError) -> Self {
        Self::Core(error.to_string())
    }
}

fn or_none(log_id: Option<&LogId>) -> String {
    log_id.map_or_else(|| "nothing".to_owned(), ToString::to_string)
}

/// Why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// Too many bytes of proposals are pending. Try again later.
    #[error("too many proposals are pending")]
    Overloaded,

    /// This member is not the leader, and the entry was not proposed.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, as far as this member knows.
        leader: Option<u64>,
    },

    /// The leader was replaced or lost its quorum before the entry was committed. The entry may be committed later.
    #[error("the leader changed before the entry was committed")]
    LeaderChanged,

    /// No caller waits for the entry any more. It was not proposed, or its leader has not answered; then it
    /// may or may not be committed.
    #[error("no caller waits for the entry any more")]
    Abandoned,

    /// The node stopped before the entry was applied. The entry may be committed.
    #[error("the node has stopped")]
    Stopped,
}

/// Why a call to another member failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No connection to the member could be made. It has not received the request.
    #[error("the member cannot be reached: {0}")]
    Unreachable(String),

    /// The call failed or timed out. The member may have received the request.
    #[error("the member did not answer: {0}")]
    NoAnswer(String),

    /// The application of the member returned an error.
    #[error("{0}")]
    Refused(String),
}

/// Why a read index could not be obtained.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadIndexError {
    /// There is no leader with a quorum.
    #[error("there is no leader")]
    NoLeader,

    /// The node stopped.
    #[error("the node has stopped")]
    Stopped,
}
