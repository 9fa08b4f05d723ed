//! Finds out whether an endpoint responds, without risking a call of the user.
//!
//! A probe is gRPC's health check. Any response counts, so the server need not have that service.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tower::ServiceExt as _;

use super::{Connection, Down, Pool, SKIP_TIME_MIN};

/// The shortest pause between two probes of an endpoint. Only calls start probes, so an idle client sends none.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_CALL_DELAY_MAX: Duration = Duration::from_secs(1);

impl Down {
    /// The state while a probe is in flight.
    pub(super) fn probing(self) -> Self {
        Self { probe_at: Some(Instant::now() + TIMEOUT + INTERVAL), ..self }
    }
}

impl Pool {
    /// Probes all endpoints once, and waits until one has responded or all have failed.
    pub(crate) async fn wait_for_endpoint(&self) {
        let probe_all = || {
            let (responded, probed) = watch::channel(());
            for connection in &self.connections {
                connection
                    .down()
                    .get_or_insert(Down { until: Instant::now(), ..Down::lasting(SKIP_TIME_MIN).probing() });
                let connection = Arc::clone(connection);
                let responded = responded.clone();
                tokio::spawn(async move {
                    connection.probe().await;
                    responded.send_if_modified(|()| connection.responds());
                });
            }
            probed
        };
        if self.has_others() {
            self.probed.get_or_init(probe_all).clone().changed().await.ok();
        }
    }

    /// Like [`wait_for_endpoint`](Self::wait_for_endpoint), but the first endpoint keeps its turn unless it is silent.
    pub(crate) async fn skip_silent_endpoints(&self) {
        let wait = async {
            self.wait_for_endpoint().await;
            if self.has_others() && !self.connections[0].responds() {
                self.connections[0].probe().await;
            }
        };
        _ = tokio::time::timeout(FIRST_CALL_DELAY_MAX, wait).await;
    }
}

impl Connection {
    pub(super) fn responds(&self) -> bool {
        self.down().is_none_or(|down| down.probe_at.is_none())
    }

    /// Sends a probe, and records the result.
    pub(super) fn probe(&self) -> impl Future<Output = ()> + use<> {
        let channel = self.channel();
        let down = Arc::clone(&self.down);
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
    use std::task::{Context, Waker};

    use hyper::server::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tonic::Status;

    use super::*;
    use crate::ConnectOptions;

    fn connection_to_server() -> tokio::io::DuplexStream {
        let (ours, theirs) = tokio::io::duplex(4096);
        let service = hyper::service::service_fn(|_| async {
            Ok::<_, Infallible>(Status::unimplemented("").into_http::<Body>())
        });
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(theirs), service),
        );
        ours
    }

    /// Regression: each command of the tools timed out while its first member waited for a restore.
    #[tokio::test(start_paused = true)]
    async fn the_first_call_skips_a_silent_endpoint_but_not_a_slow_one() {
        for (millis, expected) in [(500, "first:1"), (60_000, "second:1")] {
            let options =
                ConnectOptions::new(["first:1", "second:1"]).open_with(move |endpoint: String| async move {
                    if endpoint == "first:1" {
                        tokio::time::sleep(Duration::from_millis(millis)).await;
                    }
                    Ok(connection_to_server())
                });
            let pool = Pool::new(&options).unwrap();
            pool.skip_silent_endpoints().await;
            assert_eq!(pool.pick().endpoint, expected);
        }
    }

    /// Regression: the calls beyond the size of tonic's buffer got its places, and kept them until their next poll.
    #[tokio::test(start_paused = true)]
    async fn thousands_of_parked_calls_block_no_other_call() {
        let options =
            ConnectOptions::new(["a:1"]).open_with(|_: String| async { Ok(connection_to_server()) });
        let pool = Pool::new(&options).unwrap();
        let call = || Box::pin(tokio::task::coop::unconstrained(pool.pick().probe()));
        let mut parked: Vec<_> = (0..2100).map(|_| call()).collect();
        for call in &mut parked {
            assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        pool.pick().mark_down();
        call().await;
        assert!(pool.pick().responds());
    }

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
                Ok(connection_to_server())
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
