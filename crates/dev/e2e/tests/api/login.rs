//! Authentication in our client library: it logs in, and logs in again when its token has become invalid,
//! without an error for the caller.

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::{LeaseId, status};
use client::{Client, ConnectOptions};
use e2e::{Member, Session, each_target};

use etcd_rs_e2e as e2e;

/// Adds the user `ann`, who can read and write the keys from `a` to `b`.
async fn add_ann(member: &Member) -> Session {
    let admin = Session::anonymous(member);
    admin.add_user("ann", "secret").await;
    admin.add_role("writer").await;
    let perm = Permission { perm_type: Type::Readwrite.into(), key: "a".into(), range_end: "b".into() };
    admin.permit("writer", perm).await;
    admin.grant_role("ann", "writer").await;
    admin
}

async fn connect(member: &Member, password: &str) -> client::Result<Client> {
    let options = ConnectOptions::new([member.client_url()]).connect_timeout(e2e::CONDITION_TIMEOUT);
    Client::connect(options.user("ann", password)).await
}

/// Restarts the member, which invalidates its simple tokens.
async fn restart(member: &mut Member) {
    member.stop("TERM").await;
    member.launch().await;
}

each_target! {
    everywhere + proxy;

    /// A client has the permissions of its user.
    async fn a_client_has_the_permissions_of_its_user(member) {
        add_ann(&member).await.enable("root").await;

        let ann = connect(&member, "secret").await.unwrap();
        ann.put("a", "1").await.unwrap();
        assert_eq!(ann.get("a").await.unwrap().kvs[0].value, "1");
        assert!(ann.put("z", "1").await.unwrap_err().is(status::PERMISSION_DENIED));
        assert!(ann.get("").prefix().await.unwrap_err().is(status::PERMISSION_DENIED));
        assert!(ann.users().await.unwrap_err().is(status::PERMISSION_DENIED));

        assert!(connect(&member, "guess").await.unwrap_err().is(status::AUTH_FAILED));
    }

    /// A client that connected before authentication was enabled logs in afterwards.
    async fn a_client_from_before_authentication_logs_in(member) {
        let admin = add_ann(&member).await;
        let ann = connect(&member, "secret").await.unwrap();
        ann.put("z", "everybody may").await.unwrap();

        admin.enable("root").await;
        ann.put("a", "1").await.unwrap();
        assert!(ann.put("z", "2").await.unwrap_err().is(status::PERMISSION_DENIED));
    }
}

/// In a separate module, because a real etcd may not respond for seconds after a restart.
mod streams {
    use super::*;

    each_target! {
        ours + proxy;

        /// A client whose token became invalid in a restart gets a new one.
        async fn a_client_replaces_an_invalid_token(member) {
            let mut member = member;
            add_ann(&member).await.enable("root").await;
            let ann = connect(&member, "secret").await.unwrap();
            ann.put("a", "1").await.unwrap();

            restart(&mut member).await;
            assert_eq!(ann.get("a").await.unwrap().kvs[0].value, "1");
            ann.put("a", "2").await.unwrap();
        }

        /// A watch that was created before authentication was enabled is created again with a token.
        async fn a_watch_from_before_authentication_logs_in(member) {
            let admin = add_ann(&member).await;
            let ann = connect(&member, "secret").await.unwrap();
            let mut watch = ann.watch("a").await.unwrap();
            admin.enable("root").await;
            ann.get("a").await.unwrap();
            ann.put("a", "1").await.unwrap();
            let mut seen = watch.next().await.unwrap().unwrap();
            // The member may have reported its progress before it ended the stream.
            while seen.events.is_empty() {
                seen = watch.next().await.unwrap().unwrap();
            }
            assert_eq!(seen.events[0].kv.as_ref().unwrap().value, "1");
        }
    }

    // Behind the proxy, a restart does not break the client's keep-alive stream.
    each_target! {
        ours;

        /// Watches and keep-alives continue after a restart with a new token.
        async fn streams_continue_with_a_new_token(member) {
            let mut member = member;
            add_ann(&member).await.enable("root").await;
            let ann = connect(&member, "secret").await.unwrap();
            let mut watch = ann.watch("a").await.unwrap();
            assert!(ann.watch("z").await.unwrap_err().is(status::PERMISSION_DENIED));
            let lease = LeaseId::new(ann.lease_grant(600).await.unwrap().id);
            let mut keeper = ann.lease_keep_alive(lease);
            keeper.next().await.unwrap().unwrap();

            restart(&mut member).await;
            // A new stream starts by renewing all leases.
            keeper.next().await.unwrap().unwrap();
            ann.get("a").await.unwrap();
            ann.put("a", "1").lease(lease).await.unwrap();
            let seen = watch.next().await.unwrap().unwrap();
            assert_eq!(seen.events[0].kv.as_ref().unwrap().value, "1");
        }
    }
}

/// Regression: the log and the error quoted the password as a path.
#[test]
fn a_password_in_the_place_of_its_file_is_not_logged() {
    e2e::run_alone(async {
        let dir = tempfile::tempdir().unwrap();
        let any = "http://127.0.0.1:0";
        let mut server = std::process::Command::new(&e2e::programs().server);
        server.args(
            ["listen-client-urls", "advertise-client-urls", "listen-peer-urls"]
                .map(|it| format!("--{it}={any}")),
        );
        let output = server.env("ETCD_AUTH_ROOT_PASSWORD_FILE", "m4rk3r").current_dir(&dir).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && log.contains("that --auth-root-password-file names"), "{log}");
        assert!(!log.contains("m4rk3r"), "{log}");
    });
}

#[test]
fn a_root_user_is_created_for_a_new_or_a_restored_cluster_but_not_at_a_restart() {
    e2e::run_alone(async {
        let mut member = Member::stopped(e2e::Target::Binary);
        let file = member.scratch().join("password").display().to_string();
        std::fs::write(&file, "secret").unwrap();
        let flags = [
            "--auth-root-users=backup,revoked",
            "--bcrypt-cost=4",
            &format!("--auth-root-password-file={file}"),
        ];
        let flags = flags.map(str::to_owned);
        member.add_flags(flags.clone());
        member.launch().await;
        let root = |member: &Member| e2e::Shell::ours(member).with(&["--user=root:secret"]);
        root(&member).says(&["user", "delete", "backup"]);
        root(&member).says(&["user", "revoke-role", "revoked", "root"]);
        member.stop("TERM").await;
        member.launch().await;
        assert_eq!(root(&member).says(&["user", "list"]), "revoked\nroot\n");

        let snapshot = member.scratch().join("saved.db");
        root(&member).says(&["snapshot", "save", snapshot.to_str().unwrap()]);
        let (mut restored, _) = Member::restored(e2e::Target::Binary, &snapshot, &[]);
        restored.add_flags(flags);
        restored.launch().await;
        assert_eq!(root(&restored).says(&["user", "get", "backup"]), "User: backup\nRoles: root\n");
        assert_eq!(root(&restored).says(&["user", "get", "revoked"]), "User: revoked\nRoles:\n");
    });
}

/// Regression: a line of blanks became a part of root's password without a message.
#[test]
fn a_password_file_with_a_second_line_causes_a_warning_and_still_logs_in() {
    const TEXT: &str = "secret\n   \n";
    const WARNING: &str = "includes more than one line";
    e2e::run_alone(async {
        let mut member = Member::stopped(e2e::Target::Binary);
        let file = member.scratch().join("password").display().to_string();
        std::fs::write(&file, TEXT).unwrap();
        member.add_flags([format!("--auth-root-password-file={file}"), "--bcrypt-cost=4".to_owned()]);
        member.launch().await;
        e2e::eventually(WARNING, async || std::fs::read_to_string(member.log()).ok()?.find(WARNING)).await;
        // The second call shows that the first one has kept the password.
        for (text, warns) in [(TEXT, true), ("secret\r\n", false)] {
            std::fs::write(&file, text).unwrap();
            let mut enable = e2e::Shell::ours(&member).command(&[
                "--user=root",
                "auth",
                "enable",
                "--root-password-file",
                &file,
            ]);
            let errors = enable.env("ETCDCTL_PASSWORD", TEXT).output().unwrap().stderr;
            assert_eq!(String::from_utf8_lossy(&errors).contains(WARNING), warns);
        }
        Session::login(&member, "root", "secret").await;
    });
}
