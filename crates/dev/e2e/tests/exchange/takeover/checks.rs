//! What etcd's data says against a takeover.

use api::etcdserverpb::alarm_request::AlarmAction;

use super::*;
use crate::text;

/// The user `root` with the password `r`.
const ROOT: &str = "Authorization: Basic cm9vdDpy";

/// The check of the running etcd, the takeover and the offline conversion all refuse the data with these words.
async fn all_refuse(member: &mut Member, words: &str) {
    let mut check = programs().utl();
    check.args(["migrate-from-etcd", "--check"]).arg(member.data_dir());
    let is_problem = |line: &str| line.starts_with("PROBLEM") && line.contains(words);
    eventually("the finding", async || {
        text(&check.output().unwrap().stdout).lines().any(is_problem).then_some(())
    })
    .await;

    member.stop("TERM").await;
    let (_converted, mut command) = Member::migrating(&member.data_dir(), &[]);
    let output = command.output().unwrap();
    assert!(!output.status.success() && text(&output.stderr).contains(words), "{output:?}");

    set_image(member, &[TO_ETCD_RS]);
    member.begin().await;
    let is_held_back = |line: &str| line.contains("the takeover is held back") && line.contains(words);
    eventually("the obstacle", async || log(member).lines().any(is_held_back).then_some(())).await;
    assert!(!log(member).contains("stopping this member"));
}

async fn corrupt_alarm(member: &Member, action: AlarmAction) {
    let request =
        pb::AlarmRequest { action: action.into(), member_id: 1, alarm: pb::AlarmType::Corrupt.into() };
    eventually("the alarm", async || member.maintenance().alarm(request).await.ok()).await;
}

/// Regression: only `--check` saw the alarm.
#[test]
fn the_alarm_corrupt_holds_a_takeover_back_until_it_is_disarmed() {
    run_alone(async {
        let mut member = sole_member(&[]).await;
        member.launch().await;
        corrupt_alarm(&member, AlarmAction::Activate).await;
        all_refuse(&mut member, "the alarm CORRUPT").await;
        corrupt_alarm(&member, AlarmAction::Deactivate).await;
        serve_as(Target::Binary, &[member]).await;
    });
}

/// Regression: afterwards, an anonymous v3 client read the v2 keys, and could turn the v2 users off.
#[test]
fn users_only_in_the_v2_api_hold_a_takeover_back_with_old_etcd() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let mut member = sole_member(&["--enable-v2"]).await;
        member.launch().await;
        let headers = ["Content-Type: application/json", ROOT];
        for (path, body) in [("users/root", r#"{"user":"root","password":"r"}"#), ("enable", "")] {
            assert!(
                Http::send(&member, "PUT", &format!("/v2/auth/{path}"), &headers, body).await.status < 300
            );
        }
        all_refuse(&mut member, "only etcd's v2 API has authentication").await;
        member.serves().await;
        member.stop("TERM").await;
        let database = member.data_dir().join("member/snap/db");
        let (refused, output) = Member::restored(Target::Binary, &database, &["--skip-hash-check"]);
        assert!(text(&output.stderr).contains("only etcd's v2 API has authentication"), "{output:?}");
        assert!(!output.status.success() && !refused.data_dir().join("member").exists());
        let copy = member.scratch().join("db");
        fs::copy(database, &copy).unwrap();
        succeeded(&Member::restored(Target::Binary, &copy, &["--skip-hash-check"]).1);

        member.launch().await;
        Session::anonymous(&member).enable("root").await;
        serve_as(Target::Binary, &[member]).await;
    });
}

/// Regression: an unattended takeover took the leader key from a Patroni that lists the members without a token.
async fn authentication_needs_consent_if_etcd_lists_its_members_without_a_token() {
    let mut member = sole_member(&[]).await;
    member.launch().await;
    Session::anonymous(&member).enable("root").await;
    let is_open = member.cluster().member_list(pb::MemberListRequest::default()).await.is_ok();
    member.stop("TERM").await;
    if is_open {
        start_as(Target::Real, &mut member, &[]).await;
        logs(&member, "lists its members only with a token").await;
        member.stop("TERM").await;
    }
    start_as(Target::Binary, &mut member, if is_open { &[TO_ETCD_RS] } else { &[] }).await;
}

#[test]
fn authentication_needs_consent_only_if_clients_lose_a_call() {
    run_alone(authentication_needs_consent_if_etcd_lists_its_members_without_a_token());
}

#[test]
fn authentication_needs_consent_only_if_clients_lose_a_call_with_old_etcd() {
    run_alone(authentication_needs_consent_if_etcd_lists_its_members_without_a_token());
}

/// The check of the running etcd advises, the offline conversion warns, and the takeover waits for consent, with these words.
async fn all_warn(member: &mut Member, words: &str) {
    let mut check = programs().utl();
    check.args(["migrate-from-etcd", "--check"]).arg(member.data_dir());
    let is_advice = |line: &str| line.starts_with("ADVICE") && line.contains(words);
    eventually("the finding", async || {
        text(&check.output().unwrap().stdout).lines().any(is_advice).then_some(())
    })
    .await;

    member.stop("TERM").await;
    let (_converted, mut command) = Member::migrating(&member.data_dir(), &[]);
    let output = command.output().unwrap();
    assert!(output.status.success() && text(&output.stderr).contains(words), "{output:?}");

    set_image(member, &[]);
    member.begin().await;
    let is_held_back = |line: &str| line.contains("the takeover is held back") && line.contains(words);
    eventually("the obstacle", async || log(member).lines().any(is_held_back).then_some(())).await;
    serve_as(Target::Real, std::slice::from_ref(member)).await;
    member.stop("TERM").await;
    start_as(Target::Binary, member, &[TO_ETCD_RS]).await;
}

/// Regression: an unattended takeover locked the anonymous clients of the v2 API out.
#[test]
fn v2_keys_beside_v3_authentication_need_consent_with_old_etcd() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let mut member = sole_member(&["--enable-v2"]).await;
        member.launch().await;
        crate::v2::ask(&member, "PUT", "/keys/open", "value=1").await;
        Session::anonymous(&member).enable("root").await;
        assert_eq!(Http::send(&member, "GET", "/v2/keys/open", &[], "").await.status, 200);
        all_warn(&mut member, "refuses each client of the v2 API").await;
        assert!(!log(&member).contains("the attempt has failed"));
        assert_eq!(Http::send(&member, "GET", "/v2/keys/open", &[], "").await.status, 401);
    });
}

/// Regression: v2 keys that clients had deleted since a rollback returned unasked.
#[test]
fn keys_that_a_rollback_has_left_need_consent_with_old_etcd() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let mut member = sole_member(&["--enable-v2"]).await;
        member.launch().await;
        member.put("__etcd_v2/left", "").await;
        all_warn(&mut member, "a rollback has left v3 keys").await;
        assert_eq!(Http::send(&member, "GET", "/v2/keys/left", &[], "").await.status, 200);
    });
}

/// etcd's format can take twice the space, so a full etcd is a reason for a takeover.
#[test]
fn the_alarm_nospace_holds_no_takeover_back_with_old_etcd() {
    run_alone(async {
        let mut member = sole_member(&[]).await;
        member.launch().await;
        let alarm = pb::AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: ids(&member).await.1,
            alarm: pb::AlarmType::Nospace.into(),
        };
        member.maintenance().alarm(alarm).await.unwrap();
        member.stop("TERM").await;
        start_as(Target::Binary, &mut member, &[]).await;
        eventually("a write", async || member.kv().put(put("k", "v")).await.ok()).await;
    });
}
