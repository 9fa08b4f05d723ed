//! Runs command lines of a client against a member, and returns their output and exit code.
//!
//! A line is split at white space; `'...'` is one word. It can also contain:
//!
//! | syntax | meaning |
//! |---|---|
//! | `[3] watch a` | after three lines of output send SIGINT, or close stdin if there is input |
//! | `txn <<< put a 1\n` | the input, with the escapes `\n`, `\t` and `\\` |
//! | `$LEASE`, `$MEMBER`, `$DIR` | the last lease, the member's ID, a directory of the console |

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc;
use std::thread;

use crate::member::send_signal;
use crate::{CONDITION_TIMEOUT, Member, Shell, mask};

/// The output and exit code of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// Its standard output.
    pub stdout: Vec<u8>,
    /// Its standard error.
    pub stderr: Vec<u8>,
    /// The exit code; 128 plus the number of the signal if a signal ended the program.
    pub code: i32,
}

/// A command-line client that is connected to a member.
#[derive(Debug)]
pub struct Console {
    shell: Shell,
    endpoint: String,
    directory: PathBuf,
    /// The value of `$LEASE`.
    lease: String,
    member: String,
    /// Strings to mask in the output, with their masks.
    hidden: Vec<(String, &'static str)>,
}

impl Console {
    /// Creates a console. `name` is the name of its directory, which must be unique for the member.
    ///
    /// # Panics
    /// If the directory cannot be created.
    pub fn new(shell: Shell, member: &Member, name: &str) -> Self {
        let endpoint = member.client_url().trim_start_matches("http://").to_owned();
        let directory = member.scratch().join(name);
        std::fs::create_dir_all(&directory).expect("a directory can be made");
        let hidden =
            vec![(endpoint.clone(), "<endpoint>"), (directory.to_string_lossy().into_owned(), "<dir>")];
        let mut console =
            Self { shell, endpoint, directory, lease: String::new(), member: String::new(), hidden };
        let members = console.run("member list").stdout;
        let id = members.split(|&byte| byte == b',').next().unwrap_or_default();
        console.member = String::from_utf8_lossy(id).into_owned();
        console
    }

    /// Runs a line and waits for its end.
    ///
    /// # Panics
    /// If it does not end, or prints too few lines, within the timeout.
    pub fn run(&mut self, line: &str) -> Outcome {
        let (command, input) = line.split_once(" <<< ").unwrap_or((line, ""));
        let (until, command) = match command.strip_prefix('[').and_then(|rest| rest.split_once("] ")) {
            Some((count, command)) => (count.parse().ok(), command),
            None => (None, command),
        };
        let said = self.spawn(&self.words(command), &unescaped(input), until);
        let text = String::from_utf8_lossy(&said.stdout);
        if let Some(id) = text.strip_prefix("lease ").and_then(|rest| rest.split_once(" granted with TTL(")) {
            self.lease = id.0.to_owned();
        }
        said
    }

    /// The output with all variable parts masked. Output that is not text is shown with `{hex}` for the other
    /// bytes.
    pub fn masked(&self, said: &[u8]) -> String {
        mask::mask(said, &self.hidden)
    }

    fn words(&self, command: &str) -> Vec<String> {
        let mut words = Vec::new();
        // Every second part was between quotes.
        for (at, part) in command.split('\'').enumerate() {
            match at % 2 {
                1 => words.push(part.to_owned()),
                _ => words.extend(part.split_whitespace().map(str::to_owned)),
            }
        }
        let directory = self.directory.to_string_lossy();
        let replace = |word: String| {
            word.replace("$LEASE", &self.lease)
                .replace("$MEMBER", &self.member)
                .replace("$ENDPOINT", &self.endpoint)
                .replace("$DIR", &directory)
        };
        words.into_iter().map(replace).collect()
    }

    fn spawn(&self, words: &[String], input: &[u8], until: Option<usize>) -> Outcome {
        let elsewhere = words.iter().any(|word| word.starts_with("--endpoints"));
        let shell = if elsewhere { self.shell.nowhere() } else { self.shell.clone() };
        let mut child = shell
            .command(words)
            .current_dir(&self.directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the client can be run");
        let mut stdin = child.stdin.take().expect("the pipe is open");
        // The write fails if the program exits before it reads stdin.
        stdin.write_all(input).unwrap_or(());
        let stdin = until.map(|_| stdin);
        let stdout = lines(child.stdout.take().expect("the pipe is open"));
        let stderr = lines(child.stderr.take().expect("the pipe is open"));

        let mut said = Outcome { stdout: Vec::new(), stderr: Vec::new(), code: 0 };
        for _ in 0..until.unwrap_or(0) {
            match stdout.recv_timeout(CONDITION_TIMEOUT) {
                Ok(line) => said.stdout.extend(line),
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    drop(child.kill());
                    panic!("{words:?} printed only {:?}", String::from_utf8_lossy(&said.stdout));
                }
            }
        }
        // Either close stdin or send the signal: with both, their order would be random.
        if until.is_some() && input.is_empty() && child.try_wait().expect("our child process").is_none() {
            send_signal(&child, "INT");
        }
        drop(stdin);
        for (pipe, kept) in [(stdout, &mut said.stdout), (stderr, &mut said.stderr)] {
            loop {
                match pipe.recv_timeout(CONDITION_TIMEOUT) {
                    Ok(line) => kept.extend(line),
                    Err(mpsc::RecvTimeoutError::Disconnected) => break,
                    Err(mpsc::RecvTimeoutError::Timeout) => {
                        drop(child.kill());
                        panic!("{words:?} does not end");
                    }
                }
            }
        }
        let status = child.wait().expect("our child process");
        let signal = std::os::unix::process::ExitStatusExt::signal(&status);
        said.code = status.code().or(signal.map(|signal| 128 + signal)).unwrap_or(-1);
        said
    }
}

/// The lines of a pipe until it is closed.
fn lines(pipe: impl Read + Send + 'static) -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut pipe = BufReader::new(pipe);
        loop {
            let mut line = Vec::new();
            match pipe.read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => break,
                Ok(_) if sender.send(line).is_err() => break,
                Ok(_) => {}
            }
        }
    });
    receiver
}

fn unescaped(input: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut letters = input.bytes();
    while let Some(letter) = letters.next() {
        bytes.push(match letter {
            b'\\' => match letters.next() {
                Some(b'n') => b'\n',
                Some(b't') => b'\t',
                other => other.unwrap_or(b'\\'),
            },
            letter => letter,
        });
    }
    bytes
}
