//! Counters and figures for `/v2/stats`.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Map, Value};

use crate::request::Operation;

/// Successful and failed requests of this member, by operation, since its start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    requests: [[AtomicU64; 2]; 7],
    expired: AtomicU64,
    pub(crate) watchers: AtomicU64,
}

/// The names of the operations in etcd's statistics, in the order of the counters.
const NAMES: [&str; 7] = ["gets", "sets", "delete", "update", "create", "compareAndSwap", "compareAndDelete"];

impl Counters {
    pub(crate) fn count(&self, operation: &Operation, is_success: bool) {
        let row = match operation {
            Operation::Get | Operation::QuorumGet => 0,
            Operation::Set => 1,
            Operation::Delete => 2,
            Operation::Update => 3,
            Operation::Create | Operation::CreateInOrder => 4,
            Operation::CompareAndSwap(_) => 5,
            Operation::CompareAndDelete(_) => 6,
            Operation::Watch { .. } => return,
        };
        self.requests[row][usize::from(!is_success)].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn expired(&self, nodes: usize) {
        self.expired.fetch_add(nodes as u64, Ordering::Relaxed);
    }

    /// The body of `/v2/stats/store`.
    pub(crate) fn json(&self) -> String {
        let get = |counter: &AtomicU64| Value::from(counter.load(Ordering::Relaxed));
        let mut json = Map::new();
        for (name, [success, fail]) in NAMES.iter().zip(&self.requests) {
            json.insert(format!("{name}Success"), get(success));
            json.insert(format!("{name}Fail"), get(fail));
        }
        json.insert("expireCount".to_owned(), get(&self.expired));
        json.insert("watchers".to_owned(), get(&self.watchers));
        Value::from(json).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_operation_and_result() {
        let counters = Counters::default();
        counters.count(&Operation::QuorumGet, true);
        counters.count(&Operation::CreateInOrder, false);
        counters.expired(2);
        let json: Value = serde_json::from_str(&counters.json()).unwrap();
        assert_eq!((&json["getsSuccess"], &json["getsFail"]), (&1.into(), &0.into()));
        assert_eq!((&json["createFail"], &json["expireCount"]), (&1.into(), &2.into()));
        assert_eq!(json.as_object().unwrap().len(), 16);
    }
}
