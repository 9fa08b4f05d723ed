//! The steps that copy the store with a tool. Each file is deleted as soon as the next one is complete.

use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use tempfile::TempDir;
use tokio::time::sleep;

use super::process::disk_usage;
use super::process::{MeteredProcess, POLL};
use super::store::{LargeStore, serving};
use crate::bulk_client::BulkClient;
use crate::results::Unit;
use crate::server::Member;

const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
const FILE: &str = "snapshot.db";
/// The updates that an export must replay.
const BACKUP_UPDATES: u64 = 5000;

impl LargeStore<'_> {
    pub(super) async fn snapshot(&self, client: &BulkClient) -> Result<()> {
        let directory = TempDir::new_in(&self.run.flags.data)?;
        let line = format!("--endpoints={} snapshot save {FILE}", self.member.client);
        let tool = self.tool(Some("etcdctl"), directory.path(), &line)?;
        self.run.measure("save", &[&tool, &self.process], tool.finish()).await?;
        Box::pin(self.restore("save", client, directory.path())).await
    }

    pub(super) async fn backup(&self, client: &BulkClient) -> Result<()> {
        let run = self.run;
        let temporary = TempDir::new_in(&self.run.flags.data)?;
        let directory = temporary.path();
        let store = temporary.path().join("store");
        self.tool(None, directory, "backup new-key key")?.finish().await?;
        let line = format!(
            "--endpoints={} backup run store --key-file=key --temp-dir=. --interval=1s",
            self.member.client
        );
        let tool = self.tool(None, directory, &line)?;
        let saved = async |kind| {
            let revision = u64::try_from(client.revision().await?)?;
            while !objects(directory, kind).iter().any(|(_, last)| *last >= revision) {
                sleep(POLL).await;
            }
            Ok(())
        };
        let work = async {
            saved("snapshot").await?;
            run.set.put(client, run.set.scattered(0..BACKUP_UPDATES.min(run.set.keys / 20))).await?;
            saved("changes").await
        };
        run.measure("backup run", &[&tool, &self.process], Box::pin(work)).await?;
        drop(tool);
        run.bytes("backup run", "disk", disk_usage(&store));
        let tool = self.tool(None, directory, &format!("backup export store --key-file=key {FILE}"))?;
        run.measure("export", &[&tool], tool.finish()).await?;
        fs::remove_dir_all(store)?;
        Box::pin(self.restore("export", client, directory)).await
    }

    /// Restores the file that the step `origin` has written. Fails unless a member with that data has the source's hash.
    async fn restore(&self, origin: &str, client: &BulkClient, directory: &Path) -> Result<()> {
        let run = self.run;
        let member = Member::new("restored")?;
        let step = format!("restore after {origin}");
        run.bytes(origin, "file", fs::metadata(directory.join(FILE))?.len());
        let line = format!(
            "snapshot restore {FILE} --name=restored --data-dir=restored --bump-revision=0 --initial-cluster={} \
             --initial-advertise-peer-urls=http://{}",
            member.cluster_entry(),
            member.advertised
        );
        let tool = self.tool(Some("etcdutl"), directory, &line)?;
        run.measure(&step, &[&tool], tool.finish()).await?;
        fs::remove_file(directory.join(FILE))?;

        let process = run.spawn_member("restored member", &[&member], directory, &[])?;
        let hash = async |client: &BulkClient| {
            let response: pb::HashKvResponse = client.call(HASH_KV, &pb::HashKvRequest::default()).await?;
            anyhow::Ok((response.hash, response.header.context("a response without a header")?.revision))
        };
        let hashes = async { tokio::try_join!(hash(client), async { hash(&serving(&member).await?).await }) };
        let (source, restored) =
            run.supervise("HashKV", &[&self.process, &process], Box::pin(hashes)).await?;
        run.add(&step, "hashes that differ", Unit::Count, f64::from(source != restored));
        ensure!(source == restored, "hash and revision are {restored:?}, but {source:?} at the source");
        Ok(())
    }

    /// Starts the product's tool in a directory. If etcd has no tool for the command, this build's tool stands in.
    fn tool(&self, of_etcd: Option<&str>, directory: &Path, line: &str) -> Result<MeteredProcess> {
        let flags = self.run.flags;
        let server = &self.run.product.program;
        let program = match (server.with_file_name("etcd-rs-ctl"), of_etcd) {
            (own, _) if own.exists() => own,
            (_, Some(name)) => server.with_file_name(name),
            (_, None) => flags.server.with_file_name("etcd-rs-ctl"),
        };
        let mut command = Command::new(path::absolute(program)?);
        command.env_clear().env("TMPDIR", directory).current_dir(directory).args(line.split(' '));
        self.run.spawn("tool", &mut command, flags.large.tool_memory)
    }
}

/// The objects of one kind in the backup, with the last revision in their names.
fn objects(directory: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
    let entries =
        |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = entries(directory.join("store")).flat_map(entries);
    let with_revision = |file: PathBuf| {
        let revision = file.file_name()?.to_str()?.strip_suffix(kind)?.split('-').nth(1)?.parse().ok()?;
        Some((file, revision))
    };
    files.filter_map(with_revision).collect()
}
