//! The console in a browser.

mod browser;
mod certificate;
mod changes;
mod diagnosis;
mod escapes;
mod lasting_faults;
mod long_lists;
mod recovery;
mod rights;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use api::authpb::Permission;
use api::authpb::permission::Type;
use e2e::{Http, IntoOp as _, Member, Running, Session, Settings, Target, free_port, programs, run_alone};
use serde_json::json;
use tempfile::TempDir;

use self::browser::Browser;
use etcd_rs_e2e as e2e;

/// Starts a member that serves the console.
async fn start(flags: &'static [&'static str]) -> Member {
    Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await
}

/// The value of a key, as text.
async fn value(member: &Member, key: &str) -> Option<String> {
    member.get(key).await.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

/// Waits until the member has this number of watchers.
async fn has_watchers(member: &Member, expected: u64) {
    e2e::eventually(&format!("{expected} watchers"), async || {
        let metrics = Http::send(member, "GET", "/metrics", &[], "").await.body().await;
        metrics.contains(&format!("\netcd_debugging_mvcc_watcher_total {expected}\n")).then_some(())
    })
    .await;
}

/// Only `--console` serves the page. It is protected against scripts and frames of others.
#[test]
fn the_console_is_served_on_request_with_a_strict_policy() {
    run_alone(async {
        let member = start(&[]).await;
        assert_eq!(Http::send(&member, "GET", "/console/", &[], "").await.status, 404);

        let member = start(&["--console"]).await;
        let moved = Http::send(&member, "GET", "/console", &[], "").await;
        assert_eq!(moved.status, 307);
        assert!(moved.headers.contains("location: /console/"), "{}", moved.headers);
        assert_eq!(Http::send(&member, "POST", "/console/", &[], "").await.status, 405);
        assert_eq!(Http::send(&member, "GET", "/console/../main.rs", &[], "").await.status, 404);
        let page = Http::send(&member, "GET", "/console/", &[], "").await;
        for expected in ["default-src 'none'", "frame-ancestors 'none'", "x-content-type-options: nosniff"] {
            assert!(page.headers.contains(expected), "{expected}: {}", page.headers);
        }
        assert!(!page.headers.contains("unsafe"), "{}", page.headers);
        // The scripts of a foreign origin are refused, so the page itself names the remedy.
        assert!(page.body().await.contains("--cors"));
    });
}

/// `make run` turns the console on and prints its address.
#[test]
fn make_run_prints_the_address_of_the_console() {
    run_alone(async {
        let place = TempDir::with_prefix("etcd-e2e-").unwrap();
        let programs_of_make = place.path().join("target/bin");
        fs::create_dir_all(&programs_of_make).unwrap();
        symlink(&programs().server, programs_of_make.join("etcd-rs")).unwrap();
        let script = place.path().join("scripts/run");
        fs::create_dir(place.path().join("scripts")).unwrap();
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/run"), &script).unwrap();
        let [client, peer] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
        let mut command = Command::new(script);
        command.env_remove("ETCD_RS_BIN").env_remove("ETCD_REAL").args([
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster=default=http://{peer}"),
        ]);
        let server = Running::new(&mut command);
        let expected = format!("http://{client}/console/ shows the cluster in a browser.");
        while server.line() != expected {}
        assert_eq!(Http::send_to(&client, "GET", "/console/", &[], "").await.status, 200);
        server.signal("TERM");
        assert!(server.ended().await.0.success());
    });
}

/// One finds a key by its prefixes, and sees its value, its history and each further change.
#[test]
fn a_key_is_found_and_stays_up_to_date() {
    run_alone(async {
        let member = start(&["--console"]).await;
        member.put("app/config/server", r#"{"level":"info","port":12345678901234567890}"#).await;
        member.put("app/config/server", r#"{"level":"warn","port":12345678901234567890}"#).await;
        let page = Browser::open(&member, "").await;
        page.sees("healthy").await;
        page.click("Keys").await;
        page.click("app/").await;
        page.click("config/").await;
        let observe = "
            const claims = () => document.body.textContent.includes('The key has no revisions.');
            new MutationObserver(() => (window.hasClaimed ||= claims()))
                .observe(document.body, { subtree: true, childList: true, characterData: true });";
        page.run(observe, json!([])).await.unwrap();
        page.click("server").await;
        page.sees("\"level\": \"warn\",\n  \"port\": 12345678901234567890").await;
        page.sees("3\nchanged\n44 B").await;
        assert_eq!(page.run("return window.hasClaimed ?? false", json!([])).await, Ok(json!(false)));

        member.put("app/config/server", r#"{"level":"debug","port":1}"#).await;
        page.sees("\"level\": \"debug\"").await;
        page.click("3\nchanged\n44 B").await;
        page.sees("-\n  \"level\": \"info\",\n+\n  \"level\": \"warn\",").await;
        assert!(!page.has("Edit").await && !page.has("Restore this value").await, "the console is read-only");

        // Regression: of a revision in the middle, only the changed lines could be read.
        page.click("Show the whole value").await;
        page.sees("\"level\": \"warn\",\n  \"port\": 12345678901234567890").await;
        // Regression: other white space counted as the same value.
        for (line, text) in
            [("5", "Only the formatting has changed."), ("6", "The value is the same as before.")]
        {
            member.put("app/config/server", r#"{"level": "debug", "port": 1}"#).await;
            page.click(&format!("{line}\nchanged\n29 B")).await;
            page.sees(text).await;
        }

        // Regression: Open did not read the list again.
        member.put("app/config/client", "").await;
        page.click("Open").await;
        page.sees("2 keys").await;

        member.delete("app/config/server").await;
        page.sees("The key does not exist.").await;
        page.has_no_errors().await;
    });
}

/// Keys and values cannot become markup, run scripts or change how the text around them is read.
#[test]
fn keys_and_values_stay_text() {
    run_alone(async {
        let member = start(&["--console"]).await;
        let markup = "<img src=x onerror=\"document.title='owned'\"><script>document.title='owned'</script>";
        member.put(markup, markup).await;
        member.put("\u{202e}gpj.exe", "abc").await;
        let binary = api::etcdserverpb::PutRequest {
            key: vec![0xff, 0, b'a'].into(),
            value: vec![0xfe, 0x01].into(),
            ..Default::default()
        };
        member.put_with(binary).await;
        member.put("large", &"x".repeat(1_000_000)).await;
        member.put(&"<b>".repeat(300_000), "a long key").await;
        let page = Browser::open(&member, "#keys?by=none").await;
        page.sees("\\u{202e}gpj.exe").await;
        let length = "return document.body.innerText.length < Number(arguments[0])";
        page.becomes("a short form of the long key", length, "2000").await;
        page.click(&format!("{} … {}", "<b>".repeat(100), &"<b>".repeat(34)[2..])).await;
        page.sees("a long key").await;
        page.click(markup).await;
        page.becomes(
            "the value",
            "return document.querySelector('pre')?.textContent === arguments[0]",
            markup,
        )
        .await;
        page.click("\\xff\\x00a").await;
        page.sees("000000  fe 01").await;
        page.click("large").await;
        page.click("Show all").await;
        page.becomes("all of it", "return document.querySelector('pre').textContent.length === 1000000", "")
            .await;

        page.visit("#watch?in=").await;
        page.sees("Waiting for changes.").await;
        member.put(markup, markup).await;
        page.sees(markup).await;
        let found = page.run(
            "return [document.title, document.querySelectorAll('main img, main script').length]",
            json!([]),
        );
        assert_eq!(found.await.unwrap(), json!(["Watch – etcd-rs console", 0]));
        page.has_no_errors().await;
    });
}

/// Writes the keys `key0000` to `key1199`.
async fn many_keys(member: &Member) {
    for hundred in 0..12 {
        let puts = (0..100).map(|number| e2e::put(&format!("key{hundred:02}{number:02}"), "").op());
        member.txn(vec![], puts.collect(), vec![]).await;
    }
}

/// A long list is loaded in parts. A key that is chosen far below is shown beside it, or on a phone instead of it;
/// then the list is found again where it was.
#[test]
fn a_long_list_is_loaded_page_by_page() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        many_keys(&member).await;
        let page = Browser::open(&member, "#keys").await;
        page.sees("1,200 keys").await;
        let rows = "return document.querySelectorAll('tbody tr').length === Number(arguments[0])";
        for known in ["500", "1000", "1200"] {
            page.becomes("more rows", rows, known).await;
            if known != "1200" {
                // Regression: a double click loaded the same rows twice.
                page.double_click("Load more").await;
            }
        }
        assert!(!page.has("Load more").await);

        let in_sight = |selector: &str| {
            format!(
                "const element = Array.from(document.querySelectorAll('{selector}'))
                     .find((element) => element.checkVisibility() && element.innerText === arguments[0]);
                 const box = element?.getBoundingClientRect();
                 return box !== undefined && box.top >= 0 && box.top < innerHeight;"
            )
        };
        page.click("key1150").await;
        page.becomes("the name above its value", &in_sight("h2"), "key1150").await;
        // Regression: a change made the list shrink to its first page.
        page.click("Edit").await;
        page.fill("Value", &"x".repeat(92)).await;
        page.click("Save").await;
        page.becomes(
            "the new size",
            "return document.querySelector('.tree').innerText.includes(arguments[0])",
            "99 B",
        )
        .await;
        page.becomes("all rows", rows, "1200").await;
        page.becomes("the same place of the list", &in_sight("a.key"), "key1150").await;
        page.resize(360, 740).await;
        page.visit("#keys").await;
        page.click("key0450").await;
        page.becomes("the name above its value", &in_sight("h2"), "key0450").await;
        page.click("‹ all keys").await;
        page.becomes("the same place of the list", &in_sight("a.key"), "key0450").await;
    });
}

/// The largest of many keys is found without loading all of them, and the order stays from prefix to prefix.
#[test]
fn the_largest_keys_are_found() {
    run_alone(async {
        let member = start(&["--console"]).await;
        many_keys(&member).await;
        member.put("key9/a", "").await;
        member.put("key9/b", &"x".repeat(5000)).await;
        let page = Browser::open(&member, "#keys").await;
        page.sees("The first 500 are shown.").await;
        let first = "return document.querySelector('tbody a')?.innerText === arguments[0]";
        page.choose("largest first").await;
        page.sees("The 500 largest are shown.").await;
        page.becomes("the largest prefix first", first, "key9/").await;
        page.becomes("the focus", "return document.activeElement.name === arguments[0]", "sort").await;
        page.click("key9/").await;
        page.becomes("the largest key first", first, "b").await;
        page.has_no_errors().await;
    });
}

/// Without a WebSocket, a page that is hidden or left keeps no connection: a browser has only six to a member, so that
/// the seventh page could not be loaded.
#[test]
fn a_page_out_of_sight_needs_no_connection() {
    run_alone(async {
        let member = start(&["--console"]).await;
        member.put("key", "one").await;
        let watchers = async |expected| has_watchers(&member, expected).await;
        let page = Browser::open(&member, "#keys").await;
        // The member refuses this path, as a proxy may refuse all WebSockets.
        let refuse = "WebSocket = class extends WebSocket { constructor(url) { super(`${url}/none`) } }";
        page.run(refuse, json!([])).await.unwrap();
        page.click("key").await;
        page.sees("one").await;
        watchers(1).await;
        page.set_hidden(true).await;
        watchers(0).await;
        member.put("key", "two").await;
        page.set_hidden(false).await;
        page.sees("two").await;

        let event = "window.dispatchEvent(new PageTransitionEvent(arguments[0], { persisted: true }))";
        page.run(event, json!(["pagehide"])).await.unwrap();
        watchers(0).await;
        member.put("key", "three").await;
        page.run(event, json!(["pageshow"])).await.unwrap();
        page.sees("three").await;
        page.has_no_errors().await;
    });
}

/// With authentication, a user logs in, and sees what the user may read. A refused read says why.
#[test]
fn a_user_logs_in_and_sees_what_the_user_may_read() {
    run_alone(async {
        let member = start(&["--console"]).await;
        member.put("app/name", "visible").await;
        member.put("secret", "hidden").await;
        let admin = Session::anonymous(&member);
        admin.add_user("ann", "password").await;
        admin.add_role("reader").await;
        let perm = Permission { perm_type: Type::Read.into(), key: "app/".into(), range_end: "app0".into() };
        admin.permit("reader", perm).await;
        admin.grant_role("ann", "reader").await;
        admin.enable("root").await;

        let page = Browser::open(&member, "#keys").await;
        page.fill("Name", "ann").await;
        page.fill("Password", "guess").await;
        page.click("Log in").await;
        page.sees("authentication failed, invalid user ID or password").await;
        page.fill("Password", "password").await;
        page.click("Log in").await;
        page.sees("ann may not read all keys, but these:").await;
        page.click("app/").await;
        page.click("name").await;
        page.sees("visible").await;

        page.fill("Prefix", "secret").await;
        page.click("Open").await;
        page.sees("The user ann has no permission to see this, but may read app/.").await;
        page.run("location.hash = '#watch?in=secret'", json!([])).await.unwrap();
        page.becomes(
            "the reason",
            "return document.querySelector('[role=status] .refusal')?.innerText === arguments[0]",
            "The user ann has no permission to see this, but may read app/.",
        )
        .await;
        page.click("Users").await;
        page.sees("read prefix app/").await;
        page.click("Log out").await;
        page.sees("Password").await;
        page.has_no_errors().await;
    });
}

/// With `--console-write`, keys are created, edited, restored and deleted, and nothing that another client
/// has changed in the meantime is overwritten.
#[test]
fn keys_are_changed_unless_they_have_changed() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let value = async |key| value(&member, key).await;
        let page = Browser::open(&member, "#keys").await;
        page.click("New key").await;
        page.fill("Key", "a/1").await;
        page.fill("Value", "one\ntwo").await;
        page.click("Create").await;
        page.sees("Version\n1").await;
        assert_eq!(value("a/1").await.as_deref(), Some("one\ntwo"));

        page.click("Edit").await;
        member.put("a/1", "from elsewhere").await;
        page.fill("Value", "mine").await;
        page.click("Save").await;
        page.sees("The key was changed in the meantime. Nothing was written.").await;
        page.click("Cancel").await;
        assert_eq!(value("a/1").await.as_deref(), Some("from elsewhere"));

        page.click("2\ncreated\n7 B").await;
        page.click("Restore this value").await;
        page.click("Restore").await;
        page.sees("Version\n3").await;
        assert_eq!(value("a/1").await.as_deref(), Some("one\ntwo"));

        member.put("a/2", "").await;
        member.put("b", "").await;
        page.visit("#keys?in=a/").await;
        page.click("Delete all").await;
        // The form is confirmed only with the exact prefix, by the button or by Enter.
        for typed in ["", "a", "a/1"] {
            page.fill("Type the prefix to confirm", typed).await;
            page.press("\u{e007}").await;
            let state = "return document.querySelector('dialog[open] [type=submit]').disabled";
            assert_eq!(page.run(state, json!([])).await, Ok(json!(true)), "{typed:?}");
        }
        assert!(value("a/1").await.is_some());
        page.fill("Type the prefix to confirm", "a/").await;
        page.click("Delete 2 keys").await;
        page.sees("Deleted 2 keys.").await;
        assert_eq!((value("a/1").await, value("b").await), (None, Some(String::new())));
        page.has_no_errors().await;
    });
}

/// An operator whose cluster is full finds out what has filled it, limits that, and cleans up.
#[test]
fn a_full_store_is_cleaned_up() {
    run_alone(async {
        let settings = Settings {
            quota_backend_bytes: Some(200_000),
            flags: &["--console-write", "--quota-auto-disarm=false"],
            ..Settings::default()
        };
        let member = Member::start_with(Target::Binary, settings).await;
        member.put("app/name", "small").await;
        let large = "x".repeat(20_000);
        let put = async |number: i32| {
            let key = format!("jobs/{number}").into();
            let request =
                api::etcdserverpb::PutRequest { key, value: large.clone().into(), ..Default::default() };
            member.kv().put(request).await
        };
        let mut number = 0;
        while put(number).await.is_ok() {
            number += 1;
        }

        let page = Browser::open(&member, "").await;
        page.sees("NOSPACE").await;
        page.click("Find large keys").await;
        page.click("jobs/").await;
        page.click("Limit").await;
        page.fill("Number of keys", "2").await;
        page.fill("Size, such as 100 MiB", "1 MB").await;
        page.click("Set").await;
        page.sees(&format!("{number} of 2")).await;
        page.sees(" of 977 KiB").await;
        page.click("jobs/").await;
        page.click("Delete all").await;
        page.fill("Type the prefix to confirm", "jobs/").await;
        page.click(&format!("Delete {number} keys")).await;
        page.sees("No key begins with this prefix.").await;
        page.click("Overview").await;
        page.click("Compact the history").await;
        page.click("Compact").await;
        page.sees("Compacted the history").await;
        page.click("Defragment this member").await;
        page.click("Defragment").await;
        page.sees("Defragmented this member.").await;
        page.click("Disarm").await;
        page.click("Disarm").await;
        page.lacks("NOSPACE").await;

        put(0).await.unwrap();
        put(1).await.unwrap();
        assert!(put(2).await.unwrap_err().message().contains("jobs/"), "the quota holds");
        // A member takes its first sample after ten seconds.
        page.sees("Latency").await;
        page.has_no_errors().await;
    });
}

/// The console works without a mouse, and the focus can be seen. It goes on at the first of the keys below a prefix.
#[test]
fn a_key_is_read_with_the_keyboard() {
    run_alone(async {
        let member = start(&["--console"]).await;
        member.put("a/b/key", "the value").await;
        let page = Browser::open(&member, "#keys").await;
        page.sees("1 key").await;
        let focused = "const focused = document.activeElement;
                       return focused.innerText === arguments[0] && getComputedStyle(focused).outlineStyle === 'solid'";
        let tab = "\u{e004}";
        let enter = "\u{e007}";
        for _ in 0..30 {
            page.press(tab).await;
            if page.run(focused, json!(["a/"])).await == Ok(json!(true)) {
                break;
            }
        }
        for below in ["b/", "key"] {
            page.press(enter).await;
            page.becomes("the focus", focused, below).await;
        }
        page.press(enter).await;
        page.sees("the value").await;

        // Regression: the link that skips the header opened the overview.
        page.run("document.querySelector('.skip').focus()", json!([])).await.unwrap();
        page.press(enter).await;
        let skipped = "return document.activeElement.id === 'main' && location.hash.endsWith(arguments[0])";
        page.becomes("the focus on the same view", skipped, "a/b/key").await;
        // Regression: the name of a property of all objects was taken for a view.
        page.navigate("#constructor").await;
        page.sees("Cluster version").await;
        page.has_no_errors().await;
    });
}

/// No view is wider than a phone.
#[test]
fn all_views_fit_on_a_phone() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let long = "a/long/key/".repeat(20);
        member.grant(7, 1_000_000).await;
        let put = api::etcdserverpb::PutRequest {
            key: long.clone().into(),
            value: "x".repeat(5000).into(),
            lease: 7,
            ..Default::default()
        };
        member.put_with(put).await;
        // As Kubernetes writes it: a type, then the object, whose first field has its name and namespace.
        let object =
            b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x15\x0a\x13\x0a\x08settings\x1a\x07default";
        let key = "b".into();
        let value = bytes::Bytes::from_static(object);
        member.put_with(api::etcdserverpb::PutRequest { key, value, ..Default::default() }).await;
        let page = Browser::open(&member, "").await;
        page.resize(360, 740).await;
        let key = format!("#keys?key={long}");
        let views = [
            ("", "Cluster version"),
            ("#keys", "2 keys"),
            (&key, "Version"),
            ("#keys?key=b", "ConfigMap v1 default/settings, 21 B"),
            ("#watch?in=", "Waiting"),
            ("#leases", "11 d"),
            ("#users", "There are no users"),
            ("#space", "Current keys and values take"),
            ("#quotas", "There are no quotas"),
        ];
        for (view, text) in views {
            page.visit(view).await;
            page.sees(text).await;
            let width = page.run("return document.documentElement.scrollWidth", json!([])).await;
            assert_eq!(width, Ok(json!(360)), "{view}");
        }
        page.has_no_errors().await;
    });
}
