//! Recognises calls that an HTTP/2 connection has refused before sending them. Go repeats those on a new connection.

use std::error::Error;
use std::iter::successors;

/// Whether HTTP/2 failed a call before it sent any of its messages, so that repeating the call is safe.
///
/// A connection has 2^30 stream ids. The call that takes the last one fails before its body is read. The connection
/// then ends, and fails the calls that wait for it. Neither h2 nor hyper has a type for these causes.
#[must_use]
pub fn is_unsent(error: &(dyn Error + 'static)) -> bool {
    // The error itself may have a text from the server.
    let causes = Vec::from_iter(successors(error.source(), |&cause| cause.source()).map(ToString::to_string));
    matches!(
        Vec::from_iter(causes.iter().map(String::as_str))[..],
        [.., "user error: stream ID overflowed"]
            | [.., "operation was canceled", "connection closed" | "connection was not ready"]
    )
}
