//! Lets etcd judge its settings before a rollback, from the flags, the variables and the configuration file.
//!
//! etcd runs twice on a copy of the settings, with a temporary directory:
//!
//! 1. It gets a data directory that it refuses. So it parses and validates all settings, and ends before it listens.
//! 2. It gets private URLs and no discovery, and must become healthy as a cluster of one.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use config::flags::{TAKEOVER_VARIABLES, file_values, variable_name};
use config::{Config, LogOutput};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::etcd::{self, Etcd};
use super::{child, settings};

/// The directory of a trial, beside `member`.
pub const TRIAL_DIR: &str = "member.trial";
/// The time limit for one run of etcd. The member does not serve meanwhile.
const RUN_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(50);
/// A part of etcd's message about the data directory of the first run.
const REFUSED_DIRECTORY: &str = "member and proxy directories exist";
/// Errors that a lack of resources causes, and no setting.
const SHORTAGES: [&str; 8] = [
    "no space left",
    "quota exceeded",
    "address already in use",
    "cannot assign requested address",
    "cannot allocate memory",
    "out of memory",
    "too many open files",
    "resource temporarily unavailable",
];

/// A setting and its new value. `null` removes it.
type Change = (&'static str, Value);

/// Returns why etcd would not start. A trial that cannot run has no result, so it blocks no rollback.
pub(super) async fn rejection(etcd: &Etcd, config: &Config) -> Option<String> {
    let judged = async {
        // The first start of a member needs an empty data directory.
        let temporary = (!config.data_dir.join("member").exists()).then(tempfile::tempdir).transpose()?;
        let parent = temporary.as_ref().map_or(&*config.data_dir, tempfile::TempDir::path);
        let trial = Trial { etcd, config, dir: std::path::absolute(parent.join(TRIAL_DIR))? };
        clear(parent);
        let rejection = trial.judge().await;
        clear(parent);
        rejection
    };
    judged.await.unwrap_or_else(|error: io::Error| {
        tracing::warn!(%error, "etcd cannot try its settings, so the rollback relies on the check of the flags");
        None
    })
}

/// Removes the files of a trial. They have a copy of the configuration file.
pub(super) fn clear(data_dir: &Path) {
    drop(fs::remove_dir_all(data_dir.join(TRIAL_DIR)));
}

struct Trial<'a> {
    etcd: &'a Etcd,
    config: &'a Config,
    dir: PathBuf,
}

impl Trial<'_> {
    async fn judge(&self) -> io::Result<Option<String>> {
        for name in ["refused/member", "refused/proxy"] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(self.dir.join(name))?;
        }
        let ended = self.run(&self.own_files("refused"), None).await?;
        if let Some(output) = ended.filter(|output| !output.contains(REFUSED_DIRECTORY)) {
            return self.blame(&output);
        }
        let (mut changes, metrics) = self.own_cluster()?;
        changes.extend(self.own_files("data"));
        self.run(&changes, Some(metrics)).await?.map_or(Ok(None), |output| self.blame(&output))
    }

    fn blame(&self, output: &str) -> io::Result<Option<String>> {
        let cause = etcd::cause(output);
        let is_shortage = SHORTAGES.iter().any(|text| cause.contains(text));
        if is_shortage || cause.contains(&*self.dir.to_string_lossy()) {
            return Err(io::Error::other(cause));
        }
        Ok(Some(if cause.is_empty() { "its log level hides the reason".to_owned() } else { cause }))
    }

    /// Keeps etcd away from the member's data and log.
    fn own_files(&self, data_dir: &str) -> Vec<Change> {
        let path = |name: &str| self.dir.join(name).to_string_lossy().into_owned();
        let mut changes = vec![("data-dir", json!(path(data_dir))), ("wal-dir", json!(path("wal")))];
        let outputs = &self.config.log_outputs;
        // A file stays a file, because some settings need one and others forbid it.
        if outputs.iter().any(|output| matches!(output, LogOutput::File(_))) {
            changes.push(("log-outputs", json!([path("log")])));
        } else if outputs.contains(&LogOutput::Journal) {
            changes.push(("log-outputs", json!(["stderr"])));
        }
        changes
    }

    /// Keeps etcd away from the member's ports and from all other members. Returns the address of its metrics.
    fn own_cluster(&self) -> io::Result<(Vec<Change>, SocketAddr)> {
        let mut reserved = Vec::new();
        let mut address = || {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let address = listener.local_addr();
            reserved.push(listener);
            address
        };
        let metrics = address()?;
        // With the same scheme, etcd loads the same certificates.
        let mut private = |urls: &[String]| {
            let has_tls = urls.iter().any(|url| url.starts_with("https:") || url.starts_with("unixs:"));
            address().map(|address| format!("{}://{address}", if has_tls { "https" } else { "http" }))
        };
        let peer = private(&self.config.listen_peer_urls)?;
        let client = private(&self.config.listen_client_urls)?;
        let mut changes = vec![
            ("name", json!("trial")),
            ("initial-cluster", json!(format!("trial={peer}"))),
            ("initial-cluster-state", json!("new")),
            ("listen-peer-urls", json!(peer)),
            ("initial-advertise-peer-urls", json!(peer)),
            ("listen-client-urls", json!(client)),
            ("advertise-client-urls", json!(client)),
            ("listen-metrics-urls", json!(format!("http://{metrics}"))),
        ];
        if !self.config.listen_client_http_urls.is_empty() {
            changes.push(("listen-client-http-urls", json!(private(&self.config.listen_client_http_urls)?)));
        }
        let discovery = [
            "discovery",
            "discovery-srv",
            "discovery-srv-name",
            "discovery-endpoints",
            "discovery-token",
            "discovery-config",
        ];
        changes.extend(discovery.map(|name| (name, Value::Null)));
        Ok((changes, metrics))
    }

    /// Returns etcd's output if it ends by itself, and `None` once it is healthy.
    async fn run(&self, changes: &[Change], metrics: Option<SocketAddr>) -> io::Result<Option<String>> {
        let output = File::create(self.dir.join("output"))?;
        let mut command = self.command(changes)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        child::end_with_parent(&mut command, Signal::KILL);
        let mut process = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        let deadline = Instant::now() + RUN_MAX;
        let mut is_healthy = false;
        // A listener that fails ends etcd just after it has become healthy, so one more wait follows.
        let status = loop {
            if let Ok(status) = tokio::time::timeout(POLL, process.wait()).await {
                break status?;
            }
            if is_healthy || Instant::now() >= deadline {
                process.kill().await?;
                return if is_healthy { Ok(None) } else { Err(io::ErrorKind::TimedOut.into()) };
            }
            is_healthy = metrics.is_some_and(|address| ask_health(address).unwrap_or(false));
        };
        if status.code().is_none() {
            return Err(io::Error::other(format!("etcd has ended with {status}")));
        }
        let written = ["log", "output"].map(|name| fs::read(self.dir.join(name)).unwrap_or_default());
        drop(fs::remove_file(self.dir.join("log")));
        Ok(Some(String::from_utf8_lossy(&written.concat()).into_owned()))
    }

    fn command(&self, changes: &[Change]) -> io::Result<Command> {
        let mut command = Command::new(&self.etcd.path);
        for name in TAKEOVER_VARIABLES.into_iter().chain(["NOTIFY_SOCKET"]) {
            command.env_remove(name);
        }
        // With a file, etcd ignores all other flags and variables.
        if let Some(path) = settings::config_file() {
            let text = changed_file(&fs::read_to_string(path)?, changes);
            let copy = self.dir.join("config.yaml");
            fs::write(
                &copy,
                text.ok_or_else(|| io::Error::other("the configuration file cannot be copied"))?,
            )?;
            command.arg("--config-file").arg(copy);
            return Ok(command);
        }
        for (name, _) in changes {
            command.env_remove(variable_name(name));
        }
        command.args(changed_arguments(settings::arguments(), changes));
        Ok(command)
    }
}

/// It blocks this thread, which has no other work before the greeting.
fn ask_health(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, POLL)?;
    stream.set_read_timeout(Some(10 * POLL))?;
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
    let mut start = [0; 12];
    stream.read_exact(&mut start)?;
    Ok(start.ends_with(b" 200"))
}

fn changed_arguments(arguments: Vec<String>, changes: &[Change]) -> Vec<String> {
    let flag = |(name, value): &Change| Some(format!("--{name}={}", value.as_str().or(value[0].as_str())?));
    let mut changed: Vec<String> = changes.iter().filter_map(flag).collect();
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let name = argument.strip_prefix('-').and_then(|rest| rest.trim_start_matches('-').split('=').next());
        if changes.iter().all(|(known, _)| Some(*known) != name) {
            changed.push(argument);
        } else if !argument.contains('=') {
            arguments.next();
        }
    }
    changed
}

/// Appends the changes, because the last value of a key counts. The rest keeps its text, so that etcd sees the same types.
/// `None` unless the result has the new paths and URLs.
fn changed_file(text: &str, changes: &[Change]) -> Option<String> {
    let values = file_values(text)?;
    let entry = |(name, value): &Change| {
        // etcd rejects a single value in place of a list, and must still do so.
        let value = if value.is_array() && values.contains_key(*name) { &value[0] } else { value };
        format!("\"{name}\": {value}")
    };
    let entries: Vec<String> = changes.iter().map(entry).collect();
    let is_content = |line: &&str| {
        let line = line.trim();
        !(line.is_empty() || line.starts_with('#') || line.starts_with("---") || line == "...")
    };
    let lines: Vec<&str> = text.lines().collect();
    let body = lines[..=lines.iter().rposition(is_content)?].join("\n");
    let first = lines.iter().copied().find(is_content)?;
    let indent = first.strip_suffix(first.trim_start())?;
    let mut candidates =
        vec![entries.iter().fold(body.clone(), |text, entry| format!("{text}\n{indent}{entry}"))];
    // The file may be JSON.
    if let Some((open, _)) = body.rsplit_once('}') {
        candidates.extend([",", ""].map(|comma| format!("{open}{comma} {}}}", entries.join(", "))));
    }
    candidates.into_iter().find(|candidate| {
        let Some(found) = file_values(candidate) else { return false };
        changes
            .iter()
            .all(|(name, value)| !value.is_string() || found.get(*name).map(String::as_str) == value.as_str())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes() -> Vec<Change> {
        vec![("data-dir", json!("/trial")), ("log-outputs", json!(["/log"])), ("discovery-srv", Value::Null)]
    }

    #[test]
    fn changed_flags_are_replaced_in_each_form() {
        let arguments =
            ["-data-dir", "/real", "--name=a", "--discovery-srv=b", "--data-dirs", "c", "--data-dir=/real"];
        let changed = changed_arguments(arguments.map(str::to_owned).into(), &changes());
        assert_eq!(changed, ["--data-dir=/trial", "--log-outputs=/log", "--name=a", "--data-dirs", "c"]);
    }

    #[test]
    fn a_copy_of_the_file_has_the_changes_and_keeps_all_other_text() {
        for text in [
            "data-dir: /real\ndiscovery-srv: a\nkept: 1.10",
            "---\n# comment\n  Data-Dir: /real\n  kept: 1.10\n\n---\n",
            "{\"data-dir\": \"/real\", kept: 1.10}\n",
            "{kept: 1.10, data-dir: /real,\n}",
        ] {
            let copy = changed_file(text, &changes()).unwrap();
            let values = file_values(&copy).unwrap();
            assert!(values["data-dir"] == "/trial" && copy.contains("\"discovery-srv\": null"), "{copy}");
            assert!(copy.contains("kept: 1.10") && copy.contains("[\"/log\"]"), "{copy}");
        }
        assert!(
            changed_file("log-outputs: /real", &changes()).unwrap().contains("\"log-outputs\": \"/log\"")
        );
        assert_eq!(changed_file("a: 1\n---\nb: 2", &changes()), None);
    }
}
