//! What the log says about clients without any flag, beside etcd's log.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;

use api::authpb::Permission;
use api::etcdserverpb as pb;
use e2e::{Member, Session, Target, delete, get, put};
use etcd_rs_e2e as e2e;
use rustix::fs::OFlags;

/// The words of one line each.
const LINES: &[&[&str]] = &[
    &["grpc service status changed", r#""service":"","status":"SERVING""#],
    &["now serving peer/client/metrics", "local-member-id"],
    &["became leader at term "],
    &["finished scheduled compaction", r#""compact-revision":2,"took":""#],
    &["closing etcd server"],
    &["added a user", r#""user-name":"ann""#],
    &["created a role", r#""role-name":"shop""#],
    &["granted a role to a user", r#""user-name":"ann""#, r#""added-role-name":"shop""#],
    &[
        "granted/updated a permission",
        r#""user-name":"shop""#,
        r#""permission-name":"READ""#,
        r#""key":"tea""#,
    ],
    &["revoked a permission on range", r#""role-name":"shop""#, r#""key":"tea""#],
    &["revoked a role from a user", r#""user-name":"ann""#, r#""revoked-role-name":"shop""#],
    &["changed a password of a user", r#""user-name":"ann""#],
    &["deleted a role", r#""role-name":"shop""#],
    &["deleted a user", r#""user-name":"ann""#],
    &["ann", "payroll", "permission denied"],
    &["invalid auth token"],
    &["failed", "leased", "lease not found"],
    &["closed etcd server"],
    &["request stats", r#""remote":"127."#, r#"key:\"written\""#, "value_size:8"],
    &["request stats", r#""remote":"127."#, r#"key:\"from\""#, r#"range_end:\"to\""#],
];

/// Runs operations and failures, checks their lines, and returns the log.
async fn check_log(target: Target) -> String {
    let mut member = Member::stopped(target);
    member.set_flags(&["--bcrypt-cost=4", "--warning-unary-request-duration=1us"]);
    member.launch().await;
    member.put("written", "-hidden-").await;
    member.kv().put(pb::PutRequest { lease: 7, ..put("leased", "-hidden-") }).await.unwrap_err();
    member.kv().compact(pb::CompactionRequest { revision: 2, physical: true }).await.unwrap();
    member.delete_with(delete("from", "to")).await;
    Session::anonymous(&member).enable("-hidden-").await;
    let root = Session::login(&member, "root", "-hidden-").await;
    root.add_user("ann", "-hidden-").await;
    root.add_role("shop").await;
    root.grant_role("ann", "shop").await;
    root.permit("shop", Permission { key: "tea".into(), ..Default::default() }).await;
    let ann = Session::login(&member, "ann", "-hidden-").await;
    for _ in 0..30 {
        ann.showing("-hidden-.1").kv().range(get("tea")).await.unwrap_err();
        ann.kv().put(put("payroll", "-hidden-")).await.unwrap_err();
    }
    let name = || "ann".to_owned();
    let role = || "shop".to_owned();
    let mut auth = root.auth();
    let tea = pb::AuthRoleRevokePermissionRequest { role: role(), key: "tea".into(), ..Default::default() };
    auth.role_revoke_permission(tea).await.unwrap();
    auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: name(), role: role() }).await.unwrap();
    let password =
        pb::AuthUserChangePasswordRequest { name: name(), password: "-hidden-".into(), ..Default::default() };
    auth.user_change_password(password).await.unwrap();
    root.delete_role("shop").await;
    auth.user_delete(pb::AuthUserDeleteRequest { name: name() }).await.unwrap();
    member.stop("TERM").await;
    let log = std::fs::read_to_string(member.log()).unwrap();
    for words in LINES {
        assert!(log.lines().any(|line| words.iter().all(|word| line.contains(word))), "{words:?} in {log}");
    }
    assert!(!log.contains("-hidden-"), "{log}");
    log
}

#[test]
fn changes_of_users_denials_and_slow_requests_are_logged_without_secrets() {
    e2e::run_alone(async {
        let denials = check_log(Target::Binary).await.matches("request denied").count();
        assert!((20..=40).contains(&denials), "{denials} lines for 60 denials");
    });
}

#[test]
fn a_real_etcd_logs_the_same() {
    if Target::Real.is_since("3.7", "the log") {
        e2e::run_alone(async { drop(check_log(Target::Real).await) });
    }
}

/// Regression: one denied read stopped all puts while nothing read the log.
#[test]
fn a_member_serves_while_its_log_is_blocked_and_writes_the_lines_before_it_exits() {
    e2e::run_alone(async {
        let mut member = Member::stopped(Target::Binary);
        let path = member.scratch().join("pipe");
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        let never_waits = OFlags::NONBLOCK.bits().cast_signed();
        let mut filler =
            File::options().read(true).write(true).custom_flags(never_waits).open(&path).unwrap();
        while filler.write(b"\n").is_ok() {}
        member.add_flags([format!("--log-outputs=stderr,{}", path.display())]);
        member.launch().await;
        for _ in 0..8 {
            member.kv().put(pb::PutRequest { lease: 7, ..put("leased", "") }).await.unwrap_err();
            member.put("written", "").await;
        }
        let pipe = File::open(&path).unwrap();
        let other = member.log();
        drop(filler);
        let read_at_exit = std::thread::spawn(move || {
            let is_closed = async || std::fs::read_to_string(&other).ok()?.find("closed etcd server");
            e2e::run_alone(async {
                e2e::eventually("the last line in the other output", is_closed).await;
            });
            std::io::read_to_string(pipe).unwrap()
        });
        member.stop("TERM").await;
        let log = read_at_exit.join().unwrap();
        assert!(
            log.matches("lease not found").count() >= 8 && log.contains("closed etcd server"),
            "{}",
            log.trim()
        );
    });
}
