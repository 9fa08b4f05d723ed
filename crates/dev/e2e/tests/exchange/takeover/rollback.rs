//! A rollback ends in an etcd that serves its clients, or does not begin.

use std::process::{Child, Stdio};

use e2e::IntoOp as _;

use super::*;

const QUOTA_BYTES: usize = 6_000_000;
/// Such a value takes a whole page of etcd's database.
const VALUE_BYTES: usize = 2100;

/// The real etcdctl, which runs until this is dropped.
struct GoClient {
    process: Child,
    output: std::path::PathBuf,
}

impl GoClient {
    fn start(members: &[Member], args: &[&str]) -> Self {
        let output = members[0].scratch().join("etcdctl.log");
        let file = fs::File::create(&output).unwrap();
        let endpoints: Vec<&str> = members.iter().map(Member::client_url).collect();
        let mut etcdctl = Command::new(real_etcd().join("etcdctl"));
        etcdctl.args(["--endpoints", &endpoints.join(",")]).args(e2e::LONG_TIMEOUTS);
        etcdctl.args(args).stdin(Stdio::null());
        let process = etcdctl.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Self { process, output }
    }

    /// Fails if the client has ended.
    fn output(&mut self) -> String {
        let ended = self.process.try_wait().unwrap();
        let output = fs::read_to_string(&self.output).unwrap();
        assert_eq!(ended, None, "{output}");
        output
    }

    async fn renews_again(&mut self) {
        let mut renewals = || self.output().matches("keepalived").count();
        let before = renewals();
        eventually("a renewal", async || (renewals() > before).then_some(())).await;
    }
}

impl Drop for GoClient {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Regression: etcd refused all writes above its quota, and calls with a token of etcd-rs hung.
async fn full_store_with_a_client_there_and_back() {
    let mut members: Vec<Member> = cluster(3, 3, "http").into_iter().map(|(member, _)| member).collect();
    for member in &mut members {
        member.add_flags([format!("--quota-backend-bytes={QUOTA_BYTES}")]);
    }
    launch_all(&mut members).await;
    members[0].grant(7, 45).await;
    members[0].put_with(pb::PutRequest { lease: 7, ..put("held", "") }).await;
    Session::anonymous(&members[0]).enable("root").await;
    let mut renewer = GoClient::start(&members, &["--user=root:root", "lease", "keep-alive", "7"]);
    // Go's client gives a watch up if its login fails or its new token is refused, as in any restart of etcd.
    let options = client::ConnectOptions::new(members.iter().map(Member::client_url)).user("root", "root");
    let client = client::Client::connect(options.connect_timeout(e2e::CONDITION_TIMEOUT)).await.unwrap();
    let mut watch = client.watch("stage/").prefix().await.unwrap();
    let mut reach = async |member: &Member, stage: &str| {
        let key = format!("stage/{stage}");
        admin(member).await.kv().put(put(&key, "")).await.unwrap();
        let mut events = Vec::new();
        while events.is_empty() {
            let response = tokio::time::timeout(e2e::CONDITION_TIMEOUT, watch.next()).await.expect(stage);
            events = response.unwrap().unwrap().events;
        }
        assert_eq!(Vec::from_iter(events.into_iter().map(|event| event.kv.unwrap().key)), [key.as_str()]);
        renewer.renews_again().await;
        assert_eq!(admin(member).await.kv().range(range("held", "")).await.unwrap().into_inner().count, 1);
    };
    reach(&members[0], "etcd").await;

    for member in &mut members {
        replace(member, &[TO_ETCD_RS]).await;
    }
    serve_as(Target::Binary, &members).await;
    let session = admin(&members[0]).await;
    let value = "v".repeat(VALUE_BYTES);
    for batch in 0..QUOTA_BYTES * 7 / 10 / VALUE_BYTES / 100 {
        let success = (0..100).map(|number| put(&format!("{batch}/{number}"), &value).op()).collect();
        session.kv().txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }).await.unwrap();
    }
    reach(&members[0], "etcd-rs").await;

    for member in &mut members {
        replace(member, &[TO_ETCD]).await;
    }
    let named_quota = |member: &Member| {
        let line = log(member).lines().find(|line| line.contains("the rollback is held back"))?.to_owned();
        line.split(' ').find(|word| word.starts_with("--quota-backend-bytes=")).map(str::to_owned)
    };
    let flag = eventually("the quota", async || members.iter().find_map(named_quota)).await;
    serve_as(Target::Binary, &members).await;
    reach(&members[0], "held back").await;

    for member in &mut members {
        member.add_flags([flag.clone()]);
        replace(member, &[TO_ETCD]).await;
    }
    serve_as(Target::Real, &members).await;
    reach(&members[0], "back").await;

    // Regression: the restored file was so dense that it fitted into the quota only until etcd rewrote it.
    admin(&members[0]).await.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
    reach(&members[0], "defragmented").await;
}

#[test]
fn a_client_keeps_its_lease_and_its_watch_and_a_full_store_goes_back_with_the_named_quota() {
    run_alone(full_store_with_a_client_there_and_back());
}

#[test]
fn a_client_keeps_its_lease_and_its_watch_and_a_full_store_goes_back_with_the_named_quota_with_old_etcd() {
    run_alone(full_store_with_a_client_there_and_back());
}

/// `etcdctl watch` asks its member to end the watch without a leader. A mirror has an ordinary watch, and ends with it.
async fn watch_of_go_there_and_back() {
    let mut members: Vec<Member> = cluster(3, 3, "http").into_iter().map(|(member, _)| member).collect();
    launch_all(&mut members).await;
    let mirrored = Member::start(Target::Binary).await;
    let mut mirror = GoClient::start(&members, &["make-mirror", "--prefix=w/", mirrored.client_url()]);
    let mut reach = async |member: &Member, key: &str| {
        eventually("a write", async || member.kv().put(put(key, "")).await.ok()).await;
        eventually(key, async || {
            mirror.output();
            mirrored.get(key).await
        })
        .await;
    };
    reach(&members[0], "w/first").await;
    let change = async |members: &mut [Member]| {
        for (target, variable) in [(Target::Binary, TO_ETCD_RS), (Target::Real, TO_ETCD)] {
            for member in &mut *members {
                replace(member, &[variable]).await;
            }
            serve_as(target, members).await;
        }
    };
    let acknowledged = writing(&mut members, change).await;
    reach(&members[0], "w/last").await;
    assert!(!acknowledged.is_empty());
    let copies = mirrored.range(range("w/", "w0")).await.kvs;
    for (key, _) in acknowledged {
        assert!(copies.iter().any(|kv| kv.key == key && kv.version == 1), "{key} must arrive once");
    }
}

#[test]
fn a_watch_of_the_go_client_gets_each_write_there_and_back() {
    run_alone(watch_of_go_there_and_back());
}

#[test]
fn a_watch_of_the_go_client_gets_each_write_there_and_back_with_old_etcd() {
    run_alone(watch_of_go_there_and_back());
}

/// Regression: etcd waited for the index in the token. etcd 3.4 also waited with one sign before the index.
async fn token_and_alarm_go_back() {
    let mut member = sole_member(&[]).await;
    start_as(Target::Binary, &mut member, &["ETCD_QUOTA_AUTO_DISARM=false"]).await;
    for _ in 0..30 {
        member.put("k", "v").await;
    }
    Session::anonymous(&member).enable("root").await;
    let token = member.authenticate("root", "root").await.unwrap();
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm =
        pb::AlarmRequest { action, member_id: ids(&member).await.1, alarm: pb::AlarmType::Nospace.into() };
    admin(&member).await.maintenance().alarm(alarm).await.unwrap();
    member.stop("TERM").await;
    start_as(Target::Real, &mut member, &[TO_ETCD, "ETCD_QUOTA_AUTO_DISARM=false"]).await;
    let mut kv = Session::with_token(&member, &token).kv();
    let refused = tokio::time::timeout(e2e::CONDITION_TIMEOUT, kv.put(put("k", "v"))).await.unwrap();
    assert_eq!(refused.unwrap_err().message(), "etcdserver: invalid auth token");
    admin(&member).await.kv().put(put("k", "v")).await.unwrap();
}

#[test]
fn etcd_refuses_a_token_of_etcd_rs_at_once_and_gets_no_quota_alarm_of_an_old_member() {
    run_alone(token_and_alarm_go_back());
}

#[test]
fn etcd_refuses_a_token_of_etcd_rs_at_once_and_gets_no_quota_alarm_of_an_old_member_with_old_etcd() {
    run_alone(token_and_alarm_go_back());
}

/// Regression: only the flags were checked, so etcd exited after the decision.
async fn etcd_judges_its_settings() {
    let mut member = sole_member(&[]).await;
    start_as(Target::Binary, &mut member, &[]).await;
    let file = member.scratch().join("etcd.yaml");
    let peer = admin(&member).await.cluster().member_list(pb::MemberListRequest::default()).await.unwrap();
    let settings = format!(
        "name: m0\ndata-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
         initial-advertise-peer-urls: {peer}\n",
        member.data_dir().display(),
        client = member.client_url(),
        peer = peer.into_inner().members[0].peer_ur_ls[0],
    );
    let is_rejected = async |member: &mut Member, variable: &str, name: &str| {
        replace(member, &[TO_ETCD, variable]).await;
        let names = |line: &str| {
            line.contains("held back") && line.contains("etcd rejects its settings") && line.contains(name)
        };
        eventually(name, async || log(member).lines().any(names).then_some(())).await;
        assert_eq!(store(member).await, Some(Target::Binary));
    };
    // Only etcd-rs accepts blanks around a value.
    is_rejected(&mut member, "ETCD_MAX_TXN_OPS= 77777", "ETCD_MAX_TXN_OPS").await;
    let with_file = format!("ETCD_CONFIG_FILE={}", file.display());
    let as_list = format!("listen-client-urls: [{}]", member.client_url());
    for (line, name) in
        [("auto-compaction-retention: 1", "auto-compaction-retention"), (&as_list, "listen-client-urls")]
    {
        fs::write(&file, format!("{settings}{line}\n")).unwrap();
        is_rejected(&mut member, &with_file, name).await;
    }
    assert!(!log(&member).contains("\"fatal\"") && !log(&member).contains("cannot try its settings"));
    assert_eq!(copies(&member).len(), 1, "only the one from before the takeover");

    // A trial that cannot run blocks no rollback.
    member.stop("TERM").await;
    fs::write(&file, format!("{settings}auto-compaction-retention: \"1\"\n")).unwrap();
    fs::write(member.data_dir().join("member.trial"), "").unwrap();
    start_as(Target::Real, &mut member, &[TO_ETCD, &with_file]).await;
    logs(&member, "cannot try its settings").await;
}

#[test]
fn a_setting_that_etcd_rejects_holds_the_rollback_back() {
    run_alone(etcd_judges_its_settings());
}

#[test]
fn a_setting_that_etcd_rejects_holds_the_rollback_back_with_old_etcd() {
    run_alone(etcd_judges_its_settings());
}

/// Regression: v2 clients found an empty store after a rollback, and a second takeover revived deleted keys.
#[test]
fn the_v2_store_goes_back_and_a_second_takeover_has_only_its_present_keys_with_old_etcd() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let mut member = sole_member(&["--enable-v2"]).await;
        start_as(Target::Binary, &mut member, &[]).await;
        crate::v2::write(&member, &mut Source::new(4)).await;
        let ask = crate::v2::ask;
        ask(&member, "DELETE", "/keys/_h?recursive=true", "").await;
        ask(&member, "PUT", "/keys/_h/hidden", "value=1").await;
        ask(&member, "PUT", "/auth/users/root", r#"{"user":"root","password":"r"}"#).await;
        ask(&member, "PUT", "/auth/enable", "").await;
        let (index, _) = ask(&member, "PUT", "/keys/last", "value=1").await;
        let expected = crate::v2::state(&member).await;
        member.stop("TERM").await;

        start_as(Target::Real, &mut member, &[TO_ETCD]).await;
        restart_as(Target::Real, &mut member).await;
        assert_eq!(crate::v2::state(&member).await, expected);
        assert_eq!(Http::send(&member, "GET", "/v2/auth/users", &[], "").await.status, 401);
        let all = member.range(range("\0", "\0")).await;
        assert_eq!(all.kvs.len(), 1, "{all:?}");
        assert_eq!(all.header.unwrap().revision, index);
        let cleared = ask(&member, "GET", &format!("/keys/last?wait=true&waitIndex={index}"), "").await.1;
        assert_eq!(cleared["errorCode"], 401);
        assert!(ask(&member, "DELETE", "/keys/last", "").await.0 > index);
        ask(&member, "DELETE", "/auth/enable", "").await;
        let expected = crate::v2::state(&member).await;
        member.stop("TERM").await;

        start_as(Target::Binary, &mut member, &[TO_ETCD_RS]).await;
        assert_eq!(crate::v2::state(&member).await, expected);
    });
}

/// Regression: etcd's v2 API ignores the users of the v3 API, so anonymous clients read a key that they could not read before.
#[test]
fn v2_keys_that_only_v3_users_protect_stay_in_the_v3_api_with_old_etcd() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let mut member = sole_member(&["--enable-v2"]).await;
        start_as(Target::Binary, &mut member, &[]).await;
        crate::v2::ask(&member, "PUT", "/keys/secret", "value=1").await;
        Session::anonymous(&member).enable("root").await;
        let read = async |member: &Member, headers: &[&str]| {
            Http::send(member, "GET", "/v2/keys/secret", headers, "").await.status
        };
        assert_eq!(read(&member, &[]).await, 401);
        member.stop("TERM").await;

        start_as(Target::Real, &mut member, &[TO_ETCD]).await;
        logs(&member, "the v2 keys stay v3 keys under __etcd_v2/").await;
        assert_eq!(read(&member, &[]).await, 404);
        let kept = admin(&member).await.kv().range(range("__etcd_v2/secret", "")).await.unwrap();
        assert_eq!(kept.into_inner().count, 1);
        member.stop("TERM").await;

        start_as(Target::Binary, &mut member, &[TO_ETCD_RS]).await;
        // The user `root` with the password `root`.
        assert_eq!(read(&member, &["Authorization: Basic cm9vdDpyb290"]).await, 200);
    });
}

/// Adds a new member as Cluster API does.
async fn join(members: &mut [Member], number: usize, flags: &[String], variables: &[&str]) {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(flags).to_owned()], is_learner: true };
    let mut cluster = members[number - 1].cluster();
    let added = eventually("the addition", async || cluster.member_add(request.clone()).await.ok()).await;
    let promotion = pb::MemberPromoteRequest { id: added.into_inner().member.unwrap().id };
    set_image(&mut members[number], variables);
    members[number].launch().await;
    eventually("the promotion", async || cluster.member_promote(promotion).await.ok()).await;
}

/// Regression: a member that started empty dropped its variables, and logged nothing about that. After the rollback, further
/// new machines began a second takeover.
#[test]
fn new_machines_roll_back_and_later_ones_stay_etcd() {
    run_alone(async {
        let (mut members, flags): (Vec<Member>, Vec<_>) = cluster(3, 1, "http").into_iter().unzip();
        members[0].launch().await;
        members[0].put("k", "v").await;
        members[0].stop("TERM").await;
        start_as(Target::Binary, &mut members[0], &[]).await;
        let old_id = ids(&members[0]).await.1;
        join(&mut members, 1, &flags[1], &[TO_ETCD]).await;
        logs(&members[1], &format!("not known to be ready: m0 ({old_id:x})")).await;
        logs(&members[1], "and ETCD_TAKEOVER_TO=etcd.").await;
        // The response may be lost in the rollback.
        drop(members[1].cluster().member_remove(pb::MemberRemoveRequest { id: old_id }).await);
        serve_as(Target::Real, &members[1..2]).await;
        assert_eq!(members[1].get("k").await.unwrap().value, "v");

        let id = ids(&members[1]).await.1;
        members[2].add_flags([format!(
            "--initial-cluster=m1={},m2={}",
            peer_url(&flags[1]),
            peer_url(&flags[2])
        )]);
        join(&mut members, 2, &flags[2], &[]).await;
        logs(&members[2], "the rollback is complete").await;
        eventually("the removal", async || {
            drop(members[2].cluster().member_remove(pb::MemberRemoveRequest { id }).await);
            let listed = members[2].cluster().member_list(pb::MemberListRequest::default()).await.ok()?;
            (listed.into_inner().members.len() == 1).then_some(())
        })
        .await;
        let last = &mut members[2];
        replace(last, &[]).await;
        let completions = || log(last).matches("the rollback is complete").count();
        eventually("the refusal", async || (completions() > 1).then_some(())).await;
        assert!(!log(last).contains("all members are ready"));
        last.stop("TERM").await;
        start_as(Target::Binary, last, &[TO_ETCD_RS]).await;
    });
}

/// Regression: the parent did not know the id of such a member, so the rollback waited for a restart.
#[test]
fn an_empty_member_with_auto_join_takes_part_in_a_rollback() {
    run_alone(async {
        let mut members: Vec<Member> = cluster(2, 1, "http").into_iter().map(|(member, _)| member).collect();
        members[0].launch().await;
        members[0].put("k", "v").await;
        members[0].stop("TERM").await;
        start_as(Target::Binary, &mut members[0], &[]).await;
        set_image(&mut members[1], &[TO_ETCD, "ETCD_AUTO_JOIN=true"]);
        members[1].begin().await;
        logs(&members[1], "not known to be ready: m0").await;
        replace(&mut members[0], &[TO_ETCD]).await;
        serve_as(Target::Real, &members).await;
        assert_eq!(members[1].get("k").await.unwrap().value, "v");
    });
}
