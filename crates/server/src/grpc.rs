//! The gRPC protocol below the services: message framing, response bodies, statuses, deadlines and metrics.

pub(crate) mod body;
mod client_versions;
pub(crate) mod deadline;
pub(crate) mod frame;
pub(crate) mod header;
mod known_leader;
pub(crate) mod metrics;
pub(crate) mod pairs;
pub(crate) mod pieces;
pub(crate) mod status;

use api::status as texts;
use bytes::Bytes;
use host::Host;

pub(crate) use body::{Body, Frames};
pub(crate) use frame::{Messages, PREFIX_BYTES, push as push_frame};
pub(crate) use known_leader::KnownLeader;
pub(crate) use metrics::GrpcMetrics;
pub(crate) use serve::is_grpc;
pub(crate) use status::Failure;

/// The largest response, as in etcd. The length field of a frame allows twice that.
pub(crate) const SEND_BYTES: usize = state::RESPONSE_BYTES_MAX;

/// A framed response, or the reason for its failure.
pub(crate) type Framed = Result<Bytes, Failure>;

/// Runs work that may read from disk for long on a thread for blocking work.
pub(crate) async fn blocking<T: Send + 'static>(
    host: Host,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    host.blocking(work).await.map_err(|_| texts::STOPPED.into())
}
