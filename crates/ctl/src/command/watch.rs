//! `watch`: prints events, runs a command for each one, or reads watch commands from stdin.

use std::io::BufRead;
use std::process::Stdio;

use api::etcdserverpb::WatchResponse;
use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use client::{Client, Error, WatchStream};
use tokio::process::Command as Process;
use tokio::sync::mpsc;

use super::{Command, Invocation, Session, say, tokens};
use crate::failure::{Failure, Result};
use crate::flags::{self, Flag, Parsed};
use crate::global::Environment;
use crate::go::{process, quote};
use crate::output::{err_line, out};
use crate::printer::{Answer, Printer};

pub(super) static COMMAND: Command = Command {
    name: "watch",
    usage: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    short: "Watches keys and prints their changes",
    long: "The key and range_end can also be set by ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.\n\
           \n\
           A command after '--' runs once for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,\n\
           ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment.",
    flags: &[
        Flag::bool("interactive", "read `watch` and `progress` commands from stdin").short('i'),
        Flag::bool("prefix", "watch all keys with the prefix <key>"),
        Flag::bool("prev-kv", "print the previous value of each key"),
        Flag::bool("progress-notify", "receive periodic progress notifications from the server"),
        Flag::int("rev", "start with the changes of this revision (0: from now on)"),
    ],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let named = Named::by(&invocation.environment)?;
    if invocation.parsed.on("interactive") {
        let (session, _) = invocation.session()?;
        return interactive(&session, &named).await;
    }
    let plan = Plan::new(&invocation.parsed, &named)?;
    plan.check()?;
    let (session, client) = invocation.connect().await?;
    let viewer = Viewer { printer: session.printer(), command: plan.command.clone() };
    viewer.show(plan.start(&client).await).await?;
    Err(Failure::interrupted("watch is canceled by the server"))
}

/// The key and range end from the environment; empty if not set.
#[derive(Debug, Default)]
pub(super) struct Named(Vec<Vec<u8>>);

impl Named {
    fn by(environment: &Environment) -> Result<Self> {
        let get = |name: &str| environment.get(name).filter(|value| !value.is_empty()).map(String::as_str);
        match (get("ETCDCTL_WATCH_KEY"), get("ETCDCTL_WATCH_RANGE_END")) {
            (None, Some(end)) => Err(Failure::bad_args(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                quote(end.as_bytes())
            ))),
            (key, end) => Ok(Self(key.into_iter().chain(end).map(|name| name.as_bytes().to_vec()).collect())),
        }
    }
}

/// The parameters of a watch.
#[derive(Debug)]
pub(super) struct Plan {
    keys: Vec<Vec<u8>>,
    prefix: bool,
    prev_kv: bool,
    progress_notify: bool,
    revision: i64,
    /// The command to run for each event; may be empty.
    command: Vec<Vec<u8>>,
}

impl Plan {
    pub(super) fn new(parsed: &Parsed, named: &Named) -> Result<Self> {
        let dashes = parsed.before_dashes;
        let (keys, command) = parsed.positionals.split_at(dashes.unwrap_or(parsed.positionals.len()));
        if dashes.is_some() && command.is_empty() {
            return Err(Failure::bad_args("bad number of arguments (found separator --, but no commands)"));
        }
        let keys = match (keys.is_empty(), named.0.is_empty()) {
            (false, false) => {
                return Err(Failure::bad_args("bad number of arguments (found conflicting environment key)"));
            }
            (false, true) => keys,
            (true, false) => &named.0,
            (true, true) => return Err(Failure::bad_args("bad number of arguments")),
        };
        Ok(Self {
            keys: keys.to_vec(),
            prefix: parsed.on("prefix"),
            prev_kv: parsed.on("prev-kv"),
            progress_notify: parsed.on("progress-notify"),
            revision: parsed.int("rev"),
            command: command.to_vec(),
        })
    }

    pub(super) fn check(&self) -> Result {
        if self.keys.len() == 2 && self.prefix {
            return Err(Failure::bad_args("`range_end` and `--prefix` are mutually exclusive"));
        }
        Ok(())
    }

    async fn start(&self, client: &Client) -> client::Result<WatchStream> {
        let mut watch = client.watch(self.keys[0].clone()).start_revision(self.revision);
        // With more than two arguments, etcdctl uses only the first.
        if let [_, end] = self.keys.as_slice() {
            watch = watch.range_end(end.clone());
        }
        if self.prefix {
            watch = watch.prefix();
        }
        if self.prev_kv {
            watch = watch.prev_kv();
        }
        if self.progress_notify {
            watch = watch.progress_notify();
        }
        watch.await
    }
}

/// Prints the events of a watch.
struct Viewer {
    printer: Printer,
    command: Vec<Vec<u8>>,
}

impl Viewer {
    /// Prints events until the server ends the watch.
    async fn show(&self, watch: client::Result<WatchStream>) -> Result {
        let mut watch = match watch {
            Ok(watch) => watch,
            Err(error) => return self.show_end(&error),
        };
        while let Some(item) = watch.next().await {
            match item {
                Ok(response) => self.show_response(&response).await?,
                Err(error) => return self.show_end(&error),
            }
        }
        Ok(())
    }

    async fn show_response(&self, response: &WatchResponse) -> Result {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.events.is_empty() && revision != 0 {
            say(format!("progress notify: {revision}"))?;
        }
        self.print(&Answer::Watch(response))?;
        if !self.command.is_empty() {
            for event in &response.events {
                self.run_command(revision, event).await?;
            }
        }
        Ok(())
    }

    fn show_end(&self, error: &Error) -> Result {
        err_line(format!("watch was canceled ({error})"));
        match error {
            Error::WatchCanceled(response) if response.created => self.print(&Answer::WatchRefused),
            Error::WatchCanceled(response) => self.print(&Answer::Watch(response)),
            _ => Ok(()),
        }
    }

    fn print(&self, answer: &Answer<'_>) -> Result {
        Ok(out(self.printer.print(answer)?)?)
    }

    async fn run_command(&self, revision: i64, event: &Event) -> Result {
        let kind = if event.r#type() == EventType::Put { "PUT" } else { "DELETE" };
        let kv = event.kv.clone().unwrap_or_default();
        let words: Vec<_> = self.command.iter().map(|word| super::os_string(word)).collect();
        // Scripts expect the quotes around the last three values.
        let outcome = Process::new(&words[0])
            .args(&words[1..])
            .stdin(Stdio::null())
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes()))
            .env("ETCD_WATCH_KEY", quote(&kv.key))
            .env("ETCD_WATCH_VALUE", quote(&kv.value))
            .status()
            .await;
        let why = match outcome {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => process::ended(status),
            Err(error) => process::not_started(&self.command[0], &error),
        };
        let words: Vec<String> = self.command.iter().map(|word| quote(word)).collect();
        err_line(format!("command [{}] error ({why})", words.join(" ")));
        Err(Failure::silent(1))
    }
}

/// Reads commands from stdin until it ends. The watches run concurrently.
async fn interactive(session: &Session, named: &Named) -> Result {
    let client = session.connect().await?;
    let mut lines = stdin_lines();
    let (fatal, mut failures) = mpsc::unbounded_channel();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(failure) = failures.recv() => return Err(failure),
        };
        let Some(line) = line else {
            return Err(Failure::invalid_input("error reading watch request line: EOF"));
        };
        let Some(plan) = execute(&client, &line, named)? else { continue };
        let viewer = Viewer { printer: session.printer(), command: plan.command.clone() };
        let watch = plan.start(&client).await;
        let fatal = fatal.clone();
        tokio::spawn(async move {
            if let Err(failure) = viewer.show(watch).await {
                // This fails only if the program is about to exit.
                fatal.send(failure).unwrap_or(());
            }
        });
    }
}

/// Executes a line or reports its error; a `watch` is returned to the caller.
fn execute(client: &Client, line: &[u8], named: &Named) -> Result<Option<Plan>> {
    let shown = String::from_utf8_lossy(line);
    let complain = |text: String| {
        err_line(text);
        Ok(None)
    };
    let words = tokens::split(line)?;
    let Some((first, rest)) = words.split_first() else {
        return complain(format!("Invalid command: {shown} (watch and progress supported)"));
    };
    match first.as_slice() {
        b"watch" if rest.is_empty() && named.0.is_empty() => {
            complain(format!("Invalid command {shown} (command type or key is not provided)"))
        }
        b"watch" => {
            let known: Vec<&'static Flag> = COMMAND.flags.iter().collect();
            let parsed = flags::parse(&known, rest).map_err(Failure::bad_args)?;
            let plan = Plan::new(&parsed, named)?;
            match plan.check() {
                Ok(()) => Ok(Some(plan)),
                Err(failure) => {
                    complain(format!("Invalid command {shown} ({})", failure.message.unwrap_or_default()))
                }
            }
        }
        b"progress" => {
            client.request_watch_progress();
            Ok(None)
        }
        _ => complain(format!("Invalid command {shown} (only support watch)")),
    }
}

/// The lines of stdin. Text after the last newline is ignored. A separate thread reads them, because a
/// blocking task of the runtime would keep the program from exiting.
fn stdin_lines() -> mpsc::UnboundedReceiver<Vec<u8>> {
    let (sender, lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let read = stdin.read_until(b'\n', &mut line);
            if read.is_err() || line.pop() != Some(b'\n') || sender.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(line: &str, environment: &[(&str, &str)]) -> Result<(String, String), String> {
        let environment =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let known: Vec<&'static Flag> = COMMAND.flags.iter().collect();
        let args: Vec<Vec<u8>> = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        let parsed = flags::parse(&known, &args).map_err(|error| error.to_string())?;
        let plan = Named::by(&environment)
            .and_then(|named| Plan::new(&parsed, &named))
            .and_then(|plan| plan.check().map(|()| plan))
            .map_err(|failure| failure.message.unwrap())?;
        let text = |words: &[Vec<u8>]| String::from_utf8(words.join(&b' ')).unwrap();
        Ok((text(&plan.keys), text(&plan.command)))
    }

    #[test]
    fn keys_come_from_arguments_or_the_environment_and_the_command_follows_dashes() {
        let key = [("ETCDCTL_WATCH_KEY", "k")];
        let range = [("ETCDCTL_WATCH_KEY", "k"), ("ETCDCTL_WATCH_RANGE_END", "l")];
        let pair = |keys: &str, command: &str| Ok((keys.to_owned(), command.to_owned()));
        assert_eq!(plan("a", &[]), pair("a", ""));
        assert_eq!(plan("a b --rev 1 -- echo --x", &[]), pair("a b", "echo --x"));
        assert_eq!(plan("", &key), pair("k", ""));
        assert_eq!(plan("-- echo", &range), pair("k l", "echo"));
    }

    #[test]
    fn invalid_arguments_report_etcdctls_messages() {
        let key = [("ETCDCTL_WATCH_KEY", "k")];
        let end = [("ETCDCTL_WATCH_RANGE_END", "wl")];
        let cases = [
            ("", &[][..], "bad number of arguments"),
            ("-- echo", &[], "bad number of arguments"),
            ("a --", &[], "bad number of arguments (found separator --, but no commands)"),
            ("a", &key, "bad number of arguments (found conflicting environment key)"),
            ("a", &end, "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"wl\""),
            ("a b --prefix", &[], "`range_end` and `--prefix` are mutually exclusive"),
        ];
        for (line, environment, error) in cases {
            assert_eq!(plan(line, environment), Err(error.to_owned()), "{line}");
        }
    }
}
