//! Maps the errors of all libraries to etcd's gRPC statuses.

use std::borrow::Cow;

use api::status::{self, Code, Status};
use http::{HeaderMap, HeaderValue};
use serve::grpc::FrameError;

use crate::Error;

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) text: Cow<'static, str>,
    /// Whether the cause is corrupt stored data.
    pub(crate) is_damage: bool,
}

impl Failure {
    pub(crate) fn new(code: Code, text: impl Into<Cow<'static, str>>) -> Self {
        Self { code, text: text.into(), is_damage: false }
    }

    /// The client canceled the call, or its request is incomplete.
    pub(crate) fn canceled() -> Self {
        status::CONTEXT_CANCELED.into()
    }

    pub(crate) fn internal(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::Internal, text)
    }

    pub(crate) fn unknown(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::Unknown, text)
    }

    pub(crate) fn invalid(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::InvalidArgument, text)
    }

    pub(crate) fn unimplemented(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::Unimplemented, text)
    }

    pub(crate) fn exhausted(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::ResourceExhausted, text)
    }

    pub(crate) fn precondition(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::FailedPrecondition, text)
    }

    pub(crate) fn unavailable(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::Unavailable, text)
    }

    pub(crate) fn not_found(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::NotFound, text)
    }

    /// The message exceeds the receive limit. The text is the same as in gRPC for Go.
    pub(crate) fn too_large(length: usize, limit: usize) -> Self {
        FrameError::too_large(length, limit).into()
    }

    /// The response exceeds the send limit. The text is the same as in gRPC for Go.
    pub(crate) fn too_large_to_send(length: usize, limit: usize) -> Self {
        Self::new(
            Code::ResourceExhausted,
            format!("grpc: trying to send message larger than max ({length} vs. {limit})"),
        )
    }

    /// The message is not valid protobuf.
    pub(crate) fn undecodable(error: &prost::DecodeError) -> Self {
        Self::internal(format!("grpc: error unmarshalling request: {error}"))
    }

    /// The text for a log. One that was composed for an invalid argument may quote a value or a password.
    pub(crate) fn logged_text(&self) -> &str {
        match (&self.text, self.code) {
            (Cow::Owned(_), Code::InvalidArgument) => "the request is invalid",
            (text, _) => text,
        }
    }

    /// The trailers that carry the status.
    pub(crate) fn trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::with_capacity(2);
        trailers.insert("grpc-status", HeaderValue::from(u16::from(self.code as u8)));
        if let Ok(text) = HeaderValue::from_str(&percent_encoded(&self.text)) {
            trailers.insert("grpc-message", text);
        }
        trailers
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::new(status.code(), status.text())
    }
}

impl From<FrameError> for Failure {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::ResourceExhausted(text) => Self::exhausted(text),
            FrameError::Unimplemented(text) => Self::unimplemented(text),
            other => Self::internal(other.to_string()),
        }
    }
}

impl From<mvcc::Error> for Failure {
    fn from(error: mvcc::Error) -> Self {
        match error {
            mvcc::Error::Compacted => status::COMPACTED.into(),
            mvcc::Error::FutureRevision => status::FUTURE_REV.into(),
            mvcc::Error::Backend(error) => error.into(),
            other => Self { is_damage: true, ..Self::unknown(other.to_string()) },
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Backend(error) => error.into(),
            Error::Mvcc(error) => error.into(),
            other => Self::unknown(other.to_string()),
        }
    }
}

impl From<state::Error> for Failure {
    fn from(error: state::Error) -> Self {
        match error {
            state::Error::Refused(status) => status.into(),
            state::Error::Fatal(fatal) => Error::from(fatal).into(),
        }
    }
}

/// The failure of a call to the source of a standby. A status of the source stays as it is.
impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        use Code::*;
        const CODES: [Code; 16] = [
            Canceled,
            Unknown,
            InvalidArgument,
            DeadlineExceeded,
            NotFound,
            AlreadyExists,
            PermissionDenied,
            ResourceExhausted,
            FailedPrecondition,
            Aborted,
            OutOfRange,
            Unimplemented,
            Internal,
            Unavailable,
            DataLoss,
            Unauthenticated,
        ];
        match error {
            client::Error::Rpc { code, message } => Self::new(
                CODES.into_iter().find(|known| *known as i32 == code as i32).unwrap_or(Unknown),
                message,
            ),
            other => Self::unavailable(format!("etcd-rs: a call to the source failed: {other}")),
        }
    }
}

impl From<changes::Error> for Failure {
    fn from(error: changes::Error) -> Self {
        match error {
            changes::Error::Source(error) => error.into(),
            other => Self::unavailable(format!("etcd-rs: {other}")),
        }
    }
}

impl From<backend::Error> for Failure {
    fn from(error: backend::Error) -> Self {
        let is_damage = matches!(error, backend::Error::Corrupt { .. } | backend::Error::Failed { .. });
        Self { is_damage, ..Self::unknown(error.to_string()) }
    }
}

/// Percent-encodes a status text: gRPC allows only printable ASCII without `%`.
fn percent_encoded(text: &str) -> Cow<'_, str> {
    let plain = |byte: u8| (0x20..=0x7e).contains(&byte) && byte != b'%';
    if text.bytes().all(plain) {
        return Cow::Borrowed(text);
    }
    let mut encoded = String::with_capacity(text.len() + 16);
    for byte in text.bytes() {
        if plain(byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    Cow::Owned(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_status_is_sent_with_its_code_and_text() {
        for known in status::ALL {
            let trailers = Failure::from(*known).trailers();
            assert_eq!(trailers["grpc-status"].to_str().unwrap(), (known.code() as u8).to_string());
            assert_eq!(trailers["grpc-message"].to_str().unwrap(), known.text());
        }
    }

    #[test]
    fn non_ascii_texts_are_percent_encoded() {
        assert_eq!(percent_encoded("100% ü\n"), "100%25 %C3%BC%0A");
    }
}
