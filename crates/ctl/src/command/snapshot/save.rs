//! `snapshot save`: saves the state of a member to a file.
//!
//! The snapshot is written to a temporary file and renamed once it is complete and synced. The requested name
//! never holds a partial snapshot.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use client::Client;
use tokio::time::Instant;

use super::super::{Command, Invocation, Session, say};
use crate::failure::{Failure, Result};
use crate::files::{self, PartFile};
use crate::go;
use crate::output::err_line;
use crate::printer::{json_string, si};
use crate::progress::{self, ElapsedTime, Progress};

pub(super) static COMMAND: Command =
    Command::new("save", "<filename>", "Saves a snapshot of a member to a file", run!(run));

/// The length of the SHA-256 hash at the end of a snapshot. The pages before it fill whole sectors.
const TRAILER: u64 = 32;
const SECTOR: u64 = 512;

async fn run(invocation: Invocation) -> Result {
    let [file] = invocation.args() else {
        return Err(Failure::bad_args("snapshot save expects one argument <filename>"));
    };
    let path = files::output_path(file)?;
    let (session, client) = invocation.connect().await?;
    if client.endpoints().len() > 1 {
        let endpoints = client.endpoints().join(" ");
        return Err(Failure::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{endpoints}]"
        )));
    }
    ensure_an_answer(&session, &client).await?;
    let saving = save(&client, &path);
    let version = match session.globals.explicit_timeout() {
        Some(limit) => tokio::time::timeout(limit, saving).await.unwrap_or_else(|_| Err(too_late())),
        None => saving.await,
    }?;
    say(format!("Snapshot saved at {}", path.display()))?;
    if version.is_empty() { Ok(()) } else { say(format!("Server version {version}")) }
}

/// Checks that the member answers. A snapshot has no timeout, so an unresponsive member would hang the
/// command, as it does etcdctl.
async fn ensure_an_answer(session: &Session, client: &Client) -> Result {
    match session.within(client.status()).await {
        Err(client::Error::DeadlineExceeded) => Err(too_late()),
        // The snapshot request will report any other error.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn too_late() -> Failure {
    Failure::interrupted(client::Error::DeadlineExceeded)
}

/// Receives a snapshot, and returns the version of the server.
async fn save(client: &Client, path: &Path) -> Result<String> {
    let part = PartFile::create(path).await?;
    let started = Instant::now();
    let endpoint = client.endpoints().join(",");
    info("fetching snapshot", &[("endpoint", &endpoint)]);
    let (bytes, version) = receive(client, part.file()).await?;
    if bytes % SECTOR != TRAILER {
        return Err(Failure::interrupted(format!("sha256 checksum not found [bytes: {bytes}]")));
    }
    let took = go::Duration::from(started.elapsed()).to_string();
    info(
        "fetched snapshot",
        &[("endpoint", &endpoint), ("size", &si(bytes)), ("took", &took), ("etcd-version", &version)],
    );
    part.finish()?;
    info("saved", &[("path", &path.display().to_string())]);
    Ok(version)
}

async fn receive(client: &Client, mut file: &File) -> Result<(u64, String)> {
    let mut waiting = Some(ElapsedTime::show("waiting while the member measures the snapshot"));
    let mut pieces = client.snapshot().await.map_err(refused)?;
    let mut bytes = 0;
    let mut version = String::new();
    let mut progress = Progress::logged("receiving the snapshot");
    while let Some(piece) = pieces.next().await.map_err(refused)? {
        drop(waiting.take());
        file.write_all(&piece.blob).map_err(|error| {
            Failure::interrupted(format!("could not write snapshot: {}", go::os_error(&error)))
        })?;
        bytes += piece.blob.len() as u64;
        version = piece.version;
        progress.show(Some(progress::part(bytes, bytes + piece.remaining_bytes)), || si(bytes));
    }
    progress.end(Some(1.0), &si(bytes));
    Ok((bytes, version))
}

/// This command prints errors in gRPC's format.
fn refused(error: client::Error) -> Failure {
    match error {
        client::Error::Rpc { code, message } => {
            Failure::interrupted(format!("rpc error: code = {code:?} desc = {message}"))
        }
        other => Failure::interrupted(other),
    }
}

fn info(message: &str, fields: &[(&str, &str)]) {
    let fields = fields.iter().map(|(name, value)| format!(",{}:{}", json_string(name), json_string(value)));
    err_line(format!(
        "{{\"level\":\"info\",\"msg\":{}{}}}",
        json_string(message),
        fields.collect::<String>()
    ));
}
