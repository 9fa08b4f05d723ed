//! Finds out whether an endpoint responds, without risking a call of the user.
//!
//! A probe is gRPC's health check. Any response counts, so the server need not have that service.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tower::ServiceExt as _;

use super::{Connection, Down, Pool, SKIP_TIME_MIN};

/// The shortest pause between two probes of an endpoint. Only calls start probes, so an idle client sends none.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

impl Down {
    /// The state while a probe is in flight.
    pub(super) fn probing(self) -> Self {
        Self { probe_at: Some(Instant::now() + TIMEOUT + INTERVAL), ..self }
    }
}

impl Pool {
    /// Probes all endpoints once, and waits until one has responded or all have failed.
    pub(crate) async fn wait_for_endpoint(&self) {
        let probe_all = || async {
            let mut probes = JoinSet::new();
            for connection in &self.connections {
                connection
                    .down()
                    .get_or_insert(Down { until: Instant::now(), ..Down::lasting(SKIP_TIME_MIN).probing() });
                // The probe goes on when the set is dropped.
                probes.spawn(tokio::spawn(connection.probe()));
            }
            while probes.join_next().await.is_some() && !self.connections.iter().any(|one| one.responds()) {}
        };
        if self.has_others() && !self.probed.initialized() {
            Box::pin(self.probed.get_or_init(probe_all)).await;
        }
    }
}

impl Connection {
    pub(super) fn responds(&self) -> bool {
        self.down().is_none_or(|down| down.probe_at.is_none())
    }

    /// Sends a probe, and records the result.
    pub(super) fn probe(&self) -> impl Future<Output = ()> + use<> {
        let (channel, down) = (self.channel(), Arc::clone(&self.down));
        let empty_message = Body::new(Full::new(Bytes::from_static(&[0; 5])));
        let request = Request::post("/grpc.health.v1.Health/Check")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(empty_message)
            .expect("the request is valid");
        async move {
            let responds = matches!(tokio::time::timeout(TIMEOUT, channel.oneshot(request)).await, Ok(Ok(_)));
            if let Some(down) = &mut *down.lock().unwrap_or_else(PoisonError::into_inner) {
                down.probe_at = (!responds).then(|| Instant::now() + INTERVAL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicBool, Ordering};

    use hyper::server::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tonic::Status;

    use super::*;
    use crate::ConnectOptions;

    /// Regression: a dead endpoint got the first call, and another one every 30 seconds.
    #[tokio::test(start_paused = true)]
    async fn a_dead_endpoint_gets_no_call_until_it_responds() {
        static IS_BACK: AtomicBool = AtomicBool::new(false);
        let options = ConnectOptions::new(["dropping:1", "refusing:1", "alive:1"]).open_with(
            |endpoint: String| async move {
                match (endpoint.as_str(), IS_BACK.load(Ordering::Relaxed)) {
                    ("dropping:1", false) => std::future::pending().await,
                    ("refusing:1", false) => return Err(std::io::ErrorKind::ConnectionRefused.into()),
                    _ => {}
                }
                let (ours, theirs) = tokio::io::duplex(4096);
                let service = hyper::service::service_fn(|_| async {
                    Ok::<_, Infallible>(Status::unimplemented("").into_http::<Body>())
                });
                tokio::spawn(
                    http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(theirs), service),
                );
                Ok(ours)
            },
        );
        let pool = Pool::new(&options).unwrap();
        pool.wait_for_endpoint().await;
        for _ in 0..100 {
            let picked = pool.pick();
            assert_eq!(picked.endpoint, "alive:1");
            picked.failed(Status::unavailable("etcdserver: no leader"));
            tokio::time::sleep(INTERVAL).await;
        }
        IS_BACK.store(true, Ordering::Relaxed);
        for _ in 0..100 {
            pool.pick().mark_up();
            tokio::time::sleep(INTERVAL).await;
        }
        assert!(pool.connections.iter().all(|connection| connection.down().is_none()));
    }
}
