//! Members take over from a real etcd that runs as their child, and roll back to it.

mod checks;
mod parent;
mod rollback;

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use api::etcdserverpb as pb;
use e2e::random::Source;
use e2e::{
    Http, Member, Session, Target, eventually, free_port, programs, put, range, real_etcd, real_is_before,
    real_utl, run_alone,
};
use serde_json::json;

use crate::history::{admin, seen, write_with_users};
use crate::{e2e, save, succeeded};

const TO_ETCD: &str = "ETCD_TAKEOVER_TO=etcd";
const TO_ETCD_RS: &str = "ETCD_TAKEOVER_TO=etcd-rs";

/// Selects our binary with the variables of the image for the next start. Later variables replace earlier ones.
fn set_image(member: &mut Member, variables: &[&str]) {
    let from = format!("ETCD_TAKEOVER_FROM={}", real_etcd().join("etcd").display());
    let words = ["env", &from, "ETCD_TAKEOVER_DELAY=1s"].into_iter().chain(variables.iter().copied());
    member.set_inside(words.map(str::to_owned).collect());
    member.set_target(Target::Binary);
}

async fn replace(member: &mut Member, variables: &[&str]) {
    member.stop("TERM").await;
    set_image(member, variables);
    member.launch().await;
}

/// Restarts a member without the variables.
async fn restart_as(target: Target, member: &mut Member) {
    member.stop("TERM").await;
    member.set_inside(Vec::new());
    member.set_target(target);
    member.launch().await;
}

/// Which program serves a linearizable read; `None` if none does.
async fn store(member: &Member) -> Option<Target> {
    let asking = async {
        let session = admin(member).await;
        let before = session.maintenance().status(pb::StatusRequest {}).await.ok()?.into_inner().version;
        session.kv().range(range("x", "")).await.ok()?;
        let after = session.maintenance().status(pb::StatusRequest {}).await.ok()?.into_inner().version;
        let is_ours = member.data_dir().join("member/FORMAT").exists();
        (before == after && is_ours == (after == server::flags::ETCD_VERSION)).then_some(if is_ours {
            Target::Binary
        } else {
            Target::Real
        })
    };
    tokio::time::timeout(Duration::from_secs(2), asking).await.ok()?
}

async fn serve_as(target: Target, members: &[Member]) {
    for member in members {
        eventually(&format!("{target:?}"), async || (store(member).await == Some(target)).then_some(()))
            .await;
    }
}

fn log(member: &Member) -> String {
    fs::read_to_string(member.log()).unwrap()
}

async fn logs(member: &Member, text: &str) {
    eventually(text, async || log(member).contains(text).then_some(())).await;
}

/// A stopped member whose etcd has served.
async fn sole_member(flags: &[&str]) -> Member {
    let mut member = cluster(1, 1, "http").remove(0).0;
    member.add_flags(flags.iter().map(|flag| (*flag).to_owned()));
    member.launch().await;
    member.put("k", "v").await;
    member.stop("TERM").await;
    member
}

/// Starts a stopped sole member with the image, and waits until it serves as `target`.
async fn start_as(target: Target, member: &mut Member, variables: &[&str]) {
    set_image(member, variables);
    member.begin().await;
    serve_as(target, std::slice::from_ref(member)).await;
}

/// The files in the data directory and the log directory of a member that are copies of its data.
fn copies(member: &Member) -> Vec<String> {
    let mut find = Command::new("find");
    find.arg(member.scratch()).args(["-name", "previous*", "-o", "-name", "member.*", "-type", "d"]);
    String::from_utf8(find.output().unwrap().stdout).unwrap().lines().map(str::to_owned).collect()
}

async fn ids(member: &Member) -> (u64, u64) {
    let header = admin(member).await.kv().range(range("x", "")).await.unwrap().into_inner().header.unwrap();
    (header.cluster_id, header.member_id)
}

/// Stopped members of etcd, with the flags of their cluster. Each lists the peers before it, and the first `founders`.
fn cluster(count: usize, founders: usize, scheme: &str) -> Vec<(Member, Vec<String>)> {
    let urls: Vec<String> = (0..count).map(|_| format!("{scheme}://127.0.0.1:{}", free_port())).collect();
    let member = |(number, url): (usize, &String)| {
        let listed = urls
            .iter()
            .enumerate()
            .take(founders.max(number + 1))
            .map(|(number, url)| format!("m{number}={url}"));
        let flags = vec![
            format!("--name=m{number}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--initial-cluster={}", listed.collect::<Vec<_>>().join(",")),
        ];
        let mut member = Member::stopped(Target::Real);
        let state = format!("--initial-cluster-state={}", if number < founders { "new" } else { "existing" });
        member.add_flags(flags.iter().cloned().chain([format!("--listen-peer-urls={url}"), state]));
        member.add_flags(["--snapshot-count=50".to_owned(), "--pre-vote=true".to_owned()]);
        (member, flags)
    };
    urls.iter().enumerate().map(member).collect()
}

fn peer_url(flags: &[String]) -> &str {
    flags[1].split_once('=').unwrap().1
}

async fn launch_all(members: &mut [Member]) {
    for member in &mut *members {
        member.begin().await;
    }
    for member in members {
        member.serves().await;
    }
}

/// Writes through all members while `work` runs. Returns the key and the revision of each acknowledged write.
async fn writing(members: &mut [Member], work: impl AsyncFnOnce(&mut [Member])) -> Vec<(String, i64)> {
    let mut clients: Vec<_> = members.iter().map(Member::kv).collect();
    let mut acknowledged = Vec::new();
    let writer = async {
        let round = free_port();
        for number in 0.. {
            let key = format!("w/{round}/{number}");
            let count = clients.len();
            let putting =
                tokio::time::timeout(Duration::from_secs(1), clients[number % count].put(put(&key, "")));
            if let Ok(Ok(response)) = putting.await {
                acknowledged.push((key, response.into_inner().header.unwrap().revision));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = Box::pin(work(members)) => {}
        () = writer => {}
    }
    acknowledged
}

async fn have_all(members: &[Member], acknowledged: &[(String, i64)]) {
    assert!(!acknowledged.is_empty());
    for member in members {
        let stored = member.range(range("w/", "w0")).await.kvs;
        for (key, revision) in acknowledged {
            assert!(
                stored.iter().any(|kv| kv.key == key && kv.mod_revision == *revision),
                "{key} at {revision}"
            );
        }
    }
}

/// With users, leases, a history, a configuration file, a separate log, and systemd's socket.
async fn sole_member_there_and_back() {
    let mut member = Member::stopped(Target::Real);
    let file = member.scratch().join("etcd.yaml");
    let wal = member.scratch().join("wal");
    let settings = format!(
        "data-dir: {}\nwal-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
         initial-advertise-peer-urls: {peer}\ninitial-cluster: default={peer}\nbcrypt-cost: 4\n",
        member.data_dir().display(),
        wal.display(),
        client = member.client_url(),
        peer = member.peer_url()
    );
    fs::write(&file, settings).unwrap();
    member.add_flags([format!("--config-file={}", file.display())]);
    member.launch().await;
    Session::anonymous(&member).add_user("ann", "secret").await;
    Session::anonymous(&member).enable("root").await;
    let mut source = Source::new(3);
    let old_ids = ids(&member).await;
    write_with_users(&admin(&member).await, &mut source).await;
    let expected = seen(&admin(&member).await).await;

    let socket = member.scratch().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let notify = format!("NOTIFY_SOCKET={}", socket.display());
    replace(&mut member, &["ETCD_TAKEOVER_DELAY=1h", TO_ETCD_RS, &notify]).await;
    eventually("READY=1", async || systemd.recv(&mut [0; 16]).ok()).await;
    logs(&member, "all members are ready").await;
    assert_eq!(store(&member).await, Some(Target::Real), "the delay has not ended");
    assert_eq!(member.stop("TERM").await.unwrap().signal(), Some(15), "as etcd ends");

    for round in 0..2 {
        start_as(Target::Binary, &mut member, &[TO_ETCD_RS]).await;
        assert_eq!(copies(&member).len(), 2, "one of the database, and one of the log");
        if round == 0 {
            assert_eq!((seen(&admin(&member).await).await, ids(&member).await), (expected.clone(), old_ids));
            assert!(member.data_dir().join("member/previous/snap/db").exists());
            let mut check = Command::new(&programs().ctl);
            let checked =
                check.args(["check", "cluster", "--user=root:root", "--endpoints", member.client_url()]);
            assert!(
                String::from_utf8_lossy(&checked.output().unwrap().stdout)
                    .contains("member/previous has etcd's")
            );
        } else {
            // Regression: deleted secrets stayed in the copies for ever.
            admin(&member).await.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
            assert_eq!(copies(&member), [""; 0]);
        }
        let mut maintenance = admin(&member).await.maintenance();
        for alarm in maintenance.alarm(pb::AlarmRequest::default()).await.unwrap().into_inner().alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            maintenance
                .alarm(pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm })
                .await
                .unwrap();
        }
        admin(&member).await.kv().put(put("round", &round.to_string())).await.unwrap();
        let expected = seen(&admin(&member).await).await;
        replace(&mut member, &[TO_ETCD]).await;
        let completions = |member: &Member| log(member).matches("the rollback is complete").count();
        eventually("the rollback", async || (completions(&member) > 2 * round).then_some(())).await;
        assert_eq!(copies(&member), [""; 0]);
        // Regression: without the variable, a second takeover began.
        replace(&mut member, &["ETCD_TAKEOVER_DELAY=0s"]).await;
        eventually("the refusal", async || (completions(&member) > 2 * round + 1).then_some(())).await;
        assert_eq!(store(&member).await, Some(Target::Real));
        restart_as(Target::Real, &mut member).await;
        assert_eq!(seen(&admin(&member).await).await, expected);
        member.authenticate("ann", "secret").await.unwrap();
        member.stop("TERM").await;
    }
    assert!(!log(&member).contains("\"fatal\"") && !log(&member).contains("held back"));
}

/// With peer certificates, a writer, and the v2 API if etcd has it.
async fn three_members_there_and_back() {
    let (mut members, flags): (Vec<Member>, Vec<_>) = cluster(3, 3, "https").into_iter().unzip();
    let certificates = members[0].scratch().join("tls");
    let has_v2 = real_is_before("3.6");
    let make_certs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../contrib/make-certs");
    succeeded(&Command::new(make_certs).arg(&certificates).output().unwrap());
    for member in &mut members {
        let files = [("cert", "etcd.crt"), ("key", "etcd.key"), ("trusted-ca", "ca.crt")];
        member.add_flags(
            files.map(|(flag, file)| format!("--peer-{flag}-file={}", certificates.join(file).display())),
        );
        member.add_flags(
            ["--peer-client-cert-auth".to_owned()]
                .into_iter()
                .chain(has_v2.then(|| "--enable-v2".to_owned())),
        );
    }
    launch_all(&mut members).await;
    Session::anonymous(&members[0]).add_user("ann", "secret").await;
    members[0].grant(7, 3600).await;
    members[0].put_with(pb::PutRequest { lease: 7, ..put("held", "") }).await;
    if has_v2 {
        let form = ["Content-Type: application/x-www-form-urlencoded"];
        assert_eq!(
            Http::send(&members[0], "PUT", "/v2/keys/old", &form, "value=kept&ttl=3600").await.status,
            201
        );
    }
    let old_ids = ids(&members[2]).await;
    // Only a caller with a certificate reaches a parent.
    let greets = |has_certificate: bool| {
        let mut curl = Command::new("curl");
        curl.current_dir(&certificates).args(["--silent", "--noproxy", "*", "--cacert", "ca.crt"]);
        curl.args(["--cert", "etcd.crt", "--key", "etcd.key"].into_iter().filter(|_| has_certificate));
        curl.arg(format!("{}/takeover", peer_url(&flags[0]))).output().unwrap().stdout
            == b"this member is starting\n"
    };
    for member in &mut members {
        member.stop("TERM").await;
    }
    set_image(&mut members[0], &[]);
    members[0].begin().await;
    eventually("a greeting", async || {
        assert!(!greets(false));
        greets(true).then(|| assert!(!greets(false)))
    })
    .await;
    launch_all(&mut members[1..]).await;
    members[0].serves().await;
    let mut acknowledged = writing(&mut members, async |members| {
        replace(&mut members[1], &[]).await;
        logs(&members[1], &format!("not known to be ready: m2 ({:x}).", old_ids.1)).await;
        restart_as(Target::Real, &mut members[0]).await;
        replace(&mut members[0], &[]).await;
        replace(&mut members[2], &[]).await;
        serve_as(Target::Binary, members).await;
    })
    .await;
    have_all(&members, &acknowledged).await;
    assert_eq!(ids(&members[2]).await, old_ids);
    if has_v2 {
        assert!(Http::send(&members[2], "GET", "/v2/keys/old", &[], "").await.body().await.contains("kept"));
    }
    let rollback = async |members: &mut [Member]| {
        for member in &mut *members {
            replace(member, &[TO_ETCD]).await;
        }
        serve_as(Target::Real, members).await;
    };
    acknowledged.extend(writing(&mut members, rollback).await);
    restart_as(Target::Real, &mut members[2]).await;
    have_all(&members, &acknowledged).await;
    if has_v2 {
        assert!(Http::send(&members[2], "GET", "/v2/keys/old", &[], "").await.body().await.contains("kept"));
    }
    assert_eq!(members[2].get("held").await.unwrap().lease, 7);
    let users = Session::anonymous(&members[2]).auth().user_list(pb::AuthUserListRequest {}).await;
    assert_eq!(users.unwrap().into_inner().users, ["ann"]);
}

#[test]
fn a_sole_member_goes_there_and_back_twice() {
    run_alone(sole_member_there_and_back());
}

#[test]
fn a_sole_member_goes_there_and_back_twice_with_old_etcd() {
    run_alone(sole_member_there_and_back());
}

#[test]
fn three_members_go_there_and_back() {
    run_alone(three_members_there_and_back());
}

#[test]
fn three_members_go_there_and_back_with_old_etcd() {
    run_alone(three_members_there_and_back());
}

fn rename(member: &Member, from: &str, to: &str) {
    fs::rename(member.data_dir().join(from), member.data_dir().join(to)).unwrap();
}

#[test]
fn a_crash_loses_no_write_and_a_member_that_has_missed_the_decision_follows_it() {
    run_alone(async {
        let mut members: Vec<Member> = cluster(3, 3, "http").into_iter().map(|(member, _)| member).collect();
        launch_all(&mut members).await;
        let acknowledged = writing(&mut members, async |members| {
            for member in &mut *members {
                replace(member, &[]).await;
            }
            // This member makes the first roll call after a restart.
            let mut by_id = Vec::new();
            for (number, member) in members.iter().enumerate() {
                by_id.push((ids(member).await.1, number));
            }
            let victim = &mut members[by_id.iter().min().unwrap().1];
            let has = |name: &str| victim.data_dir().join(name).exists();
            let is_stopped = || has("member.converting") || has("member/FORMAT");
            eventually("the attempt", async || is_stopped().then_some(())).await;
            victim.kill();
            victim.launch().await;
            if log(victim).contains("the last attempt was interrupted") {
                assert_eq!(store(victim).await.unwrap_or(Target::Real), Target::Real);
            }
            replace(victim, &[]).await;
            serve_as(Target::Binary, members).await;
        })
        .await;
        have_all(&members, &acknowledged).await;

        let late = &mut members[2];
        late.stop("TERM").await;
        rename(late, "member", "member.takeover");
        rename(late, "member.takeover/previous", "member");
        rename(late, "member.takeover/TAKEOVER", "member.takeover/PREPARED");
        late.begin().await;
        serve_as(Target::Binary, &members).await;
        have_all(&members, &acknowledged).await;
    });
}

#[test]
fn diverged_members_keep_etcd_and_a_swap_without_a_majority_is_undone() {
    run_alone(async {
        let original = Member::start(Target::Real).await;
        let mut members = Vec::new();
        for (mut member, flags) in cluster(2, 2, "http") {
            original.put("k", &flags[0]).await;
            let mut restore = Command::new(real_utl());
            restore.args(["snapshot", "restore"]).arg(save(Target::Real, &original, "snapshot")).args(flags);
            succeeded(&restore.arg("--data-dir").arg(member.data_dir()).output().unwrap());
            member.add_flags(["--feature-gates=InitialCorruptCheck=false".to_owned()]);
            members.push(member);
        }
        drop(original);
        launch_all(&mut members).await;
        for member in &mut members {
            replace(member, &[]).await;
        }
        let has_logged = || members.iter().any(|member| log(member).contains("differs (keys, revision)"));
        eventually("the cause", async || has_logged().then_some(())).await;
        logs(&members[1], "an attempt has failed").await;
        serve_as(Target::Real, &members).await;

        // Regression: a failed attempt left its conversion.
        let have_no_copies = |members: &[Member]| members.iter().all(|member| copies(member).is_empty());
        eventually("the removal", async || have_no_copies(&members).then_some(())).await;

        let (cluster_id, member_id) = ids(&members[0]).await;
        let listed = members[0].cluster().member_list(pb::MemberListRequest::default()).await.unwrap();
        let listed = listed.into_inner().members.into_iter();
        let listed: Vec<_> =
            listed.map(|member| json!({ "id": member.id, "peerURLs": member.peer_ur_ls })).collect();
        let record = json!({
            "attempt": 7, "target": "etcd-rs", "member_id": member_id, "cluster_id": cluster_id,
            "new_cluster_id": cluster_id, "log_end": [1, 1], "members": listed,
        });
        let member = &mut members[0];
        member.stop("TERM").await;
        rename(member, "member", "member.takeover");
        fs::create_dir(member.data_dir().join("member")).unwrap();
        fs::write(member.data_dir().join("member/PREPARED"), record.to_string()).unwrap();
        member.begin().await;
        logs(member, "the attempt has found no majority").await;
        serve_as(Target::Real, &members).await;
        eventually("the removal", async || have_no_copies(&members).then_some(())).await;
    });
}

#[test]
fn an_empty_member_runs_the_program_of_its_peers_and_a_learner_holds_the_takeover_back() {
    run_alone(async {
        let (mut members, flags): (Vec<Member>, Vec<_>) = cluster(3, 1, "http").into_iter().unzip();
        members[0].launch().await;
        let join = async |members: &mut [Member], number: usize| {
            let url = peer_url(&flags[number]);
            let request = pb::MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: true };
            let added = eventually("the addition", async || {
                members[0].cluster().member_add(request.clone()).await.ok()
            });
            let id = added.await.into_inner().member.unwrap().id;
            set_image(&mut members[number], &[]);
            members[number].launch().await;
            id
        };
        let id = join(&mut members, 1).await;
        assert!(members[1].data_dir().join("member/wal").exists());
        replace(&mut members[0], &[]).await;
        logs(&members[0], "all members must be voters").await;
        members[0].put("k", "v").await;
        let promotion = pb::MemberPromoteRequest { id };
        eventually("the promotion", async || members[0].cluster().member_promote(promotion).await.ok()).await;
        serve_as(Target::Binary, &members[..2]).await;
        assert_eq!(members[1].get("k").await.unwrap().value, "v");

        let id = join(&mut members, 2).await;
        assert!(members[2].data_dir().join("member/FORMAT").exists());
        members[0].cluster().member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
        members.truncate(2);

        // A rollback needs no member that serves. etcd ignores the variable with which etcd-rs fails.
        members[1].put("k", "last").await;
        for member in &mut members {
            member.stop("TERM").await;
        }
        for member in &mut members {
            set_image(member, &[TO_ETCD, "ETCD_AUDIT_LOG=/dev/null/audit"]);
            member.begin().await;
        }
        logs(&members[0], "etcd-rs has failed").await;
        serve_as(Target::Real, &members).await;
        assert_eq!(members[0].get("k").await.unwrap().value, "last");
    });
}

#[test]
fn an_obstacle_leaves_the_old_program_serving_and_is_logged() {
    run_alone(async {
        let mut member = cluster(1, 1, "http").remove(0).0;
        member.launch().await;
        let alone = member.scratch().join("etcd");
        fs::copy(real_etcd().join("etcd"), &alone).unwrap();
        for (variable, reason) in [
            (TO_ETCD, "ETCD_TAKEOVER_TO is etcd"),
            ("ETCD_TAKEOVER_DELAY=10", "ETCD_TAKEOVER_DELAY is invalid"),
            (&format!("ETCD_TAKEOVER_FROM={}", alone.display()), "a rollback needs the etcdutl"),
            ("ETCD_DISK_RESERVE_BYTES=1000000000000000", "Free some space"),
            ("ETCD_AUDIT_LOG=/dev/null/audit", "etcd-rs could not start"),
            ("ETCD_MEMORY_LIMIT_BYTES=much", "etcd-rs rejects the settings"),
        ] {
            replace(&mut member, &[variable]).await;
            logs(&member, reason).await;
            assert_eq!(store(&member).await, Some(Target::Real), "{variable}");
        }
        // etcd could not start if the child of a killed parent still had the ports.
        member.kill();
        set_image(&mut member, &[&format!("ETCD_TAKEOVER_FROM={}", programs().server.display())]);
        member.begin().await;
        assert_eq!(eventually("the refusal", async || member.ended()).await.code(), Some(1));
        logs(&member, "which is etcd-rs").await;

        set_image(&mut member, &[]);
        member.begin().await;
        serve_as(Target::Binary, std::slice::from_ref(&member)).await;
        member.add_flags(["--console".to_owned()]);
        replace(&mut member, &[TO_ETCD]).await;
        logs(&member, "etcd rejects --console").await;
        assert_eq!(store(&member).await, Some(Target::Binary));

        // etcd is not started on our data.
        member.stop("TERM").await;
        set_image(&mut member, &["ETCD_MEMORY_LIMIT_BYTES=much"]);
        member.begin().await;
        eventually("the refusal", async || member.ended()).await;
        assert!(log(&member).lines().last().unwrap().contains("failed to verify flags"));
        assert!(!log(&member).contains("\"fatal\""));
    });
}
