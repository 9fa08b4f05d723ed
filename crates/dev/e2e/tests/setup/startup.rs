//! The server program: flags, IDs, log lines and data directory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Output;

use api::etcdserverpb as pb;
use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use e2e::{Member, Target, run};

use etcd_rs_e2e as e2e;

use crate::bootstrap::{Server, initial_cluster};
use crate::{on_both, program};

/// Runs a server that must exit by itself.
fn ends(target: Target, arguments: &[&str]) -> Output {
    let directory = tempfile::tempdir().unwrap();
    program(target).args(arguments).current_dir(directory.path()).output().unwrap()
}

/// Both servers reject unknown flags in the same way.
fn rejects_unknown_flags(target: Target) {
    let output = ends(target, &["--no-such-flag"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no-such-flag"));
    let output = ends(target, &["--listen-client-urls=nonsense"]);
    assert!(!output.status.success());
}

fn prints_its_version(target: Target) {
    for flag in ["--version", "-version"] {
        let output = ends(target, &[flag]);
        assert!(output.status.success());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        // Scripts parse the third word of the first line.
        assert!(text.starts_with("etcd Version: 3."), "{text}");
        assert!(text.lines().nth(1).unwrap().starts_with("Git SHA: "), "{text}");
    }
    assert!(ends(target, &["--help"]).status.success());
}

/// The IDs depend on the advertised peer URL and the token. Those of the defaults are well known.
async fn has_the_well_known_ids(target: Target) {
    let member =
        Member::start_with(target, e2e::Settings { default_peer_url: true, ..Default::default() }).await;
    let header = member.range(e2e::get("a")).await.header.unwrap();
    assert_eq!((header.member_id, header.cluster_id), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));
}

/// Tools wait for this log line. The data must be in the configured directory.
async fn logs_when_it_is_ready(member: Member) {
    let ready = async || fs::read_to_string(member.log()).unwrap().contains("ready to serve client requests");
    e2e::eventually("the line in the log", async || ready().await.then_some(())).await;
    assert!(member.data_dir().join("member").is_dir());
}

/// Scripts wait for these log lines.
fn maintenance_is_logged_with_etcds_messages(target: Target) {
    if !target.is_since("3.6", "the words in which work is logged") {
        return;
    }
    let flags = &["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=100ms"];
    let settings = e2e::Settings { flags, ..Default::default() };
    e2e::run_alone(async {
        let member = Member::start_with(target, settings).await;
        member.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
        for message in ["added member", "finished defragmenting directory", "finished compaction hash check"]
        {
            let is_logged = async || {
                let log = fs::read_to_string(member.log()).unwrap();
                log.contains(&format!("\"msg\":\"{message}\"")).then_some(())
            };
            e2e::eventually(message, is_logged).await;
        }
    });
}

/// The version in the status is the one whose API the server implements.
async fn the_status_has_a_version(member: Member) {
    let status = member.maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner();
    let minor: u32 = status.version.split('.').nth(1).unwrap().parse().unwrap();
    assert!(status.version.starts_with("3.") && minor >= 4, "{}", status.version);
}

/// Slow requests are logged with their duration, size and keys, but without values.
#[test]
fn slow_requests_are_logged_without_values() {
    e2e::run_alone(async {
        let flags = &["--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns"];
        let settings = e2e::Settings { flags, ..Default::default() };
        let member = Member::start_with(Target::Binary, settings).await;
        member.put("logged-key", "secret-value").await;
        member.kv().put(e2e::put("", "secret-value")).await.unwrap_err();
        let log = async || fs::read_to_string(member.log()).unwrap();
        let line = async |parts: &[&str]| {
            let found = |log: &str| log.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            found(&log().await).then_some(())
        };
        let put = r#""response type":"/etcdserverpb.KV/Put""#;
        for parts in [
            &[
                r#""level":"warn""#,
                r#""msg":"request stats""#,
                put,
                r#""time spent":"#,
                r#""request size":26"#,
                "logged-key",
            ][..],
            &[
                r#""msg":"request stats""#,
                put,
                r#""error":"etcdserver: key is not provided""#,
                r#""response size":0"#,
            ],
            &[r#""level":"warn""#, r#""msg":"apply request took too long""#, r#""expected-duration":"1ns""#],
        ] {
            e2e::eventually(&format!("a line with {parts:?}"), async || line(parts).await).await;
        }
        assert!(!log().await.contains("secret"), "values must not be logged");
    });
}

/// All members log leader changes. A regular restart logs no error.
async fn logs_leader_changes(target: Target) {
    let mut servers = Server::named(target);
    let all = initial_cluster(&servers);
    for server in &mut servers {
        server.start(&[&all]);
    }
    let mut ids = Vec::new();
    for server in &servers {
        ids.push(server.serves().await.member_id);
    }
    let status = MaintenanceClient::new(servers[0].channel()).status(pb::StatusRequest {}).await.unwrap();
    let leader = ids.iter().position(|id| *id == status.get_ref().leader).unwrap();
    for (server, id) in servers.iter().zip(&ids) {
        server.says(&[&format!("{id:x} elected leader {:x} at term", ids[leader])]).await;
    }
    let next = (leader + 1) % ids.len();
    let request = pb::MoveLeaderRequest { target_id: ids[next] };
    MaintenanceClient::new(servers[leader].channel()).move_leader(request).await.unwrap();
    for (server, id) in servers.iter().zip(&ids) {
        server.says(&[&format!("{id:x} "), &format!("{:x} at term ", ids[next])]).await;
    }
    if target == Target::Real {
        return;
    }
    servers[leader].says(&["leadership transfer finished", &format!("{:x}", ids[next])]).await;
    for server in &mut servers {
        server.stop().await;
        server.start(&[]);
        server.serves().await;
    }
    for server in &servers {
        let log = server.log();
        assert!(!log.contains("\"level\":\"error\""), "{log}");
    }
}

/// The member warns if others can read its data directory. It creates a new one without such permissions.
async fn warns_of_an_open_directory(target: Target) {
    for is_open in [false, true] {
        let mut server = Server::new(target, "a");
        if is_open {
            fs::create_dir(server.data()).unwrap();
            fs::set_permissions(server.data(), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let all = initial_cluster(std::slice::from_ref(&server));
        server.start(&[&all]);
        server.serves().await;
        let mode = fs::metadata(server.data()).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if is_open { 0o755 } else { 0o700 });
        server.says(&["ready to serve client requests"]).await;
        assert_eq!(server.log().contains("check file permission"), is_open, "{}", server.log());
    }
}

/// Scripts read the settings from the fields of the first line. etcd-rs logs only those that were changed.
async fn logs_its_settings(target: Target) {
    let mut server = Server::new(target, "a");
    let all = initial_cluster(std::slice::from_ref(&server));
    server.start(&[
        &all,
        "--heartbeat-interval=150",
        "--snapshot-count=77",
        "--force-new-cluster",
        "--logger=zap",
    ]);
    let urls = format!(r#""listen-peer-urls":["{}"]"#, server.peer_url);
    let parts = [
        r#""msg":"starting an etcd server""#,
        r#""etcd-version":"3."#,
        r#""name":"a""#,
        r#""heartbeat-interval":"150ms""#,
        r#""snapshot-count":77"#,
        r#""force-new-cluster":true"#,
        &urls,
    ];
    server.says(&parts).await;
    assert_eq!(server.log().contains(r#""election-timeout""#), target == Target::Real, "{}", server.log());
}

/// A start script starts a member on trial, and reads from the log whether the member still belongs to its cluster.
async fn logs_whether_it_is_still_a_member(target: Target) {
    const ESTABLISHED: &str = "established TCP streaming connection with remote peer";
    let mut servers = Server::named(target);
    let all = initial_cluster(&servers);
    for server in &mut servers {
        server.start(&[&all, "--logger=zap", "--strict-reconfig-check=false"]);
    }
    let id = servers[2].serves().await.member_id;
    servers[2].stop().await;
    let before = servers[2].log().len();
    servers[2].start(&["--logger=zap"]);
    e2e::eventually(ESTABLISHED, async || servers[2].log()[before..].contains(ESTABLISHED).then_some(()))
        .await;

    servers[2].stop().await;
    e2e::eventually("the removal", async || {
        let mut cluster = ClusterClient::new(servers[0].channel());
        let removed = cluster.member_remove(pb::MemberRemoveRequest { id }).await;
        (removed.is_ok() || removed.is_err_and(|status| status.code() == tonic::Code::NotFound)).then_some(())
    })
    .await;
    // After a linearizable read, a member has applied the removal.
    for server in &servers[..2] {
        server.serves().await;
    }
    let before = servers[2].log().len();
    servers[2].start(&["--logger=zap"]);
    servers[2].says(&["the member has been permanently removed from the cluster"]).await;
    assert!(!servers[2].log()[before..].contains(ESTABLISHED), "{}", servers[2].log());
}

/// Start scripts stop waiting at a line with the level `fatal`.
async fn logs_a_failed_start_as_fatal(target: Target) {
    let mut server = Server::new(target, "a");
    let _taken = std::net::TcpListener::bind(server.peer_url.trim_start_matches("http://")).unwrap();
    let all = initial_cluster(std::slice::from_ref(&server));
    server.refuses(&[&all, "--logger=zap"], r#""level":"fatal""#).await;
    server.says(&[r#""level":"fatal""#, "ddress already in use"]).await;
}

/// Templates write a setting that is not set as an empty text.
async fn serves_with_empty_settings(target: Target) {
    if !target.is_since("3.7", "the settings that may be empty") {
        return;
    }
    let names = "auto-compaction-retention backend-bbolt-freelist-type cert-file client-crl-file discovery-srv \
                 discovery-token distributed-tracing-address host-whitelist initial-cluster-token key-file \
                 listen-client-http-urls listen-metrics-urls log-format log-level log-rotation-config-json metrics \
                 peer-trusted-ca-file tls-max-version tls-min-version trusted-ca-file wal-dir";
    let mut server = Server::new(target, "a");
    let mut flags: Vec<String> = names.split_whitespace().map(|name| format!("--{name}=")).collect();
    flags.push(initial_cluster(std::slice::from_ref(&server)));
    server.start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    server.serves().await;
}

/// The unit tests of the flags have all settings. This test has the whole output of each program.
#[test]
fn a_failed_start_prints_no_secret() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("key"), "-----BEGIN PRIVATE KEY----- s3cr3t -----END PRIVATE KEY-----")
        .unwrap();
    fs::write(directory.path().join("password"), b"s3cr3t\xff").unwrap();
    let member = "--listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=http://127.0.0.1:0 \
                  --advertise-client-urls=http://127.0.0.1:1 --log-level=debug";
    for (arguments, cause) in [
        (
            format!("{member} --auth-token jwt,sign-method=HS256,priv-key=s3cr3t"),
            "the file that priv-key names",
        ),
        (format!("{member} --auth-token=jwt,sign-method=RS256,priv-key=key"), "priv-key is not a key"),
        (format!("{member} --auth-root-password-file=password"), "password is not UTF-8"),
        (
            format!("{member} --data-dir=new --initial-cluster=default=http://a:s3cr3t@localhost:1"),
            "a password",
        ),
        ("--config-file=key".to_owned(), "key: line 1"),
        ("gateway start --endpoints=http://a:s3cr3t@127.0.0.1:1".to_owned(), "a password"),
        ("grpc-proxy start --endpoints a:s3cr3t@127.0.0.1:1".to_owned(), "a password"),
    ] {
        let mut command = program(Target::Binary);
        command.args(arguments.split_whitespace()).current_dir(directory.path());
        let output = command.env("ETCD_ROOT_PASSWORD", "s3cr3t").output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && printed.contains(cause), "{arguments}: {printed}");
        assert!(!printed.contains("s3cr3t"), "{arguments}: {printed}");
    }
}

on_both! {
    empty_settings_are_defaults(target) e2e::run_alone(serves_with_empty_settings(target));
    the_log_begins_with_the_version_and_the_settings(target) e2e::run_alone(logs_its_settings(target));
    the_log_tells_whether_a_member_still_belongs_to_its_cluster(target) e2e::run_alone(logs_whether_it_is_still_a_member(target));
    a_failed_start_is_fatal(target) e2e::run_alone(logs_a_failed_start_as_fatal(target));
    an_unknown_flag_is_rejected(target) rejects_unknown_flags(target);
    the_version_is_printed(target) prints_its_version(target);
    the_default_urls_result_in_the_well_known_ids(target) e2e::run_alone(has_the_well_known_ids(target));
    readiness_is_logged(target) run(target, logs_when_it_is_ready);
    maintenance_is_logged_for_scripts(target) maintenance_is_logged_with_etcds_messages(target);
    the_status_has_an_api_version(target) run(target, the_status_has_a_version);
    each_member_logs_leader_changes(target) e2e::run_alone(logs_leader_changes(target));
    a_readable_data_directory_causes_a_warning(target) e2e::run_alone(warns_of_an_open_directory(target));
}
