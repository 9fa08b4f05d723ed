//! Runs command-line clients: etcd-rs-ctl and the real etcdctl.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc;

use crate::{CONDITION_TIMEOUT, Member, eventually, programs, real_etcd, send_signal};

/// Flags that raise the client's timeouts from seconds to a minute, for busy machines.
pub const LONG_TIMEOUTS: [&str; 2] = ["--dial-timeout=1m", "--command-timeout=1m"];

/// A command-line client with the flags that precede all its commands.
#[derive(Debug, Clone)]
pub struct Shell {
    program: PathBuf,
    words: Vec<String>,
}

/// The output and exit code of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    /// The exit code; `None` if a signal ended the program.
    pub code: Option<i32>,
    /// What it wrote to its standard output.
    pub out: String,
    /// What it wrote to its standard error.
    pub err: String,
}

impl Shell {
    /// etcd-rs-ctl with a member as its endpoint.
    #[must_use]
    pub fn ours(member: &Member) -> Self {
        Self { program: programs().ctl.clone(), words: Vec::new() }.to(member.client_url())
    }

    /// The real etcdctl with a member as its endpoint.
    #[must_use]
    pub fn theirs(member: &Member) -> Self {
        Self { program: real_etcd().join("etcdctl"), words: Vec::new() }.to(member.client_url())
    }

    /// The same client with these endpoints.
    #[must_use]
    pub fn to(&self, endpoints: &str) -> Self {
        // The scheme affects more than the address, and most users omit it.
        let endpoints = endpoints.trim_start_matches("http://");
        Self { program: self.program.clone(), words: vec!["--endpoints".to_owned(), endpoints.to_owned()] }
    }

    /// The same client without endpoints, for commands that set their own.
    #[must_use]
    pub fn nowhere(&self) -> Self {
        Self { program: self.program.clone(), words: Vec::new() }
    }

    /// The same client with more flags before all commands.
    #[must_use]
    pub fn with(mut self, words: &[&str]) -> Self {
        self.words.extend(words.iter().map(|&word| word.to_owned()));
        self
    }

    /// Prepares a command. The words are not split further.
    pub fn command(&self, words: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(&self.program);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCDCTL_"))
        {
            command.env_remove(name);
        }
        // The output must not depend on the terminal.
        command
            .env_remove("ETCDCTL_API")
            .env("NO_COLOR", "1")
            .args(LONG_TIMEOUTS)
            .args(&self.words)
            .args(words);
        command
    }

    /// Runs a command that ends by itself.
    ///
    /// # Panics
    /// If it cannot be run.
    pub fn run(&self, words: &[impl AsRef<OsStr>]) -> Said {
        let output = self.command(words).stdin(Stdio::null()).output().expect("the client can be run");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Said { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Runs a command and returns its output.
    ///
    /// # Panics
    /// If it fails.
    pub fn says(&self, words: &[impl AsRef<OsStr>]) -> String {
        let said = self.run(words);
        assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
        said.out
    }

    /// Starts a command that runs until a signal, or until this is dropped.
    ///
    /// # Panics
    /// If it cannot be run.
    pub fn start(&self, words: &[impl AsRef<OsStr>]) -> Running {
        Running::new(&mut self.command(words))
    }
}

/// A running command. Dropping it kills the process.
#[derive(Debug)]
pub struct Running {
    child: Child,
    stdin: ChildStdin,
    out: mpsc::Receiver<String>,
    err: mpsc::Receiver<String>,
}

impl Running {
    /// Starts a command.
    ///
    /// # Panics
    /// If it cannot be run.
    pub fn new(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the client can be run");
        let out = lines(child.stdout.take().expect("the pipe is open"));
        let err = lines(child.stderr.take().expect("the pipe is open"));
        let stdin = child.stdin.take().expect("the pipe is open");
        Self { child, stdin, out, err }
    }

    /// The next line on stdout.
    ///
    /// # Panics
    /// If there is none within the timeout.
    pub fn line(&self) -> String {
        self.out.recv_timeout(CONDITION_TIMEOUT).expect("another line in time")
    }

    /// The next `count` lines on stdout.
    pub fn lines(&self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.line()).collect()
    }

    /// The next line on stderr.
    ///
    /// # Panics
    /// If there is none within the timeout.
    pub fn complaint(&self) -> String {
        self.err.recv_timeout(CONDITION_TIMEOUT).expect("another line on stderr in time")
    }

    /// All unread lines on stdout, without waiting.
    pub fn waiting(&self) -> Vec<String> {
        self.out.try_iter().collect()
    }

    /// Writes a line to stdin.
    ///
    /// # Panics
    /// If the program has closed stdin.
    pub fn tell(&mut self, line: &str) {
        self.stdin.write_all(format!("{line}\n").as_bytes()).expect("it reads its input");
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// If the process has ended.
    pub fn signal(&self, signal: &str) {
        send_signal(&self.child, signal);
    }

    /// Waits for the end of the program. Returns its exit status and the unread lines on stdout and stderr.
    ///
    /// # Panics
    /// If it does not end within the timeout.
    pub async fn ended(mut self) -> (ExitStatus, Vec<String>, Vec<String>) {
        let status =
            eventually("the command's end", async || self.child.try_wait().expect("our child process")).await;
        (status, self.out.iter().collect(), self.err.iter().collect())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn lines(from: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        BufReader::new(from).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    lines
}
