//! The error type of all calls.

use std::error::Error as _;
use std::fmt;

use api::LeaseId;
use api::etcdserverpb::WatchResponse;
use bytes::Bytes;
use tonic::{Code, ConnectError, Status};

use crate::channel::Refused;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed.
///
/// `Display` prints errors of etcd as etcdctl does: their text alone. Any other status is printed as `rpc
/// error: code = <Code> desc = <text>`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server returned an error, or the connection broke. With [`Code::Unavailable`] a write may still
    /// have taken effect: its response was lost, or the server timed out waiting for the cluster.
    #[error("{}", RpcText(*.code, message))]
    Rpc {
        /// The gRPC code.
        code: Code,
        /// The text as it was received.
        message: String,
    },

    /// The list of endpoints is empty.
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,

    /// An endpoint is invalid.
    #[error("bad endpoint {endpoint:?}: {reason}")]
    BadEndpoint {
        /// The endpoint as it was given.
        endpoint: String,
        /// Why it is invalid.
        reason: String,
    },

    /// The TLS options are invalid, or a file that they name is missing or invalid.
    #[error("{0}")]
    Tls(String),

    /// No endpoint accepted a connection within the timeout, or the TLS handshake was rejected at every
    /// endpoint. The request was never sent.
    #[error("no endpoint is reachable: {reason}")]
    Unreachable {
        /// The error of the last attempt.
        reason: String,
    },

    /// The request timeout expired. A write may have taken effect.
    #[error("context deadline exceeded")]
    DeadlineExceeded,

    /// The server cancelled a watch or refused to create it; the response contains the reason.
    #[error("{}", WatchText(.0))]
    WatchCanceled(Box<WatchResponse>),

    /// A lease that was kept alive was revoked, has expired, or could not be renewed in time.
    #[error("lease {id} expired or revoked")]
    LeaseExpired {
        /// The lease.
        id: LeaseId,
    },

    /// A barrier is already held, because its key exists.
    #[error("key {key:?} already exists")]
    KeyExists {
        /// The key.
        key: Bytes,
    },

    /// As many sessions as a double barrier expects have entered it, and have not left it yet.
    #[error("too many clients: the double barrier is full")]
    BarrierFull,

    /// The tokio runtime on which the client was created has shut down. Connect again on a running one.
    #[error("the client's runtime has shut down")]
    Closed,
}

impl Error {
    /// The gRPC code, if this is [`Error::Rpc`].
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rpc { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Whether this is the given error of etcd. Compares the texts, because different server versions use
    /// different codes for some errors.
    #[must_use]
    pub fn is(&self, known: api::status::Status) -> bool {
        match self {
            Self::Rpc { message, .. } => message == known.text(),
            Self::WatchCanceled(response) => bare(&WatchText(response).to_string()) == known.text(),
            _ => false,
        }
    }

    /// The compact revision, if a watch was cancelled because its events were compacted. To continue, read
    /// the keys again and watch from there.
    #[must_use]
    pub fn compact_revision(&self) -> Option<i64> {
        match self {
            Self::WatchCanceled(response) if response.compact_revision != 0 => {
                Some(response.compact_revision)
            }
            _ => None,
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        // hyper's message for a call whose connection was closed.
        let message = match status.message() {
            "operation was canceled" if status.source().is_some() => {
                "the connection was closed before the answer"
            }
            message => message,
        };
        Self::Rpc { code: effective_code(&status), message: message.to_owned() }
    }
}

/// Whether the same request may succeed later.
pub(crate) fn is_transient(error: &Error) -> bool {
    match error {
        Error::Rpc { code, .. } => is_inconclusive(*code),
        other => matches!(other, Error::Unreachable { .. } | Error::DeadlineExceeded),
    }
}

/// Whether a request that failed with this code may have been applied, or may be applied later.
pub(crate) fn is_inconclusive(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable | Code::Internal | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
    )
}

/// Whether the request was never sent, because the connection could not be opened.
pub(crate) fn never_sent(status: &Status) -> bool {
    comes_from::<ConnectError>(status)
}

/// Whether the connection could not be opened because the server or this client rejected the other in the TLS
/// handshake.
pub(crate) fn was_refused(status: &Status) -> bool {
    comes_from::<Refused>(status)
}

fn comes_from<E: std::error::Error + 'static>(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<E>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Whether a learner refused the request because it is a learner. The request had no effect, and a voter may
/// accept it.
pub(crate) fn from_learner(status: &Status) -> bool {
    status.message() == api::status::NOT_SUPPORTED_FOR_LEARNER.text()
}

/// The code of a status. A status with a source was created by this client because the connection broke. gRPC
/// uses Unavailable for this, whatever code the layer below returned.
pub(crate) fn effective_code(status: &Status) -> Code {
    if status.source().is_some() { Code::Unavailable } else { status.code() }
}

/// Removes the prefix that Go adds when it prints a status. Servers include it in the reason of a refused
/// watch.
pub(crate) fn bare(text: &str) -> &str {
    let described = text.strip_prefix("rpc error: code = ").and_then(|rest| rest.split_once(" desc = "));
    described.map_or(text, |(_, description)| description)
}

struct RpcText<'a>(Code, &'a str);

impl fmt::Display for RpcText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(code, message) = *self;
        // Go's client knows these texts. It does not know the texts that servers pass on from libraries.
        let of_etcd = ["etcdserver: ", "context "].iter().any(|start| message.starts_with(start));
        let is_known = of_etcd && api::status::ALL.iter().any(|known| known.text() == message);
        // Errors of requests that etcd does not have.
        if is_known || message.starts_with("etcd-rs: ") {
            return f.write_str(message);
        }
        write!(f, "rpc error: code = {} desc = {message}", code_name(code))
    }
}

struct WatchText<'a>(&'a WatchResponse);

impl fmt::Display for WatchText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(response) = self;
        if response.compact_revision != 0 {
            f.write_str(api::status::COMPACTED.text())
        } else if response.cancel_reason.is_empty() {
            f.write_str(api::status::FUTURE_REV.text())
        } else {
            f.write_str(&response.cancel_reason)
        }
    }
}

/// The name of the code in Go's error texts.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_etcd_are_printed_without_their_code() {
        let known = Error::from(Status::invalid_argument("etcdserver: key is not provided"));
        assert_eq!(known.to_string(), "etcdserver: key is not provided");
        assert!(known.is(api::status::EMPTY_KEY));
        assert_eq!(known.code(), Some(Code::InvalidArgument));

        let ours = Error::from(Status::not_found("etcd-rs: there is no quota"));
        assert_eq!(ours.to_string(), "etcd-rs: there is no quota");

        let other = Error::from(Status::unimplemented("unknown service x"));
        assert_eq!(other.to_string(), "rpc error: code = Unimplemented desc = unknown service x");
        let passed_on = Error::from(Status::unimplemented(api::status::RANGE_STREAM_SORT.text()));
        assert!(passed_on.to_string().starts_with("rpc error: code = Unimplemented desc = RangeStream "));
    }

    #[test]
    fn a_broken_connection_is_unavailable_and_its_request_may_have_been_sent() {
        let broken = Status::from_error(Box::new(std::io::Error::other("reset")));
        assert_eq!(effective_code(&broken), Code::Unavailable);
        assert!(!never_sent(&broken));

        let refused = Status::from_error(Box::new(ConnectError("refused".into())));
        assert!(never_sent(&refused));
    }

    #[test]
    fn the_reason_of_a_refused_watch_is_recognized() {
        let cancel_reason =
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied".to_owned();
        let response = WatchResponse { canceled: true, cancel_reason, ..Default::default() };
        let error = Error::WatchCanceled(Box::new(response));
        assert!(error.is(api::status::PERMISSION_DENIED));
        assert!(!error.is(api::status::INVALID_AUTH_TOKEN));
    }

    #[test]
    fn a_compacted_watch_returns_the_compact_revision() {
        let response = WatchResponse { canceled: true, compact_revision: 7, ..Default::default() };
        let error = Error::WatchCanceled(Box::new(response));
        assert_eq!(error.compact_revision(), Some(7));
        assert!(error.is(api::status::COMPACTED));
    }
}
