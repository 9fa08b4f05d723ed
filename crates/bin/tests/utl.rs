//! Tests of the built `etcd-rs-utl`: stdout, stderr and the exit code, and which program runs under which
//! name.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::{Output, Stdio};

use prost::Message as _;

use crate::program;

const UTL: &str = "etcd-rs-utl";

fn run(name: &str, args: &[&str]) -> Output {
    // Only etcdctl reads this variable, and would reject its value.
    program(name).args(args).env("ETCDCTL_WRITE_OUT", "xml").output().unwrap()
}

fn utl(args: &str) -> Output {
    run(UTL, &args.split_whitespace().collect::<Vec<_>>())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Runs a command line and checks its exit code and stderr.
fn check(args: &str, code: i32, stderr: &str) {
    let output = utl(args);
    assert_eq!(text(&output.stderr), format!("{stderr}\n"), "{args}");
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(code), String::new()), "{args}");
}

/// Checks that the error is printed before and after the usage.
fn check_usage(args: &str, error: &str) {
    let output = utl(args);
    let stderr = text(&output.stderr);
    assert!(stderr.starts_with(&format!("Error: {error}\nUsage:\n  ")), "{args}: {stderr}");
    assert!(stderr.ends_with(&format!("\nError: {error}\n")), "{args}: {stderr}");
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(1), String::new()), "{args}");
}

#[test]
fn invalid_arguments_report_etcdutls_messages_and_exit_codes() {
    let bump = "Error: --mark-compacted required if --revision-bump > 0";
    let cases: &[(&str, i32, &str)] = &[
        ("snapshot status", 128, "Error: snapshot status requires exactly one argument"),
        ("snapshot status a b", 128, "Error: snapshot status requires exactly one argument"),
        ("snapshot status /nowhere", 1, "Error: stat /nowhere: no such file or directory"),
        ("snapshot status /nowhere -w xml", 4, "Error: unsupported output format"),
        ("migrate-from-etcd", 128, "Error: migrate-from-etcd requires exactly one argument"),
        ("snapshot restore", 128, "Error: snapshot restore requires exactly one argument"),
        ("snapshot restore a --bump-revision 1 --mark-compacted=false", 128, bump),
        (
            "snapshot restore a --bump-revision 0 --mark-compacted",
            128,
            "Error: --bump-revision 0 keeps the history; omit --mark-compacted",
        ),
    ];
    for (args, code, stderr) in cases {
        check(args, *code, stderr);
    }
}

#[test]
fn invalid_flags_are_reported_before_and_after_the_usage() {
    check_usage("snapshot status --bad", "unknown flag: --bad");
    check_usage(
        "snapshot restore a --bump-revision=-1",
        "invalid argument \"-1\" for \"--bump-revision\" flag: strconv.ParseUint: parsing \"-1\": invalid syntax",
    );
    check_usage(
        "version --timeout bad",
        "invalid argument \"bad\" for \"--timeout\" flag: time: invalid duration \"bad\"",
    );
    check_usage("completion foo", "invalid argument \"foo\" for \"etcd-rs-utl completion\"");
}

#[test]
fn commands_of_etcdctl_are_unknown() {
    let unknown = "Error: unknown command \"put\" for \"etcd-rs-utl\"";
    check("put a b", 1, &format!("{unknown}\nRun 'etcd-rs-utl --help' for usage.\n{unknown}"));
}

#[test]
fn the_version_is_printed_by_the_command_and_the_flag() {
    for args in ["version", "--version", "ver"] {
        let output = utl(args);
        let stdout = text(&output.stdout);
        assert!(stdout.starts_with("etcdutl version: 3.7.1\nAPI version: 3.7\n"), "{stdout}");
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()), "{args}");
    }
}

#[test]
fn help_is_printed_on_stdout() {
    for args in ["", "--help", "-h", "help", "snapshot", "snapshot foo", "help snapshot", "version -h"] {
        let output = utl(args);
        assert!(text(&output.stdout).starts_with("Usage:\n  etcd-rs-utl "), "{args}");
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()), "{args}");
    }
    // etcdutl omits the description of a command here.
    let help = text(&utl("migrate-from-etcd -h").stdout);
    let (words, usage) = help.split_once("\n\nUsage:\n  etcd-rs-utl migrate-from-etcd ").unwrap();
    assert!(
        words.starts_with("Creates an etcd-rs data directory ") && usage.contains("--data-dir"),
        "{help}"
    );
    let help = text(&utl("--help").stdout);
    assert!(help.contains("\n  snapshot ") && !help.contains("\n  member "), "{help}");
    assert!(help.contains("--timeout duration ") && !help.contains("--endpoints"), "{help}");
}

#[test]
fn every_shell_gets_a_completion_script() {
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let output = run(UTL, &["completion", shell]);
        let script = text(&output.stdout);
        assert!(script.contains("skip-hash-check") && !script.contains("grant-permission"), "{shell}");
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()), "{shell}");
    }
}

#[test]
fn the_file_name_selects_the_program() {
    for (name, says) in [
        ("etcdctl", "etcdctl version: "),
        ("etcd-rs-ctl", "etcdctl version: "),
        ("etcdutl", "etcdutl version: "),
        ("etcd-rs-utl", "etcdutl version: "),
        ("other", "etcdctl version: "),
    ] {
        let path = format!("/usr/bin/{name}");
        let version = text(&run(&path, &["version"]).stdout);
        assert!(version.starts_with(says), "{name}: {version}");
        let help = text(&run(&path, &["snapshot", "status", "--help"]).stdout);
        assert!(help.contains(&format!("Usage:\n  {name} snapshot status <filename> [flags]\n")), "{help}");
    }
}

/// A data directory of etcd that contains only the database.
struct Files {
    dir: tempfile::TempDir,
}

const COMPACTED: &[u8] = b"\0\0\0\0\0\0\0\x03_\0\0\0\0\0\0\0\0";

/// A record of the bucket `key`: revision, whether it is a tombstone, key and value.
type Change = (i64, bool, &'static str, &'static str);

const HISTORY: &[Change] = &[
    (2, false, "a", "old"),
    (3, false, "b", "kept"),
    (4, false, "a", "new"),
    (5, false, "c", "\0\n"),
    (6, true, "c", ""),
];

fn record((main, tombstone, key, value): Change) -> (Vec<u8>, Vec<u8>) {
    let mut revision = main.to_be_bytes().to_vec();
    revision.extend_from_slice(b"_\0\0\0\0\0\0\0\0");
    revision.extend(tombstone.then_some(b't'));
    let mut kv = api::mvccpb::KeyValue { key: key.into(), ..Default::default() };
    if !tombstone {
        let first = HISTORY.iter().find(|(_, _, other, _)| *other == key).unwrap().0;
        kv.create_revision = first;
        kv.mod_revision = main;
        kv.version = if first == main { 1 } else { 2 };
        kv.value = value.into();
    }
    (revision, kv.encode_to_vec())
}

impl Files {
    /// Creates a database with `HISTORY` and these records in `meta`.
    fn new(meta: &[(&str, &[u8])]) -> Self {
        let files = Self { dir: tempfile::tempdir().unwrap() };
        std::fs::create_dir_all(files.database().parent().unwrap()).unwrap();
        let mut file = File::create(files.database()).unwrap();
        let mut writer = boltdb::Writer::new(&mut file).unwrap();
        writer.bucket(b"key").unwrap();
        for change in HISTORY {
            let (key, value) = record(*change);
            writer.put(&key, &value).unwrap();
        }
        writer.bucket(b"meta").unwrap();
        for (key, value) in meta {
            writer.put(key.as_bytes(), value).unwrap();
        }
        let (_, shape) = writer.finish().unwrap();
        file.seek(SeekFrom::Start(0)).unwrap();
        shape.write_front(&mut file).unwrap();
        files
    }

    fn data_dir(&self) -> &str {
        self.dir.path().to_str().unwrap()
    }

    fn database(&self) -> PathBuf {
        self.dir.path().join("member/snap/db")
    }

    /// Runs a command line in which `DIR` and `DB` stand for the directory and the file. Returns the exit
    /// code, stdout and stderr, with the paths replaced likewise.
    fn utl(&self, args: &str) -> (i32, String, String) {
        let database = self.database();
        let database = database.to_str().unwrap();
        let output = utl(&args.replace("DB", database).replace("DIR", self.data_dir()));
        let told = |bytes: &[u8]| text(bytes).replace(database, "DB").replace(self.data_dir(), "DIR");
        (output.status.code().unwrap(), told(&output.stdout), told(&output.stderr))
    }

    /// The log messages with their fields, without the timestamps.
    fn log(&self, args: &str) -> (i32, String) {
        let (code, stdout, stderr) = self.utl(args);
        assert_eq!(stdout, "", "{args}");
        let line = |line: &str| match line.splitn(4, '\t').collect::<Vec<_>>().as_slice() {
            [_, _, _, said] => (*said).to_owned(),
            _ => line.to_owned(),
        };
        (code, stderr.lines().map(line).collect::<Vec<_>>().join("\n"))
    }

    fn names(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.database().parent().unwrap()).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

/// The hash of these records of `HISTORY`.
fn hash(counted: &[usize]) -> u32 {
    counted.iter().fold(crc32c::crc32c(b"key"), |hash, at| {
        let (key, value) = record(HISTORY[*at]);
        crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value)
    })
}

fn out(said: impl Into<String>) -> (i32, String, String) {
    (0, said.into(), String::new())
}

fn error(said: &str) -> (i32, String, String) {
    (1, String::new(), format!("Error: {said}\n"))
}

#[test]
fn hashkv_matches_etcds_hash() {
    let whole = Files::new(&[]);
    assert_eq!(whole.utl("hashkv DB"), out(format!("{}, 6, -1\n", hash(&[0, 1, 2, 3, 4]))));
    assert_eq!(whole.utl("hashkv DIR --rev 3"), out(format!("{}, 3, -1\n", hash(&[0, 1]))));
    assert_eq!(whole.utl("hashkv DB --rev 7"), error("mvcc: required revision is a future revision"));

    // Records that the compaction may delete do not count, whether they still exist or not.
    for meta in [&[("scheduledCompactRev", COMPACTED)][..], &[("finishedCompactRev", COMPACTED)]] {
        let compacted = Files::new(meta);
        assert_eq!(compacted.utl("hashkv DB --rev 3"), out(format!("{}, 3, 3\n", hash(&[0, 1]))));
        assert_eq!(compacted.utl("hashkv DB"), out(format!("{}, 6, 3\n", hash(&[1, 2, 3, 4]))));
        assert_eq!(compacted.utl("hashkv DB --rev 2"), error("mvcc: required revision has been compacted"));
    }
}

#[test]
fn hashkv_supports_every_format_but_protobuf_and_does_not_change_the_file() {
    let files = Files::new(&[]);
    let before = std::fs::read(files.database()).unwrap();
    let hash = hash(&[0, 1, 2, 3, 4]);
    let json = format!("{{\"hash\":{hash},\"hashRevision\":6,\"compactRevision\":-1}}\n");
    assert_eq!(files.utl("hashkv DB -w json"), out(json));
    let fields = format!("\"Hash\" : {hash}\n\"Hash revision\" : 6\n\"Compact revision\" : -1\n");
    assert_eq!(files.utl("hashkv DB -w fields"), out(fields));
    let table = files.utl("hashkv DB -w table").1;
    assert!(table.contains("| HASH REVISION | COMPACT REVISION |\n"), "{table}");
    let refused = "Error: protobuf not supported as output format\n";
    assert_eq!(files.utl("hashkv DB -w protobuf"), (4, String::new(), refused.into()));
    assert!(std::fs::read(files.database()).unwrap() == before);
    assert_eq!(files.names(), ["db"]);
}

#[test]
fn missing_and_invalid_files_are_rejected() {
    check("hashkv /nowhere", 1, "Error: stat /nowhere: no such file or directory");
    check(
        "defrag --data-dir /nowhere",
        1,
        "Error: Failed to defragment etcd data[/nowhere] (stat /nowhere/member/snap/db: no such file or directory)",
    );
    check(
        "migrate --data-dir /nowhere --target-version 3.6",
        1,
        "Error: stat /nowhere/member/snap/db: no such file or directory",
    );
    check_usage("hashkv", "accepts 1 arg(s), received 0");
    check_usage("defrag", "required flag(s) \"data-dir\" not set");
    check_usage("migrate", "required flag(s) \"data-dir\", \"target-version\" not set");
    let files = Files::new(&[]);
    std::fs::write(files.database(), "no database").unwrap();
    for args in ["hashkv DB", "hashkv DIR", "snapshot status DB", "bbolt buckets DB"] {
        assert_eq!(files.utl(args), error("invalid database"), "{args}");
    }
}

#[test]
fn a_locked_file_causes_an_error_after_the_timeout() {
    let files = Files::new(&[]);
    let server = File::open(files.database()).unwrap();
    server.lock().unwrap();
    let refused = "\"DB\" is still in use after 10ms; stop the server first, or raise --timeout";
    for (args, told) in [
        ("hashkv DIR", refused.to_owned()),
        ("snapshot status DB", refused.to_owned()),
        ("snapshot restore DB --skip-hash-check --data-dir DIR/new", refused.to_owned()),
        ("bbolt keys DB key", refused.to_owned()),
        ("migrate --data-dir DIR --target-version 3.6", refused.to_owned()),
        ("defrag --data-dir DIR", format!("Failed to defragment etcd data[DIR] ({refused})")),
    ] {
        let (code, said) = files.log(&format!("{args} --timeout 10ms"));
        assert_eq!(code, 2, "{args}");
        let waits = "waiting for the server to close its data and release the lock\t{\"path\": \"DB\"}";
        assert_eq!(said, format!("{waits}\nError: {told}"), "{args}");
    }
    // A shared lock does not block other readers.
    server.unlock().unwrap();
    server.lock_shared().unwrap();
    assert_eq!(files.utl("bbolt info DB --timeout 10ms"), out("Page Size: 4096\n"));
}

#[test]
fn defragmenting_keeps_all_records() {
    let files = Files::new(&[("term", b"\0\0\0\0\0\0\0\x02")]);
    let seen = || {
        let status = files.utl("snapshot status DB");
        (files.utl("hashkv DB"), status, files.utl("bbolt keys DB meta"), files.utl("bbolt check DB"))
    };
    let before = seen();
    // The file of a running etcd has free space after its last page.
    let file = File::options().write(true).open(files.database()).unwrap();
    let len = file.metadata().unwrap().len();
    file.set_len(1 << 20).unwrap();
    let (code, said) = files.log("defrag --data-dir DIR");
    let lines: Vec<&str> = said.lines().collect();
    let begins = "defragmenting\t{\"path\": \"DB\", \"current-db-size-bytes\": 1048576, \"current-db-size\": \"1.0 MB\"}";
    let ends = "finished defragmenting directory\t{\"path\": \"DB\", ";
    assert!(code == 0 && lines[0] == begins && lines[1].starts_with(ends) && lines.len() == 2, "{said}");
    let sizes =
        format!("-bytes-diff\": {}, \"current-db-size-bytes\": {len}, ", len.cast_signed() - 1_048_576);
    assert!(lines[1].contains(&sizes), "{said}");
    assert_eq!(file.metadata().unwrap().nlink(), 0, "the file is a new one");
    assert_eq!((seen(), files.names()), (before, vec!["db".to_owned()]));
}

/// The commands that replace the file of an etcd 3.5.
const REWRITES: [&str; 2] = ["defrag --data-dir DIR", "migrate --data-dir DIR --target-version 3.6"];

fn of_3_5() -> Files {
    Files::new(&[("confState", b"{}"), ("term", b"\0\0\0\0\0\0\0\x02")])
}

/// An etcd that starts during a rewrite opens the old file and waits for its lock. It then served from the
/// deleted file, and lost all writes when it stopped.
#[test]
fn a_replaced_file_is_invalidated() {
    for args in REWRITES {
        let files = of_3_5();
        let old = File::open(files.database()).unwrap();
        let len = old.metadata().unwrap().len();
        assert_eq!(files.utl(args).0, 0, "{args}");
        assert_eq!(old.metadata().unwrap().len(), len, "bbolt would initialize an empty file");
        assert!(matches!(boltdb::Reader::new(old), Err(boltdb::Error::Invalid)), "{args}");
    }
    // A file that has another name is a copy and must not be changed.
    let files = of_3_5();
    let copy = files.dir.path().join("copy");
    std::fs::hard_link(files.database(), &copy).unwrap();
    let before = std::fs::read(&copy).unwrap();
    assert_eq!(files.utl("defrag --data-dir DIR").0, 0);
    assert!(std::fs::read(copy).unwrap() == before);
}

#[test]
fn a_command_that_waits_for_a_lock_opens_the_new_file() {
    let files = Files::new(&[]);
    let other = Files::new(&[("finishedCompactRev", COMPACTED)]);
    let expected = other.utl("hashkv DB").1;
    assert_ne!(files.utl("hashkv DB").1, expected);
    let old = File::open(files.database()).unwrap();
    old.lock().unwrap();
    let mut command = program(UTL);
    command.args(["hashkv", files.data_dir(), "--timeout", "0s"]);
    let mut waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = String::new();
    BufReader::new(waiting.stderr.as_mut().unwrap()).read_line(&mut said).unwrap();
    assert!(said.contains("waiting for the server to close its data"), "{said}");
    std::fs::rename(other.database(), files.database()).unwrap();
    old.unlock().unwrap();
    assert_eq!(text(&waiting.wait_with_output().unwrap().stdout), expected);
}

#[test]
fn a_rewritten_file_keeps_its_owner_and_permissions() {
    for args in REWRITES {
        let files = of_3_5();
        // Only root can change the owner. For other users the file keeps its owner.
        drop(std::os::unix::fs::chown(files.database(), Some(1234), Some(1234)));
        std::fs::set_permissions(files.database(), std::fs::Permissions::from_mode(0o640)).unwrap();
        let owner = || {
            let about = std::fs::metadata(files.database()).unwrap();
            (about.uid(), about.gid(), about.mode())
        };
        let before = owner();
        assert_eq!(files.utl(args).0, 0, "{args}");
        assert_eq!(owner(), before, "{args}");
    }
}

#[test]
fn a_corrupt_file_is_not_replaced() {
    let files = Files::new(&[]);
    let mut bytes = std::fs::read(files.database()).unwrap();
    // The meta pages stay valid, the pages they refer to do not.
    bytes[2 * 4096..].fill(0xff);
    std::fs::write(files.database(), &bytes).unwrap();
    for args in ["defrag --data-dir DIR", "migrate --data-dir DIR --target-version 3.6"] {
        let (code, _, stderr) = files.utl(args);
        assert_eq!(code, 1, "{args}");
        assert!(stderr.contains("page "), "{args}: {stderr}");
        assert!(std::fs::read(files.database()).unwrap() == bytes && files.names() == ["db"], "{args}");
    }
}

#[test]
fn migrate_upgrades_and_downgrades_through_every_version() {
    let files = Files::new(&[("confState", b"{}"), ("term", b"\0\0\0\0\0\0\0\x02")]);
    let version = || files.utl("bbolt get DB meta storageVersion").1;
    let hashed = files.utl("hashkv DB");
    let migrate = |to: &str| files.log(&format!("migrate --data-dir DIR --target-version {to}"));
    let step = |to: &str| format!("updated storage version\t{{\"new-storage-version\": \"{to}\"}}");
    let already = |at: &str| format!("storage version up-to-date\t{{\"storage-version\": \"{at}\"}}");
    assert_eq!(migrate("3.5"), (0, already("3.5")));
    assert_eq!(migrate("3.7"), (0, format!("{}\n{}", step("3.6.0"), step("3.7.0"))));
    assert_eq!(version(), "3.7.0\n");
    assert_eq!(migrate("3.7"), (0, already("3.7")));
    assert_eq!(migrate("3.6"), (0, step("3.6.0")));
    assert_eq!(version(), "3.6.0\n");
    assert_eq!(migrate("3.5"), (0, step("3.5.0")));
    assert_eq!(version(), "");
    assert_eq!(files.utl("hashkv DB"), hashed);
    assert_eq!(files.utl("bbolt keys DB meta"), out("confState\nterm\n"));
}

#[test]
fn unsupported_versions_are_rejected_unless_forced() {
    let files = Files::new(&[("confState", b"{}"), ("storageVersion", b"3.6.0")]);
    let migrate = |rest: &str| files.log(&format!("migrate --data-dir DIR --target-version {rest}"));
    let unknown = "cannot create migration plan: version \"3.8.0\" is not supported";
    assert_eq!(migrate("3.8"), (1, format!("Error: {unknown}")));
    let tried = format!("normal migrate failed, trying with force\t{{\"error\": {unknown:?}}}");
    let forced = "forcefully set storage version\t{\"storage-version\": \"3.8\"}";
    assert_eq!(migrate("3.8 --force"), (0, format!("{tried}\n{forced}")));
    let cleared = "forcefully cleared storage version";
    assert_eq!(migrate("3.5 --force"), (0, format!("{tried}\n{cleared}")));
    let formless = "Error: wrong target version format, expected \"X.Y\", got \"3\"";
    assert_eq!(migrate("3"), (128, formless.into()));
    let early = "Error: target version \"3.4\" not supported. Minimal \"3.5\"";
    assert_eq!(migrate("3.4"), (128, early.into()));
    assert_eq!(migrate("3.6"), (1, "Error: missing term information".into()));
    assert_eq!(
        Files::new(&[]).log("migrate --data-dir DIR --target-version 3.6").1,
        "Error: missing confstate information"
    );
}

#[test]
fn bbolt_prints_buckets_keys_and_values() {
    let files = Files::new(&[("confState", b"{}"), ("term", b"\0\x02")]);
    assert_eq!(files.utl("bbolt buckets DB"), out("key\nmeta\n"));
    assert_eq!(files.utl("bbolt keys DB meta"), out("confState\nterm\n"));
    assert_eq!(files.utl("bbolt keys DB meta --format ascii-encoded"), out("\"confState\"\n\"term\"\n"));
    let last = "00000000000000065f000000000000000074\n";
    assert!(files.utl("bbolt keys DB key").1.ends_with(last));
    assert_eq!(files.utl("bbolt get DB meta confState"), out("{}\n"));
    assert_eq!(files.utl("bbolt get DB meta term"), out("0002\n"));
    assert_eq!(files.utl("bbolt get DB meta term --format ascii-encoded"), out("\"\\x00\\x02\"\n"));
    assert_eq!(files.utl("bbolt get DB meta term --format bytes"), out("\0\x02\n"));
    assert_eq!(files.utl("bbolt get DB meta --parse-format hex 7465726d"), out("0002\n"));
    assert_eq!(files.utl("bbolt check DB"), out("OK\n"));
    assert_eq!(files.utl("bbolt info DB"), out("Page Size: 4096\n"));
    assert_eq!(files.utl("bbolt keys DB x"), error("bucket not found: \"x\""));
    assert_eq!(files.utl("bbolt get DB meta x"), error("key not found: \"x\""));
    for (args, why) in [
        ("bbolt keys", "a file name is required"),
        ("bbolt keys DB", "a bucket is required"),
        ("bbolt get DB meta", "a key is required"),
        ("bbolt buckets DB x", "too many arguments"),
        ("bbolt keys DB key --format x", "unknown format \"x\" (one of auto, ascii-encoded, hex, bytes)"),
        ("bbolt get DB meta x --parse-format hex", "the key is not hexadecimal"),
        ("bbolt get DB meta x --parse-format x", "unknown parse format \"x\" (one of ascii-encoded, hex)"),
    ] {
        assert_eq!(files.utl(args), (128, String::new(), format!("Error: {why}\n")), "{args}");
    }
}

#[test]
fn invalid_pages_are_reported() {
    let files = Files::new(&[]);
    let mut bytes = std::fs::read(files.database()).unwrap();
    // The ID in the page header is wrong.
    bytes[2 * 4096] = 99;
    std::fs::write(files.database(), &bytes).unwrap();
    let (code, stdout, stderr) = files.utl("bbolt check DB");
    assert_eq!((code, stderr.as_str()), (1, "Error: the database is damaged\n"), "{stdout}");
    assert!(stdout.ends_with(" errors found\n"), "{stdout}");
    let (code, _, stderr) = files.utl("snapshot status DB");
    assert_eq!(code, 1);
    assert!(stderr.starts_with("Error: snapshot file integrity check failed. "), "{stderr}");
}

#[test]
fn a_restored_member_has_the_hash_of_the_snapshot() {
    let finished = ("finishedCompactRev", COMPACTED);
    let scheduled = ("scheduledCompactRev", COMPACTED);
    for meta in [&[][..], &[scheduled], &[finished, scheduled]] {
        let files = Files::new(meta);
        let (code, said) = files.log(
            "snapshot restore DB --skip-hash-check --data-dir DIR/new --wal-dir DIR/wal --bump-revision 0",
        );
        let added = "added member\t{\"cluster-id\": \"cdf818194e3a8c32\", \"local-member-id\": \"0\", \
                     \"added-peer-id\": \"8e9e05c52164694d\", \"added-peer-peer-urls\": [\"http://localhost:2380\"], \
                     \"added-peer-is-learner\": false}";
        let restored = "restored snapshot\t{\"path\": \"DB\", \"data-dir\": \"DIR/new\", \"current-rev\": 6, \"keys\": 2}";
        let alone = "cannot read the log of etcd; changes of the v2 API in it are missing\t{\"error\": \
                     \"read DIR/member/wal: No such file or directory (os error 2)\"}";
        assert_eq!(said, format!("{added}\n{alone}\n{restored}"), "{meta:?}");
        assert_eq!(code, 0);
        assert!(files.dir.path().join("wal").is_dir(), "--wal-dir is created");
        for revision in ["0", "2", "3", "4", "5", "6", "7"] {
            let told = |place: &str| files.utl(&format!("hashkv {place} --rev {revision}"));
            assert_eq!(told("DIR/new"), told("DB"), "{meta:?} at {revision}");
        }
        let before = files.utl("hashkv DIR/new");
        let (code, said) = files.log("defrag --data-dir DIR/new");
        assert!(
            code == 0 && said.contains("\nfinished defragmenting directory\t{\"path\": \"DIR/new/"),
            "{said}"
        );
        assert_eq!(files.utl("hashkv DIR/new"), before);
    }
}

#[test]
fn restore_does_not_overwrite_existing_data() {
    let files = Files::new(&[]);
    let restore = |rest: &str| files.utl(&format!("snapshot restore DB --skip-hash-check {rest}"));
    assert_eq!(restore("--data-dir DIR"), error("data-dir \"DIR\" not empty or could not be read"));
    let wal = restore("--data-dir DIR/new --wal-dir DIR/member");
    assert_eq!(wal, error("wal-dir \"DIR/member\" exists"));
    assert_eq!(
        files.utl("snapshot restore DIR/x --data-dir DIR/new"),
        error("open DIR/x: no such file or directory")
    );
    let name = restore("--data-dir DIR/new --name x");
    assert_eq!(name, error("couldn't find local name \"x\" in the initial cluster configuration"));
    assert!(!files.dir.path().join("new/member").exists());
}

/// Regression: the help told the user of a running member to use the offline tool.
#[test]
fn the_help_names_the_client_for_a_running_member() {
    for command in ["defrag", "snapshot save"] {
        let help = text(&utl(&format!("{command} -h")).stdout);
        assert!(help.contains(&format!("etcd-rs-ctl {command}")), "{help}");
    }
}
