//! The header fields that the server looks for in each call. A search by text would parse the text each time.

use http::HeaderName;

pub(crate) static CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
pub(crate) static GATEWAY: HeaderName = HeaderName::from_static("grpcgateway-accept");
pub(crate) static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
pub(crate) static STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(crate) static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
pub(crate) static TOKEN: HeaderName = HeaderName::from_static("token");
