//! The rows of ctl and utl, compared with etcdctl and etcdutl. They measure the tool, not the member.

use std::fs::{self, File};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::data::Data;
use super::grpc::{grant, put};
use super::row::{Cost, Row, State, on, row};
use super::session::{Session, contains, occurrences};
use crate::data_set::ALL;

/// The calls of a row with a short command.
const RUNS: u64 = 10;
/// The first key after those of the data set.
const END: &str = "/registry0";
const SNAPSHOT: &str = "snapshot.db";
/// The standard input of each tool. Only `txn` reads it.
const TXN: &str = "mod(\"/tool\") > \"-1\"\n\nput /tool value\nget /tool\n\n\n";

/// The output formats of keys, and the text that each key has in them.
const FORMATS: [(&str, &str, &str); 5] = [
    ("simple", "-w simple", ALL),
    ("hex", "--hex", r"\x2f\x72\x65\x67\x69"),
    ("json", "-w json", "\"mod_revision\""),
    ("fields", "-w fields", "\"ModRevision\""),
    ("protobuf", "-w protobuf", ALL),
];

/// Short commands: the name of the row, the arguments, and a text of the output.
const COMMANDS: [(&str, &str, &str); 15] = [
    ("version", "version", "version"),
    ("put", "put /tool value", "OK"),
    ("get", "get /registry/ --prefix --limit=1", ALL),
    ("del", "del /missing", "0"),
    ("txn", "txn", "SUCCESS"),
    ("lease.grant", "lease grant 3600", "granted"),
    ("lock", "lock tool /bin/echo held", "held"),
    ("member.list.simple", "member list", "started"),
    ("member.list.table", "member list -w table", "started"),
    ("member.list.json", "member list -w json", "peerURLs"),
    ("endpoint.status.table", "endpoint status -w table", "127.0.0.1"),
    ("endpoint.status.json", "endpoint status -w json", "dbSize"),
    ("endpoint.health", "endpoint health -w json", "\"health\":true"),
    ("endpoint.hashkv", "endpoint hashkv", "127.0.0.1"),
    ("auth.status", "auth status", "false"),
];

#[derive(Debug, Clone, Copy)]
enum Tool {
    Ctl,
    Utl,
}

pub(super) fn rows() -> Vec<Row> {
    let mut rows = vec![on(Data::Few, "ctl", short_commands())];
    for data in [Data::Small, Data::Large] {
        rows.push(on(data, "ctl", bulk_commands()));
        rows.push(on(data, "utl", offline_commands()));
    }
    let of_tool = |row: Row| if row.cost == Cost::Member { row.cost(Cost::Tool) } else { row };
    rows.into_iter().flatten().map(of_tool).collect()
}

fn short_commands() -> Vec<Row> {
    let short = |(name, line, text): (_, &'static str, &'static str)| {
        row(name, RUNS, async move |s, _| run(s, Tool::Ctl, line, text, 1).await)
    };
    let mut rows = Vec::from(COMMANDS.map(short));
    rows.extend([
        short(("lease.list", "lease list", "found")).after(async |s, _| grant(s, 100).await),
        row("elect", RUNS, async |s, n| {
            terminate(follow(s, &format!("elect tool-{n} proposal"), "proposal", 1).await?).await
        }),
    ]);
    rows
}

fn bulk_commands() -> Vec<Row> {
    let whole = |name: &str, line: String, text: &'static str| {
        row(name, 1, async move |s, _| run(s, Tool::Ctl, &line, text, s.set.keys).await)
    };
    let mut rows = Vec::new();
    for (format, flag, text) in FORMATS {
        rows.push(whole(&format!("get.{format}"), format!("get {ALL} --prefix {flag}"), text));
    }
    for (format, flag, text) in [FORMATS[0], FORMATS[2]] {
        rows.push(row(&format!("watch.{format}"), 1, async move |s, _| {
            let line = format!("watch {ALL} {END}0 --rev={} {flag}", s.loaded.old_revision + 1);
            let mut tool = follow(s, &line, text, s.set.keys).await?;
            // A signal would kill the tool before it writes a profile. It exits when an event meets a closed pipe.
            tool.stdout = None;
            put(s, END.into(), END.into()).await?;
            Ok(tool.wait().await.map(drop)?)
        }));
    }
    rows.extend([
        whole("get.keys-only", format!("get {ALL} --prefix --keys-only"), ALL),
        whole("export", format!("export {ALL}"), ALL).ours_only(),
        row("ls", 1, async |s, _| run(s, Tool::Ctl, "ls /registry/", "pods/", 1).await).ours_only(),
        row("du", 1, async |s, _| run(s, Tool::Ctl, "du", ALL, 1).await).ours_only(),
        row("snapshot.save", 1, async |s, _| save(s).await),
    ]);
    rows
}

fn offline_commands() -> Vec<Row> {
    let saved =
        async |s: &Session<'_>, _| if s.directory.join(SNAPSHOT).exists() { Ok(()) } else { save(s).await };
    // `etcdutl hashkv` changes its file.
    let copied = async move |s: &Session<'_>, calls| {
        saved(s, calls).await?;
        Ok(fs::copy(s.directory.join(SNAPSHOT), s.directory.join("copy.db")).map(drop)?)
    };
    let restore = async |s: &Session<'_>, _| {
        let mut tool = command(s, Tool::Utl, &format!("snapshot restore {SNAPSHOT}"))?;
        output(s, tool.args(&s.restore_flags)).await.map(drop)
    };
    vec![
        row("start", 1, async |_, _| Ok(())).state(State::Stopped).cost(Cost::ToolAndStart),
        row("snapshot.status", 1, async |s, _| {
            run(s, Tool::Utl, &format!("snapshot status -w json {SNAPSHOT}"), "totalKey", 1).await
        })
        .after(saved),
        row("hashkv", 1, async |s, _| run(s, Tool::Utl, "hashkv -w json copy.db", "hash", 1).await)
            .after(copied),
        row("snapshot.restore", 1, async |s, _| {
            output(
                s,
                &mut command(s, Tool::Utl, &format!("snapshot restore {SNAPSHOT} --data-dir=restored"))?,
            )
            .await?;
            fs::remove_dir_all(s.directory.join("restored")).context("remove the restored data")
        })
        .after(saved),
        row("defrag", 1, async |s, _| {
            output(s, command(s, Tool::Utl, "defrag --data-dir")?.arg(&s.data_dir)).await.map(drop)
        })
        .state(State::Stopped),
        row("snapshot.restore-and-start", 1, restore)
            .after(saved)
            .state(State::Lost)
            .cost(Cost::ToolAndStart),
    ]
}

/// The command line of the tool that lies beside the server.
fn command(session: &Session<'_>, tool: Tool, line: &str) -> Result<Command> {
    let names: &[&str] = match tool {
        Tool::Ctl => &["etcd-rs-ctl", "etcdctl"],
        // etcd 3.4 has no etcdutl.
        Tool::Utl => &["etcd-rs-utl", "etcdutl", "etcdctl"],
    };
    let program = names.iter().map(|name| session.programs.join(name)).find(|path| path.exists());
    let mut command =
        Command::new(program.with_context(|| format!("none of {names:?} is beside the server"))?);
    if matches!(tool, Tool::Ctl) {
        command.arg(format!("--endpoints={}", session.address)).arg("--command-timeout=60s");
    }
    let input = session.directory.join("tool.in");
    fs::write(&input, TXN)?;
    command.args(line.split(' ')).env_clear().current_dir(&session.directory).kill_on_drop(true);
    command.stdin(File::open(input)?).stdout(Stdio::piped());
    command.stderr(File::create(session.directory.join("tool.log"))?);
    Ok(command)
}

/// Runs a tool to its end, and returns its standard output.
async fn output(session: &Session<'_>, command: &mut Command) -> Result<Vec<u8>> {
    let output = command.spawn()?.wait_with_output().await?;
    let log = fs::read_to_string(session.directory.join("tool.log"))?;
    ensure!(output.status.success(), "{}: {}", output.status, log.lines().last().unwrap_or_default());
    Ok(output.stdout)
}

async fn run(session: &Session<'_>, tool: Tool, line: &str, text: &str, times: u64) -> Result<()> {
    contains(&output(session, &mut command(session, tool, line)?).await?, text, times)
}

async fn save(session: &Session<'_>) -> Result<()> {
    run(session, Tool::Ctl, &format!("snapshot save {SNAPSHOT}"), "saved", 1).await
}

/// Starts a command of ctl that never ends, and waits until it has printed a text this often.
async fn follow(session: &Session<'_>, line: &str, text: &str, times: u64) -> Result<Child> {
    let mut child = command(session, Tool::Ctl, line)?.spawn()?;
    let mut stdout = child.stdout.take().context("no output")?;
    let mut unread = Vec::with_capacity(1 << 17);
    let mut found = 0;
    while found < times {
        ensure!(
            stdout.read_buf(&mut unread).await? > 0,
            "the tool has ended after {found} of {times} results"
        );
        found += occurrences(&unread, text);
        // The rest may be the beginning of the text.
        unread.drain(..unread.len().saturating_sub(text.len() - 1));
    }
    child.stdout = Some(stdout);
    Ok(child)
}

/// Ends a process with SIGTERM, so that an instrumented one writes its profile.
pub(super) async fn terminate(child: Child) -> Result<()> {
    let pid =
        child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).context("the process has ended")?;
    kill_process(pid, Signal::TERM)?;
    child.wait_with_output().await?;
    Ok(())
}
