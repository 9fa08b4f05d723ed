use super::*;

/// A call with its start and end times.
fn call(from: Moment, to: Moment, step: Step, revision: i64, outcome: StepResult) -> Call {
    let answer = Answer { succeeded: true, outcomes: vec![outcome] };
    let returned = Some(Return { at: to, revision, answer });
    Call {
        client: "c".to_owned(),
        called: from,
        request: Request::plain(step),
        serializable: false,
        returned,
    }
}

fn put(from: Moment, to: Moment, value: &str, revision: i64, before: Option<Found>) -> Call {
    call(from, to, Step::Put("k".to_owned(), value.to_owned()), revision, StepResult::Put(before))
}

fn get(from: Moment, to: Moment, revision: i64, found: Option<Found>) -> Call {
    call(from, to, Step::Get("k".to_owned()), revision, StepResult::Got(found))
}

fn delete(from: Moment, to: Moment, revision: i64, before: Option<Found>) -> Call {
    call(from, to, Step::Delete("k".to_owned()), revision, StepResult::Deleted(before))
}

fn unreturned(mut call: Call) -> Call {
    call.returned = None;
    call
}

fn found(value: &str, create_revision: i64, mod_revision: i64, version: i64) -> Found {
    Found { value: value.to_owned(), create_revision, mod_revision, version }
}

fn event(revision: i64, found: Option<Found>) -> Event {
    Event { revision, key: "k".to_owned(), found }
}

/// `k` is put, put again, deleted and put again, at the revisions 2, 3, 5 and 6. Revision 4 belongs to
/// another key.
fn history() -> Vec<Event> {
    vec![
        event(2, Some(found("a", 2, 2, 1))),
        event(3, Some(found("b", 2, 3, 2))),
        event(5, None),
        event(6, Some(found("c", 6, 6, 1))),
    ]
}

fn writes_in_turn() -> Vec<Call> {
    vec![
        put(0, 10, "a", 2, None),
        put(20, 30, "b", 3, Some(found("a", 2, 2, 1))),
        delete(40, 50, 5, Some(found("b", 2, 3, 2))),
        put(60, 70, "c", 6, None),
    ]
}

fn with(more: impl IntoIterator<Item = Call>) -> Vec<Call> {
    writes_in_turn().into_iter().chain(more).collect()
}

#[test]
fn sequential_calls_are_linearizable() {
    let reads = [
        get(12, 14, 2, Some(found("a", 2, 2, 1))),
        get(32, 34, 3, Some(found("b", 2, 3, 2))),
        get(32, 34, 4, Some(found("b", 2, 3, 2))),
        get(52, 54, 5, None),
        get(72, 74, 9, Some(found("c", 6, 6, 1))),
    ];
    assert_eq!(check(&with(reads), &history(), &[(55, 5)]), Ok(()));
}

#[test]
fn concurrent_calls_may_take_effect_in_any_order() {
    let both = [get(15, 35, 2, Some(found("a", 2, 2, 1))), get(15, 35, 3, Some(found("b", 2, 3, 2)))];
    assert_eq!(check(&with(both), &history(), &[]), Ok(()));
    // The second write was sent first.
    let swapped = vec![put(5, 30, "b", 3, Some(found("a", 2, 2, 1))), put(10, 20, "a", 2, None)];
    assert_eq!(check(&swapped, &history()[..2], &[]), Ok(()));
}

#[test]
fn a_linearizable_read_of_an_old_revision_is_stale() {
    let read = get(35, 38, 2, Some(found("a", 2, 2, 1)));
    let stale = check(&with([read.clone()]), &history(), &[]);
    assert!(matches!(stale, Err(Violation::Stale { seen: 3, .. })), "{stale:?}");
    // A serializable read may return it.
    let asked = Call { serializable: true, ..read };
    assert_eq!(check(&with([asked]), &history(), &[]), Ok(()));
}

#[test]
fn a_read_after_a_watch_event_must_not_be_older() {
    // The write of revision 3 runs from 20 to 30.
    let read = |from| get(from, 28, 2, Some(found("a", 2, 2, 1)));
    assert_eq!(check(&with([read(22)]), &history(), &[(24, 3)]), Ok(()));
    let stale = check(&with([read(25)]), &history(), &[(24, 3)]);
    assert!(matches!(stale, Err(Violation::Stale { seen: 3, .. })), "{stale:?}");
}

#[test]
fn a_read_must_return_the_value_at_its_revision() {
    let read = get(32, 34, 3, Some(found("a", 2, 2, 1)));
    let wrong = check(&with([read]), &history(), &[]);
    assert!(matches!(wrong, Err(Violation::WrongAnswer { .. })), "{wrong:?}");
    let read = get(52, 54, 5, Some(found("b", 2, 3, 2)));
    let wrong = check(&with([read]), &history(), &[]);
    assert!(matches!(wrong, Err(Violation::WrongAnswer { .. })), "{wrong:?}");
}

#[test]
fn an_acknowledged_write_must_be_in_the_history() {
    let lost = check(&with([put(80, 90, "d", 7, Some(found("c", 6, 6, 1)))]), &history(), &[]);
    assert!(matches!(lost, Err(Violation::Lost { .. })), "{lost:?}");
    // Another write has the same revision, as if a leader had acknowledged a write without a quorum.
    let mut calls = writes_in_turn();
    calls[3] = put(60, 70, "x", 6, None);
    let lost = check(&calls, &history(), &[]);
    assert!(matches!(lost, Err(Violation::OtherEvents { .. })), "{lost:?}");
}

#[test]
fn two_writes_cannot_have_the_same_revision() {
    let split = check(&with([put(62, 68, "x", 6, None)]), &history(), &[]);
    assert!(matches!(split, Err(Violation::OneRevisionTwice { revision: 6, .. })), "{split:?}");
}

#[test]
fn a_write_without_a_response_may_or_may_not_take_effect() {
    let mut calls = writes_in_turn();
    calls[1] = unreturned(calls[1].clone());
    calls[2] = unreturned(calls[2].clone());
    calls.push(unreturned(put(25, 25, "never", 0, None)));
    calls.push(unreturned(delete(75, 75, 0, None)));
    assert_eq!(check(&calls, &history(), &[]), Ok(()));
}

#[test]
fn a_write_without_a_response_takes_effect_at_most_once_and_not_before_its_call() {
    let twice = [event(2, Some(found("a", 2, 2, 1))), event(3, Some(found("a", 2, 3, 2)))];
    let calls = [unreturned(put(0, 0, "a", 0, None))];
    assert_eq!(check(&calls, &twice[..1], &[]), Ok(()));
    let again = check(&calls, &twice, &[]);
    assert!(matches!(again, Err(Violation::Unexplained { .. })), "{again:?}");
    // Revision 3 was known when the call was sent, so it cannot have created revision 2.
    let late = [unreturned(put(40, 40, "a", 0, None))];
    let early = check(&late, &twice[..1], &[(35, 3)]);
    assert!(matches!(early, Err(Violation::Unexplained { .. })), "{early:?}");
}

#[test]
fn an_event_without_a_call_is_unexplained() {
    let calls = &writes_in_turn()[..2];
    let unexplained = check(calls, &history()[..3], &[]);
    assert!(matches!(unexplained, Err(Violation::Unexplained { .. })), "{unexplained:?}");
}

#[test]
fn a_history_must_be_in_order() {
    let mut history = history();
    history.swap(0, 1);
    let broken = check(&writes_in_turn(), &history, &[]);
    assert!(matches!(broken, Err(Violation::BrokenHistory { .. })), "{broken:?}");
}

/// Two concurrent transactions that compare the same key: only one order explains both responses.
fn compared(answers: [(bool, Option<Found>); 2]) -> Vec<Call> {
    let [first, second] = answers;
    let txn = |from, value: &str, revision, (succeeded, before): (bool, Option<Found>)| Call {
        client: "t".to_owned(),
        called: from,
        request: Request {
            conditions: vec![Condition::ModRevision("k".to_owned(), 2)],
            then: vec![Step::Put("k".to_owned(), value.to_owned())],
            otherwise: vec![Step::Get("k".to_owned())],
        },
        serializable: false,
        returned: Some(Return {
            at: from + 10,
            revision,
            answer: Answer {
                succeeded,
                outcomes: vec![if succeeded { StepResult::Put(before) } else { StepResult::Got(before) }],
            },
        }),
    };
    vec![put(0, 10, "a", 2, None), txn(20, "b", 3, first), txn(21, "x", 3, second)]
}

#[test]
fn transactions_are_checked_against_the_state_at_their_revision() {
    let a = found("a", 2, 2, 1);
    let b = found("b", 2, 3, 2);
    let good = compared([(true, Some(a.clone())), (false, Some(b))]);
    assert_eq!(check(&good, &history()[..2], &[]), Ok(()));
    // The second saw the state before the first, but its comparison failed.
    let reordered = compared([(true, Some(a.clone())), (false, Some(a.clone()))]);
    let wrong = check(&reordered, &history()[..2], &[]);
    assert!(matches!(wrong, Err(Violation::WrongAnswer { .. })), "{wrong:?}");
    // Both report that their comparison was true.
    let both = compared([(true, Some(a.clone())), (true, Some(a))]);
    let wrong = check(&both, &history()[..2], &[]);
    assert!(matches!(wrong, Err(Violation::OneRevisionTwice { .. })), "{wrong:?}");
}

#[test]
fn a_transaction_must_evaluate_its_comparison_correctly() {
    let mut calls = compared([(true, Some(found("a", 2, 2, 1))), (false, Some(found("b", 2, 3, 2)))]);
    calls[1].request.conditions = vec![Condition::Value("k".to_owned(), "other".to_owned())];
    let wrong = check(&calls, &history()[..2], &[]);
    assert!(matches!(wrong, Err(Violation::WrongAnswer { .. })), "{wrong:?}");
}
