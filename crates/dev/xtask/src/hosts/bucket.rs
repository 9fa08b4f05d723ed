//! The bucket `s3://backups`, in a MinIO that outlives the hosts.

use std::net::TcpStream;
use std::process::Stdio;

use super::commands::{command, eventually, run};
use super::host::{Host, SANDBOX_ADDRESS};

const USER: &str = "sandbox";
const PASSWORD: &str = "sandbox-password";

/// Starts MinIO, which ends with the sandbox.
pub(super) fn start() -> Result<(), String> {
    run("mkdir --parents minio/data/backups")?;
    command(&format!("input/bin/minio server --quiet --address {SANDBOX_ADDRESS}:9000 minio/data"))
        .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)])
        .envs([("HOME", "minio"), ("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
        .stdout(Stdio::null())
        .spawn()
        .map_err(|error| format!("minio: {error}"))?;
    eventually(|| {
        TcpStream::connect((SANDBOX_ADDRESS, 9000)).map(drop).map_err(|error| format!("minio: {error}"))
    })
}

/// The variables that lead a program to the bucket, one in each line.
pub(super) fn variables() -> String {
    format!(
        "AWS_ENDPOINT_URL=http://{SANDBOX_ADDRESS}:9000\nAWS_ALLOW_HTTP=true\nAWS_REGION=us-east-1\n\
         AWS_ACCESS_KEY_ID={USER}\nAWS_SECRET_ACCESS_KEY={PASSWORD}\n"
    )
}

/// Waits until the backup at `location` has the write with this JSON response, and returns the revision of the write.
pub(super) fn wait_until_saved(host: &Host, location: &str, response: &str) -> Result<u64, String> {
    let json: serde_json::Value = serde_json::from_str(response).unwrap_or_default();
    let revision = json["header"]["revision"].as_u64().ok_or(format!("no revision in {response}"))?;
    let list = format!("{} etcd-rs-ctl backup list {location} --write-out=json", variables());
    eventually(|| {
        let listing = host.run(&list)?;
        let ranges: serde_json::Value = serde_json::from_str(&listing).unwrap_or_default();
        let mut ranges = ranges["ranges"].as_array().into_iter().flatten();
        let has_write = ranges.any(|range| {
            range["cluster_id"] == json["header"]["cluster_id"]
                && range["to"]["revision"].as_u64() >= Some(revision)
        });
        if has_write { Ok(()) } else { Err(format!("revision {revision} is missing in {listing}")) }
    })?;
    Ok(revision)
}

/// A restore must skip the revisions that clients may have seen after the backup's last point.
pub(super) fn expect_raised(before: u64, after: u64) -> Result<(), String> {
    if after < before + 1_000_000_000 {
        return Err(format!("the restore led from revision {before} only to {after}"));
    }
    Ok(())
}

/// The first request in the log of an empty member, which follows `setting`.
pub(super) fn logged_request(log: &str, setting: &str) -> Result<String, String> {
    let advice = log.split_once("the backup has data").and_then(|(_, rest)| rest.split_once(setting));
    let request = advice.and_then(|(_, rest)| rest.split(['.', ' ']).next());
    request.map(str::to_owned).ok_or(format!("the log has no request:\n{log}"))
}
