//! Entry points for the fuzz targets. Each passes bytes to a parser of requests, user input or files, and
//! panics if the result violates an invariant.

pub use crate::cluster::join_call::join_call;
pub use crate::http::fuzzing::{gateway, websocket};
pub use crate::services::fuzzing::{frame, request, timeout};
pub use crate::takeover::status::takeover_status;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("server_frame", frame);
        testing::smoke::run("server_request", request);
        testing::smoke::run("server_gateway", gateway);
        testing::smoke::run("server_websocket", websocket);
        testing::smoke::run("server_timeout", timeout);
        testing::smoke::run("server_join_call", join_call);
        testing::smoke::run("server_takeover_status", takeover_status);
    }
}
