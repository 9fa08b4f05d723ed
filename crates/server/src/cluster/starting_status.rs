//! The gRPC status with which the peer port tells other members what a starting member waits for.
//!
//! The code is Unavailable, so raft treats that member like one that is down.

use http::HeaderMap;

use crate::grpc::Failure;

const PREFIX: &str = "the member is starting: ";
const UNKNOWN_OBSTACLE: &str = "it is opening its files, or waiting for other members";
/// An obstacle may quote the error of an object store, and headers have a limited size.
const OBSTACLE_CHARS_MAX: usize = 1000;

pub(crate) fn headers(obstacle: Option<String>) -> HeaderMap {
    let obstacle = obstacle.unwrap_or_else(|| UNKNOWN_OBSTACLE.to_owned());
    Failure::unavailable(String::from_iter(PREFIX.chars().chain(obstacle.chars().take(OBSTACLE_CHARS_MAX))))
        .trailers()
}

/// What the member waits for, if this is the error of a call to a starting member.
pub(crate) fn obstacle(error: &str) -> Option<&str> {
    // The parent of a takeover and members of 0.2.0 send only text, which tonic fails to decode.
    let is_plain_http = error.ends_with("with status: 503 Service Unavailable");
    error.strip_prefix(PREFIX).or(is_plain_http.then_some(UNKNOWN_OBSTACLE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_503_is_a_starting_member_but_other_errors_are_not() {
        let garbled = "protocol error: received message with invalid compression flag: 116 (valid flags are 0 and 1) \
                       while receiving response with status: 503 Service Unavailable";
        assert_eq!(obstacle(garbled), Some(UNKNOWN_OBSTACLE));
        assert_eq!(obstacle("no response within 2s"), None);
    }
}
