//! Health, version and metrics over plain HTTP on the client port.

use api::etcdserverpb::{AlarmRequest, AlarmType, LeaseGrantRequest, alarm_request::AlarmAction};
use e2e::{Http, Member, Settings, Target, each_target, run_alone};

use etcd_rs_e2e as e2e;

/// A response: status, headers in lower case, body.
struct Answer {
    status: u16,
    headers: String,
    body: String,
}

/// Sends a request on a new connection.
async fn ask(member: &Member, method: &str, path: &str) -> Answer {
    let mut answer = Http::send(member, method, path, &[], "").await;
    Answer { status: answer.status, headers: std::mem::take(&mut answer.headers), body: answer.body().await }
}

/// The value of a metric without labels.
fn metric(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no metric {name}")).parse().unwrap()
}

/// Waits until the member is healthy. A real etcd is unhealthy while a disk write takes longer than a second.
async fn is_healthy(member: &Member) {
    let healthy = e2e::eventually("a healthy member", async || {
        let answer = ask(member, "GET", "/health").await;
        (answer.status == 200).then_some(answer.body)
    });
    let body = healthy.await;
    assert!(body.starts_with("{\"health\":\"true\""), "{body}");
}

async fn alarm(member: &Member, action: AlarmAction, alarm: AlarmType) {
    let request = AlarmRequest { action: action.into(), member_id: 1, alarm: alarm.into() };
    member.maintenance().alarm(request).await.unwrap();
}

each_target! {
    everywhere;

    /// A running member is healthy, with the JSON that scripts expect.
    async fn a_running_member_is_healthy(member) {
        is_healthy(&member).await;
    }

    /// A member is unhealthy while there is an alarm.
    async fn a_member_with_an_alarm_is_unhealthy(member) {
        for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
            alarm(&member, AlarmAction::Activate, kind).await;
            let answer = ask(&member, "GET", "/health").await;
            assert_eq!(answer.status, 503, "{kind:?}");
            assert!(answer.body.starts_with("{\"health\":\"false\""), "{}", answer.body);
            alarm(&member, AlarmAction::Deactivate, kind).await;
            is_healthy(&member).await;
        }
    }

    /// The versions of the member and of the cluster.
    async fn the_versions_are_served(member) {
        let answer = e2e::eventually("a decided version", async || {
            let answer = ask(&member, "GET", "/version").await;
            (!answer.body.contains("not_decided")).then_some(answer)
        });
        let answer = answer.await;
        assert_eq!(answer.status, 200);
        assert!(answer.headers.contains("content-type: application/json"), "{}", answer.headers);
        assert!(answer.body.starts_with("{\"etcdserver\":\"3."), "{}", answer.body);
        assert!(answer.body.contains("\",\"etcdcluster\":\"3."), "{}", answer.body);
    }

    /// Go clients send their version with each request.
    async fn requests_are_counted_by_the_version_of_the_client(member) {
        fn versioned<T>(message: T) -> tonic::Request<T> {
            let mut request = tonic::Request::new(message);
            request.metadata_mut().insert("client-api-version", "3.2".parse().unwrap());
            request
        }
        member.put("key", "value").await;
        for _ in 0..2 {
            member.kv().range(versioned(e2e::get("key"))).await.unwrap();
        }
        member.maintenance().snapshot(versioned(api::etcdserverpb::SnapshotRequest {})).await.unwrap();
        let page = ask(&member, "GET", "/metrics").await.body;
        let count = |version, kind| {
            metric(&page, &format!(r#"etcd_server_client_requests_total{{client_api_version="{version}",type="{kind}"}}"#))
        };
        assert_eq!([count("3.2", "unary"), count("3.2", "stream")], [2.0, 1.0]);
        assert!(count("unknown", "unary") >= 1.0);
    }

    /// Metrics have etcd's names and change with the operations.
    async fn metrics_change_with_the_operations(member) {
        let read = async || ask(&member, "GET", "/metrics").await;
        let before = read().await;
        assert_eq!(before.status, 200);
        assert!(before.headers.contains("content-type: text/plain; version=0.0.4"), "{}", before.headers);
        assert_eq!(metric(&before.body, "etcd_server_has_leader").to_string(), "1");
        for _ in 0..10 {
            member.put("a", "1").await;
        }
        let after = read().await.body;
        let grown = |name| metric(&after, name) - metric(&before.body, name);
        assert!(grown("etcd_server_proposals_committed_total") >= 10.0);
        assert!(grown("etcd_server_proposals_applied_total") >= 10.0);
        assert!(grown("etcd_mvcc_put_total") >= 10.0 || grown("etcd_debugging_mvcc_put_total") >= 10.0);
        assert!(grown("etcd_disk_wal_fsync_duration_seconds_count") >= 1.0);
        assert!(metric(&after, "process_resident_memory_bytes") > 1e6);
    }

    /// Puts, lease grants and compactions are counted exactly.
    async fn keys_leases_and_compactions_are_counted(member) {
        let read = async || ask(&member, "GET", "/metrics").await.body;
        let before = read().await;
        member.grant(7, 600).await;
        member.grant(8, 100).await;
        for value in ["1", "22", "333"] {
            member.put("key", value).await;
        }
        member.compact(member.revision().await).await;
        let after = read().await;
        for (name, grown) in [
            ("etcd_debugging_lease_ttl_total_count", "2"),
            ("etcd_debugging_lease_ttl_total_sum", "700"),
            ("etcd_debugging_lease_ttl_total_bucket{le=\"128\"}", "1"),
            ("etcd_debugging_lease_ttl_total_bucket{le=\"1.048576e+06\"}", "2"),
            ("etcd_debugging_mvcc_total_put_size_in_bytes", "15"),
            ("etcd_debugging_mvcc_db_compaction_keys_total", "2"),
        ] {
            assert_eq!((metric(&after, name) - metric(&before, name)).to_string(), grown, "{name}");
        }
    }

    /// Prometheus asks for gzip.
    async fn metrics_are_compressed_only_on_request(member) {
        for (accepted, is_packed) in [("br, gzip;q=0.5", true), ("gzip;q=0", false), ("identity", false)] {
            let answer = Http::send(&member, "GET", "/metrics", &[&format!("Accept-Encoding: {accepted}")], "").await;
            assert_eq!(answer.headers.contains("content-encoding: gzip"), is_packed, "{accepted}");
            let bytes = answer.bytes().await;
            let page = match is_packed {
                true => std::io::read_to_string(flate2::read::GzDecoder::new(&bytes[..])).unwrap(),
                false => String::from_utf8(bytes).unwrap(),
            };
            assert!(page.contains("\netcd_server_has_leader 1\n"), "{accepted}");
        }
    }

    /// Unknown paths return 404, and read-only ones reject other methods.
    async fn other_paths_and_methods_are_rejected(member) {
        let answer = ask(&member, "GET", "/nothing").await;
        assert_eq!((answer.status, &*answer.body), (404, "404 page not found\n"));
        assert_eq!(ask(&member, "POST", "/health").await.status, 405);
        assert_eq!(ask(&member, "HEAD", "/metrics").await.status, 200, "probes ask for the head alone");
    }
}

each_target! {
    ours;

    /// A URL that ends with a slash results in double slashes in the path. Older versions redirect, which
    /// turns a POST into a GET.
    async fn double_slashes_in_the_path_are_ignored(member) {
        let answer = ask(&member, "POST", "//v3//kv/range?a=//").await;
        assert!(answer.status == 307 && answer.headers.contains("location: /v3/kv/range?a=//\r\n"), "{}", answer.headers);
    }

    /// The metrics of a new member trigger no alerts: it reports its own ID, and a check that has not run is
    /// not a failure.
    async fn the_metrics_of_a_new_member_trigger_no_alerts(member) {
        let read = async |name: &str| {
            let metrics = ask(&member, "GET", "/metrics").await.body;
            metrics.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect::<Vec<_>>()
        };
        let known = read("etcd_network_known_peers{").await;
        assert!(known.len() == 1 && known[0].ends_with("\"} 1"), "{known:?}");
        assert_eq!(read("etcd_debugging_mvcc_compact_revision ").await, ["etcd_debugging_mvcc_compact_revision -1"]);
        assert!(read("etcd_server_healthcheck{").await.is_empty());
        assert_eq!(ask(&member, "GET", "/readyz/non_learner").await.status, 200);
        let check = "etcd_server_healthcheck{name=\"non_learner\",type=\"readyz\"} 1";
        assert_eq!(read("etcd_server_healthcheck{").await, [check]);
    }

    /// `/livez` and `/readyz` with their individual checks. Older versions do not have them.
    async fn liveness_and_readiness_have_individual_checks(member) {
        for path in ["/livez", "/readyz", "/livez/serializable_read", "/readyz/non_learner?verbose=0"] {
            let answer = ask(&member, "GET", path).await;
            assert!(answer.status == 200 && answer.body.ends_with("ok\n"), "{path}: {}", answer.body);
        }
        assert_eq!(ask(&member, "GET", "/readyz/nothing").await.status, 404);
        alarm(&member, AlarmAction::Activate, AlarmType::Corrupt).await;
        assert_eq!(ask(&member, "GET", "/livez").await.status, 200);
        assert_eq!(ask(&member, "GET", "/readyz?exclude=data_corruption").await.status, 200);
        let answer = ask(&member, "GET", "/readyz").await;
        assert!(answer.status == 503 && answer.body.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"));
    }

    /// gRPC calls are counted by method and status code, as dashboards expect.
    async fn calls_are_counted_by_status_code(member) {
        member.put("a", "1").await;
        member.kv().put(api::etcdserverpb::PutRequest::default()).await.unwrap_err();
        let metrics = ask(&member, "GET", "/metrics").await.body;
        let put = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
        assert_eq!(metric(&metrics, &format!("grpc_server_started_total{{{put}")).to_string(), "2");
        for code in ["OK", "InvalidArgument"] {
            let name = format!("grpc_server_handled_total{{grpc_code=\"{code}\",{put}");
            assert_eq!(metric(&metrics, &name).to_string(), "1", "{code}");
        }
    }

    /// The apply duration is measured by request type and result.
    async fn apply_durations_are_measured_by_request_type(member) {
        for _ in 0..3 {
            member.put("a", "1").await;
        }
        member.grant(7, 600).await;
        member.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap_err();
        let metrics = ask(&member, "GET", "/metrics").await.body;
        for (op, success, count) in [("Put", true, "3"), ("LeaseGrant", true, "1"), ("LeaseGrant", false, "1")] {
            let labels = format!("{{op=\"{op}\",success=\"{success}\",version=\"v3\"}}");
            let name = |part: &str| format!("etcd_server_apply_duration_seconds_{part}{labels}");
            assert_eq!(metric(&metrics, &name("count")).to_string(), count, "{labels}");
            assert!(metric(&metrics, &name("sum")) > 0.0);
        }
    }

    /// The state of etcd's feature gates.
    async fn feature_gates_are_metrics(member) {
        let metrics = ask(&member, "GET", "/metrics").await.body;
        for (name, stage, enabled) in [("LeaseCheckpoint", "ALPHA", "1"), ("PriorityRequest", "ALPHA", "0")] {
            let name = format!("etcd_server_feature_enabled{{name=\"{name}\",stage=\"{stage}\"}}");
            assert_eq!(metric(&metrics, &name).to_string(), enabled, "{name}");
        }
    }

    /// The received bytes of a process include the request for its metrics.
    async fn network_traffic_is_counted(member) {
        let name = "process_network_receive_bytes_total";
        let before = metric(&ask(&member, "GET", "/metrics").await.body, name);
        assert!(metric(&ask(&member, "GET", "/metrics").await.body, name) > before);
    }
}

/// etcd's alerts compare the database size with the quota and with the size in use. They must not fire
/// because of deleted data that is still in a file, or of a disabled quota.
#[test]
fn space_alerts_do_not_fire_while_space_is_free() {
    run_alone(async {
        let settings = Settings { flags: &["--quota-backend-bytes=-1"], ..Settings::default() };
        let member = Member::start_with(Target::Binary, settings).await;
        for _ in 0..5 {
            member.put("a", &"x".repeat(100_000)).await;
        }
        member.compact(member.revision().await).await;
        let metrics = ask(&member, "GET", "/metrics").await.body;
        let size = metric(&metrics, "etcd_mvcc_db_total_size_in_bytes");
        let in_use = metric(&metrics, "etcd_mvcc_db_total_size_in_use_in_bytes");
        let quota = metric(&metrics, "etcd_server_quota_backend_bytes");
        assert!(in_use > 100_000.0 && in_use / size > 0.5, "{in_use} of {size}");
        assert!(size / quota < 0.95 && size < quota, "{size} of {quota}");
    });
}

/// Plain HTTP can be served on a separate port; the client port then serves only gRPC.
#[test]
fn plain_http_can_have_a_separate_port() {
    run_alone(async {
        let address = format!("127.0.0.1:{}", e2e::free_port());
        let flag: &str = format!("--listen-client-http-urls=http://{address}").leak();
        let flags: &[&str] = vec![flag, "--enable-grpc-gateway=false"].leak();
        let member = Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await;
        assert_eq!(ask(&member, "GET", "/health").await.status, 415);
        assert_eq!(Http::send_to(&address, "GET", "/health", &[], "").await.status, 200);
        assert_eq!(Http::send_to(&address, "POST", "/v3/kv/range", &[], "{}").await.status, 404);
    });
}
