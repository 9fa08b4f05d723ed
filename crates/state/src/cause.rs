//! The request behind each revision, for an audit log.

use std::cell::RefCell;

use api::internal::request::Command;
use api::internal::{BatchAuthors, RequestAuthor};
use bytes::Bytes;
use prost::Message as _;

use crate::request_counts;

/// The request that made the revisions since the previous cause.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Cause {
    /// The last of those revisions.
    pub revision: i64,
    /// The kind of the request, such as `Txn`.
    pub operation: &'static str,
    /// The lease whose end deleted the keys, or 0.
    pub lease: i64,
    /// Who sent the request.
    pub sender: RequestAuthor,
}

/// Collects the causes of a batch. The state does not depend on them.
#[derive(Default)]
pub(crate) struct Causes {
    found: RefCell<Vec<Cause>>,
    /// The senders of the next requests of the entry.
    senders: std::vec::IntoIter<RequestAuthor>,
    /// The request that is being applied, with the revision before it.
    current: Cause,
}

impl Causes {
    /// An invalid author must not stop this member, because members without an audit log ignore it.
    pub(crate) fn begin_entry(&mut self, data: &Bytes) {
        self.senders = BatchAuthors::decode(data.clone()).unwrap_or_default().requests.into_iter();
    }

    pub(crate) fn begin_request(&mut self, command: Option<&Command>, revision: i64) {
        let operation = match command {
            Some(Command::LeaseExpire(_)) => "LeaseExpire",
            Some(Command::Standby(_)) => "Standby",
            other => other.and_then(request_counts::op).unwrap_or_default(),
        };
        self.current =
            Cause { revision, operation, lease: 0, sender: self.senders.next().unwrap_or_default() };
    }

    fn is_new(&self, revision: i64) -> bool {
        revision > self.current.revision
            && self.found.borrow().last().is_none_or(|last| last.revision < revision)
    }

    /// One request may end many leases, each in a revision of its own.
    pub(crate) fn end_lease(&self, lease: i64, revision: i64) {
        if self.is_new(revision) {
            self.found.borrow_mut().push(Cause { revision, lease, ..self.current.clone() });
        }
    }

    pub(crate) fn end_request(&mut self, revision: i64) {
        if self.is_new(revision) {
            self.found.get_mut().push(Cause { revision, ..std::mem::take(&mut self.current) });
        }
    }

    pub(crate) fn finish(self) -> Vec<Cause> {
        self.found.into_inner()
    }
}
