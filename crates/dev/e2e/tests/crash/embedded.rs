//! `Db` and `Replica` in processes that lose their power. Each test starts itself again as such a process.

#![expect(clippy::print_stdout, reason = "a child process reports to its test")]

use std::io::{self, Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use bytes::Bytes;
use db::{Db, RangeOptions};
use etcd_rs_e2e::linear::{self, Answer, Call, Event, Found, Request, Return, Step, StepResult};
use etcd_rs_e2e::random::Source;
use etcd_rs_e2e::{
    CONDITION_TIMEOUT, PowerFailures, SmallDisk, eventually, free_port, incompressible, other_host,
};
use futures_util::future::join_all;
use raftlog::{Config, Machine, Replica};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

const ARGUMENTS: &str = "EMBEDDED_ARGUMENTS";

struct Embedder {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Embedder {
    fn start(test: &str, dir: &Path, disk: &PowerFailures, arguments: &str) -> Self {
        std::fs::create_dir_all(dir.join("disk")).unwrap();
        let dir = dir.canonicalize().unwrap();
        Self::start_inside(&disk.inside(&dir.join("disk"), &dir.join("image")), test, arguments)
    }

    /// `words` are the prefix of the command.
    fn start_inside(words: &[String], test: &str, arguments: &str) -> Self {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg(std::env::current_exe().unwrap()).args([test, "--nocapture"]);
        command.env(ARGUMENTS, arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        Self { output: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    async fn line(&mut self) -> Option<String> {
        loop {
            let line =
                tokio::time::timeout(CONDITION_TIMEOUT, self.output.next_line()).await.unwrap().unwrap()?;
            if let Some((_, text)) = line.split_once("=> ") {
                return Some(text.to_owned());
            }
        }
    }

    /// Kills [`write_forever`], and returns the highest revision in its remaining output.
    async fn kill_writer(&mut self) -> i64 {
        self.child.kill().await.unwrap();
        let mut seen = 0;
        while let Some(line) = self.line().await {
            seen = seen.max(line.parse().unwrap_or(0));
        }
        seen
    }

    async fn send(&mut self, request: &str) {
        self.child.stdin.as_mut().unwrap().write_all(format!("{request}\n").as_bytes()).await.unwrap();
    }

    async fn ask(&mut self, request: &str) -> Option<String> {
        self.send(request).await;
        self.line().await.expect("the member runs").strip_prefix("ok ").map(str::to_owned)
    }
}

fn data_dir() -> String {
    std::env::var("POWERFAIL_DIRECTORY").unwrap() + "/data"
}

/// Prints the revision that it finds, and then each one that a writer, a reader or a watcher sees. 0 is a refused write.
async fn write_forever() {
    let db = Db::builder().history(200).open(data_dir()).await.unwrap();
    let found = db.range(RangeOptions::prefix("")).await.unwrap();
    assert!(found.revision == 1 || found.count == 2);
    assert!(found.kvs.iter().all(|kv| kv.version == found.revision - 1 && kv.value == found.kvs[0].value));
    println!("=> {}", found.revision);
    let mut watcher = db.watch("a").await.unwrap();
    let write = async |writer: u8| {
        let value = Bytes::from(incompressible(2000 * usize::from(writer)));
        loop {
            let value = value.clone();
            let written = db.transact(|txn| {
                txn.put("a", value.clone()).and(txn.put("b", value)).map(|()| txn.revision())
            });
            match written.await {
                Err(db::Error::NoSpace) => println!("=> 0"),
                written => println!("=> {}", written.unwrap()),
            }
            println!("=> {}", db.get("b").await.unwrap().map_or(1, |kv| kv.mod_revision));
        }
    };
    let watch = async {
        while let Ok(event) = watcher.recv().await {
            println!("=> {}", event.kv.mod_revision);
        }
    };
    tokio::join!(join_all((0..8).map(write)), watch);
}

#[tokio::test]
async fn a_db_loses_nothing_that_was_seen() {
    if std::env::var(ARGUMENTS).is_ok() {
        return write_forever().await;
    }
    for (early, lies) in [(0, false), (30, false), (0, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut seen = 0;
        let mut has_lost = false;
        // The long runs fill the journal, and reach a compaction.
        for lines in [5, 0, 1730, 40, 2500, 0] {
            let disk = PowerFailures { early, seed: lines, lies };
            let mut embedder = Embedder::start("a_db_loses_nothing_that_was_seen", dir.path(), &disk, "");
            has_lost = embedder.line().await.is_none_or(|found| found.parse::<i64>().unwrap() < seen);
            for _ in 0..if has_lost { 0 } else { lines } {
                seen = seen.max(embedder.line().await.unwrap().parse().unwrap());
            }
            seen = seen.max(embedder.kill_writer().await);
            if has_lost {
                break;
            }
        }
        assert_eq!(has_lost, lies, "{early} % of the writes were early");
    }
}

/// Another program fills and frees the disk at seeded moments, also before an open. `ETCD_RS_SEED` selects other moments.
#[tokio::test]
async fn a_db_on_a_disk_that_fills_loses_nothing_that_was_seen() {
    if std::env::var(ARGUMENTS).is_ok() {
        println!("=> started");
        io::stdin().read_line(&mut String::new()).unwrap();
        return write_forever().await;
    }
    let mut source = Source::new(std::env::var("ETCD_RS_SEED").map_or(1, |seed| seed.parse().unwrap()));
    let mount = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    let disk = SmallDisk::new(mount.path(), 64 << 20);
    let mut seen = 0;
    let mut refusals = 0;
    for run in 0..10 {
        let power = PowerFailures { early: 30, seed: source.below(u64::MAX), lies: false };
        let words = [disk.inside(), power.inside(&mount.path().join("disk"), &outside.path().join("image"))];
        let mut embedder = Embedder::start_inside(&words.concat(), "a_db_on_a_disk_that_fills", "");
        // The simulated disk has restored its files, which needs space.
        embedder.line().await.unwrap();
        let mut was_full = false;
        let mut fill_or_free = |may_fill: bool| {
            let is_full = may_fill && source.below(2) == 0;
            // Filling a full disk again takes the reserve that the `Db` has released.
            match (std::mem::replace(&mut was_full, is_full), is_full) {
                (_, true) => disk.fill(),
                (true, false) => disk.make_room(),
                (false, false) => {}
            }
            (is_full, source.below(400))
        };
        fill_or_free(run > 0);
        embedder.send("open").await;
        assert!(embedder.line().await.unwrap().parse::<i64>().unwrap() >= seen, "run {run}");
        for _ in 0..6 {
            let (is_full, lines) = fill_or_free(true);
            let before = seen;
            let begun = Instant::now();
            for line in 0.. {
                let revision = embedder.line().await.expect("the database stays open").parse().unwrap();
                seen = seen.max(revision);
                refusals += u32::from(revision == 0);
                assert!(begun.elapsed() < CONDITION_TIMEOUT, "run {run}: writes do not resume");
                if line >= lines && (is_full || seen > before + 20) {
                    break;
                }
            }
        }
        seen = seen.max(embedder.kill_writer().await);
        fill_or_free(false);
    }
    assert!(refusals > 0);
}

/// Opens a `Db` and a `Replica` below `dir`, reports the outcomes, and keeps them until the input ends.
async fn open_both(dir: &Path) {
    let db = Db::open(dir.join("db")).await;
    // With a log of its own, each replica depends on the lock of the machine's directory.
    let log_dir = Some(dir.join(std::process::id().to_string()));
    let config = Config { log_dir, ..Config::single(1, 7, dir.join("replica")) };
    let replica = Replica::builder(config).open(Register(vec!["none".to_owned()])).await;
    let db = db.inspect_err(|error| println!("=> {error}"));
    let replica = replica.inspect_err(|error| println!("=> {error:?}"));
    if let (Ok(db), Ok(replica)) = (db, replica) {
        db.put("a", "1").await.unwrap();
        replica.propose("1").await.unwrap();
        println!("=> open");
        io::stdin().read_line(&mut String::new()).unwrap();
    }
}

/// Regression: both locked only their directory, which on NFS excludes no other host.
#[tokio::test]
async fn on_nfs_a_db_and_a_replica_exclude_another_host() {
    if let Ok(dir) = std::env::var(ARGUMENTS) {
        return open_both(Path::new(&dir)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let start = || {
        let test = "on_nfs_a_db_and_a_replica_exclude_another_host";
        Embedder::start_inside(&other_host::inside(&["NFS=1"]), test, dir.path().to_str().unwrap())
    };
    let mut first = start();
    assert_eq!(first.line().await.unwrap(), "open");
    let mut second = start();
    // RocksDB's own lock would name the directory of the state.
    let refusal = second.line().await.unwrap();
    assert!(
        refusal.contains(&format!("{}/db", dir.path().display())) && !refusal.contains("db-state"),
        "{refusal}"
    );
    assert!(second.line().await.unwrap().starts_with("Locked"));
}

/// All values of one key. The number of values is the revision.
struct Register(Vec<String>);

impl Register {
    fn newest(&self) -> String {
        format!("{} {}", self.0.len(), self.0.last().unwrap())
    }
}

impl Machine for Register {
    type Output = String;

    fn apply(&mut self, command: &[u8]) -> String {
        let before = self.newest();
        self.0.push(String::from_utf8_lossy(command).into_owned());
        before
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        Ok(serde_json::to_writer(to, &self.0)?)
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        Ok(Self(serde_json::from_reader(from)?))
    }
}

/// The arguments are the id, and the ports of all members from 1 on.
async fn serve_register(arguments: &str) {
    let words: Vec<_> = arguments.split(' ').collect();
    let address = |id: u64| format!("127.0.0.1:{}", words[usize::try_from(id).unwrap()]);
    let id = words[0].parse().unwrap();
    let url = |id| format!("http://{}", address(id));
    let config = Config { snapshot_entries: 20, keep_entries: 5, ..Config::new(id, 7, data_dir()) };
    let builder = Replica::builder(config).bootstrap((1..=3).filter(|_| id <= 3).map(|id| (id, url(id))));
    let listener = tokio::net::TcpListener::bind(address(id)).await.unwrap();
    let replica = builder.listen(listener).open(Register(vec!["none".to_owned()])).await.unwrap();
    let mut requests = BufReader::new(tokio::io::stdin()).lines();
    while let Some(request) = requests.next_line().await.unwrap() {
        let response = match request.split_once(' ').unwrap_or((&request, "")) {
            ("put", value) => replica.propose(value).await,
            ("get", _) => replica.read(Register::newest).await,
            ("history", _) => replica.read(|register| register.0.join(" ")).await,
            ("add", id) => {
                replica.add_voter(id.parse().unwrap(), url(id.parse().unwrap())).await.map(|()| String::new())
            }
            ("remove", id) => replica.remove(id.parse().unwrap()).await.map(|()| String::new()),
            _ => Ok(replica.failed().await.to_string()),
        };
        println!("=> {}", response.map_or_else(|error| error.to_string(), |text| format!("ok {text}")));
    }
}

fn found(revision: i64, value: &str) -> Option<Found> {
    (revision > 1).then(|| Found {
        value: value.to_owned(),
        create_revision: 2,
        mod_revision: revision,
        version: revision - 1,
    })
}

/// Writes and reads in turn. A victim is killed with a write in flight.
async fn use_register(member: &mut Embedder, client: String, is_victim: bool, begun: Instant) -> Vec<Call> {
    let mut calls = Vec::new();
    let now = || u64::try_from(begun.elapsed().as_nanos()).unwrap();
    for number in 0..if is_victim { 11 } else { 50 } {
        let key = "key".to_owned();
        let value = format!("{client}-{number}");
        let is_put = number % 2 == 0;
        let called = now();
        let (line, step) = if is_put {
            (format!("put {value}"), Step::Put(key, value))
        } else {
            ("get".to_owned(), Step::Get(key))
        };
        let response = if is_victim && number == 10 {
            member.send(&line).await;
            member.child.kill().await.unwrap();
            None
        } else {
            member.ask(&line).await
        };
        let returned = response.map(|response| {
            let (revision, value) = response.split_once(' ').unwrap();
            let revision: i64 = revision.parse().unwrap();
            let result: fn(_) -> _ = if is_put { StepResult::Put } else { StepResult::Got };
            let answer = Answer { succeeded: true, outcomes: vec![result(found(revision, value))] };
            Return { at: now(), revision: revision + i64::from(is_put), answer }
        });
        calls.push(Call {
            client: client.clone(),
            called,
            request: Request::plain(step),
            serializable: false,
            returned,
        });
    }
    calls
}

#[tokio::test]
async fn replicas_are_linearizable_with_kills_and_lost_disks() {
    if let Ok(arguments) = std::env::var(ARGUMENTS) {
        return Box::pin(serve_register(&arguments)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let begun = Instant::now();
    let mut calls = Vec::new();
    let ports = [(); 6].map(|()| free_port().to_string()).join(" ");
    let start = |id: usize| {
        let disk = PowerFailures { early: 20, seed: id as u64, lies: false };
        Embedder::start(
            "replicas_are_linearizable_with_kills",
            &dir.path().join(id.to_string()),
            &disk,
            &format!("{id} {ports}"),
        )
    };
    let mut members = [1, 2, 3].map(start);
    // Each founder is killed once, and then loses its disk.
    for round in 0..6 {
        let victim = round % 3;
        let id = round % 3 + 1;
        let clients = members
            .iter_mut()
            .enumerate()
            .map(|(at, member)| use_register(member, format!("{round}-{at}"), at == victim, begun));
        calls.extend(join_all(clients).await.concat());
        if round < 3 {
            members[victim] = start(id);
            continue;
        }
        std::fs::remove_dir_all(dir.path().join(id.to_string())).unwrap();
        assert!(start(id).ask("failed").await.unwrap().contains("has run before with another log"));
        members[victim] = start(id + 3);
        members[id % 3].ask(&format!("remove {id}")).await.unwrap();
        members[id % 3].ask(&format!("add {}", id + 3)).await.unwrap();
    }
    for member in &mut members {
        member.child.kill().await.unwrap();
    }
    for member in &mut [4, 5, 6].map(start) {
        let history = eventually("the history", async || member.ask("history").await).await;
        let event =
            |(revision, value)| Event { revision, key: "key".to_owned(), found: found(revision, value) };
        let history: Vec<_> = (1..).zip(history.split(' ')).skip(1).map(event).collect();
        assert!(history.len() > 100);
        linear::check(&calls, &history, &[]).unwrap();
    }
}
