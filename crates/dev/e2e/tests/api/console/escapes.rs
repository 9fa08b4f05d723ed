//! The console shows different bytes differently, and reads what it shows.

use api::etcdserverpb::PutRequest;
use e2e::{Shell, run_alone};

use super::browser::Browser;
use super::{start, value};
use etcd_rs_e2e as e2e;

/// Regression: a number of eight bytes looked like the text `*`, and two such values looked equal.
#[test]
fn control_characters_do_not_pass_for_text() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        member.put("number", "\0\0\0\0\0\0\0*").await;
        member.put("number", "\0\0\0\0\0\0\x01*").await;
        let page = Browser::open(&member, "#keys?key=number").await;
        page.sees("00 00 00 00 00 00 01 2a").await;
        page.sees("Edit\nDelete").await;
        assert!(!page.has("Edit").await);
        page.click("Escaped").await;
        page.sees("\\u{0}\\u{1}*").await;
        page.click("2\ncreated\n8 B").await;
        page.sees("00 00 00 00 00 00 00 2a").await;

        // Tabs and line ends are text. A changed line shows what would be invisible.
        member.put("text", "a\tb\nc\nd").await;
        member.put("text", "a\tb\nc \nd\u{200b}").await;
        page.navigate("#keys?key=text").await;
        page.click("5\nchanged\n11 B").await;
        page.sees("a\tb\n-\nc\n-\nd\n+\nc\\x20\n+\nd\\u{200b}").await;
        page.click("Edit").await;
        page.has_no_errors().await;
    });
}

/// Regression: fields took the console's own escapes literally, and keys that differed in blanks looked the same.
#[test]
fn each_name_can_be_told_apart_and_typed() {
    const ODD: &str = "/odd/\\xff\\xfe/";
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let names = [
            ("sp", "sp"),
            ("sp ", "sp\\x20"),
            (" sp", "\\x20sp"),
            ("s p", "s p"),
            ("s  p", "s\\x20\\x20p"),
            ("s\u{a0}p", "s\\u{a0}p"),
            ("sp\\x20", "sp\\x5cx20"),
            ("c:\\users\\x", "c:\\users\\x"),
        ];
        for (number, (key, _)) in names.iter().enumerate() {
            member.put(key, &format!("value {number}")).await;
        }
        let page = Browser::open(&member, "#keys").await;
        for (number, (key, name)) in names.iter().enumerate() {
            page.click(name).await;
            page.sees(&format!("value {number}")).await;
            page.click("New key").await;
            page.fill("Key", name).await;
            page.click("Create").await;
            page.sees("The key exists already.").await;
            page.click("Cancel").await;
            page.has_no_dialog().await;
            assert_eq!(value(&member, key).await, Some(format!("value {number}")));
        }

        page.navigate("#watch").await;
        page.fill("Prefix", ODD).await;
        page.press("\u{e007}").await;
        page.sees("Waiting for changes.").await;
        member.put_with(PutRequest { key: b"/odd/\xff\xfe/a"[..].into(), ..Default::default() }).await;
        page.sees("1 change.").await;

        page.navigate("#quotas").await;
        page.click("Set a quota").await;
        page.fill("Prefix", ODD).await;
        page.fill("Number of keys", "9").await;
        page.click("Set").await;
        page.sees("1 of 9").await;

        page.navigate("#keys").await;
        page.fill("Prefix", ODD).await;
        page.click("Open").await;
        page.sees("1 key,").await;
        page.click("Delete all").await;
        page.fill("Type the prefix to confirm", ODD).await;
        page.click("Delete 1 key").await;
        page.sees("Deleted 1 key.").await;
        assert_eq!(Shell::ours(&member).says(&["get", "/odd/", "--prefix"]), "");
        page.has_no_errors().await;
    });
}
