//! A model of etcd's store that executes one request at a time.

use std::collections::BTreeMap;

/// The value and counters of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Its value.
    pub value: String,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that last wrote it.
    pub mod_revision: i64,
    /// The number of writes since its creation.
    pub version: i64,
}

/// A comparison in a transaction. A missing key has revision 0 and no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The key has this mod revision.
    ModRevision(String, i64),
    /// The key has this value.
    Value(String, String),
}

/// An operation of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Reads a key.
    Get(String),
    /// Writes a key.
    Put(String, String),
    /// Deletes a key.
    Delete(String),
}

/// A request. A simple one has no conditions and a single step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// If all of them are true, `then` is executed, otherwise `otherwise`.
    pub conditions: Vec<Condition>,
    /// The steps if the conditions are true.
    pub then: Vec<Step>,
    /// The steps if they are not.
    pub otherwise: Vec<Step>,
}

impl Request {
    /// A request with a single step and no conditions.
    pub fn plain(step: Step) -> Self {
        Self { conditions: Vec::new(), then: vec![step], otherwise: Vec::new() }
    }
}

/// The result of a step: a get returns the current key, a put and a delete the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepResult {
    /// The result of a get.
    Got(Option<Found>),
    /// The result of a put.
    Put(Option<Found>),
    /// The result of a delete.
    Deleted(Option<Found>),
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Whether the conditions were true.
    pub succeeded: bool,
    /// The results of the executed steps.
    pub outcomes: Vec<StepResult>,
}

impl Answer {
    /// Whether the request changed a key, and so created a revision.
    pub fn wrote(&self) -> bool {
        self.outcomes
            .iter()
            .any(|outcome| matches!(outcome, StepResult::Put(_) | StepResult::Deleted(Some(_))))
    }
}

/// A change of a key, as a watch reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The revision of the change.
    pub revision: i64,
    /// The key.
    pub key: String,
    /// The new state of the key; `None` if it was deleted.
    pub found: Option<Found>,
}

/// The state of the store at a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Store {
    keys: BTreeMap<String, Found>,
}

impl Store {
    /// Executes a request, which creates `revision` if it changes a key. Returns the response and the events.
    pub fn run(&mut self, request: &Request, revision: i64) -> (Answer, Vec<Event>) {
        let succeeded = request.conditions.iter().all(|condition| self.holds(condition));
        let steps = if succeeded { &request.then } else { &request.otherwise };
        let mut events = Vec::new();
        let outcomes = steps.iter().map(|step| self.step(step, revision, &mut events)).collect();
        (Answer { succeeded, outcomes }, events)
    }

    /// Applies an event.
    pub fn follow(&mut self, event: &Event) {
        match &event.found {
            Some(found) => self.keys.insert(event.key.clone(), found.clone()),
            None => self.keys.remove(&event.key),
        };
    }

    fn holds(&self, condition: &Condition) -> bool {
        match condition {
            Condition::ModRevision(key, revision) => {
                self.keys.get(key).map_or(0, |found| found.mod_revision) == *revision
            }
            Condition::Value(key, value) => self.keys.get(key).is_some_and(|found| found.value == *value),
        }
    }

    fn step(&mut self, step: &Step, revision: i64, events: &mut Vec<Event>) -> StepResult {
        match step {
            Step::Get(key) => StepResult::Got(self.keys.get(key).cloned()),
            Step::Put(key, value) => {
                let before = self.keys.get(key).cloned();
                let found = Found {
                    value: value.clone(),
                    create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
                    mod_revision: revision,
                    version: before.as_ref().map_or(1, |before| before.version + 1),
                };
                self.keys.insert(key.clone(), found.clone());
                events.push(Event { revision, key: key.clone(), found: Some(found) });
                StepResult::Put(before)
            }
            Step::Delete(key) => {
                let before = self.keys.remove(key);
                if before.is_some() {
                    events.push(Event { revision, key: key.clone(), found: None });
                }
                StepResult::Deleted(before)
            }
        }
    }
}
