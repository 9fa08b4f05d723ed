//! Checks linearizability: whether all responses can come from a single store that executes one request at a
//! time, each between its call and its return.
//!
//! In general this requires a search for a valid order, which grows exponentially with the number of
//! concurrent calls and of calls without a response. The existing crates search. Here no search is needed:
//! every response of etcd contains the revision of the store, and the history of the store (a watch from the
//! first revision) contains the events of each revision. So the order is known, and one pass checks that:
//!
//! - each revision was created by exactly one call, with the events that the history has;
//! - each acknowledged write has its revision, and its response matches the state before it;
//! - each read returns the state at the revision in its response;
//! - a call that starts after another one returned has no older revision, and a write has a newer one;
//! - a call without a response takes effect at most once, and not before it was sent.
//!
//! No value is written twice, so a revision identifies its call. Deletes without a response are
//! interchangeable. Revisions without an event in the history belong to other keys.

mod model;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use model::{Answer, Condition, Event, Found, Request, Step, StepResult, Store};

/// A time in nanoseconds since the start of the history.
pub type Moment = u64;

/// A call of a client.
#[derive(Debug, Clone)]
pub struct Call {
    /// The name of the client, for messages.
    pub client: String,
    /// When the call was sent.
    pub called: Moment,
    /// The request.
    pub request: Request,
    /// Whether the read was serializable, so that it may return an old state.
    pub serializable: bool,
    /// The response; `None` if there was none.
    pub returned: Option<Return>,
}

/// The response to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Return {
    /// When it arrived.
    pub at: Moment,
    /// The store's revision, from the answer's header.
    pub revision: i64,
    /// The answer.
    pub answer: Answer,
}

/// Why the responses are not linearizable.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// Two calls returned the same new revision.
    #[error("two writes made revision {revision}:\n{one:?}\n{other:?}")]
    OneRevisionTwice {
        /// The revision.
        revision: i64,
        /// The first call.
        one: Box<Call>,
        /// The second call.
        other: Box<Call>,
    },
    /// An acknowledged write is missing in the history.
    #[error("a write was lost: nothing happened at the revision of {call:?}")]
    Lost {
        /// The write.
        call: Box<Call>,
    },
    /// The history has other events at the revision of an acknowledged write.
    #[error("{call:?} should have caused {expected:?}, but the history has {happened:?}")]
    OtherEvents {
        /// The write.
        call: Box<Call>,
        /// The events that the write should have caused.
        expected: Vec<Event>,
        /// The events in the history.
        happened: Vec<Event>,
    },
    /// A response does not match the state of the store.
    #[error("{call:?} should have returned {expected:?}")]
    WrongAnswer {
        /// The call.
        call: Box<Call>,
        /// The correct response at this revision.
        expected: Answer,
    },
    /// A call returned a revision older than one that was known before it started.
    #[error("revision {seen} was known before {call:?}")]
    Stale {
        /// The call.
        call: Box<Call>,
        /// The revision that was known.
        seen: i64,
    },
    /// No call explains the events of a revision.
    #[error("no call explains {events:?}")]
    Unexplained {
        /// The events.
        events: Vec<Event>,
    },
    /// The history is out of order or contradicts itself.
    #[error("invalid history: {event:?}")]
    BrokenHistory {
        /// The first wrong event.
        event: Event,
    },
}

impl PartialEq for Call {
    fn eq(&self, other: &Self) -> bool {
        (&self.client, self.called, &self.request) == (&other.client, other.called, &other.request)
    }
}

/// Checks calls against the history of their keys.
///
/// `seen` contains the times at which watchers received revisions.
///
/// # Errors
/// The first violation.
pub fn check(calls: &[Call], history: &[Event], seen: &[(Moment, i64)]) -> Result<(), Violation> {
    let revisions = by_revision(history)?;
    check_order(calls, seen)?;
    let mut writers = writers(calls)?;
    for (revision, writer) in &writers {
        if !revisions.contains_key(revision) {
            return Err(Violation::Lost { call: Box::new((*writer).clone()) });
        }
    }
    let mut readers = readers(calls);
    let mut lost = Unreturned::new(calls, seen);
    let mut store = Store::default();
    for (revision, events) in &revisions {
        // Calls with an older revision saw the state before this one.
        let later = readers.split_off(revision);
        for call in std::mem::replace(&mut readers, later).into_values().flatten() {
            answers(call, &store)?;
        }
        match writers.remove(revision) {
            Some(call) => writes(call, &mut store, events)?,
            None => lost.explain(&mut store, *revision, events)?,
        }
    }
    for call in readers.into_values().flatten() {
        answers(call, &store)?;
    }
    Ok(())
}

fn by_revision(history: &[Event]) -> Result<BTreeMap<i64, Vec<Event>>, Violation> {
    let mut revisions: BTreeMap<i64, Vec<Event>> = BTreeMap::new();
    let mut last = 0;
    for event in history {
        let written = event.found.as_ref().map_or(event.revision, |found| found.mod_revision);
        if event.revision < last || written != event.revision {
            return Err(Violation::BrokenHistory { event: event.clone() });
        }
        last = event.revision;
        revisions.entry(event.revision).or_default().push(event.clone());
    }
    Ok(revisions)
}

/// The acknowledged writes by revision.
fn writers(calls: &[Call]) -> Result<BTreeMap<i64, &Call>, Violation> {
    let mut writers = BTreeMap::new();
    for (call, returned) in calls.iter().filter_map(|call| Some((call, call.returned.as_ref()?))) {
        if !returned.answer.wrote() {
            continue;
        }
        if let Some(other) = writers.insert(returned.revision, call) {
            return Err(Violation::OneRevisionTwice {
                revision: returned.revision,
                one: Box::new(other.clone()),
                other: Box::new(call.clone()),
            });
        }
    }
    Ok(writers)
}

/// The answered calls without a write, by the revision they saw.
fn readers(calls: &[Call]) -> BTreeMap<i64, Vec<&Call>> {
    let mut readers: BTreeMap<i64, Vec<&Call>> = BTreeMap::new();
    for (call, returned) in calls.iter().filter_map(|call| Some((call, call.returned.as_ref()?))) {
        if !returned.answer.wrote() {
            readers.entry(returned.revision).or_default().push(call);
        }
    }
    readers
}

/// Checks the response of a call that wrote nothing.
fn answers(call: &Call, store: &Store) -> Result<(), Violation> {
    let Some(returned) = &call.returned else { return Ok(()) };
    let (expected, _) = store.clone().run(&call.request, returned.revision);
    if expected != returned.answer {
        return Err(Violation::WrongAnswer { call: Box::new(call.clone()), expected });
    }
    Ok(())
}

/// Checks the response of an acknowledged write and its events.
fn writes(call: &Call, store: &mut Store, happened: &[Event]) -> Result<(), Violation> {
    let Some(returned) = &call.returned else { return Ok(()) };
    let (expected, events) = store.run(&call.request, returned.revision);
    if expected != returned.answer {
        return Err(Violation::WrongAnswer { call: Box::new(call.clone()), expected });
    }
    if events != happened {
        let call = Box::new(call.clone());
        let happened = happened.to_vec();
        return Err(Violation::OtherEvents { call, expected: events, happened });
    }
    Ok(())
}

/// Checks that no call returned an older revision than one that was known when it started.
fn check_order(calls: &[Call], seen: &[(Moment, i64)]) -> Result<(), Violation> {
    let known = Known::new(calls, seen);
    for (call, returned) in calls.iter().filter_map(|call| Some((call, call.returned.as_ref()?))) {
        let seen = known.before(call.called);
        // A write creates a new revision.
        let oldest = if returned.answer.wrote() { seen + 1 } else { seen };
        if !call.serializable && returned.revision < oldest {
            return Err(Violation::Stale { call: Box::new(call.clone()), seen });
        }
    }
    Ok(())
}

/// The newest revision that any client knew, by time.
struct Known {
    /// Sorted by time and by revision.
    steps: Vec<(Moment, i64)>,
}

impl Known {
    fn new(calls: &[Call], seen: &[(Moment, i64)]) -> Self {
        let returned = calls.iter().filter_map(|call| call.returned.as_ref());
        let mut steps: Vec<_> = returned.map(|returned| (returned.at, returned.revision)).collect();
        steps.extend_from_slice(seen);
        steps.sort_unstable();
        let mut newest = 0;
        for (_, revision) in &mut steps {
            newest = newest.max(*revision);
            *revision = newest;
        }
        Self { steps }
    }

    fn before(&self, moment: Moment) -> i64 {
        let earlier = self.steps.partition_point(|(at, _)| *at < moment);
        earlier.checked_sub(1).map_or(0, |last| self.steps[last].1)
    }
}

/// The calls without a response, indexed by their possible effects.
struct Unreturned<'a> {
    /// Puts by value.
    puts: BTreeMap<&'a str, Candidate<'a>>,
    /// Deletes by key; they are interchangeable.
    deletes: BTreeMap<&'a str, Vec<Candidate<'a>>>,
    /// The values whose calls have taken effect.
    happened: BTreeSet<&'a str>,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    request: &'a Request,
    /// The newest revision known when the call was sent; it can only take effect after this.
    after: i64,
}

impl<'a> Unreturned<'a> {
    fn new(calls: &'a [Call], seen: &[(Moment, i64)]) -> Self {
        let known = Known::new(calls, seen);
        let mut puts = BTreeMap::new();
        let mut deletes = BTreeMap::<_, Vec<_>>::new();
        for call in calls.iter().filter(|call| call.returned.is_none()) {
            let candidate = Candidate { request: &call.request, after: known.before(call.called) };
            for value in values(&call.request) {
                puts.insert(value, candidate);
            }
            if let [Step::Delete(key)] = call.request.then.as_slice() {
                deletes.entry(key.as_str()).or_default().push(candidate);
            }
        }
        Self { puts, deletes, happened: BTreeSet::new() }
    }

    /// Finds a call that explains the events, and applies it to the store.
    fn explain(&mut self, store: &mut Store, revision: i64, events: &[Event]) -> Result<(), Violation> {
        let unexplained = || Violation::Unexplained { events: events.to_vec() };
        let candidate = self.take(revision, events).ok_or_else(unexplained)?;
        let (_, would) = store.run(candidate.request, revision);
        if would == events { Ok(()) } else { Err(unexplained()) }
    }

    fn take(&mut self, revision: i64, events: &[Event]) -> Option<Candidate<'a>> {
        let value = events.iter().find_map(|event| Some(event.found.as_ref()?.value.as_str()));
        let Some(value) = value else {
            let deletes = self.deletes.get_mut(events.first()?.key.as_str())?;
            let first = deletes.iter().position(|candidate| candidate.after < revision)?;
            return Some(deletes.swap_remove(first));
        };
        let candidate = *self.puts.get(value).filter(|candidate| candidate.after < revision)?;
        // A call takes effect only once, even if it writes several values.
        let fresh = values(candidate.request).all(|value| self.happened.insert(value));
        fresh.then_some(candidate)
    }
}

/// All values that a request may put.
fn values(request: &Request) -> impl Iterator<Item = &str> {
    request.then.iter().chain(&request.otherwise).filter_map(|step| match step {
        Step::Put(_, value) => Some(value.as_str()),
        Step::Get(_) | Step::Delete(_) => None,
    })
}
