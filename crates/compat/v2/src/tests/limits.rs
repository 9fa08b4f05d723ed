//! Limits: how requests beyond them are refused, and what these requests leave behind.

use api::status::{self, Code};
use futures_util::StreamExt as _;

use super::Client;
use super::fake::refusal;
use crate::{Body, Refusal};

/// Regression: a refused write left its lease, and each limit was a "Raft Internal Error".
#[tokio::test]
async fn a_refused_write_names_the_limit_and_keeps_its_lease_only_if_it_may_have_taken_effect() {
    let quota = Refusal { code: Code::ResourceExhausted, text: "the quota of a prefix".to_owned() };
    for (refusal, takes_effect, http_status, number) in [
        (quota, false, 403, 602),
        (refusal(status::NO_SPACE), false, 403, 602),
        (refusal(status::NO_SPACE), true, 403, 602),
        (refusal(status::REQUEST_TOO_LARGE), false, 413, 600),
        (refusal(status::TOO_MANY_OPS), false, 400, 601),
        (refusal(status::REQUEST_TOO_MANY_REQUESTS), false, 429, 603),
        (refusal(status::PERMISSION_DENIED), false, 401, 110),
        (refusal(status::TIMEOUT), true, 500, 300),
        (refusal(status::TIMEOUT_DUE_TO_LEADER_FAIL), true, 500, 300),
    ] {
        for request in ["PUT /a value=1&ttl=99", "PUT /a dir=true&ttl=99", "POST / value=1&ttl=99"] {
            let client = Client::default();
            client.member.refuse_next_write(refusal.clone(), takes_effect);
            let (refused, error) = client.ask(request).await;
            assert_eq!((refused.as_u16(), &error["errorCode"]), (http_status, &number.into()), "{refusal}");
            assert_eq!(client.member.revoked().is_empty(), takes_effect, "{request}: {refusal}");
            assert_eq!(client.tree("").await.len(), usize::from(takes_effect), "{request}: {refusal}");
        }
    }
}

#[tokio::test]
async fn a_quota_of_a_prefix_does_not_prevent_a_deletion() {
    let client = Client::default();
    client.ask("PUT /a value=1").await;
    let quota = Refusal { code: Code::ResourceExhausted, text: "the quota of a prefix".to_owned() };
    client.member.refuse_next_write(quota, false);
    assert_eq!(client.ask("DELETE /a ").await.0, 200);
    assert!(client.tree("").await.is_empty());
}

/// Regression: a listing left out the nodes below level 100.
#[tokio::test]
async fn nodes_of_any_depth_are_listed_and_deeper_paths_are_refused() {
    let client = Client::default();
    let deepest = "/a".repeat(256);
    assert_eq!(client.ask(&format!("GET {deepest} ")).await.1["cause"], "/a");
    assert_eq!(client.ask(&format!("PUT {deepest} value=LEAF")).await.0, 201);
    let Body::Full(listed) = client.respond("GET /a recursive=true").await.into_body() else { panic!() };
    let listed = String::from_utf8_lossy(&listed);
    assert!(listed.contains("LEAF"));
    assert_eq!(["[", "]"].map(|bracket| listed.matches(bracket).count()), [255, 255]);
    for method in ["GET", "PUT", "DELETE"] {
        let (refused, error) = client.ask(&format!("{method} {deepest}/a ")).await;
        assert_eq!((refused.as_u16(), &error["errorCode"]), (400, &601.into()));
        assert_eq!(error["cause"], "the path has 257 levels, and the limit is 256");
    }
    // The name of a node in order is a level, too.
    assert_eq!(client.ask(&format!("POST {} value=1", "/b".repeat(256))).await.1["errorCode"], 601);
}

#[tokio::test]
async fn a_form_has_at_most_a_thousand_parameters() {
    let client = Client::default();
    assert_eq!(client.ask(&format!("PUT /a {}", "x&".repeat(1000))).await.0, 201);
    let (_, error) = client.ask(&format!("PUT /a {}", "x&".repeat(1001))).await;
    assert_eq!(error["cause"], "the request has more than 1000 parameters");
}

/// Regression: responses were outside the memory limit.
#[tokio::test]
async fn each_response_with_values_has_a_reservation_for_its_size() {
    let client = Client::default();
    // JSON has six bytes for each of these characters.
    let value = "%01".repeat(20_000);
    for name in 0..20 {
        client.ask(&format!("PUT /d/{name} value={value}")).await;
    }
    for request in [
        "GET /d/0 ",
        "GET /d ",
        "GET / recursive=true",
        "GET /d/0 wait=true&waitIndex=1",
        &format!("PUT /d/0 value={value}"),
        &format!("POST /d value={value}"),
        "PUT /d/1 refresh=true&ttl=9",
        "PUT /d/2 prevValue=x",
        "PUT /d/2 value=x",
        "DELETE /d/3 ",
    ] {
        client.member.release_memory();
        let body = match request.split_once(" wait=true&") {
            Some((_, form)) => client.watch("/d/0", form).await.next().await.unwrap(),
            None => match client.respond(request).await.into_body() {
                Body::Full(body) => body,
                Body::Stream(_) => unreachable!(),
            },
        };
        let reserved = client.member.release_memory();
        assert!((120_000..=reserved).contains(&body.len()), "{request:.30}: {} of {reserved}", body.len());
    }
}

/// Regression: a waiter held the previous value without a reservation while it waited for the new value.
#[tokio::test]
async fn a_waiter_counts_the_previous_value_before_it_reads_the_new_one() {
    let client = Client::default();
    client.ask(&format!("PUT /a value={}", "x".repeat(100_000))).await;
    client.ask("PUT /a value=new").await;
    client.member.release_memory();
    let event = client.watch("/a", "waitIndex=3").await.next().await.unwrap();
    let reserved = client.member.reserved_at(3);
    assert!(event.len() > 100_000 && reserved.last().is_some());
    assert!(reserved.iter().all(|bytes| *bytes >= 100_000), "{reserved:?}");
}

/// A listing reads its first page again after it has reserved memory, but no other page.
#[tokio::test]
async fn a_listing_estimates_its_memory_from_its_first_page() {
    let client = Client::default();
    for name in 0..100 {
        client.ask(&format!("PUT /d/{name} value={}", "x".repeat(20_000))).await;
    }
    let mut calls = Vec::new();
    for _ in 0..2 {
        let before = client.member.calls();
        assert_eq!(client.respond("GET /d ").await.status(), 200);
        calls.push(client.member.calls() - before);
        client.member.release_memory();
    }
    assert!(calls[0] > 8 && calls[1] == calls[0] + 1, "{calls:?}");
}
