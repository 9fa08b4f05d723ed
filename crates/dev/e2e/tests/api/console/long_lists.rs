//! What a view leaves out can be loaded, and a refresh does not disturb the user.

use api::etcdserverpb::PutRequest;
use e2e::{eventually, run_alone};
use serde_json::json;

use super::browser::Browser;
use super::start;
use etcd_rs_e2e as e2e;

/// Whether the history has each revision from the first number down to the second.
const REVISIONS: &str = "
    const [newest, oldest] = arguments[0].split(' ').map(Number);
    const lines = Array.from(document.querySelectorAll('.history .revision'));
    return lines.length === newest - oldest + 1 && lines.every((line, at) => line.textContent == newest - at);";

/// Regression: only the latest 500 revisions could be opened.
#[test]
fn older_revisions_are_loaded_on_request() {
    const OLDER: &str = "Load older revisions";
    run_alone(async {
        let member = start(&["--console"]).await;
        for revision in 2..=1022 {
            member.put("key", &format!("{revision:04}")).await;
        }
        let page = Browser::open(&member, "#keys?key=key").await;
        page.sees("The latest 500 of 1,021 revisions.").await;
        page.double_click(OLDER).await;
        page.becomes("two pages", REVISIONS, "1022 23").await;
        page.click("23\nchanged\n4 B").await;
        page.sees("-\n0022\n+\n0023").await;

        member.compact(10).await;
        page.click(OLDER).await;
        page.becomes("the rest", REVISIONS, "1022 10").await;
        page.sees("Revisions before 10 are compacted.").await;
        assert!(!page.has(OLDER).await);
        member.put("key", "new").await;
        page.becomes("a new revision above all others", REVISIONS, "1023 10").await;
        page.has_no_errors().await;
    });
}

/// Regression: only five keys of a lease could be seen, and each refresh took the keyboard's focus.
#[test]
fn all_keys_of_a_lease_are_reached_with_the_keyboard() {
    run_alone(async {
        let member = start(&["--console"]).await;
        member.grant(7, 3000).await;
        let attach = async |number: u32| {
            let key = format!("held/{number}").into();
            member.put_with(PutRequest { key, lease: 7, ..Default::default() }).await;
        };
        for number in 1..=8 {
            attach(number).await;
        }
        let page = Browser::open(&member, "#leases").await;
        page.sees("and 3 more").await;
        let focus = "window.link = document.querySelector('li.quiet a'); link.focus()";
        page.run(focus, json!([])).await.unwrap();
        let left = async || page.run("return document.querySelector('.left').innerText", json!([])).await;
        let before = left().await;
        eventually("a refresh", async || (left().await != before).then_some(())).await;
        assert_eq!(page.run("return document.activeElement === link", json!([])).await, Ok(json!(true)));

        attach(9).await;
        page.becomes("the focus", "return document.activeElement.innerText === arguments[0]", "and 4 more")
            .await;
        page.press("\u{e007}").await;
        page.sees("held/5\nheld/6\nheld/7\nheld/8\nheld/9").await;
        page.has_no_errors().await;
    });
}
