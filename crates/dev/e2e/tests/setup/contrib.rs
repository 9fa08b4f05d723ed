//! Tests the files in `contrib` as their first lines describe.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};

use e2e::{CONDITION_TIMEOUT, Http, Running, Target, eventually, free_port, programs, run_alone};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use crate::{contrib_file, program};

/// `make cluster` on an unused address.
#[test]
fn the_local_cluster_serves_until_it_is_stopped() {
    run_alone(async {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let [high, low, ..] = free_port().to_be_bytes();
        let host = format!("127.77.{high}.{low}");
        let mut command = Command::new(contrib_file("local-cluster"));
        command.arg(directory.path()).arg("--log-level=warn");
        let cluster = Running::new(command.env("ADDRESS", &host).env("ETCD_RS", &programs().server));
        let endpoints = [1, 2, 3].map(|number| format!("{host}:{number}2379"));
        let ask = |line: &str| {
            let flag = format!("--endpoints={}", endpoints.join(","));
            let output = Command::new(&programs().ctl).arg(flag).args(line.split(' ')).output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        eventually("three healthy members", async || ask("endpoint health")).await;
        assert_eq!(eventually("a put", async || ask("put hello world")).await, "OK\n");
        let members = eventually("the members", async || ask("member list")).await;
        assert_eq!(members.matches(", started, node").count(), 3);
        cluster.signal("INT");
        let (status, said, complaints) = cluster.ended().await;
        assert_eq!((status.code(), complaints), (Some(130), vec![]), "{said:?}");
        assert_eq!(ask("--command-timeout=1s get hello"), None);
    });
}

/// Runs the program of the systemd unit with its environment file, and checks that it notifies the service
/// manager when it serves requests.
#[test]
fn the_systemd_unit_notifies_when_the_member_is_ready() {
    run_alone(async {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let unit = fs::read_to_string(contrib_file("etcd-rs.service")).unwrap();
        let line = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        assert_eq!((line("Type="), line("ExecStart=")), ("notify", "/usr/bin/etcd-rs"));
        assert!(line("LimitNOFILE=").parse::<u64>().unwrap() >= 65536);

        let file = fs::read_to_string(contrib_file("etcd-rs.env")).unwrap();
        let file = file.replace("/var/lib/etcd-rs", &directory.path().display().to_string());
        let ports = [(":2379", free_port()), (":2380", free_port())];
        // Regression: the port 23801 of the clients was replaced again, as if it were that of the peers.
        let with_free_port = |value: &str| {
            let replaced = |(old, new)| Some(format!("{}:{new}", value.strip_suffix(old)?));
            ports.into_iter().find_map(replaced).unwrap_or_else(|| value.to_owned())
        };
        let variables =
            file.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        let variables = variables.map(|(name, value)| (name, with_free_port(value.trim_matches('"'))));

        let socket = directory.path().join("notify");
        let manager = UnixDatagram::bind(&socket).unwrap();
        manager.set_read_timeout(Some(CONDITION_TIMEOUT)).unwrap();
        let log = File::create(directory.path().join("log")).unwrap();
        let mut command = Command::new(&programs().server);
        command.env_clear().envs(variables).env("NOTIFY_SOCKET", &socket).current_dir(directory.path());
        let mut member = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let mut said = [0; 64];
        let told = manager.recv(&mut said);
        drop(member.kill());
        drop(member.wait());
        let log = fs::read_to_string(directory.path().join("log")).unwrap();
        assert_eq!(&said[..told.expect(&log)], b"READY=1", "{log}");
        assert!(!log.contains("unrecognized environment variable"), "{log}");
    });
}

/// Regression: after a switch in place, the package's unit took the member's port, and served an empty store.
#[test]
fn the_systemd_unit_starts_on_a_switched_host_only_with_the_settings_of_the_site() {
    let units = TempDir::with_prefix("etcd-e2e-").unwrap();
    let unit = fs::read_to_string(contrib_file("etcd-rs.service")).unwrap().replace("\\\n", " ");
    let script = unit.lines().find_map(|line| line.strip_prefix("ExecCondition=/bin/sh -c '")).unwrap();
    let script = script.trim_end_matches('\'').replace("$$", "$");
    let script = script.replace("/etc/systemd/system", units.path().to_str().unwrap());
    let defaults = fs::read_to_string(contrib_file("etcd-rs.env")).unwrap();
    let refusal = |setting: &str| {
        let variables = defaults.lines().chain([setting]).filter_map(|line| line.split_once('='));
        let output = Command::new("sh").args(["-c", &script]).envs(variables).output().unwrap();
        (!output.status.success()).then(|| String::from_utf8(output.stdout).unwrap())
    };
    let add_drop_in = |unit: &str, name: &str| {
        fs::create_dir(units.path().join(unit)).unwrap();
        fs::write(units.path().join(unit).join(name), "[Service]\nExecStart=\nExecStart=/a\n").unwrap();
    };
    assert_eq!(refusal(""), None);
    add_drop_in("store.service.d", "zz-etcd-rs.conf");
    assert!(refusal("ETCD_LOG_LEVEL=warn").unwrap().contains("runs in store.service, so use that unit"));
    for name in ["NAME", "DATA_DIR", "CONFIG_FILE", "LISTEN_CLIENT_URLS", "LISTEN_PEER_URLS"] {
        assert_eq!(refusal(&format!("ETCD_{name}=other")), None, "{name}");
    }
    add_drop_in("etcd-rs.service.d", "override.conf");
    assert_eq!(refusal(""), None);
}

/// The members of a cluster serve every metric that the Prometheus rules and the Grafana dashboard name.
#[test]
fn members_serve_the_monitored_metrics() {
    run_alone(async {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let [high, low, ..] = free_port().to_be_bytes();
        let hosts = [80, 81].map(|number| format!("127.{number}.{high}.{low}"));
        let cluster = hosts.each_ref().map(|host| format!("{host}=http://{host}:2380")).join(",");
        let members = hosts.each_ref().map(|host| {
            let mut command = program(Target::Binary);
            command.current_dir(directory.path()).args(["--name", host, "--initial-cluster", &cluster]);
            for (flag, port) in [
                ("listen-client", 2379),
                ("advertise-client", 2379),
                ("listen-peer", 2380),
                ("initial-advertise-peer", 2380),
                ("listen-metrics", 2381),
            ] {
                command.arg(format!("--{flag}-urls=http://{host}:{port}"));
            }
            // Only a member with TLS has the metrics of certificates.
            command.arg("--auto-tls").arg(format!("--listen-client-http-urls=https://{host}:2382"));
            // The first put exceeds the quota, as the metric of alarms exists only while there is one.
            Running::new(command.args(["--metrics=extensive", "--quota-backend-bytes=1"]))
        });
        for member in &members {
            while !member.complaint().contains("ready to serve client requests") {}
        }
        let put = Command::new(&programs().ctl)
            .args([
                "--command-timeout=1m",
                "--endpoints",
                &format!("{}:2379", hosts[0]),
                "put",
                "key",
                "value",
            ])
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&put.stderr).contains("database space exceeded"), "{put:?}");

        let address = format!("{}:2381", hosts[0]);
        let metrics = eventually("an alarm", async || {
            let page = Http::send_to(&address, "GET", "/metrics", &[], "").await.body().await;
            page.contains("etcd_debugging_server_alarms{").then_some(page)
        })
        .await;
        let mut served: BTreeSet<&str> =
            metrics.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        // This gauge has a sample only while a client with a certificate is connected, as in `tls/clients.rs`.
        served.extend(metrics.split(' ').find(|word| word.starts_with("etcd_rs_client_certificate_")));
        for file in ["prometheus/etcd-rs.rules.yaml", "grafana/etcd-rs.json"] {
            let text = fs::read_to_string(contrib_file(file)).unwrap();
            let words = text.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
            let is_metric = |word: &&str| {
                ["etcd_", "grpc_server_", "process_"].iter().any(|prefix| word.starts_with(prefix))
            };
            let named: BTreeSet<&str> = words.filter(is_metric).collect();
            assert!(named.len() > 10, "{file}: {named:?}");
            assert_eq!(named.difference(&served).collect::<Vec<_>>(), Vec::<&&str>::new(), "{file}");
        }
    });
}
