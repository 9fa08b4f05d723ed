//! Migration of data between etcd-rs and a real etcd, with its revisions, history and hashes.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod embedded;
mod faults;
mod history;
mod in_place;
mod killed;
mod links;
mod members;
mod migrate;
mod quotas;
mod records;
mod stopped;
mod takeover;
mod v2;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use api::etcdserverpb as pb;
use e2e::random::Source;
use e2e::{IntoOp, Member, Session, Target, each_target, get, programs, put, real_etcd, real_utl, run_alone};
use history::{admin, seen, write, write_with_users};
use records::same_records;

use etcd_rs_e2e as e2e;

/// Runs our command line or the real etcdctl.
fn ctl(target: Target, member: Option<&Member>, args: &[&str]) -> Output {
    let program = match target {
        Target::Real => real_etcd().join("etcdctl"),
        Target::InProcess | Target::Binary => programs().ctl.clone(),
    };
    let mut command = Command::new(program);
    command.env_remove("ETCDCTL_API").args(e2e::LONG_TIMEOUTS);
    if let Some(member) = member {
        command.args(["--endpoints", member.client_url().trim_start_matches("http://")]);
    }
    command.args(args).output().expect("the client can be run")
}

/// The output of `snapshot status` by our command line or the real tool.
fn status(by: Target, snapshot: &Path) -> String {
    let program = if by == Target::Real { real_utl() } else { programs().ctl.clone() };
    let mut command = Command::new(program);
    command.env_remove("ETCDCTL_API").args(["snapshot", "status"]).arg(snapshot);
    succeeded(&command.output().expect("the tool can be run"))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}: {}", output.status, text(&output.stderr));
    text(&output.stdout)
}

/// The exit code and the error of a command, which must fail.
fn failure(output: &Output) -> (i32, String) {
    assert!(!output.status.success(), "it succeeded: {}", text(&output.stdout));
    (output.status.code().unwrap(), text(&output.stderr))
}

/// Saves a snapshot of the member with our client or the real one.
fn save(by: Target, member: &Member, name: &str) -> PathBuf {
    let path = member.scratch().join(name);
    // The user is ignored while authentication is disabled.
    let line = ["--user", "root:root", "snapshot", "save", path.to_str().unwrap()];
    let said = succeeded(&ctl(by, Some(member), &line));
    assert!(said.starts_with(&format!("Snapshot saved at {}\n", path.display())), "{said}");
    assert!(!path.with_extension("part").exists());
    path
}

/// Starts a member on a restored snapshot.
async fn restore(target: Target, snapshot: &Path, flags: &[&str]) -> Member {
    let (mut member, output) = Member::restored(target, snapshot, flags);
    succeeded(&output);
    member.launch().await;
    member
}

/// Starts a history on a real etcd, continues it on etcd-rs and on etcd again, and returns to etcd-rs.
fn there_and_back(seed: u64, users: bool) {
    run_alone(async {
        let mut source = Source::new(seed);
        let go_on = async |member: &Member, source: &mut Source| {
            let session = admin(member).await;
            if users {
                write_with_users(&session, source).await;
            } else {
                write(&session, source).await;
            }
            seen(&session).await
        };
        let first = Member::start(Target::Real).await;
        if users {
            let anonymous = Session::anonymous(&first);
            anonymous.add_user("ann", "secret").await;
            anonymous.enable("root").await;
        }
        let expected = go_on(&first, &mut source).await;

        let one = save(Target::Real, &first, "one");
        let ours = restore(Target::Binary, &one, &[]).await;
        assert_eq!(seen(&admin(&ours).await).await, expected, "from etcd to etcd-rs");
        same_records(&one, &save(Target::Binary, &ours, "one"), "from etcd to etcd-rs");

        // The first etcd continues in the same way, so it must end with the same records.
        let mut same = source.clone();
        let expected = go_on(&ours, &mut source).await;
        let two = save(Target::Binary, &ours, "two");
        assert_eq!(go_on(&first, &mut same).await, expected, "the same history");
        same_records(&save(Target::Real, &first, "two"), &two, "the same history");

        let again = restore(Target::Real, &two, &[]).await;
        assert_eq!(seen(&admin(&again).await).await, expected, "from etcd-rs to etcd");
        let expected = go_on(&again, &mut source).await;

        let last = restore(Target::Binary, &save(Target::Binary, &again, "three"), &[]).await;
        assert_eq!(seen(&admin(&last).await).await, expected, "from etcd to etcd-rs again");
        if users {
            for member in [&ours, &again, &last] {
                let anonymous = member.kv().range(get("k")).await.unwrap_err();
                assert_eq!(
                    anonymous.message(),
                    "etcdserver: user name is empty",
                    "authentication is enabled"
                );
                assert!(member.authenticate("ann", "secret").await.is_ok(), "passwords are kept");
                assert!(member.authenticate("ann", "guess").await.is_err());
            }
        }
    });
}

#[test]
fn a_history_can_be_moved_from_etcd_to_etcd_rs_and_back() {
    there_and_back(1, false);
}

#[test]
fn another_history_can_be_moved_from_etcd_to_etcd_rs_and_back() {
    there_and_back(2, false);
}

#[test]
fn a_history_with_users_and_alarms_can_be_moved_from_etcd_to_etcd_rs_and_back() {
    there_and_back(3, true);
}

/// Three members of etcd-rs, each restored from this snapshot.
async fn restored(snapshot: &Path) -> e2e::Cluster {
    e2e::Cluster::start_on(Target::Binary, async |member, all| {
        let dir = member.data_dir();
        let mut line = vec!["snapshot", "restore", snapshot.to_str().unwrap(), "--bump-revision=0"];
        line.extend(["--data-dir", dir.to_str().unwrap(), "--name", member.name()]);
        line.extend(["--initial-cluster", all, "--initial-advertise-peer-urls", member.peer_url()]);
        succeeded(&ctl(Target::Binary, None, &line));
    })
    .await
}

/// Each member is restored with its own name from the same snapshot.
#[test]
fn three_restored_members_form_a_cluster() {
    run_alone(async {
        for target in [Target::Real, Target::Binary] {
            let member = Member::start(target).await;
            let session = Session::anonymous(&member);
            write(&session, &mut Source::new(13)).await;
            let expected = seen(&session).await;
            let snapshot = save(Target::Binary, &member, "snapshot");
            let cluster = restored(&snapshot).await;
            migrate::is_one_cluster(&cluster, &expected).await;
        }
    });
}

/// The database file of a stopped etcd can be restored without a snapshot.
#[test]
fn the_database_of_a_stopped_etcd_can_be_restored() {
    run_alone(async {
        let mut etcd = Member::start(Target::Real).await;
        let session = Session::anonymous(&etcd);
        write(&session, &mut Source::new(4)).await;
        let expected = seen(&session).await;
        etcd.stop("TERM").await;
        let database = etcd.data_dir().join("member/snap/db");
        let before = fs::read(&database).unwrap();
        let (_, refused) = Member::restored(Target::Binary, &database, &[]);
        let (code, error) = failure(&refused);
        assert_eq!(code, 1);
        assert!(error.contains("snapshot missing hash but --skip-hash-check=false"), "{error}");
        let ours = restore(Target::Binary, &database, &["--skip-hash-check"]).await;
        assert_eq!(seen(&Session::anonymous(&ours)).await, expected);
        assert!(fs::read(&database).unwrap() == before, "the source is unchanged");
    });
}

/// Both clients print the same status for the same file, whichever client saved it.
#[test]
fn both_clients_print_the_same_snapshot_status() {
    run_alone(async {
        for target in [Target::Binary, Target::Real] {
            let member = Member::start(target).await;
            write(&Session::anonymous(&member), &mut Source::new(5)).await;
            member.put_with(put("large", &"x".repeat(100_000))).await;
            for by in [Target::Binary, Target::Real] {
                let path = save(by, &member, "snapshot");
                let told = |by: Target| {
                    let line = status(by, &path);
                    let fields: Vec<String> = line.split(',').map(|field| field.trim().to_owned()).collect();
                    // The counting of keys changed in 3.6.
                    [fields[0].clone(), fields[1].clone(), fields[3].clone()]
                };
                assert_eq!(told(Target::Binary), told(Target::Real), "a {target:?} saved by a {by:?} client");
                assert_eq!(told(Target::Binary)[1], member.revision().await.to_string());
            }
        }
    });
}

each_target! {
    ours;

    /// A snapshot is consistent: pairs of keys that are written in one transaction are both in it or both
    /// missing.
    async fn a_snapshot_is_consistent(member) {
        let writing = async {
            for n in 0..200 {
                let value = n.to_string();
                member.txn(vec![], vec![put("a", &value).op(), put("b", &value).op()], vec![]).await;
            }
        };
        let saving = async {
            let mut pieces = Vec::new();
            let mut stream = member.maintenance().snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
            while let Some(piece) = stream.message().await.unwrap() {
                pieces.push(piece);
            }
            pieces
        };
        let ((), pieces) = tokio::join!(writing, saving);
        let (hash, blobs) = pieces.split_last().unwrap();
        assert_eq!((hash.blob.len(), hash.remaining_bytes), (32, 0));
        let total: u64 = blobs.iter().map(|piece| piece.blob.len() as u64).sum();
        let mut remaining = total;
        for piece in blobs {
            remaining -= piece.blob.len() as u64;
            assert_eq!(piece.remaining_bytes, remaining);
            assert!(piece.blob.len() == 32 << 10 || remaining == 0, "pieces are of 32 KiB");
            assert_eq!(piece.header, None);
        }
        let path = member.scratch().join("moment");
        fs::write(&path, pieces.iter().flat_map(|piece| piece.blob.to_vec()).collect::<Vec<u8>>()).unwrap();
        let restored = restore(Target::Binary, &path, &[]).await;
        let a = restored.get("a").await;
        let b = restored.get("b").await;
        let values = |kv: Option<api::mvccpb::KeyValue>| kv.map(|kv| (kv.value, kv.mod_revision, kv.version));
        assert_eq!(values(a), values(b));
    }

    /// Clients may have seen revisions after the snapshot, which must not be reused for other changes.
    async fn bump_revision_skips_revisions_and_compacts_the_history(member) {
        for n in 0..10 {
            member.put("k", &n.to_string()).await;
        }
        let revision = member.revision().await;
        let snapshot = save(Target::Binary, &member, "bumped");
        // Regression: a restore without flags left such clients with the writes that it had taken back.
        let mut plain = Member::stopped(Target::Binary);
        let mut utl = programs().utl();
        utl.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(plain.data_dir());
        utl.arg(format!("--initial-cluster=default={}", plain.peer_url()));
        succeeded(&utl.args(["--initial-advertise-peer-urls", plain.peer_url()]).output().unwrap());
        let began = e2e::clock_revision();
        plain.launch().await;
        let by_clock = plain.revision().await;
        assert!((began..=e2e::clock_revision()).contains(&by_clock), "{by_clock}");
        let explicit = restore(Target::Binary, &snapshot, &["--bump-revision", "1000", "--mark-compacted"]).await;
        for (restored, bump) in [(plain, by_clock - revision), (explicit, 1000)] {
            assert_eq!(restored.revision().await, revision + bump);
            let kv = restored.get("k").await.unwrap();
            assert_eq!((kv.mod_revision, kv.version), (revision, 10));
            let lost = pb::RangeRequest { revision: revision + 1, ..get("k") };
            let refused = restored.kv().range(lost).await.unwrap_err();
            assert_eq!(refused.message(), "etcdserver: mvcc: required revision has been compacted");
            assert_eq!(restored.put("k", "next").await.header.unwrap().revision, revision + bump + 1);
        }
    }
}

/// An invalid file is rejected with a reason, and no files remain. `snapshot status` rejects it, too.
#[test]
fn invalid_snapshots_are_rejected() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        write(&Session::anonymous(&member), &mut Source::new(6)).await;
        member.put("last", "").await;
        let good = fs::read(save(Target::Binary, &member, "good")).unwrap();
        let bad = member.scratch().join("bad");
        let check = |bytes: Vec<u8>, flags: &[&str], expected: &str| {
            fs::write(&bad, bytes).unwrap();
            let (restored, output) = Member::restored(Target::Binary, &bad, flags);
            let (code, error) = failure(&output);
            assert_eq!(code, 1, "{error}");
            assert!(error.contains(expected), "{expected}: {error}");
            let left = fs::read_dir(restored.data_dir()).map(Iterator::count).unwrap_or_default();
            assert_eq!(left, 0, "nothing is left");
            failure(&ctl(Target::Binary, None, &["snapshot", "status", bad.to_str().unwrap()]));
        };
        let skip: &[&str] = &["--skip-hash-check"];
        // Regression: each of these was blamed on a missing hash, with the advice to skip its check.
        check(Vec::new(), &[], "the file is empty");
        check(b"<html>".repeat(100), &[], "the file is not a snapshot");
        check([&good[..], b"Snapshot saved"].concat(), &[], "other data follows the snapshot");
        check(good[..4096 + 32].to_vec(), &[], "the database is truncated");
        for (format, packer) in [("gzip", "gzip -c good"), ("tar", "tar -c good")] {
            let mut shell = Command::new("sh");
            let packed = shell.args(["-c", packer]).current_dir(member.scratch()).output().unwrap().stdout;
            check(packed.clone(), &[], &format!("is a {format} archive"));
            check(packed, skip, &format!("is a {format} archive"));
        }
        check(Vec::new(), skip, "invalid database");
        check(b"something else altogether".repeat(100), skip, "invalid database");
        check(good[..good.len() / 2].to_vec(), &[], "the database is truncated");
        check(good[..good.len() / 2].to_vec(), skip, "the database is truncated");
        let flipped = |at: usize| {
            let mut bytes = good.clone();
            bytes[at] ^= 1;
            bytes
        };
        check(flipped(good.len() / 2), &[], "expected sha256 [");
        check(flipped(good.len() - 1), &[], "expected sha256 [");
        check(good[..good.len() - 1].to_vec(), &[], "the hash at its end is truncated");
        // The pages of a database file are intact, but a key of its history is no revision.
        let mut database = good[..good.len() - 32].to_vec();
        let revision = [&member.revision().await.to_be_bytes()[..], b"_"].concat();
        let at = database.windows(9).position(|window| window == revision).unwrap();
        database[at + 8] = b'^';
        check(database, skip, "the key is not a revision");
        // The page has the ID of another page.
        check(flipped(2 * 4096), skip, "page 2: its header has page id 3");
        fs::remove_file(&bad).unwrap();
        let (_, output) = Member::restored(Target::Binary, &bad, &[]);
        assert!(failure(&output).1.contains("no such file or directory"));
    });
}

/// Regression: a role with a long name was accepted, and every later snapshot failed.
#[test]
fn every_accepted_name_of_a_user_or_role_fits_into_a_snapshot() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        let session = Session::anonymous(&member);
        let longest = "n".repeat(32_768);
        let name = "n".repeat(32_769);
        let role = session.auth().role_add(pb::AuthRoleAddRequest { name: name.clone() }).await.map(drop);
        let user = session.auth().user_add(pb::AuthUserAddRequest { name, ..Default::default() }).await;
        for refused in [role.unwrap_err(), user.unwrap_err()] {
            assert!(refused.message().ends_with("may have 32768 bytes, not 32769"), "{refused}");
        }
        session.add_role(&longest).await;
        session.add_user(&longest, "secret").await;
        let snapshot = save(Target::Binary, &member, "snapshot");
        for target in [Target::Binary, Target::Real] {
            let restored = restore(target, &snapshot, &[]).await;
            assert!(seen(&Session::anonymous(&restored)).await == seen(&session).await, "{target:?}");
        }
    });
}

#[test]
fn restore_does_not_overwrite_a_data_directory() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        member.put("k", "v").await;
        let snapshot = save(Target::Binary, &member, "snapshot");
        let dir = member.scratch().join("full");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("mine"), "").unwrap();
        let line = ["snapshot", "restore", snapshot.to_str().unwrap(), "--data-dir", dir.to_str().unwrap()];
        let (code, error) = failure(&ctl(Target::Binary, None, &line));
        assert_eq!(code, 1);
        let expected = format!("data-dir \"{}\" not empty or could not be read", dir.display());
        assert!(error.contains(&expected), "{error}");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    });
}

#[test]
fn a_failed_save_leaves_no_file() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        let path = member.scratch().join("no such directory/snapshot");
        let (code, error) =
            failure(&ctl(Target::Binary, Some(&member), &["snapshot", "save", path.to_str().unwrap()]));
        assert_eq!(code, 5);
        assert!(error.contains(&format!("could not open {}.part", path.display())), "{error}");
        let two = format!("{0},{0}", member.client_url().trim_start_matches("http://"));
        let (code, error) =
            failure(&ctl(Target::Binary, None, &["--endpoints", &two, "snapshot", "save", "unused"]));
        assert_eq!(code, 5);
        assert!(error.contains("snapshot must be requested to one selected node, not multiple ["), "{error}");
        let (code, error) = failure(&ctl(Target::Binary, None, &["snapshot", "save"]));
        assert_eq!(code, 128);
        assert!(error.contains("snapshot save expects one argument"), "{error}");
    });
}
