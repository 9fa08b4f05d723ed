//! What the proxy serves over plain HTTP: the health and the metrics of itself and of the members.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use profile::http::Answer;
use serve::prometheus::Page;
use tls::Connector;
use tonic::Status;
use tonic::body::Body;
use tower::service_fn;

use crate::calls::Calls;

/// How long a read may take for the cluster to be healthy, as in etcd.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the creation of a watch may take for the proxy to be healthy, as in etcd.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member may take to send its metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers requests over plain HTTP, and passes gRPC calls on.
pub(crate) struct Http {
    pub(crate) calls: Arc<Calls>,
    /// For the metrics of members with TLS.
    pub(crate) connector: Connector,
    /// Whether members without a scheme in their address have TLS.
    pub(crate) is_secure: bool,
    /// Whether to serve CPU profiles (`--enable-pprof`).
    pub(crate) has_profiles: bool,
}

impl Http {
    pub(crate) async fn answer(self: Arc<Self>, request: Request<hyper::body::Incoming>) -> Response<Body> {
        if serve::is_grpc(&request) {
            return self.calls.clone().answer(request.map(Body::new)).await;
        }
        self.answer_plain(request.method(), request.uri()).await
    }

    /// Answers requests on the port for metrics, which serves no gRPC.
    pub(crate) async fn answer_plain(&self, method: &Method, uri: &Uri) -> Response<Body> {
        let path = uri.path();
        if let Some(name) = profile::http::name(path).filter(|_| self.has_profiles) {
            return record(name, uri.query().unwrap_or_default()).await;
        }
        if !["/health", "/proxy/health", "/metrics", "/proxy/metrics"].contains(&path) {
            return not_found();
        }
        if method != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        }
        match path {
            "/health" => health(self.read().await),
            "/proxy/health" => health(self.check().await),
            "/metrics" => match self.member_metrics().await {
                Some(metrics) => exposition(metrics),
                None => text(StatusCode::INTERNAL_SERVER_ERROR, "no member has sent its metrics\n"),
            },
            _ => exposition(self.metrics()),
        }
    }

    /// Reads from the cluster. The refusal of an unknown user shows that it works, too.
    async fn read(&self) -> Result<(), String> {
        let client = self.calls.upstream.client();
        let read = async {
            client.transport().wait_for_endpoint().await;
            client.get("a").keys_only().await
        };
        match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(Err(error)) if !refused(&error) => Err(format!("GET ERROR:{error}")),
            Ok(_) => Ok(()),
            Err(_) => Err("GET ERROR:context deadline exceeded".to_owned()),
        }
    }

    /// Reads and watches as a client of this proxy does.
    async fn check(&self) -> Result<(), String> {
        let calls = self.calls.clone();
        let proxy = service_fn(move |request: Request<Body>| {
            let calls = calls.clone();
            async move { Ok::<_, Status>(calls.answer(request).await) }
        });
        let range = RangeRequest { key: "a".into(), keys_only: true, ..RangeRequest::default() };
        let mut kv = KvClient::new(proxy.clone());
        match tokio::time::timeout(READ_TIMEOUT, kv.range(range)).await {
            Ok(Err(status)) if !refused(&status.clone().into()) => {
                return Err(format!("GET ERROR:{}", status.message()));
            }
            Ok(_) => {}
            Err(_) => return Err("GET ERROR:context deadline exceeded".to_owned()),
        }
        let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let watch = async {
            WatchClient::new(proxy).watch(tokio_stream::once(create)).await?.into_inner().message().await
        };
        match tokio::time::timeout(WATCH_TIMEOUT, watch).await {
            Ok(Ok(Some(_))) => Ok(()),
            Ok(Ok(None)) => Err("WATCH ERROR:no response".to_owned()),
            Ok(Err(status)) => Err(format!("WATCH ERROR:{}", status.message())),
            Err(_) => Err("WATCH TIMEOUT".to_owned()),
        }
    }

    /// The metrics of the first member that sends them.
    async fn member_metrics(&self) -> Option<String> {
        for endpoint in self.calls.upstream.client().endpoints() {
            match tokio::time::timeout(METRICS_TIMEOUT, self.fetch(endpoint)).await {
                Ok(Ok(metrics)) => return Some(metrics),
                Ok(Err(error)) => tracing::warn!(endpoint, %error, "cannot read the metrics of a member"),
                Err(_) => tracing::warn!(endpoint, "a member does not send its metrics"),
            }
        }
        None
    }

    async fn fetch(&self, endpoint: &str) -> std::io::Result<String> {
        let (is_secure, address) = match endpoint.split_once("://") {
            Some((scheme, address)) => (scheme == "https", address.trim_end_matches('/')),
            None => (self.is_secure, endpoint),
        };
        Box::pin(serve::http1::metrics(&client::dialed(address), is_secure.then_some(&self.connector))).await
    }

    /// The metrics of this proxy.
    fn metrics(&self) -> String {
        let calls = &self.calls;
        let count = |value: usize| u64::try_from(value).unwrap_or(u64::MAX);
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let mut page = Page::default();
        for (name, kind, help, value) in [
            ("cache_hits_total", "gauge", "Total number of cache hits", load(&calls.cache_hits)),
            ("cache_keys_total", "gauge", "Total number of keys/ranges cached", count(calls.ranges.len())),
            ("cache_misses_total", "gauge", "Total number of cache misses", load(&calls.cache_misses)),
            (
                "events_coalescing_total",
                "counter",
                "Total number of events coalescing",
                load(&calls.hub.events_shared),
            ),
            (
                "watchers_coalescing_total",
                "gauge",
                "Total number of current watchers coalescing",
                count(calls.hub.watches_shared()),
            ),
        ] {
            let name = format!("etcd_grpc_proxy_{name}");
            page.about(&name, kind, help);
            page.line(format_args!("{name} {value}"));
        }
        page.text
    }
}

/// Whether a member has refused a request because of its user.
fn refused(error: &client::Error) -> bool {
    [api::status::PERMISSION_DENIED, api::status::USER_EMPTY].iter().any(|status| error.is(*status))
}

fn health(outcome: Result<(), String>) -> Response<Body> {
    match outcome {
        Ok(()) => text(StatusCode::OK, r#"{"health":"true","reason":""}"#),
        Err(reason) => {
            tracing::warn!(reason, "/health error");
            let body = serde_json::json!({ "health": "false", "reason": reason });
            text(StatusCode::SERVICE_UNAVAILABLE, body.to_string())
        }
    }
}

/// Records a profile of this proxy. If the client leaves, the profile ends.
async fn record(name: &str, query: &str) -> Response<Body> {
    let (profile, duration) = match profile::http::answer(name, query) {
        None => return not_found(),
        Some(Answer::Text(status, body)) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            let mut response = text(status, body);
            if status != StatusCode::OK {
                response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
            }
            return response;
        }
        Some(Answer::Record(profile, duration)) => (profile, duration),
    };
    tokio::time::sleep(duration).await;
    match tokio::task::spawn_blocking(move || profile.finish()).await {
        Ok(profile) => respond(StatusCode::OK, "application/octet-stream", profile),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

fn text(status: StatusCode, body: impl Into<bytes::Bytes>) -> Response<Body> {
    respond(status, "text/plain; charset=utf-8", body)
}

/// Metrics in the text format of Prometheus.
fn exposition(metrics: String) -> Response<Body> {
    respond(StatusCode::OK, "text/plain; version=0.0.4", metrics)
}

fn respond(status: StatusCode, kind: &'static str, body: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
