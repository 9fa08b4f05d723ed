//! A custom replicated state machine, a shopping list, on a cluster with one member.
//!
//! ```console
//! $ cargo run --release -p etcd-rs-examples --example raft_alone -- /tmp/list add milk
//! milk
//! $ cargo run --release -p etcd-rs-examples --example raft_alone -- /tmp/list add bread
//! bread
//! milk
//! $ cargo run --release -p etcd-rs-examples --example raft_alone -- /tmp/list drop milk
//! bread
//! ```

#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex};

use raftlog::{Application, ApplicationError, Applied, Config, Entry, Node};

/// A state machine in memory. The log contains every change, and replays all of them when it is opened.
#[derive(Clone, Default)]
struct List {
    items: Arc<Mutex<BTreeSet<String>>>,
    applied: Applied,
}

impl Application for List {
    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        let mut items = self.items.lock().map_err(|error| error.to_string())?;
        for entry in batch {
            // Entries that the log adds itself are empty.
            match std::str::from_utf8(&entry.data)?.split_once(' ') {
                Some(("add", item)) => drop(items.insert(item.to_owned())),
                Some(("drop", item)) => drop(items.remove(item)),
                _ => {}
            }
            self.applied.advance(entry);
        }
        Ok(())
    }

    /// The state does not survive a crash, so the log must keep all entries.
    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(Applied::default())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let temporary = tempfile::tempdir()?;
    let dir = arguments.next().map_or_else(|| temporary.path().to_owned(), Into::into);
    let command = arguments.collect::<Vec<_>>().join(" ");

    let list = List::default();
    let node = Node::open(Config::single(1, 1, dir), list.clone()).await?;
    node.leadership().wait_for(|leadership| leadership.is_leader).await?;
    node.propose(command.into()).await?;
    for item in list.items.lock().map_err(|error| error.to_string())?.iter() {
        println!("{item}");
    }
    node.shutdown().await?;
    Ok(())
}
