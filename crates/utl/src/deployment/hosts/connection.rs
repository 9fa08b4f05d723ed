//! One `ssh` process with a root shell at its other end.
//!
//! The login shell only has to start `sh`, so it may be fish or csh. All else goes through stdin, including sudo's password.
//!
//! The timeouts of ssh do not apply to a shared connection (`ControlMaster`), nor to a login or a command that hangs. So stdin
//! and stdout are sockets, which have timeouts of their own.

use std::io::{self, BufRead as _, BufReader, ErrorKind, IsTerminal as _, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use ctl::{go, prompt};
use parking_lot::Mutex;

/// The address of the workstation itself.
pub(crate) const LOCAL: &str = "localhost";
const SERVE: &str = include_str!("serve.sh");
/// The marker lines of the login. Banners and shell start-up files may print anything before them.
const ROOT: &str = "etcd-rs-utl: root";
const PASSWORD: &str = "etcd-rs-utl: password";
const READY: &str = "etcd-rs-utl: ready";
/// Much shorter than the silence after which [`SERVE`] ends.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// A host that is silent for this long counts as hung.
pub(super) const SILENCE: Duration = Duration::from_secs(60);
const SSH_OPTIONS: [&str; 4] =
    ["-T", "-oConnectTimeout=15", "-oServerAliveInterval=5", "-oServerAliveCountMax=6"];
/// An error shows at most this many of the last lines that ssh and sudo have printed.
const LINES_SHOWN: usize = 4;

#[derive(Debug)]
pub(super) struct Connection {
    ssh: Mutex<Child>,
    /// The shell's stdin, which the heartbeat thread shares. Dropping it ends the shell.
    input: Arc<Mutex<UnixStream>>,
    /// The same socket, for the calls that must not wait for the heartbeat.
    input_control: UnixStream,
    output: Mutex<BufReader<UnixStream>>,
    /// What ssh and sudo have printed.
    messages: Arc<Mutex<Vec<String>>>,
}

#[derive(Debug)]
pub(crate) struct Response<Output = String> {
    pub(crate) is_success: bool,
    pub(crate) stdout: Output,
    pub(crate) stderr: String,
}

impl Connection {
    /// Connects to a host. `password` holds the last password that sudo accepted. [`LOCAL`] needs no ssh.
    pub(super) fn open(address: &str, password: &mut Option<String>) -> Result<Self, String> {
        let mut connection =
            Self::start(address).map_err(|error| format!("cannot run ssh: {}", go::os_error(&error)))?;
        let ssh = connection.ssh.get_mut();
        let Some(errors) = ssh.stderr.take() else { unreachable!("it is a pipe") };
        let messages = Arc::clone(&connection.messages);
        spawn(move || {
            for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
                messages.lock().push(String::from_utf8_lossy(&line).into_owned());
            }
        })?;
        connection.become_root(address, password)?;
        connection.messages.lock().clear();
        connection.send(SERVE.as_bytes())?;
        connection.read_until(&[READY])?;
        connection.messages.lock().clear();
        let input = Arc::downgrade(&connection.input);
        spawn(move || beat(&input))?;
        Ok(connection)
    }

    fn start(address: &str) -> io::Result<Self> {
        let mut ssh = Command::new(if address == LOCAL { "sh" } else { "ssh" });
        match address {
            // Ctrl-C must not end a request halfway.
            LOCAL => ssh.process_group(0),
            _ => ssh.args(SSH_OPTIONS).args([address, "sh"]),
        };
        let (input, stdin) = UnixStream::pair()?;
        let (output, stdout) = UnixStream::pair()?;
        output.set_read_timeout(Some(SILENCE))?;
        ssh.stdin(OwnedFd::from(stdin)).stdout(OwnedFd::from(stdout)).stderr(Stdio::piped());
        Ok(Self {
            input_control: input.try_clone()?,
            input: Arc::new(Mutex::new(input)),
            output: Mutex::new(BufReader::new(output)),
            messages: Arc::default(),
            ssh: Mutex::new(ssh.spawn()?),
        })
    }

    fn become_root(&self, address: &str, password: &mut Option<String>) -> Result<(), String> {
        let shell = format!("sh -c 'echo; echo {ROOT}; exec sh'");
        let sudo = format!("sudo -S -p '\n{PASSWORD}\n'");
        self.send(format!("[ \"$(id -u)\" != 0 ] || exec {shell}; exec {sudo} {shell} 2>&1\n").as_bytes())?;
        let mut known = password.clone();
        let mut tried = None;
        while self.read_until(&[ROOT, PASSWORD])? == PASSWORD {
            let word = match known.take() {
                Some(known) => known,
                None if io::stdin().is_terminal() => prompt::ask(&format!(
                    "{}Password for sudo on {address}: ",
                    if tried.is_some() { "Try again. " } else { "" }
                ))
                .map_err(|error| error.to_string())?,
                None if tried.is_some() => return Err("sudo rejects the password".to_owned()),
                None => prompt::line().map_err(|error| error.to_string())?,
            };
            if word.is_empty() {
                return Err("sudo needs a password. Without a terminal, give it as the first line of stdin"
                    .to_owned());
            }
            self.send(format!("{word}\n").as_bytes())?;
            tried = Some(word);
        }
        *password = tried.or(password.take());
        Ok(())
    }

    /// Runs a script in the connection's private directory, with `set -eu`. A silence of `limit` ends the connection.
    pub(super) fn request(
        &self,
        script: &str,
        stdin: &[u8],
        limit: Option<Duration>,
    ) -> Result<Response<Vec<u8>>, String> {
        let mut output = self.output.lock();
        let mut header = String::new();
        let failed = |error| self.failed(&error, limit);
        self.input_control
            .set_write_timeout(limit)
            .and(output.get_ref().set_read_timeout(limit))
            .map_err(failed)?;
        let request =
            [format!("{:10}{:10}{script}\n", script.len() + 1, stdin.len()).as_bytes(), stdin].concat();
        let written = self.input.lock().write_all(&request);
        written.and_then(|()| output.read_line(&mut header)).map_err(failed)?;
        let numbers: Vec<u64> = header.split_whitespace().map_while(|word| word.parse().ok()).collect();
        let [status, stdout, stderr] = numbers[..] else { return Err(self.lost()) };
        let mut read = |size: u64| {
            let mut bytes = Vec::new();
            let count = output.by_ref().take(size).read_to_end(&mut bytes).map_err(failed)?;
            if count as u64 == size { Ok(bytes) } else { Err(self.lost()) }
        };
        let stdout = read(stdout)?;
        let stderr = read(stderr)?;
        Ok(Response {
            is_success: status == 0,
            stdout,
            stderr: String::from_utf8_lossy(&stderr).into_owned(),
        })
    }

    fn send(&self, bytes: &[u8]) -> Result<(), String> {
        let written = self.input.lock().write_all(bytes);
        written.map_err(|_| self.lost())
    }

    fn read_until(&self, marks: &[&'static str]) -> Result<&'static str, String> {
        for line in self.output.lock().by_ref().split(b'\n') {
            let line = line.map_err(|error| self.failed(&error, Some(SILENCE)))?;
            let line = String::from_utf8_lossy(&line);
            match marks.iter().find(|mark| line.trim() == **mark) {
                Some(mark) => return Ok(mark),
                None => self.messages.lock().push(line.into_owned()),
            }
        }
        Err(self.lost())
    }

    /// Like [`lost`](Self::lost), after an error that may be a timeout.
    fn failed(&self, error: &io::Error, limit: Option<Duration>) -> String {
        if let (ErrorKind::WouldBlock | ErrorKind::TimedOut, Some(limit)) = (error.kind(), limit) {
            self.messages
                .lock()
                .push(format!("the host has not responded for {}", go::Duration::from(limit)));
        }
        self.lost()
    }

    /// Ends ssh, and says why the connection has failed.
    fn lost(&self) -> String {
        // A shared connection outlives ssh. A late response must not be taken for the response to the next request.
        drop(self.input_control.shutdown(Shutdown::Both));
        // ssh may still be printing the reason.
        for _ in 0..50 {
            if Arc::strong_count(&self.messages) > 1 {
                thread::sleep(Duration::from_millis(20));
            }
        }
        drop(self.ssh.lock().kill());
        let messages = self.messages.lock();
        let lines: Vec<&str> =
            messages.iter().map(|line| line.trim()).filter(|line| !line.is_empty()).collect();
        match &lines[lines.len().saturating_sub(LINES_SHOWN)..] {
            [] => "the connection has ended".to_owned(),
            lines => go::printable_lines(lines.join("\n").as_bytes()),
        }
    }
}

/// Sends empty requests until the connection is dropped.
fn beat(input: &Weak<Mutex<UnixStream>>) {
    while let Some(input) = input.upgrade() {
        // A long request reads no heartbeats, so a write may time out.
        drop(input.lock().write_all(format!("{0:10}{0:10}", 0).as_bytes()));
        drop(input);
        thread::sleep(HEARTBEAT);
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), String> {
    thread::Builder::new().spawn(work).map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

/// A text as one word of a shell.
pub(crate) fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_a_response_ends_the_connection() {
        // This shell runs no requests. It reads them, and keeps its stdout open.
        let connection = Connection::start(LOCAL).unwrap();
        connection.send(b"echo started; exec cat 3>&1 >/dev/null\n").unwrap();
        connection.read_until(&["started"]).unwrap();
        let error = connection.request("true", &[], Some(Duration::from_millis(10))).unwrap_err();
        assert_eq!(error, "the host has not responded for 10ms");
        assert_eq!(connection.request("true", &[], None).unwrap_err(), error);
    }
}
