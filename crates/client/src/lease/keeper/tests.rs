//! When leases are renewed and given up, tested without a stream.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

type Handle = mpsc::Receiver<Result<LeaseKeepAliveResponse>>;

struct Bench {
    kept: Kept,
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    sent: mpsc::UnboundedReceiver<LeaseKeepAliveRequest>,
    start: Instant,
}

impl Bench {
    /// Creates a client with several endpoints.
    fn new() -> Self {
        let (requests, sent) = mpsc::unbounded_channel();
        Self { kept: Kept::new(3 * SECOND, true), requests, sent, start: Instant::now() }
    }

    fn keep(&mut self, key: u64, id: i64) -> Handle {
        keep(&mut self.kept, key, id, self.start)
    }

    /// Advances the time to `at` after the start. Returns the leases that were renewed and the next action.
    fn at(&mut self, at: Duration) -> (Vec<i64>, Next) {
        let next = self.kept.ask_due(self.start + at, &self.requests);
        (std::iter::from_fn(|| self.sent.try_recv().ok()).map(|request| request.id).collect(), next)
    }

    fn due(&self, at: Duration) -> Next {
        Next::Due(self.start + at)
    }

    fn answer(&mut self, id: i64, ttl: i64) {
        self.kept.answered(LeaseKeepAliveResponse { id, ttl, ..Default::default() });
    }
}

fn keep(kept: &mut Kept, key: u64, id: i64, now: Instant) -> Handle {
    let (answers, handle) = mpsc::channel(4);
    kept.obey(KeeperCommand::Keep { key: KeeperKey(key), id: LeaseId::new(id), answers }, now);
    handle
}

#[tokio::test]
async fn a_lease_is_renewed_at_once_and_after_each_third_of_its_ttl() {
    let mut bench = Bench::new();
    let mut handle = bench.keep(1, 7);
    assert_eq!(bench.at(Duration::ZERO), (vec![7], bench.due(3 * SECOND / 2)));
    bench.answer(7, 30);
    assert_eq!(bench.at(SECOND), (vec![], bench.due(10 * SECOND)));
    assert_eq!(bench.at(10 * SECOND).0, [7]);
    assert_eq!(handle.try_recv().unwrap().unwrap().ttl, 30);
}

#[tokio::test]
async fn another_member_is_tried_after_another_third_without_response() {
    let mut bench = Bench::new();
    let mut handle = bench.keep(1, 7);
    bench.at(Duration::ZERO);
    bench.answer(7, 30);
    assert_eq!(bench.at(10 * SECOND), (vec![7], bench.due(20 * SECOND)));
    assert_eq!(bench.at(20 * SECOND), (vec![], Next::Silence));
    bench.kept.begin_anew(bench.start + 20 * SECOND);
    assert_eq!(bench.at(20 * SECOND), (vec![7], bench.due(30 * SECOND)));
    bench.answer(7, 30);
    assert_eq!(bench.at(21 * SECOND), (vec![], bench.due(30 * SECOND)));
    handle.try_recv().unwrap().unwrap();
    handle.try_recv().unwrap().unwrap();
}

#[tokio::test]
async fn a_single_endpoint_is_kept_even_if_it_does_not_respond() {
    let mut bench = Bench::new();
    bench.kept.has_others = false;
    let _handle = bench.keep(1, 7);
    assert_eq!(bench.at(Duration::ZERO), (vec![7], bench.due(3 * SECOND)));
}

/// The response may have been delayed, and the server counts from before it was sent.
#[tokio::test]
async fn the_ttl_counts_from_the_time_of_the_request() {
    let mut bench = Bench::new();
    let mut handle = bench.keep(1, 7);
    bench.at(Duration::ZERO);
    bench.at(SECOND);
    bench.answer(7, 6);
    assert_eq!(bench.at(5 * SECOND).0, [7]);
    assert_eq!(bench.at(6 * SECOND), (vec![], Next::Nothing));
    handle.try_recv().unwrap().unwrap();
    assert!(matches!(handle.try_recv().unwrap(), Err(Error::LeaseExpired { .. })));
}

/// Longer times would overflow an `Instant`.
#[tokio::test]
async fn a_huge_ttl_is_limited() {
    let mut bench = Bench::new();
    let _handle = bench.keep(1, 7);
    bench.at(Duration::ZERO);
    bench.answer(7, i64::MAX);
    assert_eq!(bench.at(SECOND), (vec![], bench.due(TTL_MAX / 3)));
}

#[tokio::test]
async fn an_unknown_lease_ends_its_keepers() {
    let mut bench = Bench::new();
    let mut first = bench.keep(1, 7);
    let mut second = bench.keep(2, 7);
    bench.at(Duration::ZERO);
    bench.answer(7, 0);
    assert!(first.try_recv().unwrap().is_err());
    assert!(second.try_recv().unwrap().is_err());
    assert!(bench.kept.is_empty());
}

#[tokio::test]
async fn a_lease_is_kept_until_its_last_keeper_is_released() {
    let mut bench = Bench::new();
    let _first = bench.keep(1, 7);
    let _second = bench.keep(2, 7);
    let release = |key| KeeperCommand::Release { key: KeeperKey(key), id: LeaseId::new(7) };
    bench.kept.obey(release(1), bench.start);
    assert_eq!(bench.at(Duration::ZERO).0, [7]);
    bench.kept.obey(release(2), bench.start);
    assert_eq!(bench.at(SECOND), (vec![], Next::Nothing));
}

/// Keeps the leases 1, 2 and 3 alive, and lets the stream end with `status` after only the first was
/// answered. Returns the remaining leases.
async fn left(options: crate::ConnectOptions, status: Status) -> Vec<i64> {
    let core = Arc::new(Core::new(options).unwrap());
    let (_, commands) = mpsc::unbounded_channel();
    let mut worker = KeeperWorker { core, commands, kept: Kept::new(10 * SECOND, true) };
    let (requests, _sent) = mpsc::unbounded_channel();
    let handles = [1, 2, 3].map(|id| keep(&mut worker.kept, 0, id, Instant::now()));
    worker.kept.ask_due(Instant::now(), &requests);
    worker.kept.answered(LeaseKeepAliveResponse { id: 1, ttl: 10, ..Default::default() });
    worker.recover(status, &mut Backoff::new()).await;
    drop(handles);
    worker.kept.leases.keys().map(|id| id.get()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_refused_lease_does_not_affect_others() {
    let denied = Status::permission_denied(api::status::PERMISSION_DENIED.text());
    assert_eq!(left(crate::ConnectOptions::default(), denied).await, [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn leases_survive_an_unanswered_login_until_they_expire() {
    let refused = || Status::unauthenticated(api::status::INVALID_AUTH_TOKEN.text());
    let nowhere = || crate::ConnectOptions::new(["unix:/nowhere/to/be/found"]).user("ann", "secret");
    assert_eq!(left(nowhere(), refused()).await, [1, 2, 3]);
    let patient = nowhere().connect_timeout(Duration::ZERO).ready_timeout(None);
    assert!(left(patient, refused()).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn leases_refused_by_a_learner_are_renewed_at_another_member() {
    let learner = || Status::failed_precondition(api::status::NOT_SUPPORTED_FOR_LEARNER.text());
    assert_eq!(left(crate::ConnectOptions::new(["a:1", "b:1"]), learner()).await, [1, 2, 3]);
    assert!(left(crate::ConnectOptions::new(["a:1"]), learner()).await.is_empty());
}
