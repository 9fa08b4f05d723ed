//! The flags, routes and metrics of the last release, which the folder `released` lists, must all still exist.
//!
//! With `RECORD_RELEASE=1` the tests write the lists of flags and metrics instead.

mod data;
#[expect(dead_code, reason = "the example `library_data` uses the writers")]
mod libraries;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use etcd_rs_e2e::{
    Cluster, Http, Member, Running, Settings, Shape, Shell, Target, eventually, free_port, programs,
    run_alone,
};

fn listing(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../released").join(name)
}

fn compare(name: &str, current: &BTreeSet<String>) {
    if env::var_os("RECORD_RELEASE").is_some() {
        fs::write(listing(name), current.iter().map(|line| format!("{line}\n")).collect::<String>()).unwrap();
    }
    let released = fs::read_to_string(listing(name)).unwrap();
    let missing: Vec<&str> = released.lines().filter(|line| !current.contains(*line)).collect();
    assert!(missing.is_empty(), "released, but missing: {missing:#?}");
}

/// Adds a command with the flags in its help, and those of its subcommands.
fn add_flags(program: &Path, words: &[&str], found: &mut BTreeSet<String>) {
    let output =
        Command::new(program).args(words).args((words != ["options"]).then_some("--help")).output().unwrap();
    let command = [&[program.file_name().unwrap().to_str().unwrap()], words].concat().join(" ");
    let mut heading = String::new();
    for line in String::from_utf8([output.stdout, output.stderr].concat()).unwrap().lines() {
        let mut parts = line.split([' ', ',', '[']).filter(|part| !part.is_empty());
        match line.len() - line.trim_start().len() {
            0 => heading = line.trim_end_matches(':').to_lowercase(),
            2 if heading.ends_with("commands") => {
                add_flags(program, &[words, &[parts.next().unwrap()]].concat(), found);
            }
            2..=6 => {
                let flags = parts.take_while(|part| part.starts_with('-') && *part != "-h");
                found.extend(flags.map(|flag| format!("{command} {flag}")));
            }
            _ => {}
        }
    }
    found.insert(command);
}

#[test]
fn commands_and_flags() {
    let mut found = BTreeSet::new();
    let programs = programs();
    for program in [&programs.server, &programs.ctl, &programs.utl] {
        add_flags(program, &[], &mut found);
    }
    for proxy in ["gateway", "grpc-proxy"] {
        add_flags(&programs.server, &[proxy, "start"], &mut found);
    }
    compare("flags.txt", &found);
}

/// Each line has a method, a path, and the status of the response. The JSON API responds to GET with 501 if it has the path.
#[test]
fn routes() {
    run_alone(async {
        let flags = &["--console", "--enable-v2", "--enable-pprof"];
        let member = Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await;
        for line in fs::read_to_string(listing("routes.txt")).unwrap().lines().chain(["GET /v3/unknown 404"])
        {
            let [method, path, status] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            assert_eq!(Http::send(&member, method, path, &[], "").await.status.to_string(), status, "{line}");
        }
    });
}

/// The name and type of each metric on the page, once it has the line `last`.
async fn metrics_of(program: &str, url: &str, path: &str, last: &str) -> Vec<String> {
    let address = url.trim_start_matches("http://");
    let page = eventually(last, async || {
        tokio::net::TcpStream::connect(address).await.ok()?;
        let page = Http::send_to(address, "GET", path, &[], "").await.body().await;
        page.contains(&format!("\n{last}")).then_some(page)
    });
    page.await
        .lines()
        .filter_map(|line| Some(format!("{program} {}", line.strip_prefix("# TYPE ")?)))
        .collect()
}

#[test]
fn metrics() {
    run_alone(async {
        let cluster = Cluster::start_with(Target::Binary, Shape { members: 2, ..Shape::calm() }).await;
        let leader = &cluster[cluster.leader().await];
        let url = leader.client_url();
        let shell = Shell::ours(leader);
        leader.put("app/a", "1").await;
        shell.says(&["quota", "set", "app/", "--keys=5"]);
        let mut standby = Member::stopped(Target::Binary);
        standby.add_flags([
            format!("--standby-of={url}"),
            "--prefix-metrics=app/".to_owned(),
            "--metrics=extensive".to_owned(),
        ]);
        standby.launch().await;
        let [proxy, backup] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let line = ["grpc-proxy", "start", "--endpoints", url, "--listen-addr", &proxy];
        let _proxy = Running::new(Command::new(&programs().server).args(line));
        let store = leader.scratch().join("store");
        let _backup = shell.start(&[
            "backup",
            "run",
            store.to_str().unwrap(),
            "--interval=100ms",
            "--listen-metrics",
            &backup,
        ]);
        let found = [
            metrics_of("member", url, "/metrics", "etcd_network_peer_round_trip_time_seconds").await,
            metrics_of("member", standby.client_url(), "/metrics", "etcd_rs_standby_source_revision").await,
            metrics_of("backup", &backup, "/metrics", "etcd_rs_backup_revision 2").await,
            metrics_of("grpc-proxy", &proxy, "/proxy/metrics", "# TYPE").await,
        ];
        compare("metrics.txt", &found.into_iter().flatten().collect());
    });
}
