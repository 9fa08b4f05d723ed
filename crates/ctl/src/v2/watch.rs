//! `watch` and `exec-watch`.

use std::process::Stdio;

use tokio::process::Command;

use super::http::{Endpoints, Form};
use super::response::Response;
use super::{Output, WatchFlags};
use crate::failure::{Failure, Result};
use crate::output::{err_line, out_line};
use crate::signals::Signals;

/// The changes of a node, one after the other.
struct Changes<'a> {
    endpoints: &'a Endpoints,
    key: &'a str,
    recursive: bool,
    /// The first index that was not seen; 0 for the next change.
    from: u64,
}

impl<'a> Changes<'a> {
    fn new(endpoints: &'a Endpoints, key: &'a str, flags: &WatchFlags) -> Self {
        let from = if flags.after_index == 0 { 0 } else { flags.after_index + 1 };
        Self { endpoints, key, recursive: flags.recursive, from }
    }

    async fn next(&mut self) -> Result<Response> {
        loop {
            let mut query = Form::new(&[("wait", "true")]);
            query.add("recursive", &self.recursive.to_string());
            if self.from > 0 {
                query.add("waitIndex", &self.from.to_string());
            }
            if let Some(response) = self.endpoints.wait(self.key, &query).await? {
                self.from = response.node.modified_index + 1;
                return Ok(response);
            }
        }
    }
}

/// Prints changes of files until a signal arrives, or only the first.
pub(super) async fn print(
    endpoints: &Endpoints,
    key: &str,
    flags: &WatchFlags,
    forever: bool,
    output: Output,
) -> Result {
    let mut changes = Changes::new(endpoints, key, flags);
    until_signal(async {
        loop {
            let change = changes.next().await?;
            if change.node.dir {
                continue;
            }
            if flags.recursive {
                out_line(format!("[{}] {}", change.action, change.node.key))?;
            }
            change.print(output)?;
            if !forever {
                return Ok(());
            }
        }
    })
    .await
}

/// Runs a command at each change of a file, which it finds in its environment.
pub(super) async fn execute(
    endpoints: &Endpoints,
    key: &str,
    flags: &WatchFlags,
    command: &[String],
) -> Result {
    let mut changes = Changes::new(endpoints, key, flags);
    until_signal(async {
        loop {
            let change = changes.next().await?;
            let node = &change.node;
            if node.dir {
                err_line(format!("Ignored dir {} change", node.key));
                continue;
            }
            let [program, args @ ..] = command else { return Ok(()) };
            let mut child = Command::new(program)
                .args(args)
                .env("ETCD_WATCH_ACTION", &change.action)
                .env("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string())
                .env("ETCD_WATCH_KEY", &node.key)
                .env("ETCD_WATCH_VALUE", &node.value)
                .stdin(Stdio::null())
                .spawn()
                .map_err(|error| Failure::error(format!("{program}: {error}")))?;
            // As in etcdctl, the next change does not wait for the command.
            tokio::spawn(async move { child.wait().await });
        }
    })
    .await
}

async fn until_signal(work: impl Future<Output = Result>) -> Result {
    let mut signals = Signals::listen()?;
    tokio::select! {
        outcome = work => outcome,
        () = signals.next() => Ok(()),
    }
}
