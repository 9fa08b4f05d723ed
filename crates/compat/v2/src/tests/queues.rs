//! Writes that compete for one path.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Client;
use super::fake::REQUEST_TIMEOUT;

const CLIENTS: usize = 400;

/// Regression: after 2 s all waiting appends competed, and 400 of them wrote 10,000 log entries.
#[tokio::test(start_paused = true)]
async fn each_competing_write_takes_one_transaction_however_long_the_queue() {
    for request in ["POST /q value=1", "PUT /a value=1", "PUT /a prevExist=true&value=1"] {
        let client = Client::default();
        client.ask("PUT /a value=0").await;
        client.member.set_commit_time(Duration::from_millis(100));
        let before = client.member.commits();
        let began = Instant::now();
        let answers = join_all((0..CLIENTS).map(|_| client.ask(request))).await;
        assert!(answers.iter().all(|(status, _)| status.is_success()), "{request}");
        assert_eq!(client.member.commits() - before, CLIENTS, "{request}");
        assert!(began.elapsed() > 2 * REQUEST_TIMEOUT && client.service.write_queues.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn writes_to_other_paths_do_not_wait() {
    let client = Client::default();
    let commit_time = Duration::from_secs(1);
    client.member.set_commit_time(commit_time);
    let began = Instant::now();
    join_all(["POST /p value=1", "POST /q value=1", "PUT /a value=1"].map(|request| client.ask(request)))
        .await;
    assert_eq!(began.elapsed(), commit_time);
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_each_append_fails_after_one_timeout() {
    let client = Client::default();
    client.member.set_commit_time(Duration::MAX);
    let append = async |number| {
        sleep(Duration::from_secs(number)).await;
        let began = Instant::now();
        let (status, error) = client.ask("POST /q value=1").await;
        assert_eq!((status.as_u16(), &error["cause"]), (500, &"etcdserver: request timed out".into()));
        assert_eq!(began.elapsed(), REQUEST_TIMEOUT);
    };
    join_all((0..20).map(append)).await;
    assert!(client.service.write_queues.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lost_proposal_does_not_fail_the_appends_behind_it() {
    let client = Client::default();
    client.member.set_commit_time(Duration::MAX);
    let later = async {
        sleep(Duration::from_secs(1)).await;
        client.member.set_commit_time(Duration::from_millis(100));
        join_all((0..CLIENTS).map(|_| client.ask("POST /q value=1"))).await
    };
    let (lost, later) = tokio::join!(client.ask("POST /q value=1"), later);
    assert!(lost.0.is_server_error() && later.iter().all(|(status, _)| status.is_success()));
}

/// The appends through another member win for longer than a timeout.
#[tokio::test(start_paused = true)]
async fn a_queue_whose_first_write_is_defeated_still_moves() {
    let client = Client::default();
    client.member.set_commit_time(Duration::from_millis(100));
    let other = Client { member: client.member.clone(), ..Client::default() };
    let appends = async |client: &Client| join_all((0..CLIENTS).map(|_| client.ask("POST /q value=1"))).await;
    let (own, others) = tokio::join!(appends(&client), appends(&other));
    assert!(own.iter().chain(&others).all(|(status, _)| status.is_success()));
    assert!(client.member.commits() <= 2 * 2 * CLIENTS);
}
