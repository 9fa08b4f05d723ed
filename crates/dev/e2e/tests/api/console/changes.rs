//! A dialog changes only what it has shown, and does not hide a change that may still take effect.

use e2e::{Shell, run_alone};
use serde_json::json;

use super::browser::Browser;
use super::{start, value};
use etcd_rs_e2e as e2e;

/// Regression: Limit opened a blank form, and Set removed the prefix's other limits. The dialog stayed after Back.
#[test]
fn a_quota_keeps_the_limits_that_the_user_has_not_edited() {
    const KEYS: &str = "Number of keys";
    const SIZE: &str = "Size, such as 100 MiB";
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
            page.sees("Keys were added in the meantime. Nothing was deleted.").await;
            assert!(value(&member, "a/1").await.is_some());
            // A new value of a counted key and a key outside the prefix are no obstacles.
            member.put("a/1", "changed").await;
            member.put(&format!("b/{is_writer_busy}"), "").await;
            if is_writer_busy {
                page.click("Also delete keys that are added from now on").await;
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
