//! `backup` against running members of etcd-rs and of a real etcd. The crate `backup` tests broken objects.

mod check_cluster;
mod clouds;
mod commands;
mod faults;
mod freshness;
mod kubernetes;
mod model;
mod policy;
mod restores;
mod snapshot_files;
mod stores;

use std::path::PathBuf;
use std::process::Command;

use api::etcdserverpb as pb;
use etcd_rs_e2e::{Http, Member, Running, Said, Shell, Target, eventually, programs};
use serde_json::Value;
use tempfile::TempDir;

/// An encrypted backup of a cluster.
struct Backup {
    shell: Shell,
    directory: TempDir,
    location: String,
    /// The whole environment of the commands, so that no credentials of the machine are used.
    variables: Vec<(&'static str, String)>,
}

/// The compacted revision and the hash of a response to `HashKV`.
type Hash = (i64, u32);

impl Backup {
    fn of(shell: Shell) -> Self {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let backup = Self { shell, directory, location: "store".to_owned(), variables: Vec::new() };
        backup.says("new-key key");
        backup
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A subcommand of `backup`. `@` stands for the location and the key file.
    fn command(&self, line: &str) -> Command {
        let line = format!("backup {}", line.replace('@', &format!("{} --key-file key", self.location)));
        let mut command = self.shell.command(&line.split_whitespace().collect::<Vec<_>>());
        command.env_clear().envs(self.variables.clone()).current_dir(self.directory.path());
        command
    }

    fn ask(&self, line: &str) -> Said {
        let output = self.command(line).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Said { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }

    fn says(&self, line: &str) -> String {
        let said = self.ask(line);
        assert_eq!(said.code, Some(0), "{line}: {}{}", said.out, said.err);
        said.out
    }

    fn refuses(&self, line: &str, text: &str) {
        let said = self.ask(line);
        assert!(said.code != Some(0) && said.err.contains(text), "{line}: {said:?}");
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.says(&format!("{line} -w json"))).unwrap()
    }

    fn start(&self, flags: &str) -> Running {
        Running::new(&mut self.command(&format!("run @ --interval 100ms {flags}")))
    }

    /// Starts `run`, and waits until its chain has a snapshot and segments that a later `run` can continue.
    async fn begin(&self, member: &Member, flags: &str) -> Running {
        let run = self.start(flags);
        logs(&run, "saved a snapshot");
        for _ in 0..2 {
            member.put("begun", "").await;
            self.saved(member).await;
        }
        run
    }

    /// The files of the objects with this extension.
    fn objects(&self, extension: &str) -> Vec<PathBuf> {
        let entries =
            |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
        let mut files: Vec<_> = entries(self.path(&self.location)).flat_map(entries).collect();
        files.retain(|file| file.extension().is_some_and(|it| it == extension));
        files.sort();
        files
    }

    /// The chain and the first and last revision of each range.
    fn ranges(&self) -> Vec<(String, i64, i64)> {
        let range = |range: &Value| {
            let [from, to] = ["from", "to"].map(|end| range[end]["revision"].as_i64().unwrap());
            (range["from"]["chain"].as_str().unwrap().to_owned(), from, to)
        };
        self.json("list @")["ranges"].as_array().unwrap().iter().map(range).collect()
    }

    /// Saves the cluster to the file `saved.db`.
    fn save_snapshot(&self) {
        self.shell.says(&["snapshot", "save", self.path("saved.db").to_str().unwrap()]);
    }

    /// Waits until the last range has the member's revision.
    async fn saved(&self, member: &Member) {
        let revision = member.revision().await;
        eventually("the saved revision", async || self.ranges().pop().filter(|range| range.2 == revision))
            .await;
    }

    /// Exports a point to `out.db`, and returns its revision and its hash.
    fn export(&self, flags: &str) -> (i64, Hash) {
        self.try_export(flags)
            .unwrap_or_else(|error| panic!("export {flags}: {error}{}", self.says("list @")))
    }

    fn try_export(&self, flags: &str) -> Result<(i64, Hash), String> {
        let said = self.ask(&format!("export @ out.db {flags} -w json"));
        if said.code == Some(1) {
            return Err(said.err);
        }
        assert_eq!(said.code, Some(0), "{said:?}");
        let revision =
            serde_json::from_str::<Value>(&said.out).unwrap()["point"]["revision"].as_i64().unwrap();
        let output =
            programs().utl().args(["hashkv", "-w", "json"]).arg(self.path("out.db")).output().unwrap();
        let hash: Value = serde_json::from_slice(&output.stdout).unwrap();
        let number = |field: &str| hash[field].as_i64().unwrap_or_else(|| panic!("{hash}"));
        assert_eq!(number("hashRevision"), revision);
        Ok((revision, (number("compactRevision"), number("hash").try_into().unwrap())))
    }

    /// Stops `run`, and checks that the backup is sound and ends with the member's state.
    async fn finish(&self, run: Running, member: &Member) {
        run.signal("TERM");
        let (status, _, log) = run.ended().await;
        assert!(status.success(), "{log:#?}");
        assert_eq!(self.export(""), state(member).await, "{log:#?}");
        self.says("verify @");
    }
}

/// The member's revision and its hash.
async fn state(member: &Member) -> (i64, Hash) {
    let revision = member.revision().await;
    let response =
        member.maintenance().hash_kv(pb::HashKvRequest { revision: 0 }).await.unwrap().into_inner();
    (revision, (response.compact_revision, response.hash))
}

/// A metric of the `run` at an address.
async fn gauge(address: &str, name: &str) -> f64 {
    commands::metric(&Http::send_to(address, "GET", "/metrics", &[], "").await.body().await, name)
        .parse()
        .unwrap()
}

/// Raises or disarms the fence of a promotion.
async fn fence(member: &Member, action: pb::alarm_request::AlarmAction) {
    let is_forced = action == pb::alarm_request::AlarmAction::Deactivate && member.target() != Target::Real;
    let member_id = 0xfe4c_ed00_0001_0001;
    let alarm = if is_forced { pb::AlarmType::None } else { pb::AlarmType::Corrupt }.into();
    member.maintenance().alarm(pb::AlarmRequest { action: action.into(), member_id, alarm }).await.unwrap();
}

/// Reads the log up to a line with this text, and returns that line.
#[expect(clippy::print_stdout, reason = "a test that fails shows the log")]
fn logs(run: &Running, text: &str) -> String {
    std::iter::repeat_with(|| run.complaint())
        .inspect(|line| println!("{line}"))
        .find(|line| line.contains(text))
        .unwrap()
}
