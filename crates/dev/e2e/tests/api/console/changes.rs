//! A dialog changes only what it has shown, and does not hide a change that may still take effect.

use api::etcdserverpb::PutRequest;
use e2e::{Shell, run_alone};
use serde_json::json;

use super::browser::Browser;
use super::{start, value};
use etcd_rs_e2e as e2e;

const KEYS: &str = "Number of keys";
const SIZE: &str = "Size, such as 100 MiB";

/// Regression: Limit opened a blank form, and Set removed the prefix's other limits. The dialog stayed after Back.
#[test]
fn a_quota_keeps_the_limits_that_the_user_has_not_edited() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let ctl = |line: &str| Shell::ours(&member).says(&line.split(' ').collect::<Vec<_>>());
        let has_limits = |limits: &str| {
            let listed = ctl("quota list");
            assert_eq!(listed.trim_end(), format!("/app/: {limits}"));
        };
        ctl("quota set /app/ 1MiB --keys 3000 --history 5MiB");
        let page = Browser::open(&member, "").await;
        for (view, keys) in [("#keys?in=/app/", "4000"), ("#space?in=/app/", "5000")] {
            page.navigate(view).await;
            page.click("Limit").await;
            page.holds(SIZE, "1 MiB").await;
            page.fill(KEYS, keys).await;
            page.click("Set").await;
            page.has_no_dialog().await;
            has_limits(&format!("size 0 B of 1.0 MiB, keys 0 of {keys}, history 0 B of 5.0 MiB"));
        }

        // The form cannot have shown the limits of a prefix that is typed.
        page.click("Set a quota").await;
        page.fill("Prefix", "/app/").await;
        page.fill(KEYS, "6000").await;
        page.click("Set").await;
        page.sees("the prefix now has a quota of 1 MiB, 5,000 keys, 5 MiB of history.").await;
        has_limits("size 0 B of 1.0 MiB, keys 0 of 5000, history 0 B of 5.0 MiB");
        // Nor those that another client has set since.
        ctl("quota set /app/ 2MiB --keys 5000 --history 5MiB");
        page.click("Set").await;
        page.holds(SIZE, "2 MiB").await;
        page.click("Set").await;
        page.sees("0 of 6,000").await;
        has_limits("size 0 B of 2.0 MiB, keys 0 of 6000, history 0 B of 5.0 MiB");

        // An emptied field removes its limit.
        page.click("Change").await;
        page.fill(SIZE, "").await;
        page.click("Set").await;
        page.sees("0 B, no limit").await;
        page.sees("0 B of 5 MiB").await;

        page.navigate("#keys?in=%ff/").await;
        page.click("Limit").await;
        page.holds(KEYS, "").await;
        page.back().await;
        page.has_no_dialog().await;
        page.click("Limit").await;
        page.fill(KEYS, "7").await;
        page.click("Set").await;
        page.sees("\\xff/").await;
        page.sees("0 of 7").await;
        page.has_no_errors().await;
    });
}

#[test]
fn a_dialog_that_is_overtaken_asks_again() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        member.put("a/1", "first").await;
        let page = Browser::open(&member, "#keys?key=a/1").await;

        // Regression: after a conflict, Save never succeeded.
        page.click("Edit").await;
        page.fill("Value", "mine").await;
        member.put("a/1", "<i>theirs</i>").await;
        page.double_click("Save").await;
        page.sees("Your change to revision 3\n-\n<i>theirs</i>\n+\nmine").await;
        member.put("a/1", "theirs again").await;
        page.click("Save").await;
        page.sees("Your change to revision 4").await;
        assert_eq!(value(&member, "a/1").await.as_deref(), Some("theirs again"));
        member.delete("a/1").await;
        page.click("Save").await;
        page.sees("The key was deleted in the meantime.").await;
        // Leaving the view does not discard the text.
        page.navigate("#keys?in=a/&key=a/1").await;
        page.click("Save").await;
        page.has_no_dialog().await;
        assert_eq!(value(&member, "a/1").await.as_deref(), Some("mine"));

        // Regression: Cancel closed the dialog without a word, and the value was written.
        page.sees("Revision\n6").await;
        page.click("Edit").await;
        page.click("Cancel").await;
        page.has_no_dialog().await;
        page.lacks("may still take effect").await;
        page.click("Edit").await;
        page.fill("Value", "late").await;
        member.signal("STOP");
        page.click("Save").await;
        page.click("Cancel").await;
        page.sees("The change may still take effect.").await;
        member.signal("CONT");
        page.sees("The change has taken effect").await;
        page.click("Dismiss").await;
        assert_eq!(value(&member, "a/1").await.as_deref(), Some("late"));

        page.sees("Revision\n7").await;
        page.click("Delete").await;
        member.put("a/1", "unseen").await;
        page.click("Delete").await;
        page.sees("The value of revision 8").await;
        page.click("Delete").await;
        page.sees("The key does not exist.").await;

        // Regression: Delete all also deleted keys that were added after it had counted them.
        for is_writer_busy in [false, true] {
            member.put("a/1", "").await;
            page.click("Delete all").await;
            page.fill("Type the prefix to confirm", "a/").await;
            member.put("a/2", "").await;
            page.double_click("Delete 1 key").await;
            page.sees("Keys were added or changed in the meantime. Nothing was deleted.").await;
            assert!(value(&member, "a/1").await.is_some());
            // Regression: it deleted a value that was written after the question.
            member.put("a/1", "changed").await;
            page.double_click("Delete 2 keys").await;
            assert_eq!(value(&member, "a/1").await.as_deref(), Some("changed"));
            // A key outside the prefix is no obstacle.
            member.put(&format!("b/{is_writer_busy}"), "").await;
            if is_writer_busy {
                page.click("Also delete keys that are added or changed from now on").await;
                member.put("a/3", "").await;
            }
            page.click("Delete 2 keys").await;
            page.sees(if is_writer_busy { "Deleted 3 keys." } else { "Deleted 2 keys." }).await;
        }
        let markup = page.run("return document.querySelectorAll('i').length", json!([])).await;
        assert_eq!(markup, Ok(json!(0)));
        page.has_no_errors().await;
    });
}

/// Regression: a size below one byte removed its limit, and a huge one got an error of the JSON decoder.
#[test]
fn a_limit_that_the_member_cannot_have_is_refused() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let ctl = |line: &str| Shell::ours(&member).says(&line.split(' ').collect::<Vec<_>>());
        ctl("quota set /app/ 1MiB --keys 3000");
        let before = ctl("quota list");
        let page = Browser::open(&member, "#quotas").await;
        for (size, keys, reason) in [
            ("0.4", "3000", "A limit must be at least 1 byte."),
            ("1 MiB", "0", "A limit must be at least 1 key."),
            ("9000 PiB", "3000", "The size is too large."),
            ("1 MiB", "9223372036854775808", "The number of keys is too large."),
            ("", "", "A quota needs at least one limit."),
        ] {
            page.click("Change").await;
            page.fill(SIZE, size).await;
            page.fill(KEYS, keys).await;
            page.click("Set").await;
            page.sees(reason).await;
            page.click("Cancel").await;
            page.has_no_dialog().await;
        }
        assert_eq!(ctl("quota list"), before);
        page.click("Change").await;
        page.fill(SIZE, "0.5 KiB").await;
        page.click("Set").await;
        page.sees("0 B of 512 B").await;
        page.has_no_errors().await;
    });
}

/// Confirms a dialog, loses the response to the call of this path, and confirms again.
async fn confirm_twice(page: &Browser, action: &str, path: &str) {
    let lose = "
        const [send, lost] = [fetch, arguments[0]];
        fetch = async (path, options) => {
            const response = await send(path, options);
            if (!path.endsWith(lost)) return response;
            fetch = send;
            throw new TypeError();
        };";
    page.run(lose, json!([path])).await.unwrap();
    page.click(action).await;
    page.sees("The change may still take effect.").await;
    page.click(action).await;
    page.has_no_dialog().await;
}

/// Regression: the second attempt said that nothing was written, or showed the member's raw error.
#[test]
fn a_change_whose_response_was_lost_succeeds_when_it_is_repeated() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let page = Browser::open(&member, "#keys").await;
        page.click("New key").await;
        page.fill("Key", "key").await;
        page.fill("Value", "mine").await;
        confirm_twice(&page, "Create", "/txn").await;
        page.sees("Version\n1").await;
        page.click("New key").await;
        page.fill("Key", "key").await;
        page.fill("Value", "another").await;
        page.click("Create").await;
        page.sees("The key exists already. Nothing was written.").await;
        page.click("Cancel").await;
        assert_eq!(value(&member, "key").await.as_deref(), Some("mine"));

        page.navigate("#quotas?for=key").await;
        page.fill(KEYS, "5").await;
        confirm_twice(&page, "Set", "/limits/set").await;
        page.sees("1 of 5").await;
        page.click("Remove").await;
        confirm_twice(&page, "Remove", "/quota/remove").await;
        page.sees("There are no quotas.").await;

        page.navigate("#space").await;
        page.click("Compact the history").await;
        confirm_twice(&page, "Compact", "/compaction").await;
        page.sees("The history is already compacted up to revision 2.").await;
        page.has_no_errors().await;
    });
}

/// Regression: Escape discarded a typed value, and a key lost its lease without a word.
#[test]
fn an_edit_loses_neither_its_text_nor_its_lease_in_silence() {
    const ESCAPE: &str = "\u{e00c}";
    const QUESTION: &str = "Discard your text?";
    run_alone(async {
        let member = start(&["--console-write"]).await;
        member.grant(7, 3000).await;
        member.put_with(PutRequest { key: "key".into(), lease: 7, ..Default::default() }).await;
        let page = Browser::open(&member, "#keys?key=key").await;
        page.click("Edit").await;
        page.press(ESCAPE).await;
        page.has_no_dialog().await;

        page.click("Edit").await;
        page.fill("Value", "typed").await;
        for _ in 0..3 {
            page.press(ESCAPE).await;
            page.sees(QUESTION).await;
            page.press(ESCAPE).await;
            page.lacks(QUESTION).await;
        }
        page.holds("Value", "typed").await;
        page.press(ESCAPE).await;
        page.click("Discard").await;
        page.has_no_dialog().await;

        page.click("Edit").await;
        page.fill("Value", "late").await;
        Shell::ours(&member).says(&["lease", "revoke", "7"]);
        page.click("Save").await;
        page.sees("Confirm again to create the key without a lease.").await;
        assert_eq!(value(&member, "key").await, None);
        page.click("Save").await;
        page.sees("4\ncreated").await;
        page.click("2\ncreated\n0 B").await;
        page.click("Restore this value").await;
        page.sees("That revision had a lease.").await;
        page.has_no_errors().await;
    });
}
