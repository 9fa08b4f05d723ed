//! The lines, and what becomes of them if the output fails.

use std::fs;
use std::io::Read as _;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use config::{Config, LogRotation};
use proptest::prelude::*;
use serde_json::Value;
use state::{Cause, Outcome};

use super::*;

fn start(file: AuditFile, reads: &[&str]) -> AuditLog {
    let reads: Vec<String> = reads.iter().map(|prefix| (*prefix).to_owned()).collect();
    AuditLog::start(Host::REAL, MemberId::new(7), 1, file, &reads, 64 << 10).unwrap()
}

/// The file `audit` in a directory.
fn open(dir: &Path, edit: impl FnOnce(&mut Config)) -> AuditFile {
    let mut config = Config { audit_log: Some(dir.join("audit")), ..Config::default() };
    edit(&mut config);
    AuditFile::open(Host::REAL, &config).unwrap().unwrap()
}

fn put(log: &AuditLog, revision: i64, keys: usize) {
    log.record_commit(revision - 1, &outcome(revision, keys), false);
}

fn outcome(revision: i64, keys: usize) -> Outcome {
    let mut outcome = Outcome::default();
    let mut cause = Cause::default();
    let changes = vec![mvcc::Change { key: format!("key-{revision}").into(), ..Default::default() }; keys];
    outcome.commit.changes.push(mvcc::Changes { main: revision, changes });
    outcome.commit.revision = revision;
    cause.revision = revision;
    outcome.causes.push(cause);
    outcome
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::task::yield_now().await;
    }
}

async fn until_written(dir: &Path, text: &str) {
    until(|| {
        fs::read_to_string(dir.join("audit")).is_ok_and(|all| all.contains(text) && all.ends_with('\n'))
    })
    .await;
}

fn parse(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs `work` while the output is not read, and returns the lines.
fn with_blocked_pipe(work: impl FnOnce(&AuditLog)) -> Vec<Value> {
    let (mut reader, writer) = std::io::pipe().unwrap();
    work(&start(AuditFile::Stream(OwnedFd::from(writer).into()), &[]));
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    parse(&text)
}

#[test]
fn a_blocked_pipe_leaves_a_line_or_a_counted_gap_for_each_revision() {
    let mut lost = 0;
    let lines = with_blocked_pipe(|log| {
        (2..=20_000).for_each(|revision| put(log, revision, 1));
        lost = log.lost(Loss::QueueFull);
    });
    let mut last = 1;
    for line in &lines[1..lines.len() - 1] {
        assert_eq!(*line.get("first_revision").unwrap_or(&line["revision"]), last + 1, "{line}");
        last = line["revision"].as_i64().unwrap();
    }
    let written = lines.iter().filter(|line| line["event"] == "put").count() as u64;
    assert!(lost > 0);
    assert_eq!((last, written + lost), (20_000, 19_999));
}

/// Regression: such a standby named the wrong revision for a delete.
#[test]
fn only_the_changes_of_a_standby_that_has_skipped_revisions_become_a_gap() {
    for (operation, has_skipped, event) in
        [("Standby", true, "gap"), ("Standby", false, "put"), ("Put", true, "put")]
    {
        let mut outcome = outcome(2, 1);
        outcome.causes[0].operation = operation;
        let lines = with_blocked_pipe(|log| log.record_commit(1, &outcome, has_skipped));
        assert_eq!(lines.iter().map(|line| &line["event"]).collect::<Vec<_>>(), ["start", event, "stop"]);
    }
}

#[test]
fn neither_a_flood_of_reads_or_refusals_nor_a_huge_request_costs_a_change_its_line() {
    for (event, counted_as) in [(AuditEvent::Read, "gap"), (AuditEvent::Refusal, "refusal")] {
        let lines = with_blocked_pipe(|log| {
            (0..20_000).for_each(|_| log.record(&AuditRecord::new(event, &log.now())));
            put(log, 2, 5000);
            put(log, 3, 1);
        });
        let (puts, others): (Vec<_>, Vec<_>) =
            lines[1..lines.len() - 1].iter().partition(|line| line["event"] == "put");
        assert!(others.iter().any(|line| line["event"] == counted_as && line["records"].is_u64()));
        let flood: u64 = others.iter().map(|line| line["records"].as_u64().unwrap_or(1)).sum();
        assert_eq!((puts.len(), flood), (5001, 20_000));
    }
}

#[tokio::test]
async fn the_reserve_stops_only_a_log_on_the_data_disk_and_a_gap_follows() {
    for is_on_data_disk in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = if is_on_data_disk { dir.path() } else { Path::new("/dev") };
        let log = start(open(dir.path(), |config| config.data_dir = data_dir.into()), &[]);
        until_written(dir.path(), "start").await;
        log.reserve_disk(u64::MAX);
        (2..=4).for_each(|revision| put(&log, revision, 1));
        if is_on_data_disk {
            until(|| log.lost(Loss::WriteFailed) == 3).await;
            log.reserve_disk(0);
            until_written(dir.path(), r#""gap","first_revision":2,"revision":4,"result":"write_failed""#)
                .await;
        } else {
            until_written(dir.path(), "key-4").await;
        }
        log.stop().await;
    }
}

/// Regression: after a restart on a full disk, no line showed the revisions that the previous run had lost.
#[tokio::test]
async fn the_start_is_written_as_soon_as_the_file_works() {
    let dir = tempfile::tempdir().unwrap();
    let file = open(dir.path(), |_| {});
    fs::remove_dir_all(&dir).unwrap();
    let log = start(file, &[]);
    put(&log, 2, 1);
    until(|| log.lost(Loss::WriteFailed) == 1).await;
    fs::create_dir(&dir).unwrap();
    until_written(dir.path(), "gap").await;
    let lines = parse(&fs::read_to_string(dir.path().join("audit")).unwrap());
    assert_eq!([&lines[0]["event"], &lines[1]["event"]], ["start", "gap"]);
    log.stop().await;
}

#[test]
fn a_moved_deleted_or_torn_file_gets_whole_lines() {
    let changes: [fn(&Path); 3] = [
        |path| fs::rename(path, path.with_extension("old")).unwrap(),
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, "").unwrap(),
    ];
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    fs::write(&path, "{torn").unwrap();
    let mut file = open(dir.path(), |_| {});
    file.write(b"first\n", 0).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"{torn\nfirst\n");
    for change in changes {
        change(&path);
        file.write(b"next\n", 0).unwrap();
        assert_eq!(
            (fs::read(&path).unwrap(), path.metadata().unwrap().mode() & 0o777),
            (b"next\n".into(), 0o600)
        );
    }
}

#[test]
fn rotation_loses_no_line_and_keeps_the_files_private() {
    let dir = tempfile::tempdir().unwrap();
    let rotation = LogRotation { max_bytes: 10, ..LogRotation::default() };
    let mut file = open(dir.path(), |config| config.audit_log_rotation = Some(rotation));
    (0..20).for_each(|_| file.write(b"line\n", 0).unwrap());
    let files: Vec<_> =
        dir.path().read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap()).collect();
    assert!(files.len() > 1 && files.iter().all(|file| file.mode() & 0o777 == 0o600));
    assert_eq!(files.iter().map(fs::Metadata::len).sum::<u64>(), 100);
}

#[test]
fn an_unusable_path_and_reads_without_a_log_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    for audit_log in
        [Some(dir.path().to_owned()), Some(dir.path().join("missing/audit")), Some("true".into()), None]
    {
        let config = Config { audit_log, audit_reads: vec!["a".into()], ..Config::default() };
        let error = AuditFile::open(Host::REAL, &config).err().unwrap().to_string();
        assert!(error.contains("--audit-log"), "{error}");
    }
}

#[test]
fn a_read_is_recorded_if_its_range_overlaps_a_prefix() {
    let log = |prefix| start(AuditFile::Stream(tempfile::tempfile().unwrap()), &[prefix]);
    let some = log("b/*");
    let all = log("*");
    let keys = ["\0", "a", "b", "b/", "b/x", "b0", "c"];
    for key in keys {
        for end in keys.into_iter().filter(|end| *end > key).chain(["", "\0"]) {
            let reads = |one: &str| {
                if end.is_empty() { one == key } else { key <= one && (one < end || end == "\0") }
            };
            let overlaps = keys.iter().any(|one| one.starts_with("b/") && reads(one));
            assert_eq!(some.records_read(key.as_bytes(), end.as_bytes()), overlaps, "{key:?}..{end:?}");
            assert!(all.records_read(key.as_bytes(), end.as_bytes()), "{key:?}..{end:?}");
        }
    }
}

fn line(key: &[u8], time: u64) -> Value {
    let mut author = Author::default();
    let mut line = Vec::new();
    author.time = time;
    author.certificate = key.to_vec().into();
    AuditRecord { key, user: key, ..AuditRecord::new(AuditEvent::Put, &author) }.write("7", &mut line);
    let line = String::from_utf8(line).unwrap();
    assert!(!line.strip_suffix('\n').unwrap().contains(char::is_control), "{line:?}");
    serde_json::from_str(&line).unwrap()
}

#[test]
fn a_line_has_its_time_and_marks_a_cut_or_binary_key() {
    assert_eq!(line(b"a", 1_798_621_446_000_007)["time"], "2026-12-30T09:04:06.000007Z");
    assert_eq!(line(b"a\xff", 0)["key"], r"a\xff");
    assert_eq!(line(&[b'a'; 1025], 0)["key"], "a".repeat(1024) + "...[cut]");
}

proptest! {
    #[test]
    fn any_key_stays_text_in_one_line(text in "(?s).{1,200}", bytes: Vec<u8>, time: u64) {
        prop_assert_eq!(&line(text.as_bytes(), time)["key"], &text);
        prop_assert_eq!(&line(&bytes, time)["event"], "put");
    }
}

#[test]
fn only_a_rotation_that_exceeds_its_share_of_the_disk_is_reduced() {
    for (max_bytes, max_backups, expected) in [
        (100, 9, (100, 1000)),
        (500, 1, (500, 1000)),
        (200, 9, (100, 900)),
        (900, 1, (500, 500)),
        (10, 0, (10, 990)),
        (u64::MAX, usize::MAX, (100, 900)),
    ] {
        let (rotation, old_bytes) =
            file::fit(LogRotation { max_bytes, max_backups, ..LogRotation::default() }, 1000);
        assert_eq!((rotation.max_bytes, old_bytes), expected);
    }
}

/// Regression: a run without `--audit-log` left no trace.
#[tokio::test]
async fn a_start_writes_a_gap_only_for_revisions_that_the_file_lacks() {
    for (revision, gaps) in [(1, 0), (2, 0), (9, 1)] {
        let dir = tempfile::tempdir().unwrap();
        let log = start(open(dir.path(), |_| {}), &[]);
        put(&log, 2, 1);
        log.stop().await;
        AuditLog::start(Host::REAL, MemberId::new(7), revision, open(dir.path(), |_| {}), &[], 1024)
            .unwrap()
            .stop()
            .await;
        let text = fs::read_to_string(dir.path().join("audit")).unwrap();
        let parts = [r#""gap""#, r#""first_revision":3,"revision":9,"result":"not_recorded""#];
        assert_eq!(parts.map(|part| text.matches(part).count()), [gaps; 2], "{text}");
    }
}
