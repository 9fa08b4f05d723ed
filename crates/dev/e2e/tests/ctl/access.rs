//! Users, roles and authentication: compares the output of our command line with that of etcdctl.
//!
//! Both run against the same member, one after the other, and restore its previous state.

use std::path::Path;

use e2e::{Member, Target, run};

use etcd_rs_e2e as e2e;

use crate::{Said, ask, ours, theirs};

/// All commands for users and roles, with invalid ones. Everything that they create is deleted again.
const USERS_AND_ROLES: &[&str] = &[
    "user add alice:pw",
    "user add alice:pw",
    "user add bob --no-password",
    "user list",
    "user get alice",
    "user get nobody",
    "role add r",
    "role add r",
    "role add s",
    "role list",
    "role grant-permission r read foo",
    "role grant-permission r write foo1 foo3",
    "role grant-permission r readwrite --prefix pp",
    "role grant-permission r READ --from-key z",
    "role grant-permission s read --prefix ''",
    "role grant-permission s write ''",
    "role grant-permission none read foo",
    "role get r",
    "role get s",
    "role get none",
    "user grant-role alice r",
    "user grant-role alice s",
    "user grant-role alice none",
    "user grant-role nobody r",
    "user get alice",
    "user get alice --detail",
    "role revoke-permission r foo",
    "role revoke-permission r foo1 foo3",
    "role revoke-permission r --prefix pp",
    "role revoke-permission r --from-key z",
    "role revoke-permission r foo",
    "role get r",
    "user revoke-role alice s",
    "user revoke-role alice s",
    "user delete bob",
    "user delete bob",
    "role delete s",
    "role delete s",
    "user delete alice",
    "role delete r",
];

/// Enables, uses and disables authentication.
const AUTHENTICATION: &[&str] = &[
    "auth enable",
    "auth disable",
    "user add root:secret",
    "auth enable",
    "auth enable --user root:secret",
    "user list",
    "user list --user root:wrong",
    "user list --user nobody:secret",
    "role get root --user root:secret",
    "user add alice:pw --user root:secret",
    "role add r --user root:secret",
    "role grant-permission r readwrite --prefix a --user root:secret",
    "user grant-role alice r --user root:secret",
    "put a1 v --user alice:pw",
    "put b1 v --user alice:pw",
    "get a1 --user alice --password pw",
    "get --prefix '' --user alice:pw",
    "get a1",
    "del a1 --user alice:pw",
    "user list --user alice:pw",
    "user get alice --user alice:pw",
    "user delete alice --user root:secret",
    "role delete r --user root:secret",
    "user delete root --user root:secret",
    "auth disable --user root:secret",
    "user delete root",
    "role delete root",
];

fn compare(member: &Member, format: &str, lines: &[&str]) {
    let endpoint = member.client_url().trim_start_matches("http://");
    let all = |program: &Path| -> Vec<Said> {
        lines.iter().map(|line| ask(program, endpoint, &format!("-w {format} {line}"), "")).collect()
    };
    let theirs = all(&theirs());
    let ours = all(&ours());
    for ((line, theirs), ours) in lines.iter().zip(theirs).zip(ours) {
        // Newer servers, like ours, return an open range for the role root, which the older etcdctl prints as
        // an empty prefix.
        let theirs = Said { output: theirs.output.replace(" (prefix )", ""), ..theirs };
        assert_eq!(ours, theirs, "{line} in {format}");
    }
}

async fn compare_all(member: Member) {
    for format in ["simple", "json"] {
        compare(&member, format, USERS_AND_ROLES);
    }
    for format in ["fields", "table", "protobuf"] {
        // In these formats the output of etcdctl 3.4 differs from 3.7. Only the resulting state is compared.
        for line in USERS_AND_ROLES {
            ask(&ours(), member.client_url(), &format!("-w {format} {line}"), "");
        }
        assert_eq!(ask(&ours(), member.client_url(), "user list", "").output, "");
        assert_eq!(ask(&ours(), member.client_url(), "role list", "").output, "");
    }
    compare(&member, "simple", AUTHENTICATION);
}

#[test]
fn users_and_roles_are_printed_like_etcdctl_with_a_real_member() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Real, compare_all);
}

#[test]
fn users_and_roles_are_printed_like_etcdctl_with_our_member() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Binary, compare_all);
}

async fn passwords(member: Member) {
    let endpoint = member.client_url();
    let ask = |line: &str, stdin: &str| ask(&ours(), endpoint, line, stdin);
    let asked = "Password of alice: \nType password of alice again for confirmation: \n";
    assert_eq!(ask("user add root:secret", "").code, Some(0));
    assert_eq!(ask("user add alice", "one\none\n").output, format!("{asked}User alice created\n"));
    assert_eq!(ask("user add bob --interactive=false", "two\n").output, "User bob created\n");
    assert_eq!(ask("user add c:d --new-user-password three", "").output, "User c:d created\n");
    assert_eq!(ask("auth enable", "").output, "Authentication Enabled\n");
    let get = |user: &str, stdin: &str| ask(&format!("get k {user}"), stdin);
    // The user has no role and so no permission, but the login succeeds.
    let denied = "Error: etcdserver: permission denied";
    assert_eq!(get("--user alice:one", "").error, denied);
    assert_eq!(get("--user bob:two", "").error, denied);
    assert_eq!(get("--user c:d --password three", "").error, denied);
    let typed = get("--user alice", "one\n");
    assert_eq!((&*typed.error, &*typed.output), (denied, "Password: \n"));
    let wrong = get("--user alice:two", "");
    let text = "Error: etcdserver: authentication failed, invalid user ID or password";
    assert_eq!((&*wrong.error, wrong.code), (text, Some(2)));
    let changed = ask("user passwd alice --user root:secret", "four\nfour\n");
    assert_eq!(changed.output, format!("{asked}Password updated\n"));
    let changed = ask("user passwd bob --interactive=false --user root:secret", "five\n");
    assert_eq!(changed.output, "Password updated\n");
    assert_eq!(get("--user alice:four", "").error, denied);
    assert_eq!(get("--user bob:five", "").error, denied);
    assert_eq!(get("--user alice:one", "").error, text);

    // Regression: only the first word of a piped password counted, and an empty one logged in.
    let pipe = |stdin| ask("user passwd bob --interactive=false --user root:secret", stdin).code;
    assert_eq!([pipe("six by seven\r\nmore\n"), pipe("\n"), pipe(" \n")], [Some(0), Some(128), Some(128)]);
    assert_eq!(get("--user bob:six", "").error, text);
    assert_eq!(get("--user bob", "six by seven\n").error, denied);
}

#[test]
fn passwords_come_from_a_prompt_a_flag_or_stdin_with_a_real_member() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Real, passwords);
}

#[test]
fn passwords_come_from_a_prompt_a_flag_or_stdin_with_our_member() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run(Target::Binary, passwords);
}

/// Regression: `user add` refused empty input, with which scripts create the user of a certificate.
#[test]
fn empty_input_adds_a_user_who_has_no_password() {
    run(Target::Binary, async |member| {
        let ctl = e2e::Shell::ours(&member);
        for (name, line) in [("none", None), ("empty", Some("")), ("blank", Some(" \r"))] {
            let mut command = ctl.command(&["user", "add", name, "--interactive=false"]);
            let input = member.scratch().join(name);
            std::fs::write(&input, line.map_or_else(String::new, |line| format!("{line}\n"))).unwrap();
            let said = command.stdin(std::fs::File::open(input).unwrap()).output().unwrap();
            assert_eq!(String::from_utf8(said.stdout).unwrap(), format!("User {name} created\n"));
            assert!(String::from_utf8(said.stderr).unwrap().contains("the user has no password"));
        }
        assert_eq!(ctl.run(&["user", "add", "asked", "--no-password"]).err, "");
        ctl.says(&["user", "add", "root:secret"]);
        ctl.says(&["auth", "enable"]);
        let mut auth = api::etcdserverpb::auth_client::AuthClient::new(member.channel());
        for (name, password) in
            [("none", ""), ("empty", ""), ("blank", ""), ("blank", " "), ("root", "secret")]
        {
            let login =
                api::etcdserverpb::AuthenticateRequest { name: name.into(), password: password.into() };
            assert_eq!(auth.authenticate(login).await.is_ok(), name == "root", "{name}");
        }
    });
}
