//! Kills each offline tool before each of its file operations. A result is complete or missing, no member starts on
//! half of one, and a repetition finishes the work.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use e2e::{Member, PowerFailures, Running, Target, eventually, programs, run_alone};

use crate::{e2e, save, succeeded};

/// A command line that runs in `dir`. `backup` is a command of the client, all others are of the offline tool.
fn tool(dir: &Path, line: &str) -> Command {
    let mut command =
        Command::new(if line.starts_with("backup") { &programs().ctl } else { &programs().utl });
    command.args(line.split(' ')).current_dir(dir).env_clear().env("TMPDIR", dir);
    command
}

/// The output of a command, up to the number of an export that depends on the clock.
fn says(dir: &Path, line: &str) -> String {
    let said = succeeded(&tool(dir, line).output().unwrap());
    said.split(" --bump-revision").next().unwrap().to_owned()
}

/// All paths below a directory, with the sizes of the files.
fn files(dir: &Path) -> BTreeSet<(PathBuf, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let size = |path: &Path| if path.is_file() { path.metadata().unwrap().len() } else { 0 };
    entries.flat_map(|path| files(&path).into_iter().chain([(path.clone(), size(&path))])).collect()
}

/// What tells the results of two kills apart. RocksDB recovers its own journals, and a database that a tool has not
/// finished is never opened again.
pub(crate) fn outline(dir: &Path) -> BTreeSet<(String, u64)> {
    let outline = |(path, size): (PathBuf, u64)| {
        let name = path.strip_prefix(dir).unwrap().to_string_lossy();
        match ["scratch", "member.part/state", "MANIFEST", "LOG"].into_iter().find(|part| name.contains(part))
        {
            Some(part) => (format!("{part} {}", path.components().count()), size.min(1)),
            None => (name.into_owned(), size),
        }
    };
    files(dir).into_iter().map(outline).collect()
}

/// Runs `line` in copies of the directory `before` of `source`. The command creates or changes `result`, and `check`
/// prints the contents of that.
async fn sweep(source: &Member, line: &str, result: &str, check: &str) {
    let before = source.scratch().join("before");
    let dir = source.scratch().join("work");
    fs::create_dir_all(&before).unwrap();
    let reset = || {
        drop(fs::remove_dir_all(&dir));
        succeeded(&Command::new("cp").arg("-r").arg(&before).arg(&dir).output().unwrap());
    };
    reset();
    let creates_member = result == "data/member" && !dir.join(result).exists();
    says(&dir, line);
    let expected = says(&dir, check);
    let mut member = Member::stopped(Target::Binary);
    member.add_flags([format!("--data-dir={}", dir.join("data").display())]);
    let mut checked = BTreeSet::new();
    for operation in 1.. {
        let when = format!("{line}, killed at operation {operation}");
        reset();
        let output = PowerFailures::kill_at(&mut tool(&dir, line), operation).output().unwrap();
        if output.status.signal() != Some(9) {
            succeeded(&output);
            assert!(operation > 2, "{line} was hardly killed");
            return;
        }
        if !checked.insert(outline(&dir)) {
            continue;
        }
        if dir.join(result).exists() {
            assert_eq!(says(&dir, check), expected, "{when}");
            if creates_member {
                continue;
            }
        } else if !files(&dir.join("data")).is_empty() {
            let left = files(&dir);
            member.begin().await;
            assert!(!eventually(&when, async || member.ended()).await.success(), "{when}");
            assert!(fs::read_to_string(member.log()).unwrap().contains("has not finished"), "{when}");
            assert_eq!(files(&dir), left, "{when}");
            fs::remove_file(member.log()).unwrap();
        }
        let repeated = tool(&dir, line).output().unwrap();
        assert!(repeated.status.success(), "{when}: {repeated:?}");
        for (path, size) in files(&dir) {
            let name = path.strip_prefix(&dir).unwrap().to_string_lossy();
            let is_temporary = ["scratch", ".part", ".utl"].iter().any(|word| name.contains(word));
            assert!(size == 0 || !is_temporary, "{when}: {name} is left");
        }
        assert_eq!(says(&dir, check), expected, "{when}");
    }
}

/// A stopped member with a few revisions, and its snapshot in the file `snapshot`.
async fn source(target: Target) -> Member {
    let mut member = Member::start(target).await;
    for key in ["a", "b", "a"] {
        member.put(key, "value").await;
    }
    save(Target::Binary, &member, "snapshot");
    member.stop("TERM").await;
    member
}

/// Regression: the repetition was refused, and a member started empty.
#[test]
fn a_restore() {
    run_alone(async {
        let line = "snapshot restore ../snapshot --data-dir=data --wal-dir=wal";
        sweep(&source(Target::Binary).await, line, "data/member", "hashkv data").await;
    });
}

#[test]
fn a_migration_from_etcd() {
    run_alone(async {
        let source = source(Target::Real).await;
        fs::rename(source.data_dir(), source.scratch().join("old")).unwrap();
        sweep(&source, "migrate-from-etcd ../old --data-dir=data", "data/member", "hashkv data").await;
    });
}

#[test]
fn a_save_from_a_stopped_member() {
    run_alone(async {
        let source = source(Target::Binary).await;
        fs::rename(source.data_dir(), source.scratch().join("old")).unwrap();
        sweep(&source, "snapshot save ../old out", "out", "snapshot status out").await;
    });
}

#[test]
fn a_defragmentation() {
    run_alone(async {
        let source = source(Target::Binary).await;
        fs::create_dir(source.scratch().join("before")).unwrap();
        fs::rename(source.data_dir(), source.scratch().join("before/data")).unwrap();
        sweep(&source, "defrag --data-dir=data", "data/member", "hashkv data").await;
    });
}

#[test]
fn a_rewrite_of_the_database_of_etcd() {
    run_alone(async {
        let source = source(Target::Binary).await;
        let snap = source.scratch().join("before/data/member/snap");
        fs::create_dir_all(&snap).unwrap();
        fs::copy(source.scratch().join("snapshot"), snap.join("db")).unwrap();
        for line in ["defrag --data-dir=data", "migrate --data-dir=data --target-version=3.7"] {
            sweep(&source, line, "data/member", "hashkv data/member/snap/db").await;
        }
    });
}

#[test]
fn an_export_and_a_new_key_of_a_backup() {
    run_alone(async {
        let source = Member::start(Target::Binary).await;
        source.put("a", "value").await;
        let before = source.scratch().join("before");
        fs::create_dir(&before).unwrap();
        says(&before, "backup new-key key");
        let run = format!(
            "backup run ../store --key-file=key --interval=100ms --endpoints={}",
            source.client_url()
        );
        let running = Running::new(&mut tool(&before, &run));
        let export = "backup export ../store --key-file=key";
        let exports = || tool(&before, &format!("{export} ../out")).output().unwrap().status.success();
        eventually("a backup", async || exports().then_some(())).await;
        drop(running);
        sweep(&source, &format!("{export} out"), "out", "snapshot status out").await;
        sweep(&source, "backup new-key key", "key", &format!("{export} out")).await;
    });
}
