//! Views that watch keys resume without a silent gap.

use api::etcdserverpb::PutRequest;
use e2e::run_alone;
use serde_json::json;

use super::browser::Browser;
use super::{start, value};
use etcd_rs_e2e as e2e;

const RETRYING: &str = "The page keeps trying.";

/// The revision and the key in each row of Watch, or the text of a row that marks a gap.
const ROWS: &str = "
    const text = ({ cells }) => cells[1] ? `${cells[1].innerText} ${cells[3].innerText}` : cells[0].innerText;
    return Array.from(document.querySelectorAll('.events tbody tr'), text).join(', ') === arguments[0];";

#[test]
fn a_key_and_a_watch_outlast_their_connection() {
    run_alone(async {
        let mut member = start(&["--console-write"]).await;
        member.put("key", "before").await;

        // Regression: after a restart, a key kept its old value, and its next edit was refused.
        let page = Browser::open(&member, "#keys?key=key").await;
        page.sees("2\ncreated").await;
        member.kill();
        page.sees(RETRYING).await;
        member.launch().await;
        member.put("key", "after").await;
        page.sees("after").await;
        page.lacks(RETRYING).await;
        page.click("Edit").await;
        page.fill("Value", "edited").await;
        page.click("Save").await;
        page.sees("Version\n3").await;
        assert_eq!(value(&member, "key").await.as_deref(), Some("edited"));

        // Regression: Watch stayed dead after a restart, and "Watch again" skipped changes.
        let rows = async |expected: &str| page.becomes(expected, ROWS, expected).await;
        page.navigate("#watch?in=w").await;
        page.sees("Waiting for changes.").await;
        page.set_hidden(true).await;
        member.stop("TERM").await;
        page.sees(RETRYING).await;
        member.launch().await;
        member.put("w1", "").await;
        page.set_hidden(false).await;
        rows("5 w1").await;
        page.click("Watch again").await;
        member.put("w2", "").await;
        rows("6 w2, 5 w1").await;

        // Regression: Stop emptied the rows and the prefix.
        page.click("Stop").await;
        page.sees("Stopped after 2 changes.").await;
        super::has_watchers(&member, 0).await;
        page.holds("Prefix", "w").await;
        rows("6 w2, 5 w1").await;
        page.click("Watch again").await;
        super::has_watchers(&member, 1).await;

        // Regression: Back emptied the rows.
        page.click("w1").await;
        page.sees("Version").await;
        member.put("w3", "").await;
        page.back().await;
        rows("7 w3, 6 w2, 5 w1").await;
        page.click("w1").await;
        page.sees("Version").await;
        for key in ["w4", "w5"] {
            member.put(key, "").await;
        }
        member.compact(9).await;
        page.back().await;
        rows("9 w5, Changes may be missing here. Revisions before 9 are compacted., 7 w3, 6 w2, 5 w1").await;

        // Regression: under a binary prefix, "Watch again" watched all keys.
        page.navigate("#watch?in=%ff").await;
        page.sees("Waiting for changes.").await;
        page.click("Watch again").await;
        member.put("other", "").await;
        member.put_with(PutRequest { key: vec![0xff, b'a'].into(), ..Default::default() }).await;
        rows("11 \\xffa").await;

        // A store that has lost revisions would keep a resumed watch silent.
        page.navigate("#keys?key=key").await;
        page.sees("Revisions before 9 are compacted.").await;
        member.kill();
        member.wipe();
        member.launch().await;
        page.sees("The key does not exist.").await;
        page.back().await;
        page.sees("The cluster has returned to an older revision.").await;
        page.has_no_errors().await;
    });
}

/// Regression: six watches took all connections of the browser, so the member seemed to fail its health check.
#[test]
fn six_watches_leave_room_for_other_calls() {
    run_alone(async {
        let member = start(&["--console"]).await;
        let page = Browser::open(&member, "#watch?in=").await;
        for _ in 1..6 {
            page.sees("Waiting for changes.").await;
            page.open_window("#watch?in=").await;
        }
        page.sees("Waiting for changes.").await;
        super::has_watchers(&member, 6).await;
        let health = page.run("return fetch('/health').then(({ ok }) => ok)", json!([])).await;
        assert_eq!(health, Ok(json!(true)));
        page.has_no_errors().await;
    });
}
