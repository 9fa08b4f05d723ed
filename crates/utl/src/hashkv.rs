//! `hashkv`: computes the hash that a running member returns for `endpoint hashkv` from its files.
//!
//! etcdutl opens the file for writing, after which a snapshot can no longer be restored. Here etcd's file is
//! only read. A data directory of etcd-rs is read from a copy, with the entries of its log.

mod history;

use std::path::Path;
use std::time::Duration;

use ctl::command::{Command, Invocation, help};
use ctl::failure::{Failure, Result};
use ctl::files;
use ctl::flags::Flag;
use ctl::printer::Answer;
use ctl::progress::ElapsedTime;
use datadir::StoppedMember;
use mvcc::KvHash;

use super::database::{self, Access};
use super::stopped::MemberCopy;

pub(crate) static COMMAND: Command = Command {
    name: "hashkv",
    usage: "<filename or data directory>",
    short: "Prints the hash of the key history in a database file or a data directory",
    long: "The file is a snapshot, or member/snap/db of a stopped etcd. The data directory is of a stopped member of etcd or\n\
           etcd-rs. Nothing is changed.\n\
           With --write-out=simple, prints: hash, its revision, compacted revision.",
    flags: &[Flag::int("rev", "hash the history up to this revision (0: latest)")],
    action: ctl::run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let [argument] = invocation.args() else {
        let count = invocation.args().len();
        return Err(Failure::error(format!("accepts 1 arg(s), received {count}"))
            .with_hint(help::usage(&invocation.path)));
    };
    let path = files::path(argument);
    let (session, parsed) = invocation.session()?;
    let hash = hash(&path, parsed.int("rev"), database::lock_timeout(&parsed)).await?;
    session.print(&Answer::OfflineHash(&hash))
}

async fn hash(path: &Path, revision: i64, lock_timeout: Option<Duration>) -> Result<KvHash> {
    if let Some(dir) = StoppedMember::find(path) {
        let copy = MemberCopy::read_as_stored(&dir, lock_timeout).await?;
        let _shown = ElapsedTime::show("hashing");
        return copy.member.reader().hash_kv(revision).map_err(words);
    }
    let file = if path.is_dir() { path.join("member/snap/db") } else { path.to_owned() };
    let reader = database::open(&file, Access::Read, lock_timeout).await?;
    let _shown = ElapsedTime::show("hashing");
    history::hash(&reader, revision)
}

/// Maps the errors for invalid revisions to etcd's messages.
fn words(error: mvcc::Error) -> Failure {
    match error {
        mvcc::Error::Compacted => Failure::error("mvcc: required revision has been compacted"),
        mvcc::Error::FutureRevision => Failure::error("mvcc: required revision is a future revision"),
        error => Failure::error(error),
    }
}
