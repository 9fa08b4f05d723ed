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
        let file = file.replace(":2379", &format!(":{}", free_port()));
        let file = file.replace(":2380", &format!(":{}", free_port()));
        let variables =
            file.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        let variables = variables.map(|(name, value)| (name, value.trim_matches('"')));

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

/// Runs the command lines of the Kubernetes manifests, with other addresses and paths. The members of the
/// StatefulSet then serve every metric that the Prometheus rules and the Grafana dashboard name.
#[test]
fn kubernetes_manifests_start_members_that_serve_the_monitored_metrics() {
    run_alone(async {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        let [high, low, ..] = free_port().to_be_bytes();
        let hosts = [80, 81, 82, 83, 84].map(|number| format!("127.{number}.{high}.{low}"));
        let made = Command::new(contrib_file("make-certs")).arg(path("certs")).args(&hosts).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let start = |manifest: &str, replaced: &[(&str, &str)]| {
            let text = fs::read_to_string(contrib_file(manifest)).unwrap();
            let text = replaced.iter().fold(text, |text, (from, to)| text.replace(from, to));
            let items = text.lines().filter_map(|line| line.trim_start().strip_prefix("- "));
            let mut command = program(Target::Binary);
            command.args(items.filter(|item| item.starts_with("--")));
            // The first put exceeds the quota, as the metric of alarms exists only while there is one.
            Running::new(command.args(["--metrics=extensive", "--quota-backend-bytes=1"]))
        };
        let mut members = vec![start(
            "kubernetes/kubeadm-etcd.yaml",
            &[
                ("127.0.0.1", &hosts[3]),
                ("10.0.0.1", &hosts[4]),
                ("/var/lib/etcd", &path("kubeadm")),
                ("/etc/kubernetes/pki/etcd", &path("certs")),
                ("/server.", "/etcd."),
                ("/peer.", "/etcd."),
            ],
        )];
        for number in 0..3 {
            members.push(start(
                "kubernetes/statefulset.yaml",
                &[
                    ("$(POD_NAME)", &format!("etcd-rs-{number}")),
                    ("etcd-rs-0.etcd-rs.$(POD_NAMESPACE).svc", &hosts[0]),
                    ("etcd-rs-1.etcd-rs.$(POD_NAMESPACE).svc", &hosts[1]),
                    ("etcd-rs-2.etcd-rs.$(POD_NAMESPACE).svc", &hosts[2]),
                    ("0.0.0.0", &hosts[number]),
                    ("/var/lib/etcd-rs", &path(&number.to_string())),
                    ("/etc/etcd-rs/tls", &path("certs")),
                ],
            ));
        }
        for member in &members {
            let ends = ["ready to serve client requests", r#""level":"error""#];
            let mut log = std::iter::repeat_with(|| member.complaint());
            let line = log.find(|line| ends.iter().any(|end| line.contains(end))).unwrap();
            assert!(line.contains(ends[0]), "{line}");
        }
        let put = Command::new(&programs().ctl)
            .args(["--command-timeout=1m", "--endpoints", &format!("https://{}:2379", hosts[0])])
            .args(["--cacert", &path("certs/ca.crt"), "--cert", &path("certs/etcd.crt")])
            .args(["--key", &path("certs/etcd.key"), "put", "key", "value"])
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&put.stderr).contains("database space exceeded"), "{put:?}");

        let address = format!("{}:2381", hosts[0]);
        let metrics = eventually("an alarm", async || {
            let page = Http::send_to(&address, "GET", "/metrics", &[], "").await.body().await;
            page.contains("etcd_debugging_server_alarms{").then_some(page)
        })
        .await;
        let served: BTreeSet<&str> =
            metrics.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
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
