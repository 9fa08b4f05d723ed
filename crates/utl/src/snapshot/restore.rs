//! `snapshot restore`: creates a data directory from a snapshot. The server crate does the work.

use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};

use api::etcdserverpb::Member;
use api::{ClusterId, MemberId};
use ctl::command::{Action, Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::files;
use ctl::flags::{Flag, Parsed};
use ctl::printer::si;
use ctl::progress::Progress;
use server::{Restore, Restored};
use tokio::runtime::Handle;

use crate::database::{self, Access};
use crate::log;
use crate::stopped::SnapshotFile;

pub(crate) static COMMAND: Command = Command {
    name: "restore",
    usage: "<filename or data directory> [options]",
    short: "Creates the data directory of a member from a snapshot",
    long: "The snapshot is of etcd-rs or etcd 3. With --skip-hash-check it can also be member/snap/db of a stopped etcd.\n\
           The keys of the v2 API are then restored from the other files of that data directory. If only that API has\n\
           authentication, the command fails, because any v3 client could read them.\n\
           The data directory of a stopped etcd-rs is also accepted, as is its member/snap/db. It is not changed.\n\
           Before the cluster serves, it raises the revision to the milliseconds since 2026, or by a billion if it is past\n\
           that, and compacts the history. So clients that have seen later writes list again.\n\
           With --prefix, the keys keep their revisions and leases, and the store keeps its users and roles.\n\
           Run by root, the command gives the new files to the owner of the new directory, or of its parent.",
    flags: &[
        Flag::uint(
            "bump-revision",
            "0",
            "raise the revision by this number, instead of by the clock; if set to 0, keep the revision and the history",
        ),
        Flag::string("data-dir", "", "data directory to create (default \"<name>.etcd\")"),
        Flag::string(
            "initial-advertise-peer-urls",
            "http://localhost:2380",
            "peer URLs of the member, separated by commas",
        ),
        Flag::string(
            "initial-cluster",
            "default=http://localhost:2380",
            "members of the new cluster, as name=URL separated by commas",
        ),
        Flag::string("initial-cluster-token", "etcd-cluster", "token of the new cluster"),
        Flag::uint(
            "initial-memory-map-size",
            "10737418240",
            "ignored; accepted for compatibility with etcdutl",
        ),
        Flag::bool("mark-compacted", "mark all revisions as compacted; implied unless --bump-revision is 0"),
        Flag::string("name", "default", "name of the member"),
        Flag::string("prefix", "", "restore only the keys with this prefix; may be repeated"),
        Flag::bool(
            "skip-hash-check",
            "do not check the hash of the snapshot (required for a file copied from a data directory)",
        ),
        Flag::string(
            "wal-dir",
            "",
            "directory for the log; must not exist. Start the server with the same --wal-dir",
        ),
    ],
    action: Action::Run(|invocation| Box::pin(run(invocation))),
};

/// The source in log lines.
const PLACE: &str = "snapshot/restore";

async fn run(invocation: Invocation) -> Result {
    let [file] = invocation.args() else {
        return Err(Failure::bad_args("snapshot restore requires exactly one argument"));
    };
    let argument = files::path(file);
    let (_, parsed) = invocation.session()?;
    let mut restore = restore(argument.clone(), &parsed)?;
    let snapshot = SnapshotFile::of(&argument, database::lock_timeout(&parsed)).await?;
    restore.snapshot.clone_from(&snapshot.path);
    // The lock prevents reading the database of a running etcd. For a missing file, `restore` reports etcd's
    // error.
    let _lock = match restore.snapshot.exists() {
        true => {
            Some(database::locked(&restore.snapshot, Access::Read, database::lock_timeout(&parsed)).await?)
        }
        false => None,
    };
    let (cluster, members) = restore.cluster().await.map_err(Failure::error)?;
    let restored = watched(restore.clone(), parsed.all("prefix")).await?;
    log_members(cluster, members);
    log_v2_keys(&restored);
    let fields = [
        ("path", argument.display().to_string().as_str().into()),
        ("data-dir", restore.data_dir.display().to_string().as_str().into()),
        ("current-rev", restored.revision.into()),
        ("keys", restored.keys.into()),
    ];
    log::info(PLACE, "restored snapshot", &fields);
    Ok(())
}

/// Logs each member of the new cluster with etcdutl's message, for which scripts wait.
fn log_members(cluster: ClusterId, members: Vec<Member>) {
    for member in members {
        let fields = [
            ("cluster-id", cluster.to_string().as_str().into()),
            // etcdutl has no member ID.
            ("local-member-id", "0".into()),
            ("added-peer-id", MemberId::new(member.id).to_string().as_str().into()),
            ("added-peer-peer-urls", member.peer_ur_ls.as_slice().into()),
            ("added-peer-is-learner", member.is_learner.into()),
        ];
        log::info(PLACE, "added member", &fields);
    }
}

/// Logs what became of the keys of the v2 API, which are not in the snapshot but in files beside it.
fn log_v2_keys(restored: &Restored) {
    if let Some(index) = restored.v2_index {
        let fields = [("etcd-index", index.into())];
        log::info(PLACE, "restored the keys, users and roles of the v2 API", &fields);
    }
    if let Some(error) = &restored.v2_error {
        let fields = [("error", error.to_string().as_str().into())];
        log::warn(PLACE, "cannot read the log of etcd; changes of the v2 API in it are missing", &fields);
    }
}

/// Restores the snapshot on another thread, while this one shows the progress.
async fn watched(restore: Restore, prefixes: Vec<Vec<u8>>) -> Result<Restored> {
    let data_dir = restore.data_dir.clone();
    let runtime = Handle::current();
    let mut working =
        tokio::task::spawn_blocking(move || runtime.block_on(restore.restore_prefixes(prefixes)));
    let mut progress = Progress::logged("restoring the snapshot");
    let words = || format!("{} written", si(size_of(&data_dir)));
    loop {
        tokio::select! {
            ended = &mut working => {
                let restored = ended.map_err(Failure::error)?.map_err(Failure::error)?;
                progress.end(None, &words());
                return Ok(restored);
            }
            () = progress.tick() => progress.show(None, words),
        }
    }
}

/// The total size of all files below a directory. Ignores files that disappear meanwhile.
fn size_of(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().map_while(Result::ok);
    let size = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_of(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

fn restore(snapshot: PathBuf, parsed: &Parsed) -> Result<Restore> {
    let value = |name: &str, default: &str| parsed.get(name).unwrap_or(default).to_owned();
    let bump_revision = bump_revision(parsed)?;
    let name = value("name", "default");
    let data_dir = match value("data-dir", "") {
        none if none.is_empty() => format!("{name}.etcd"),
        given => given,
    };
    let urls = value("initial-advertise-peer-urls", "http://localhost:2380");
    Ok(Restore {
        snapshot,
        data_dir: data_dir.into(),
        wal_dir: Some(value("wal-dir", "")).filter(|dir| !dir.is_empty()).map(PathBuf::from),
        name,
        initial_cluster: value("initial-cluster", "default=http://localhost:2380"),
        initial_cluster_token: value("initial-cluster-token", "etcd-cluster"),
        initial_advertise_peer_urls: urls.split(',').map(str::to_owned).collect(),
        skip_hash_check: parsed.on("skip-hash-check"),
        bump_revision,
    })
}

/// Either flag implies the other. Unlike in etcdutl, the default is a bump.
fn bump_revision(parsed: &Parsed) -> Result<Option<i64>> {
    let marks = parsed.is_set("mark-compacted").then(|| parsed.on("mark-compacted"));
    if !parsed.is_set("bump-revision") {
        return Ok((marks != Some(false)).then_some(Restore::DEFAULT_REVISION_BUMP));
    }
    let bump = parsed.uint("bump-revision");
    match (marks, bump) {
        (Some(false), 1..) => {
            return Err(Failure::bad_args("--mark-compacted required if --revision-bump > 0"));
        }
        (Some(true), 0) => {
            return Err(Failure::bad_args("--bump-revision 0 keeps the history; omit --mark-compacted"));
        }
        _ => {}
    }
    let bump = i64::try_from(bump).map_err(|_| Failure::bad_args("--bump-revision is too large"))?;
    Ok((bump > 0).then_some(bump))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_revision_is_raised_unless_a_flag_says_otherwise() {
        let flags = Vec::from_iter(COMMAND.flags);
        let by_clock = Some(Restore::DEFAULT_REVISION_BUMP);
        for (line, expected) in [
            ("", by_clock),
            ("--mark-compacted", by_clock),
            ("--bump-revision=5", Some(5)),
            ("--bump-revision=5 --mark-compacted", Some(5)),
            ("--bump-revision=0", None),
            ("--mark-compacted=false", None),
            ("--bump-revision=0 --mark-compacted=false", None),
        ] {
            let args = Vec::from_iter(line.split_whitespace().map(Vec::from));
            assert_eq!(bump_revision(&ctl::flags::parse(&flags, &args).unwrap()), Ok(expected), "{line}");
        }
    }
}
