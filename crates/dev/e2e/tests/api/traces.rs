//! Traces of client calls: the spans that a member sends to an OpenTelemetry collector.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use e2e::{Member, Settings, Target, run_alone};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::Span;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

use etcd_rs_e2e as e2e;

/// The trace and the span of the client, in hexadecimal digits.
const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const SPAN: &str = "b7ad6b7169203331";

/// The attributes of a span or a member, as text.
type Attributes = BTreeMap<String, String>;

/// A collector that keeps all spans, each with the attributes of its member.
#[derive(Clone, Debug, Default)]
struct Collector {
    spans: Arc<Mutex<Vec<(Attributes, Span)>>>,
}

impl Collector {
    /// Starts a collector, and returns its address, too.
    async fn start() -> (Self, String) {
        let collector = Self::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let service = TowerToHyperService::new(TraceServiceServer::new(collector.clone()));
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let service = service.clone();
                tokio::spawn(async move {
                    let server = auto::Builder::new(TokioExecutor::new());
                    drop(server.serve_connection(TokioIo::new(socket), service).await);
                });
            }
        });
        (collector, address)
    }

    /// Returns the span with this name.
    fn span(&self, name: &str) -> Span {
        let spans = self.spans.lock().unwrap();
        let found: Vec<&Span> = spans.iter().map(|(_, span)| span).filter(|span| span.name == name).collect();
        assert_eq!(found.len(), 1, "{name}: {spans:#?}");
        found[0].clone()
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for member in request.into_inner().resource_spans {
            let of = attributes(&member.resource.unwrap_or_default().attributes);
            let spans = member.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.spans.lock().unwrap().extend(spans.map(|span| (of.clone(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn attributes(attributes: &[KeyValue]) -> Attributes {
    let text = |attribute: &KeyValue| match attribute.value.as_ref().and_then(|value| value.value.clone()) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        Some(Value::BoolValue(flag)) => flag.to_string(),
        other => format!("{other:?}"),
    };
    attributes.iter().map(|attribute| (attribute.key.clone(), text(attribute))).collect()
}

async fn traced(target: Target, address: &str, flags: &[&str]) -> Member {
    let address = format!("--distributed-tracing-address={address}");
    let flags = [&["--enable-distributed-tracing", &*address], flags].concat();
    let flags: Vec<&str> = flags.into_iter().map(|flag| &*flag.to_owned().leak()).collect();
    Member::start_with(target, Settings { flags: flags.leak(), ..Settings::default() }).await
}

/// A request in the trace of a client, which has sampled it or not.
fn within<T>(request: T, is_sampled: bool) -> Request<T> {
    let mut request = Request::new(request);
    let parent = format!("00-{TRACE}-{SPAN}-0{}", u8::from(is_sampled));
    request.metadata_mut().insert("traceparent", parent.parse().unwrap());
    request
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The client decides which calls are traced. Their spans are below its span, and the last ones are sent when
/// the member stops.
async fn calls_continue_the_clients_trace(target: Target) {
    let (collector, address) = Collector::start().await;
    let flags = ["--distributed-tracing-service-name=store", "--distributed-tracing-instance-id=one"];
    let mut member = traced(target, &address, &flags).await;
    let put = |key: &str| PutRequest { key: key.to_owned().into(), value: "1".into(), ..Default::default() };
    member.kv().put(put("untraced")).await.unwrap();
    member.kv().put(within(put("unsampled"), false)).await.unwrap();
    member.kv().put(within(put("a"), true)).await.unwrap();
    let get = RangeRequest { key: "a".into(), limit: 5, ..Default::default() };
    member.kv().range(within(get, true)).await.unwrap();
    member.stop("TERM").await;

    let call = collector.span("etcdserverpb.KV/Put");
    let operation = collector.span("put");
    assert_eq!((hex(&call.trace_id), hex(&call.parent_span_id)), (TRACE.to_owned(), SPAN.to_owned()));
    assert_eq!(call.kind, 2, "the span of a server");
    let described = attributes(&call.attributes);
    for (name, value) in [
        ("rpc.system.name", "grpc"),
        ("rpc.method", "etcdserverpb.KV/Put"),
        ("rpc.response.status_code", "OK"),
    ] {
        assert_eq!(described.get(name).map(String::as_str), Some(value), "{described:?}");
    }
    assert_eq!((&operation.trace_id, &operation.parent_span_id), (&call.trace_id, &call.span_id));
    assert_eq!(attributes(&operation.attributes), Attributes::from([("key".to_owned(), "a".to_owned())]));
    let events: Vec<&str> = operation.events.iter().map(|event| &*event.name).collect();
    assert_eq!(events, ["Send raft proposal", "Receive raft result"]);

    let range = collector.span("range");
    assert_eq!(range.parent_span_id, collector.span("etcdserverpb.KV/Range").span_id);
    let described = attributes(&range.attributes);
    let expected = [
        ("count_only", "false"),
        ("keys_only", "false"),
        ("limit", "5"),
        ("range_begin", "a"),
        ("range_end", ""),
        ("rev", "0"),
    ];
    assert_eq!(described, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    for (of, _) in &*collector.spans.lock().unwrap() {
        let names = ["service.name", "service.instance.id"].map(|name| of.get(name).map(String::as_str));
        assert_eq!(names, [Some("store"), Some("one")]);
    }

    if target != Target::Real {
        let commit = collector.span("commit");
        let apply = collector.span("apply");
        assert_eq!([&commit.parent_span_id, &apply.parent_span_id], [&operation.span_id; 2]);
        assert!(operation.start_time_unix_nano <= commit.start_time_unix_nano);
        assert!(commit.start_time_unix_nano <= commit.end_time_unix_nano);
        assert_eq!(commit.end_time_unix_nano, apply.start_time_unix_nano);
        assert!(apply.end_time_unix_nano <= operation.end_time_unix_nano);
        assert_eq!(collector.span("read_index").parent_span_id, range.span_id);
    }
}

#[test]
fn calls_continue_the_clients_trace_binary() {
    run_alone(calls_continue_the_clients_trace(Target::Binary));
}

#[test]
fn calls_continue_the_clients_trace_real_etcd() {
    if Target::Real.is_since("3.7", "traces") {
        run_alone(calls_continue_the_clients_trace(Target::Real));
    }
}

/// Sends a marker as each kind of credential, well-formed and malformed.
#[test]
fn no_response_log_line_or_span_quotes_a_password_or_a_token() {
    const MARKER: &str = "271828182";
    /// `root:` and the marker, and the marker alone.
    const BASIC: [&str; 2] = ["cm9vdDoyNzE4MjgxODI=", "MjcxODI4MTgy"];
    run_alone(async {
        let (collector, address) = Collector::start().await;
        let flags = [
            "--distributed-tracing-sampling-rate=1000000",
            "--log-level=debug",
            "--audit-log=stdout",
            "--audit-reads=*",
            "--enable-v2",
            "--console",
            "--bcrypt-cost=4",
        ];
        let mut member = traced(Target::Binary, &address, &flags).await;
        e2e::Session::anonymous(&member).enable("right").await;
        let token = member.authenticate("root", "right").await.unwrap();
        let root = format!("Authorization: {token}");
        let mut said = String::new();
        let mut send = async |method, path: &str, header: &str, body: &str| {
            let response = e2e::Http::send(
                &member,
                method,
                path,
                &[&header.replace('#', MARKER)],
                &body.replace('#', MARKER),
            )
            .await;
            said += &response.headers;
            said += &response.body().await;
        };
        let long = format!("\"{}\"", "#".repeat(9));
        for password in
            ["\"#\"", "#", "x#", "\"#", "[\"#\"]", "\"#\\ud800\"", "\"#\",\"password\":\"#\"", &long]
        {
            let body = format!(r#"{{"name":"ann","user":"ann","password":{password}}}"#);
            for body in [serde_json::to_string(&body).unwrap(), format!("[{body}]"), body] {
                for path in ["/v3/auth/user/add", "/v3/auth/user/changepw", "/v3/kv/put"] {
                    send("POST", path, &root, &body).await;
                }
                send("POST", "/v3/auth/authenticate", &root, &body.replace("ann", "root")).await;
                send("PUT", "/v2/auth/users/ann", &root, &body).await;
            }
        }
        let basic = BASIC.map(|encoded| format!("Authorization: Basic {encoded}"));
        let others = [
            "Authorization: #",
            "Authorization: Bearer #.1",
            "Authorization: #.#.#",
            "Authorization: Basic #?",
            "Grpc-Metadata-Token: #.x",
            "Origin: http://ann:#@other.example",
            "Authorization #",
        ];
        for header in others.into_iter().chain(basic.iter().map(String::as_str)) {
            for path in [
                "/v3/kv/put",
                "/v3/lock/lock",
                "/v3/election/observe",
                "/v3/maintenance/snapshot",
                "/v2/keys/a",
            ] {
                send("POST", path, header, "").await;
            }
            send("GET", "/console/members.json", header, "").await;
        }
        let stranger = e2e::Session::with_token(&member, &format!("{MARKER}.1"));
        said += &format!("{:?}", stranger.kv().put(e2e::put("a", "")).await);
        said += &format!("{:?}", e2e::Watcher::open_by(&stranger, WatchCreateRequest::default()).await.1);
        said += &format!("{:?}", member.authenticate("root", MARKER).await);
        for end in [&b"\xff"[..], b""] {
            let login = [b"\x12\x0a", MARKER.as_bytes(), end].concat();
            said += &format!(
                "{:?}",
                e2e::call_first(&member, "/etcdserverpb.Auth/Authenticate", login.into()).await
            );
        }
        member.stop("TERM").await;
        let log = std::fs::read_to_string(member.log()).unwrap();
        let spans = format!("{:?}", collector.spans.lock().unwrap());
        assert!(
            log.contains("request stats")
                && log.contains("\"refusal\"")
                && spans.contains("Auth/Authenticate")
        );
        for line in said.lines().chain(log.lines()).chain(spans.split("Span {")) {
            assert!(
                ![MARKER, BASIC[0], BASIC[1], &token].iter().any(|secret| line.contains(secret)),
                "{line}"
            );
        }
    });
}

/// Each request of a stream has a span of its own.
async fn requests_of_streams_have_spans(target: Target) {
    let (collector, address) = Collector::start().await;
    let mut member = traced(target, &address, &[]).await;
    let lease = member.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 100 }).await.unwrap();
    let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: lease.into_inner().id });
    let mut renewed = member.lease().lease_keep_alive(within(renewal, true)).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().id, 7);
    let create = WatchCreateRequest { key: "a".into(), start_revision: 5, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watch =
        member.watch().watch(within(tokio_stream::once(create), true)).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    if target != Target::Real {
        // Regression: the stream kept the span of each watch.
        let has_span = || collector.spans.lock().unwrap().iter().any(|(_, span)| span.name == "watch");
        etcd_rs_e2e::eventually("the span of the watch", async || has_span().then_some(())).await;
    }
    drop((renewed, watch));
    member.stop("TERM").await;

    let call = collector.span("etcdserverpb.Lease/LeaseKeepAlive");
    let renewal = collector.span("lease_renew");
    assert_eq!(renewal.parent_span_id, call.span_id);
    assert_eq!(attributes(&renewal.attributes)["id"], "7");
    let call = collector.span("etcdserverpb.Watch/Watch");
    let watch = collector.span("watch");
    assert_eq!(watch.parent_span_id, call.span_id);
    let expected = [
        ("fragment", "false"),
        ("key", "a"),
        ("prev_kv", "false"),
        ("progress_notify", "false"),
        ("range_end", ""),
        ("start_rev", "5"),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(attributes(&watch.attributes), expected.into());
}

#[test]
fn requests_of_streams_have_spans_binary() {
    run_alone(requests_of_streams_have_spans(Target::Binary));
}

#[test]
fn requests_of_streams_have_spans_real_etcd() {
    if Target::Real.is_since("3.7", "traces") {
        run_alone(requests_of_streams_have_spans(Target::Real));
    }
}

/// With a sampling rate, calls of clients that do not trace are sampled, too. A failed call has its status.
#[test]
fn calls_of_other_clients_are_sampled_at_the_given_rate() {
    run_alone(async {
        let (collector, address) = Collector::start().await;
        let flags = ["--distributed-tracing-sampling-rate=1000000"];
        let mut member = traced(Target::Binary, &address, &flags).await;
        member.kv().put(PutRequest::default()).await.unwrap_err();
        member.stop("TERM").await;
        let call = collector.span("etcdserverpb.KV/Put");
        assert!(call.trace_id.len() == 16 && call.parent_span_id.is_empty(), "{call:?}");
        assert_eq!(attributes(&call.attributes)["rpc.response.status_code"], "INVALID_ARGUMENT");
    });
}

/// A collector that never answers costs spans, but delays neither calls nor the stop of the member for long.
#[test]
fn a_silent_collector_stops_nothing() {
    run_alone(async {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut member =
            traced(Target::Binary, &address, &["--distributed-tracing-sampling-rate=1000000"]).await;
        // More spans than wait in the queue.
        for _ in 0..1000 {
            member.put("a", "1").await;
        }
        member.stop("TERM").await;
        let log = std::fs::read_to_string(member.log()).unwrap();
        assert!(log.contains("the last spans could not be sent"), "{log}");
    });
}
