//! `migrate-from-etcd`: migrates the data directory of a stopped or killed etcd.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use api::etcdserverpb as pb;
use e2e::random::Source;
use e2e::{Cluster, Member, Session, Settings, Target, Watcher, put, run_alone};

use crate::history::{admin, seen, write, write_with_users};
use crate::{e2e, failure, restored, save, succeeded};

/// The database lags behind the log: it is written only at a stop and by compactions, and since etcd 3.4.30
/// also when a lease, a user or a role is deleted.
const LAG: &[&str] = &["--backend-batch-interval=1h", "--backend-batch-limit=10000000"];

/// The same, with a snapshot every fifty entries.
const LAG_WITH_SNAPSHOTS: &[&str] =
    &["--backend-batch-interval=1h", "--backend-batch-limit=10000000", "--snapshot-count=50"];

async fn etcd(flags: &'static [&'static str]) -> Member {
    Member::start_with(Target::Real, Settings { flags, ..Settings::default() }).await
}

/// The new member and the output of the command.
fn migrate(source: &Path, flags: &[&str]) -> (Member, Output) {
    let (member, mut command) = Member::migrating(source, flags);
    let output = command.output().expect("the command can be run");
    (member, output)
}

/// The number of entries that the command applied.
fn entries(output: &Output) -> u64 {
    succeeded(output);
    let said = String::from_utf8_lossy(&output.stderr);
    let told = said.split_once("\"entries\":").expect("it tells how many entries were applied").1;
    told.split(',').next().unwrap().parse().unwrap()
}

/// All files below a directory with their sizes, times and hashes.
pub(crate) fn state_of(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![dir.to_owned()];
    while let Some(path) = waiting.pop() {
        let about = fs::metadata(&path).unwrap();
        let mut hasher = DefaultHasher::new();
        if about.is_dir() {
            waiting.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            fs::read(&path).unwrap().hash(&mut hasher);
        }
        let state = format!("{} {:?} {:x}", about.len(), about.modified().unwrap(), hasher.finish());
        found.insert(path, state);
    }
    found
}

/// The cluster and member IDs.
async fn ids(session: &Session) -> (u64, u64) {
    let header = session.kv().range(e2e::get("x")).await.unwrap().into_inner().header.unwrap();
    (header.cluster_id, header.member_id)
}

/// Migrates a killed etcd, restarts the etcd itself, and compares the two.
async fn migrates(etcd: &mut Member) -> (Member, Output) {
    let before = state_of(&etcd.data_dir());
    let (mut ours, output) = migrate(&etcd.data_dir(), &[]);
    succeeded(&output);
    assert!(state_of(&etcd.data_dir()) == before, "the source is unchanged");
    ours.launch().await;
    etcd.launch().await;
    let theirs = admin(etcd).await;
    let mine = admin(&ours).await;
    assert_eq!(seen(&mine).await, seen(&theirs).await, "the same state as in etcd");
    assert_eq!(ids(&mine).await, ids(&theirs).await, "the IDs are kept");
    (ours, output)
}

#[test]
fn entries_that_are_only_in_the_log_are_migrated() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        let anonymous = Session::anonymous(&etcd);
        let mut source = Source::new(7);
        write(&anonymous, &mut source).await;
        etcd.stop("TERM").await;
        etcd.launch().await;
        write(&anonymous, &mut source).await;
        anonymous.add_user("ann", "secret").await;
        anonymous.enable("root").await;
        let session = admin(&etcd).await;
        write_with_users(&session, &mut source).await;
        let expected = seen(&session).await;
        // Since etcd 3.6 a hash request writes the whole log to the database. These deletes add entries
        // without changing anything.
        for _ in 0..20 {
            let nothing = pb::DeleteRangeRequest { key: "nobody's".into(), ..Default::default() };
            session.kv().delete_range(nothing).await.unwrap();
        }
        etcd.kill();
        let (ours, output) = migrates(&mut etcd).await;
        assert!(entries(&output) >= 20, "some entries were only in the log");
        assert_eq!(seen(&admin(&ours).await).await, expected);
        assert!(ours.authenticate("ann", "secret").await.is_ok(), "passwords from the log work");
        assert!(ours.authenticate("ann", "guess").await.is_err());
        // Both members continue with the same requests.
        for member in [&ours, &etcd] {
            write_with_users(&admin(member).await, &mut source.clone()).await;
        }
        assert_eq!(seen(&admin(&ours).await).await, seen(&admin(&etcd).await).await);
    });
}

#[test]
fn the_directory_of_a_stopped_etcd_is_migrated() {
    run_alone(async {
        let mut etcd = Member::start(Target::Real).await;
        write(&Session::anonymous(&etcd), &mut Source::new(8)).await;
        etcd.stop("TERM").await;
        migrates(&mut etcd).await;
    });
}

/// A member with a peer URL that is already in use is rejected, but the log contains the entry. It was
/// counted as a voter, and so the last acknowledged write of a single member was omitted. (Since etcd 3.6 the
/// log does not show whether that write was committed.)
#[test]
fn the_last_acknowledged_write_is_migrated_after_a_rejected_member_add() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        let peer_ur_ls = vec![etcd.peer_url().to_owned()];
        let refused = etcd.cluster().member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: false }).await;
        assert_eq!(refused.unwrap_err().message(), "etcdserver: Peer URLs already exists");
        etcd.put("k", "answered").await;
        etcd.kill();
        let (ours, _) = migrates(&mut etcd).await;
        assert_eq!(ours.get("k").await.unwrap().value, "answered");
    });
}

/// After a restore, etcd 3.4 has the old members in its database, and the new one only in its log.
#[test]
fn a_restored_etcd_is_migrated_before_and_after_its_first_start() {
    run_alone(async {
        let first = Member::start(Target::Real).await;
        write(&Session::anonymous(&first), &mut Source::new(14)).await;
        let expected = seen(&Session::anonymous(&first)).await;
        let snapshot = save(Target::Real, &first, "snapshot");
        let (mut etcd, output) = Member::restored(Target::Real, &snapshot, &[]);
        succeeded(&output);
        let (mut ours, output) = migrate(&etcd.data_dir(), &[]);
        succeeded(&output);
        ours.launch().await;
        assert_eq!(seen(&Session::anonymous(&ours)).await, expected);

        etcd.launch().await;
        etcd.put("k", "answered").await;
        etcd.kill();
        let (ours, _) = migrates(&mut etcd).await;
        assert_eq!(ours.get("k").await.unwrap().value, "answered");
    });
}

/// etcd 3.4 grants leases without a token although authentication is enabled; later versions reject that.
#[test]
fn a_lease_granted_without_a_token_is_migrated() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        let anonymous = Session::anonymous(&etcd);
        anonymous.enable("root").await;
        drop(anonymous.lease().lease_grant(pb::LeaseGrantRequest { ttl: 1000, id: 7 }).await);
        etcd.kill();
        migrates(&mut etcd).await;
    });
}

/// Regression: etcd 3.4 lets a transaction return a previous value that its user may not read. The migration
/// refused the entry, and reported success without the write.
#[test]
fn an_entry_that_only_older_releases_accept_stops_the_migration() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        let anonymous = Session::anonymous(&etcd);
        anonymous.add_user("app", "secret").await;
        anonymous.add_role("app").await;
        anonymous.grant_role("app", "app").await;
        let perm_type = api::authpb::permission::Type::Write.into();
        anonymous
            .permit("app", api::authpb::Permission { perm_type, key: "k".into(), ..Default::default() })
            .await;
        anonymous.enable("root").await;
        let success = vec![e2e::IntoOp::op(pb::PutRequest { prev_kv: true, ..put("k", "v") })];
        let app = Session::login(&etcd, "app", "secret").await;
        // Newer releases refuse the transaction, but have it in their log, too.
        drop(app.kv().txn(pb::TxnRequest { success, ..Default::default() }).await);
        etcd.kill();
        let (_, error) = failure(&migrate(&etcd.data_dir(), &[]).1);
        assert!(error.contains("put any key, stop it with SIGTERM, and migrate again"), "{error}");

        etcd.launch().await;
        admin(&etcd).await.kv().put(put("any", "")).await.unwrap();
        etcd.stop("TERM").await;
        migrates(&mut etcd).await;
    });
}

/// The log segment that contains these bytes, and their offset.
pub(crate) fn in_log(etcd: &Member, bytes: &[u8]) -> (PathBuf, u64) {
    let dir = etcd.data_dir().join("member/wal");
    let mut segments: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let segment = segments.into_iter().max().unwrap();
    let all = fs::read(&segment).unwrap();
    let at = all.windows(bytes.len()).position(|window| window == bytes).expect("it is in the log");
    (segment, at as u64)
}

pub(crate) fn overwrite(segment: &Path, at: u64, bytes: &[u8]) {
    fs::File::options().write(true).open(segment).unwrap().write_all_at(bytes, at).unwrap();
}

#[test]
fn an_incomplete_log_is_truncated_like_in_etcd() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        write(&Session::anonymous(&etcd), &mut Source::new(9)).await;
        let value = "unfinished ".repeat(400);
        etcd.put_with(put("torn", &value)).await;
        etcd.kill();
        let (segment, at) = in_log(&etcd, value.as_bytes());
        overwrite(&segment, at.next_multiple_of(512) + 512, &[0; 512]);
        let (ours, output) = migrates(&mut etcd).await;
        assert!(String::from_utf8_lossy(&output.stderr).contains("last record of the log is incomplete"));
        assert!(ours.get("torn").await.is_none());
        assert!(ours.get("the last").await.is_some());
    });
}

/// The error of a migration, which must fail and leave no files.
fn refused(source: &Path, flags: &[&str]) -> String {
    let (ours, output) = migrate(source, flags);
    let (code, error) = failure(&output);
    assert_eq!(code, 1, "{error}");
    let left = fs::read_dir(ours.data_dir()).map(Iterator::count).unwrap_or_default();
    assert_eq!(left, 0, "nothing is left");
    error
}

#[test]
fn impossible_migrations_fail_with_a_solution() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        let dir = etcd.data_dir();
        etcd.put("a", &"marked".repeat(100)).await;
        etcd.put("b", "behind it").await;
        let error = refused(&dir, &[]);
        assert!(error.contains("an etcd runs on it; stop it first"), "{error}");
        etcd.kill();

        for target in [dir.clone(), dir.join("member"), dir.join("new")] {
            let (_, output) = migrate(&dir, &["--data-dir", target.to_str().unwrap()]);
            let (code, error) = failure(&output);
            assert_eq!(code, 1);
            assert!(error.contains("which must not change; choose another --data-dir"), "{error}");
        }
        assert!(!dir.join("new").exists());

        let (segment, at) = in_log(&etcd, b"markedmarked");
        overwrite(&segment, at, b"M");
        let error = refused(&dir, &[]);
        assert!(error.contains(&format!("{} at offset ", segment.display())), "{error}");
        assert!(error.contains("crc mismatch"), "{error}");
        assert!(error.contains("take the directory of another member, or restore a snapshot"), "{error}");
        overwrite(&segment, at, b"m");
        // A new name also requires new URLs.
        let error = refused(&dir, &["--initial-cluster", "other=http://127.0.0.1:1"]);
        assert!(error.contains("couldn't find local name"), "{error}");
        fs::rename(&segment, segment.with_extension("gone")).unwrap();
        let error = refused(&dir, &[]);
        assert!(error.contains("has no log segment with entry"), "{error}");
        fs::rename(segment.with_extension("gone"), &segment).unwrap();
        succeeded(&migrate(&dir, &[]).1);

        let empty = etcd.scratch().join("empty");
        fs::create_dir(&empty).unwrap();
        let error = refused(&empty, &[]);
        assert!(error.contains("is not the data directory of an etcd member"), "{error}");
    });
}

/// A follower was killed after it had received a snapshot and before it had installed it.
#[test]
fn a_received_but_not_installed_snapshot_is_migrated() {
    run_alone(async {
        let mut etcd = etcd(LAG_WITH_SNAPSHOTS).await;
        let session = Session::anonymous(&etcd);
        write(&session, &mut Source::new(10)).await;
        etcd.stop("TERM").await;
        let snap = etcd.data_dir().join("member/snap");
        let old = fs::read(snap.join("db")).unwrap();
        etcd.launch().await;
        write(&session, &mut Source::new(11)).await;
        etcd.stop("TERM").await;
        // The name of a snapshot file has its term and index.
        let names = fs::read_dir(&snap).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
        let newest =
            names.filter_map(|name| Some(name.strip_suffix(".snap")?.split_once('-')?.1.to_owned())).max();
        let sent = snap.join(format!("{}.snap.db", newest.expect("there are snapshots")));
        fs::rename(snap.join("db"), &sent).unwrap();
        fs::write(snap.join("db"), old).unwrap();
        migrates(&mut etcd).await;
    });
}

/// The term in response headers, in the status and in watch responses.
async fn terms(member: &Member) -> [u64; 3] {
    let answer = member.range(e2e::get("x")).await;
    let status = member.maintenance().status(pb::StatusRequest::default()).await.unwrap().into_inner();
    let create = pb::WatchCreateRequest { key: "x".into(), ..Default::default() };
    let (_watcher, created) = Watcher::open(member, create).await;
    [answer.header.unwrap().raft_term, status.raft_term, created.header.unwrap().raft_term]
}

/// The cluster ID does not change, so a client such as Patroni that has seen a higher term would consider the
/// member outdated, and itself partitioned.
#[test]
fn terms_continue_to_increase() {
    run_alone(async {
        let mut etcd = Member::start(Target::Real).await;
        // Every start causes an election.
        for _ in 0..3 {
            etcd.stop("TERM").await;
            etcd.launch().await;
        }
        let mut last = terms(&etcd).await.into_iter().max();
        etcd.stop("TERM").await;
        let (mut ours, output) = migrate(&etcd.data_dir(), &[]);
        succeeded(&output);
        for _ in 0..3 {
            ours.launch().await;
            let now = terms(&ours).await;
            assert!(now.into_iter().min() > last, "{now:?} after {last:?}");
            last = now.into_iter().max();
            ours.stop("TERM").await;
        }
    });
}

/// A new member received the log from its beginning, which does not contain the migrated or restored data.
#[test]
fn a_member_that_joins_a_restored_cluster_gets_the_restored_data() {
    run_alone(async {
        let first = Member::start(Target::Binary).await;
        write(&Session::anonymous(&first), &mut Source::new(15)).await;
        let expected = seen(&Session::anonymous(&first)).await;
        let snapshot = save(Target::Binary, &first, "snapshot");
        let mut cluster = restored(&snapshot).await;
        cluster.grow().await;
        is_one_cluster(&cluster, &expected).await;
    });
}

/// Creates three members from one data directory, and adds a fourth.
#[test]
fn a_cluster_can_be_created_from_one_data_directory() {
    run_alone(async {
        let mut etcd = etcd(LAG).await;
        write(&Session::anonymous(&etcd), &mut Source::new(12)).await;
        let expected = seen(&Session::anonymous(&etcd)).await;
        let last = terms(&etcd).await.into_iter().max();
        etcd.kill();
        let source = etcd.data_dir();
        let mut cluster = Cluster::start_on(Target::Binary, async |member, all| {
            let (_, mut command) = Member::migrating(&source, &[]);
            let dir = member.data_dir();
            command.args(["--data-dir", dir.to_str().unwrap(), "--name", member.name()]);
            command.args(["--initial-cluster", all, "--initial-advertise-peer-urls", member.peer_url()]);
            succeeded(&command.output().unwrap());
        })
        .await;
        let new = cluster.grow().await;
        assert!(terms(&cluster[new]).await.into_iter().min() > last);
        is_one_cluster(&cluster, &expected).await;
    });
}

/// Checks that each member has all data, and that a write through one of them reaches all.
pub(crate) async fn is_one_cluster(cluster: &Cluster, expected: &[String]) {
    for number in cluster.numbers() {
        assert_eq!(seen(&Session::anonymous(&cluster[number])).await, expected, "member {number}");
    }
    let members = cluster[0].cluster().member_list(pb::MemberListRequest::default()).await.unwrap();
    let members = members.into_inner().members;
    assert_eq!(members.len(), cluster.numbers().len());
    for number in cluster.numbers() {
        cluster[number].put("new", &number.to_string()).await;
        for other in cluster.numbers() {
            let value = cluster[other].get("new").await.unwrap().value;
            assert_eq!(value, number.to_string(), "member {other}");
        }
    }
}
