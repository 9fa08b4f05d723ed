//! A proxy in front of a member.

use std::fs::File;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::{Member, Target, eventually, free_port, get, programs, real_etcd, send_signal};

/// A member whose clients connect through a proxy of the same product. Dropping it kills both.
#[derive(Debug)]
pub struct Proxied {
    member: Member,
    process: Child,
    url: String,
}

impl Proxied {
    /// Starts `PROGRAM COMMAND start` with these flags in front of a member, and waits until it passes requests
    /// on. From then on, all clients of the member use the proxy.
    ///
    /// # Panics
    /// If the proxy ends instead.
    pub async fn start(mut member: Member, command: &str, flags: &[&str]) -> Self {
        let program = match member.target() {
            Target::Real => real_etcd().join("etcd"),
            Target::InProcess | Target::Binary => programs().server.clone(),
        };
        let log = File::create(Self::log_of(&member)).expect("the log can be created");
        let address = format!("127.0.0.1:{}", free_port());
        let mut process = Command::new(program)
            .args([command, "start", "--listen-addr", &address, "--endpoints", member.client_url()])
            .args(flags)
            .current_dir(member.scratch())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be copied"))
            .stderr(log)
            .spawn()
            .expect("the proxy can be started");
        let url = format!("http://{address}");
        member.connect_through(&url);
        eventually("a proxy that serves", async || {
            if let Some(status) = process.try_wait().expect("our child process") {
                let log = std::fs::read_to_string(Self::log_of(&member)).unwrap_or_default();
                panic!("the proxy ended with {status}:\n{log}");
            }
            match member.kv().range(get("probe")).await {
                // Authentication is enabled, and the probe has no token.
                Err(status) if status.message() == "etcdserver: user name is empty" => Some(()),
                answer => answer.ok().map(drop),
            }
        })
        .await;
        Self { member, process, url }
    }

    fn log_of(member: &Member) -> PathBuf {
        member.scratch().join("proxy-log")
    }

    /// The URL of the proxy, as `http://HOST:PORT`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stops the member, and starts it again on its data. Its clients then connect to it directly.
    pub async fn restart_member(&mut self) {
        self.member.stop("TERM").await;
        self.member.launch().await;
    }

    /// Stops the proxy with a signal, and waits until it has ended.
    pub async fn stop(&mut self, signal: &str) {
        send_signal(&self.process, signal);
        let process = &mut self.process;
        eventually("a stopped proxy", async || process.try_wait().expect("our child process")).await;
    }
}

impl Deref for Proxied {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl Drop for Proxied {
    fn drop(&mut self) {
        // This fails only if the process has already ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
