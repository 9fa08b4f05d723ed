//! The errors of the v2 API, with etcd's numbers and texts.

use api::status::{self, Code};
use http::StatusCode;

/// Why a member refused a gRPC call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The gRPC code.
    pub code: Code,
    /// The message for the client.
    pub text: String,
}

impl Refusal {
    /// An error that no client can mend.
    pub(crate) fn internal(why: impl ToString) -> Self {
        Self { code: Code::Internal, text: why.to_string() }
    }

    /// Whether the client may not do this, or has not said who it is.
    pub(crate) fn is_unauthorized(&self) -> bool {
        let texts = [status::USER_EMPTY, status::AUTH_FAILED].map(status::Status::text);
        matches!(self.code, Code::PermissionDenied | Code::Unauthenticated) || texts.contains(&&*self.text)
    }

    pub(crate) fn is_compacted(&self) -> bool {
        self.text == status::COMPACTED.text()
    }

    /// The limit that the call exceeds, if that is the reason.
    pub(crate) fn limit(&self) -> Option<Number> {
        let is = |status: status::Status| self.text == status.text();
        match self.code {
            _ if is(status::REQUEST_TOO_LARGE) => Some(Number::TooLarge),
            _ if is(status::TOO_MANY_OPS) => Some(Number::TooDeep),
            _ if is(status::REQUEST_TOO_MANY_REQUESTS) => Some(Number::TooManyRequests),
            Code::ResourceExhausted if self.text.starts_with("grpc: ") => Some(Number::TooLarge),
            Code::ResourceExhausted => Some(Number::QuotaExceeded),
            _ => None,
        }
    }

    /// Whether a refused write has certainly changed nothing. After a timeout it may still be committed, and as
    /// in etcd, the write that fills the store takes effect although it is refused.
    pub(crate) fn is_definite(&self) -> bool {
        let codes = [Code::InvalidArgument, Code::NotFound, Code::FailedPrecondition];
        let is_limit = self.limit().is_some() && self.text != status::NO_SPACE.text();
        is_limit || self.is_unauthorized() || codes.contains(&self.code)
    }
}

/// The number of an error, as clients know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum Number {
    KeyNotFound = 100,
    CompareFailed = 101,
    NotAFile = 102,
    NotADirectory = 104,
    KeyExists = 105,
    RootIsReadOnly = 107,
    DirectoryNotEmpty = 108,
    Unauthorized = 110,
    PrevValueRequired = 201,
    InvalidTtl = 202,
    InvalidIndex = 203,
    InvalidField = 209,
    InvalidForm = 210,
    RefreshValue = 211,
    RefreshTtlRequired = 212,
    RaftInternal = 300,
    HistoryCleared = 401,
    // etcd has no numbers for limits.
    TooLarge = 600,
    TooDeep = 601,
    QuotaExceeded = 602,
    TooManyRequests = 603,
}

impl Number {
    fn message(self) -> &'static str {
        match self {
            Self::KeyNotFound => "Key not found",
            Self::CompareFailed => "Compare failed",
            Self::NotAFile => "Not a file",
            Self::NotADirectory => "Not a directory",
            Self::KeyExists => "Key already exists",
            Self::RootIsReadOnly => "Root is read only",
            Self::DirectoryNotEmpty => "Directory not empty",
            Self::Unauthorized => "The request requires user authentication",
            Self::PrevValueRequired => "PrevValue is Required in POST form",
            Self::InvalidTtl => "The given TTL in POST form is not a number",
            Self::InvalidIndex => "The given index in POST form is not a number",
            Self::InvalidField => "Invalid field",
            Self::InvalidForm => "Invalid POST form",
            Self::RefreshValue => "Value provided on refresh",
            Self::RefreshTtlRequired => "A TTL must be provided on refresh",
            Self::RaftInternal => "Raft Internal Error",
            Self::HistoryCleared => "The event in requested index is outdated and cleared",
            Self::TooLarge => "The request is too large",
            Self::TooDeep => "The path has too many levels",
            Self::QuotaExceeded => "A quota is exceeded",
            Self::TooManyRequests => "Too many requests",
        }
    }

    /// No limit has a status from 500 on, because Go's client would hide the cause and try the next member.
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::KeyNotFound => StatusCode::NOT_FOUND,
            Self::NotAFile | Self::DirectoryNotEmpty | Self::QuotaExceeded => StatusCode::FORBIDDEN,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::CompareFailed | Self::KeyExists => StatusCode::PRECONDITION_FAILED,
            Self::RaftInternal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// A failed request to `/v2/keys`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) number: Number,
    pub(crate) cause: String,
    /// The revision of the state in which the request failed; 0 if none was read.
    pub(crate) index: i64,
}

impl Error {
    pub(crate) fn new(number: Number, cause: impl Into<String>, index: i64) -> Self {
        Self { number, cause: cause.into(), index }
    }

    pub(crate) fn unauthorized() -> Self {
        Self::new(Number::Unauthorized, "Insufficient credentials", 0)
    }

    pub(crate) fn json(&self) -> String {
        #[derive(serde::Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Json<'a> {
            error_code: u16,
            message: &'a str,
            #[serde(skip_serializing_if = "str::is_empty")]
            cause: &'a str,
            index: i64,
        }
        let error_code = self.number as u16;
        let message = self.number.message();
        let json = Json { error_code, message, cause: &self.cause, index: self.index };
        serde_json::to_string(&json).expect("texts and numbers can be written")
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        if refusal.is_unauthorized() {
            return Self::unauthorized();
        }
        let number = refusal.limit().unwrap_or(Number::RaftInternal);
        if number == Number::TooDeep {
            let cause = "the request creates more directories than --max-txn-ops allows; create the upper \
                         directories first";
            return Self::new(number, cause, 0);
        }
        Self::new(number, refusal.text, 0)
    }
}
