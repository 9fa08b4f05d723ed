//! The two ways in which a request fails: the state refuses it, or the member must stop.

use api::status::Status;

/// Why a request has no output.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The client gets this status, and the state machine continues with the next request.
    #[error("{0}")]
    Refused(Status),
    /// The state machine cannot continue.
    #[error(transparent)]
    Fatal(Fatal),
}

/// A failure after which the state machine must not be used, because continuing could diverge.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fatal {
    /// Reading or writing a table failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// Reading or writing the keyspace failed.
    #[error(transparent)]
    Mvcc(#[from] mvcc::Error),
    /// The leases could not be loaded.
    #[error(transparent)]
    Lease(#[from] lease::Error),
    /// The users and roles could not be loaded.
    #[error(transparent)]
    Auth(#[from] auth::Error),
    /// A record or an entry is damaged, or is from a newer version. The text gives the reason.
    #[error("{0}")]
    Undecodable(String),
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Refused(status)
    }
}

impl From<Fatal> for Error {
    fn from(fatal: Fatal) -> Self {
        Self::Fatal(fatal)
    }
}

impl From<mvcc::Error> for Error {
    fn from(error: mvcc::Error) -> Self {
        Self::Fatal(error.into())
    }
}

/// An error with a status is a refusal. Any other error is fatal.
impl From<auth::Error> for Error {
    fn from(error: auth::Error) -> Self {
        match (error.status(), error) {
            (Some(status), _) => Self::Refused(status),
            (None, auth::Error::Backend(error)) => Self::Fatal(error.into()),
            (None, error) => mvcc::Error::invariant(format!("cannot change users: {error}")).into(),
        }
    }
}
