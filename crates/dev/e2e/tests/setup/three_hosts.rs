//! Three members on three hosts with TLS and one certificate per host: bootstrapped and changed as in the
//! guides of etcd, with our command line and the real one. The hosts are loopback addresses.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use e2e::{Target, eventually, free_port, run_alone};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use crate::{contrib_file, on_both, program};

/// The initial members and their hosts.
const HOSTS: [(&str, &str); 3] = [("node1", "127.0.0.1"), ("node2", "127.0.0.2"), ("node3", "127.0.0.3")];

/// The certificates and data directories, and the ports that are the same on every host.
struct Place {
    target: Target,
    directory: TempDir,
    client_port: u16,
    peer_port: u16,
}

/// A member process with its client endpoint.
struct Node {
    name: String,
    host: String,
    process: Child,
}

impl Place {
    fn new(target: Target) -> Self {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let hosts = HOSTS.map(|(_, host)| host);
        let made =
            Command::new(contrib_file("make-certs")).arg(directory.path()).args(hosts).output().unwrap();
        assert!(made.status.success(), "make-certs: {}", String::from_utf8_lossy(&made.stderr));
        Self { target, directory, client_port: free_port(), peer_port: free_port() }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn peer_url(&self, host: &str) -> String {
        format!("https://{host}:{}", self.peer_port)
    }

    fn endpoint(&self, host: &str) -> String {
        format!("https://{host}:{}", self.client_port)
    }

    /// The settings that initial and later members share.
    fn settings(&self, name: &str, host: &str) -> BTreeMap<&'static str, String> {
        let certificate = self.path("etcd.crt");
        let key = self.path("etcd.key");
        let authority = self.path("ca.crt");
        let local = format!("https://127.0.0.1:{}", free_port());
        BTreeMap::from([
            ("name", name.to_owned()),
            ("data-dir", self.path(name)),
            ("cert-file", certificate.clone()),
            ("key-file", key.clone()),
            ("peer-cert-file", certificate),
            ("peer-key-file", key),
            ("trusted-ca-file", authority.clone()),
            ("peer-trusted-ca-file", authority),
            ("listen-peer-urls", self.peer_url(host)),
            ("initial-advertise-peer-urls", self.peer_url(host)),
            ("listen-client-urls", format!("{},{local}", self.endpoint(host))),
            ("advertise-client-urls", self.endpoint(host)),
            ("initial-cluster-token", "etcd-cluster-1".to_owned()),
        ])
    }

    /// The settings of an initial member.
    fn founder(&self, name: &str, host: &str) -> BTreeMap<&'static str, String> {
        let all = HOSTS.map(|(name, host)| format!("{name}={}", self.peer_url(host))).join(",");
        let mut settings = self.settings(name, host);
        settings.insert("initial-cluster", all);
        settings.insert("initial-cluster-state", "new".to_owned());
        settings
    }

    /// Starts the three initial members and waits until they serve requests.
    async fn found(&self) -> [Node; 3] {
        let mut nodes = HOSTS.map(|(name, host)| self.start_by_flags(&self.founder(name, host), host));
        for node in &mut nodes {
            self.serves(node).await;
        }
        nodes
    }

    fn log(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.log"))
    }

    fn start(&self, name: &str, host: &str, command: &mut Command) -> Node {
        let log = File::create(self.log(name)).unwrap();
        let process = command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn();
        Node { name: name.to_owned(), host: host.to_owned(), process: process.unwrap() }
    }

    /// Starts a member with command-line flags.
    fn start_by_flags(&self, settings: &BTreeMap<&'static str, String>, host: &str) -> Node {
        let mut command = program(self.target);
        for (flag, value) in settings {
            command.arg(format!("--{flag}")).arg(value);
        }
        self.start(&settings["name"], host, &mut command)
    }

    async fn serves(&self, node: &mut Node) {
        eventually("a member that serves", async || {
            let log = fs::read_to_string(self.log(&node.name)).unwrap();
            assert!(node.process.try_wait().unwrap().is_none(), "{} ended:\n{log}", node.name);
            log.contains("ready to serve client requests").then_some(())
        })
        .await;
    }
}

impl Node {
    async fn ended(&mut self) -> ExitStatus {
        eventually("the end of a member", async || self.process.try_wait().unwrap()).await
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// A command-line client with the flags of an operator.
struct Operator<'a> {
    program: PathBuf,
    place: &'a Place,
    endpoints: String,
}

impl Operator<'_> {
    fn ask(&self, line: &str) -> Output {
        let mut command = Command::new(&self.program);
        command.env_remove("ETCDCTL_API").arg(format!("--endpoints={}", self.endpoints));
        for (flag, file) in [("cacert", "ca.crt"), ("cert", "etcd.crt"), ("key", "etcd.key")] {
            command.arg(format!("--{flag}={}", self.place.path(file)));
        }
        command.args(e2e::LONG_TIMEOUTS).args(line.split_whitespace()).output().unwrap()
    }

    fn says(&self, line: &str) -> String {
        let Output { status, stdout, stderr } = self.ask(line);
        let out = String::from_utf8_lossy(&stdout);
        let error = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "{line}: {status}\n{out}{error}");
        out.into_owned()
    }

    /// The cells of a table. `endpoint health` prints a table even if it fails.
    fn table(&self, line: &str) -> Vec<Vec<String>> {
        let output = self.ask(&format!("--write-out=table {line}"));
        let text = String::from_utf8_lossy(&output.stdout);
        let rows = text.lines().filter(|line| line.starts_with(['|', '│'])).skip(1);
        rows.map(|row| row.split(['|', '│']).map(|cell| cell.trim().to_owned()).collect()).collect()
    }

    /// Runs a membership change, and retries while the cluster is not healthy enough after the previous one.
    async fn changes(&self, line: &str) -> String {
        eventually(line, async || {
            let Output { status, stdout, stderr } = self.ask(line);
            let error = String::from_utf8_lossy(&stderr);
            // The request may reach the removed member, or one that still considers it the leader.
            let passing = ["unhealthy cluster", "request timed out", "server stopped"];
            let is_passing = passing.iter().any(|text| error.contains(text));
            assert!(status.success() || is_passing, "{line}: {error}");
            status.success().then(|| String::from_utf8_lossy(&stdout).into_owned())
        })
        .await
    }

    /// Waits until a command succeeds with this output. A restarted member may have caused an election.
    async fn comes_to_say(&self, line: &str, text: &str) {
        let said = async || {
            let output = self.ask(line);
            (output.status.success() && output.stdout == text.as_bytes()).then_some(())
        };
        eventually(line, said).await;
    }

    /// The ID of a member in hexadecimal.
    fn id(&self, name: &str) -> String {
        let rows = self.table("member list");
        let row = rows.iter().find(|row| row[3] == name).unwrap_or_else(|| panic!("no {name} in {rows:?}"));
        row[1].clone()
    }

    /// Waits until all three members are healthy and one is the leader.
    async fn all_is_well(&self) {
        let count = |rows: &[Vec<String>], cell: &str| {
            rows.iter().filter(|row| row.iter().any(|c| c == cell)).count()
        };
        eventually("three healthy members", async || {
            let members = self.table("member list");
            let status = self.table("endpoint status");
            let health = self.table("endpoint health");
            let counts = [members.len(), count(&members, "started"), status.len(), count(&health, "true")];
            (counts == [3; 4] && count(&status, "true") == 1).then_some(())
        })
        .await;
    }
}

/// Parses the variables that `member add` prints, like an EnvironmentFile of systemd.
fn environment(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().filter_map(|line| line.split_once('='));
    let variables = lines.filter(|(name, _)| name.starts_with("ETCD_"));
    variables.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect()
}

async fn the_setup_works(program_of_the_operator: PathBuf) {
    let place = Place::new(Target::Binary);
    let nodes = place.found().await;
    let endpoints = nodes.each_ref().map(|node| place.endpoint(&node.host)).join(",");
    let operator = Operator { program: program_of_the_operator, place: &place, endpoints };
    operator.all_is_well().await;
    assert_eq!(operator.says("put greeting hello"), "OK\n");

    // Move a member: update its peer URL first, then start it at the new address.
    let [_one, _two, mut third] = nodes;
    let moved = format!("https://127.0.0.3:{}", free_port());
    let id = operator.id("node3");
    let said = operator.changes(&format!("member update {id} --peer-urls={moved}")).await;
    assert!(said.contains(&format!("{id} updated in cluster")), "{said}");
    third.process.kill().unwrap();
    third.ended().await;
    // A member with data ignores the other bootstrap settings.
    let mut settings = place.founder("node3", "127.0.0.3");
    settings.insert("listen-peer-urls", moved.clone());
    let mut third = place.start_by_flags(&settings, "127.0.0.3");
    place.serves(&mut third).await;
    operator.all_is_well().await;

    // The leader is removed, stops by itself and cannot start again. The next change follows immediately.
    let said = operator.changes(&format!("move-leader {id}")).await;
    assert!(said.ends_with(&format!("to {id}\n")), "{said}");
    let said = operator.changes(&format!("member remove {id}")).await;
    assert!(said.contains(&format!("{id} removed from cluster")), "{said}");
    let peer_url = place.peer_url("127.0.0.3");
    let said = operator.changes(&format!("member add node4 --peer-urls={peer_url}")).await;
    assert!(third.ended().await.success());
    let mut again = place.start_by_flags(&settings, "127.0.0.3");
    assert!(again.ended().await.success());
    let log = fs::read_to_string(place.log("node3")).unwrap();
    assert!(log.contains("the member has been permanently removed from the cluster"), "{log}");

    // Another member replaces it on the same host, with the environment that `member add` printed.
    let given = environment(&said);
    assert_eq!(given.iter().filter(|(name, _)| name.starts_with("ETCD_INITIAL_")).count(), 3, "{said}");
    let mut settings = place.settings("node4", "127.0.0.3");
    settings.retain(|flag, _| *flag != "name" && !flag.starts_with("initial-"));
    let own = settings
        .into_iter()
        .map(|(flag, value)| (format!("ETCD_{}", flag.replace('-', "_").to_uppercase()), value));
    let mut fourth = place.start("node4", "127.0.0.3", program(Target::Binary).envs(own).envs(given));
    place.serves(&mut fourth).await;
    operator.all_is_well().await;
    assert_eq!(operator.says("get greeting"), "greeting\nhello\n");
}

#[test]
fn the_setup_works_with_our_command_line() {
    run_alone(the_setup_works(e2e::programs().ctl.clone()));
}

#[test]
fn the_setup_works_with_the_real_command_line() {
    run_alone(the_setup_works(e2e::real_etcd().join("etcdctl")));
}

/// A member is started at a new address before its peer URL is updated. The others cannot reach it, but it
/// reaches them. etcd responds over the same connections; etcd-rs cannot tell it from a copy, and waits for the update.
async fn moves_before_its_url_is_updated(target: Target) {
    let place = Place::new(target);
    let nodes = place.found().await;
    let [one, two, three] = nodes.each_ref().map(|node| place.endpoint(&node.host));
    let through = |endpoints| Operator { program: e2e::programs().ctl.clone(), place: &place, endpoints };
    let all = through(format!("{one},{two},{three}"));
    let first = through(one);
    let moved = through(three);
    all.all_is_well().await;
    let [_one, _two, mut third] = nodes;
    third.process.kill().unwrap();
    third.ended().await;
    first.comes_to_say("put while away", "OK\n").await;

    let url = format!("https://127.0.0.3:{}", free_port());
    let mut settings = place.founder("node3", "127.0.0.3");
    settings.insert("listen-peer-urls", url.clone());
    settings.insert("initial-advertise-peer-urls", url.clone());
    let mut third = place.start_by_flags(&settings, "127.0.0.3");
    if target == Target::Real {
        place.serves(&mut third).await;
    } else {
        let log = || fs::read_to_string(place.log("node3")).unwrap();
        eventually("the reason", async || log().contains("run `member update`").then_some(())).await;
        assert!(!log().contains("ready to serve client requests"));
    }

    let id = first.id("node3");
    let said = first.changes(&format!("member update {id} --peer-urls={url}")).await;
    assert!(said.contains(&format!("{id} updated in cluster")), "{said}");
    place.serves(&mut third).await;
    moved.comes_to_say("get while", "while\naway\n").await;
    moved.comes_to_say("put through it", "OK\n").await;
    first.comes_to_say("get through", "through\nit\n").await;
    all.all_is_well().await;
    let rows = first.table("member list");
    assert!(rows.iter().any(|row| row[1] == id && row.contains(&url)), "{url} is not in {rows:?}");
}

on_both! {
    a_member_can_move_before_its_peer_url_is_updated(target) run_alone(moves_before_its_url_is_updated(target));
}

#[test]
fn peers_move_to_tls_before_their_urls_are_updated() {
    run_alone(async {
        let place = Place::new(Target::Binary);
        let mut nodes = HOSTS.map(|(name, host)| {
            let mut settings = place.founder(name, host);
            for flag in ["listen-peer-urls", "initial-advertise-peer-urls", "initial-cluster"] {
                settings.insert(flag, settings[flag].replace("https", "http"));
            }
            place.start_by_flags(&settings, host)
        });
        let endpoints = nodes.each_ref().map(|node| place.endpoint(&node.host)).join(",");
        let operator = Operator { program: e2e::programs().ctl.clone(), place: &place, endpoints };
        operator.all_is_well().await;
        // One member first, and then all at once.
        for count in [1, 3] {
            for node in &mut nodes[..count] {
                node.process.kill().unwrap();
                node.ended().await;
            }
            for node in &mut nodes[..count] {
                *node = place.start_by_flags(&place.founder(&node.name, &node.host), &node.host);
            }
            operator.all_is_well().await;
        }
    });
}
