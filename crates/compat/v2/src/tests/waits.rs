//! Waiters: what they cost, what they may see, and that they miss nothing.

use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use tokio::task::yield_now;

use super::{Client, next};
use crate::recent_changes::CHANGES_MAX;

/// Regression: each waiter watched all keys, and decoded each of their changes.
#[tokio::test]
async fn changes_of_other_nodes_do_not_wake_a_waiter() {
    let client = Client::default();
    let mut all = client.watch("/", "stream=true&recursive=true").await;
    client.ask("PUT /d/kept value=1").await;
    next(&mut all).await;
    while client.service.recent_changes.awaited_paths() == 0 {
        yield_now().await;
        assert!(all.next().now_or_never().is_none());
    }
    let mut idle = Vec::new();
    for (path, form) in [("/d", ""), ("/d/kept", ""), ("/d-", "recursive=true"), ("/d/a", "recursive=true")] {
        let mut events = client.watch(path, form).await;
        assert!(events.next().now_or_never().is_none());
        idle.push(events);
    }
    for request in
        ["PUT /d/a-b/c value=1", "PUT /d/a/_h value=1", "PUT /d-e dir=true", "DELETE /d-e dir=true"]
    {
        assert!(client.ask(request).await.0.is_success(), "{request}");
    }
    for expected in ["set /d/a-b/c", "set /d-e", "delete /d-e"] {
        assert_eq!(next(&mut all).await, expected);
    }
    assert_eq!(client.service.recent_changes.awaited_paths(), idle.len(), "a woken waiter is not registered");
    let calls = client.member.calls();
    assert!(idle.iter_mut().all(|events| events.next().now_or_never().is_none()));
    assert_eq!(client.member.calls(), calls);
    drop(idle);
    assert_eq!(client.service.recent_changes.awaited_paths(), 0);
}

/// A change reaches a waiter in three ways: it wakes the waiter, is among the kept changes, or is in the history.
#[tokio::test]
async fn each_way_of_a_change_gives_the_same_events() {
    let requests = [
        "PUT /d/e/f value=1",
        "PUT /d/e/_h value=1",
        "PUT /d/e/f refresh=true&ttl=9",
        "PUT /d/e-g value=1",
        "DELETE /d recursive=true",
        "PUT /d/x value=1",
        "DELETE /d recursive=true",
        "PUT /d/e value=1",
        "PUT /d/e dir=true",
    ];
    for (path, form, expected) in [
        ("/d/e", "", &["delete /d", "set /d/e", "set /d/e"][..]),
        ("/d/e", "recursive=true", &["set /d/e/f", "delete /d", "set /d/e", "set /d/e"]),
        ("/d/e/_h", "", &["set /d/e/_h", "delete /d"]),
        ("/d", "", &["delete /d", "delete /d"]),
    ] {
        let client = Client::default();
        let form = format!("stream=true&waitIndex=1&{form}");
        let live = tokio::spawn(client.watch(path, &form).await.take(expected.len()).collect::<Vec<_>>());
        for request in requests {
            yield_now().await;
            assert!(client.ask(request).await.0.is_success(), "{request}");
        }
        let mut live = futures_util::stream::iter(live.await.unwrap()).boxed();
        let mut kept = client.watch(path, &form).await;
        // A new service has only the history.
        let mut old = Client { member: client.member.clone(), ..Client::default() }.watch(path, &form).await;
        for events in [&mut live, &mut kept, &mut old] {
            for expected in expected {
                assert_eq!(next(events).await, *expected, "{path} {form}");
            }
            assert!(events.next().now_or_never().flatten().is_none(), "{path} {form}");
        }
    }
}

#[tokio::test]
async fn a_paused_stream_gets_each_change_once_and_in_order() {
    let client = Client::default();
    let mut paused = client.watch("/a", "stream=true").await;
    let mut other = client.watch("/b", "").await;
    let changes = CHANGES_MAX + 100;
    for value in 0..changes {
        yield_now().await;
        client.ask(&format!("PUT /a value={value}")).await;
    }
    client.ask("PUT /b value=1").await;
    assert_eq!(next(&mut other).await, "set /b");
    for value in 0..changes {
        let event: Value = serde_json::from_slice(&paused.next().await.unwrap()).unwrap();
        assert_eq!(event["node"]["value"], value.to_string());
    }
    assert!(paused.next().now_or_never().is_none());
}

/// Regression: a recursive wait showed the file `/team` to a client that may read only the directory `/team`.
#[tokio::test]
async fn a_waiter_sees_only_the_keys_that_it_may_read() {
    let root = Client::default();
    for request in ["PUT /team value=SECRET", "PUT /team dir=true", "PUT /team/a value=1"] {
        root.ask(request).await;
    }
    let without = |key| {
        let mut client = root.clone();
        client.member.forbidden = Some(key);
        client
    };
    // The responses to a client with all permissions are kept for other waiters.
    let form = "stream=true&waitIndex=1&recursive=true";
    let lines: Vec<_> = root.watch("/team", form).await.take(3).collect().await;
    assert!(lines[..2].iter().all(|line| String::from_utf8_lossy(line).contains("SECRET")));
    for (form, count) in [(form, 2), ("stream=true&waitIndex=1", 1)] {
        let events = without("__etcd_v2/team").watch("/team", form).await;
        let lines = events.take(count).collect::<Vec<_>>().await.concat();
        let text = String::from_utf8(lines).unwrap();
        assert!(!text.contains("SECRET") && text.contains(r#""dir":true"#), "{text}");
    }
    let only_file = without("__etcd_v2/team/");
    assert_eq!(only_file.ask(&format!("GET /team wait=true&{form}")).await.0, 401);
    let mut events = only_file.watch("/team", "stream=true&waitIndex=1").await;
    assert_eq!([next(&mut events).await, next(&mut events).await], ["set /team", "delete /team"]);
}
