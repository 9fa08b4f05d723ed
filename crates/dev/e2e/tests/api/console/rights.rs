//! The console offers what the user may do, and keeps an edit over a new login.

use api::etcdserverpb::AuthUserChangePasswordRequest;
use e2e::{Session, Shell, run_alone};

use super::browser::Browser;
use super::start;
use etcd_rs_e2e as e2e;

const OFF: &str = "Authentication is off";

async fn log_in(page: &Browser, name: &str, password: &str) {
    page.fill("Name", name).await;
    page.fill("Password", password).await;
    page.click("Log in").await;
}

#[test]
fn the_page_follows_the_rights_and_the_login_of_its_user() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let ctl = |line: &str| Shell::ours(&member).says(&line.split(' ').collect::<Vec<_>>());
        for key in ["one", "m1", "own/a", "read/a"] {
            member.put(key, &format!("value of {key}")).await;
        }
        let admin = Session::anonymous(&member);
        admin.add_user("ann", "first").await;
        admin.add_role("app").await;
        admin.grant_role("ann", "app").await;
        // Two ranges cover the prefix `own/` together.
        for permission in [
            "read one",
            "read m n5",
            "read read/ --prefix",
            "read own/ --prefix",
            "write own own/m",
            "write own/m p",
        ] {
            ctl(&format!("role grant-permission app {permission}"));
        }

        // Regression: Users looked the same without authentication.
        let page = Browser::open(&member, "#users").await;
        page.sees(OFF).await;
        admin.enable("secret").await;
        page.click("Users").await;
        log_in(&page, "root", "secret").await;
        page.sees("read prefix read/").await;
        page.lacks(OFF).await;
        page.click("Space").await;
        page.sees("Compact the history").await;
        page.navigate("#watch?in=").await;
        page.sees("Waiting for changes.").await;
        ctl("--user=root:secret put hidden only-for-root");
        page.sees("only-for-root").await;
        page.click("Log out").await;
        log_in(&page, "ann", "first").await;
        page.sees("The user ann has no permission to see this, but may read one, own/, read/, further keys.")
            .await;
        page.lacks("only-for-root").await;

        // Regression: the link to a permitted key opened it as a prefix, and a reader was offered changes.
        page.click("Keys").await;
        for key in ["one", "m1"] {
            page.click(key).await;
            page.sees(&format!("value of {key}")).await;
            assert!(!page.has("Edit").await && !page.has("Delete all").await, "{key}");
        }
        page.navigate("#keys?key=read/a").await;
        page.sees("History size").await;
        page.click("5\ncreated\n15 B").await;
        page.becomes("two values", "return document.querySelectorAll('pre').length === 2", "").await;
        for change in ["New key", "Limit", "Delete all", "Edit", "Delete", "Restore this value"] {
            assert!(!page.has(change).await, "{change}");
        }
        page.navigate("#space?in=own/").await;
        page.sees("Current keys and values take").await;
        for change in ["Limit", "Compact the history", "Defragment this member"] {
            assert!(!page.has(change).await, "{change}");
        }

        // Regression: with an expired token, Save failed for ever. A new password ends a token at once.
        page.navigate("#keys?key=own/a").await;
        page.sees("Delete all").await;
        page.click("Edit").await;
        page.fill("Value", "my text").await;
        let request = AuthUserChangePasswordRequest {
            name: "ann".into(),
            password: "second".into(),
            ..Default::default()
        };
        Session::login(&member, "root", "secret").await.auth().user_change_password(request).await.unwrap();
        page.click("Save").await;
        page.sees("Your login has expired.").await;
        page.click("Cancel").await;
        page.holds("Value", "my text").await;
        page.click("Save").await;
        log_in(&page, "ann", "first").await;
        page.sees("authentication failed").await;
        log_in(&page, "ann", "second").await;
        page.sees("Version\n2").await;
        assert_eq!(ctl("--user=root:secret get own/a"), "own/a\nmy text\n");
        page.has_no_errors().await;
    });
}

/// Regression: the reader of one prefix got the member's raw error, and no way to that prefix.
#[test]
fn a_refusal_leads_to_the_keys_that_the_user_may_read() {
    run_alone(async {
        let member = start(&["--console"]).await;
        let ctl = |line: &str| Shell::ours(&member).says(&line.split(' ').collect::<Vec<_>>());
        member.put("app/name", "").await;
        member.grant(7, 3000).await;
        ctl("put secret value --lease=7");
        let admin = Session::anonymous(&member);
        admin.add_user("ann", "password").await;
        admin.add_role("reader").await;
        admin.grant_role("ann", "reader").await;
        ctl("role grant-permission reader read app/ --prefix");
        admin.enable("secret").await;
        let page = Browser::open(&member, "#keys").await;
        log_in(&page, "ann", "password").await;
        page.sees("ann may not read all keys").await;
        for (view, what, target) in [
            ("Overview", "this", "1 key,"),
            ("Leases", "this", "1 key,"),
            ("Users", "other users", "1 key,"),
            ("Space", "this", "Space of app/"),
        ] {
            page.click(view).await;
            page.sees(&format!("The user ann has no permission to see {what}, but may read app/.")).await;
            page.lacks("permission denied").await;
            page.click("app/").await;
            page.sees(target).await;
        }
        page.has_no_errors().await;
    });
}
