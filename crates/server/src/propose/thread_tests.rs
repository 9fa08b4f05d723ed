//! Races between the callers, the log, the Applier and the timer. Each task of [`Proposals`] is a thread here.

use bytes::Bytes;
use prost::Message as _;
use state::Output;
use tokio::sync::mpsc;

use super::*;

const CALLERS: i64 = 3;
/// The requests of each caller. All requests together need more entries than may be in flight.
const REQUESTS: i64 = 3;
const IN_FLIGHT: usize = 4;

/// A log that passes its entries to the thread of the test.
#[derive(Debug)]
struct ChannelLog(mpsc::UnboundedSender<Sent>);

impl Log for ChannelLog {
    fn backlog(&self) -> u64 {
        0
    }
    fn has_leader(&self) -> bool {
        true
    }
    fn submit(&self, sent: Sent) -> Result<(), ProposeError> {
        self.0.send(sent).map_err(|_| ProposeError::Stopped)
    }
}

fn connected() -> (Arc<Proposals>, mpsc::UnboundedReceiver<Sent>) {
    let proposals = Proposals::new(1, Clock::start(host::Host::REAL), 1024, Duration::from_secs(3600));
    let proposals = Proposals { in_flight_max: IN_FLIGHT, ..proposals };
    let (log, entries) = mpsc::unbounded_channel();
    proposals.connect_to(Box::new(ChannelLog(log)));
    (Arc::new(proposals), entries)
}

/// Starts the callers. Each request carries a number, which a successful response must repeat. The returned function
/// waits for all responses, and returns the errors.
fn start_callers(proposals: &Arc<Proposals>) -> impl FnOnce() -> Vec<Status> + use<> {
    let start = |caller| {
        let proposals = Arc::clone(proposals);
        testing::races::spawn(move || {
            let enqueue = |number: i64| {
                let put = Command::put(Bytes::copy_from_slice(&number.to_be_bytes()));
                (number, proposals.enqueue(&put, None))
            };
            let pending: Vec<_> = (caller * REQUESTS..(caller + 1) * REQUESTS).map(enqueue).collect();
            // A lease takes an id between the ids of the requests.
            proposals.next_lease_id();
            let mut errors = Vec::new();
            for (number, response) in pending {
                match response
                    .and_then(|response| testing::races::block_on(response).unwrap_or(Err(status::STOPPED)))
                {
                    Ok(output) => assert!(matches!(output, Output::Revision(echo) if echo == number)),
                    Err(status) => errors.push(status),
                }
            }
            errors
        })
    };
    let callers: Vec<_> = (0..CALLERS).map(start).collect();
    move || callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect()
}

/// The ids and numbers of the requests that the log would append.
fn requests(sent: &mut Sent) -> Vec<(u64, i64)> {
    let data = sent.awaited().map(|awaited| awaited.data).unwrap_or_default();
    let number = |request: api::internal::Request| match request.command {
        Some(api::internal::request::Command::Put(put)) => {
            (request.id, i64::from_be_bytes(put[..].try_into().unwrap()))
        }
        other => unreachable!("the callers only put: {other:?}"),
    };
    api::internal::Batch::decode(data).unwrap().requests.into_iter().map(number).collect()
}

fn apply(proposals: &Arc<Proposals>, requests: &[(u64, i64)]) {
    let responses = requests.iter().map(|&(id, number)| (id, Ok(Output::Revision(number))));
    proposals.applied(responses.collect(), 1, Duration::ZERO);
}

#[test]
fn racing_requests_are_proposed_once_and_get_their_own_response() {
    testing::races::check(|| {
        let (proposals, mut entries) = connected();
        let errors = start_callers(&proposals);
        let expected: Vec<_> = (0..CALLERS * REQUESTS).collect();
        let mut proposed: Vec<_> = Vec::new();
        while proposed.len() < expected.len() {
            let requests = requests(&mut testing::races::block_on(entries.recv()).unwrap());
            assert!(entries.len() < IN_FLIGHT, "too many entries are in flight");
            // Entries may overtake each other, but the requests within an entry keep their order.
            assert!(requests.is_sorted_by_key(|(id, _)| id));
            apply(&proposals, &requests);
            proposed.extend(requests);
        }
        assert_eq!(errors(), []);
        proposed.sort_unstable();
        let mut numbers: Vec<_> = proposed.into_iter().map(|(_, number)| number).collect();
        // The stable sort keeps the order of each caller's ids.
        numbers.sort_by_key(|number| number / REQUESTS);
        assert_eq!(numbers, expected);
        assert!(entries.is_empty());
        assert_eq!(proposals.waiting.lock().in_flight, 0);
    });
}

/// Runs `disturb` while the log applies every second entry and fails the others. Returns the callers' errors.
fn race_with(disturb: fn(&Arc<Proposals>)) -> (Arc<Proposals>, Vec<Status>) {
    let (proposals, mut entries) = connected();
    let errors = start_callers(&proposals);
    let applier = Arc::clone(&proposals);
    let (end, mut ended) = oneshot::channel::<()>();
    let log = testing::races::spawn(move || {
        let mut proposed = std::collections::BTreeSet::new();
        for fails in [false, true].into_iter().cycle() {
            let next = async {
                tokio::select! {
                    biased;
                    sent = entries.recv() => sent,
                    _ = &mut ended => None,
                }
            };
            let Some(mut sent) = testing::races::block_on(next) else { return };
            let requests = requests(&mut sent);
            assert!(requests.iter().all(|(_, number)| proposed.insert(*number)), "proposed twice");
            if fails {
                sent.failed(ProposeError::LeaderChanged);
            } else {
                apply(&applier, &requests);
            }
        }
    });
    disturb(&proposals);
    let errors = errors();
    drop(end);
    log.join().unwrap();
    (proposals, errors)
}

#[test]
fn requests_that_race_with_a_timeout_and_a_snapshot_get_one_response() {
    testing::races::check(|| {
        let (proposals, errors) = race_with(|proposals| {
            proposals.expire_at(Duration::MAX);
            proposals.installed();
        });
        let expected = [status::TIMEOUT, status::TIMEOUT_DUE_TO_LEADER_FAIL];
        assert!(errors.iter().all(|status| expected.contains(status)), "{errors:?}");
        assert_eq!(proposals.failures.get(), errors.len() as u64, "each failure is counted once");
    });
}

#[test]
fn requests_that_race_with_the_stop_get_a_response() {
    testing::races::check(|| {
        let (_, errors) = race_with(|proposals| proposals.stop());
        let expected = [status::STOPPED, status::TIMEOUT_DUE_TO_LEADER_FAIL];
        assert!(errors.iter().all(|status| expected.contains(status)), "{errors:?}");
    });
}
