//! Joins the changes of a commit with the requests that caused them.

use api::internal::Author;
use mvcc::ChangeKind;
use state::{Cause, Outcome};

use super::queue::{Content, Extent, Loss};
use super::{AuditEvent, AuditLog, AuditRecord};

/// The usual size of a line.
const LINE_BYTES: usize = 256;

/// The line for a deleted key, without that key. `now` stands in for an author that the entry lacks.
pub(super) fn deleted<'a>(cause: &'a Cause, revision: i64, now: &'a Author) -> AuditRecord<'a> {
    AuditRecord {
        user: &cause.sender.username,
        operation: cause.operation,
        lease: cause.lease,
        revision,
        result: "ok",
        ..AuditRecord::new(AuditEvent::Delete, cause.sender.author.as_ref().unwrap_or(now))
    }
}

impl AuditLog {
    /// Adds lines or a gap for each revision of a commit, in their order. The commit follows the revision `last`.
    ///
    /// A standby that `has_skipped` revisions gets only their result, with deletes under other revisions than the source had.
    pub(crate) fn record_commit(&self, mut last: i64, outcome: &Outcome, has_skipped: bool) {
        let now = self.now();
        let queue = &self.state.queue;
        let mut requests = outcome.commit.changes.iter().peekable();
        let mut deletes = outcome.bulk_deletes.iter().peekable();
        let mut pending = (Vec::with_capacity(requests.len() * LINE_BYTES), Extent::default());
        let flush = |pending: &mut (Vec<u8>, Extent)| {
            if !pending.0.is_empty() {
                let (lines, extent) = std::mem::take(pending);
                queue.push(Content::Lines(lines), extent, false);
            }
        };
        for cause in &outcome.causes {
            if has_skipped && cause.operation == "Standby" {
                while requests.next_if(|request| request.main <= cause.revision).is_some() {}
                while deletes.next_if(|delete| delete.revision() <= cause.revision).is_some() {}
            }
            loop {
                let next = [
                    requests.peek().map(|request| request.main),
                    deletes.peek().map(|delete| delete.revision()),
                ];
                let Some(revision) = next.into_iter().flatten().min().filter(|next| *next <= cause.revision)
                else {
                    break;
                };
                if revision > last + 1 {
                    flush(&mut pending);
                    self.record_skip(last, revision - 1);
                }
                let extent = Extent::revisions(revision, revision);
                if let Some(request) = requests.next_if(|request| request.main == revision) {
                    for change in &request.changes {
                        let mut record = AuditRecord { key: &change.key, ..deleted(cause, revision, &now) };
                        if change.kind == ChangeKind::Put {
                            record.event = AuditEvent::Put;
                            record.lease = change.lease.get();
                        }
                        record.write(&self.state.member, &mut pending.0);
                    }
                    pending.1.extend(extent);
                } else if let Some(delete) = deletes.next() {
                    flush(&mut pending);
                    queue.push(Content::Deletes(delete.clone(), Box::new(cause.clone())), extent, false);
                }
                last = revision;
            }
        }
        flush(&mut pending);
        self.record_skip(last, outcome.commit.revision);
    }

    /// Adds a gap if the member went from the revision `last` to `revision` without applying the changes.
    pub(crate) fn record_skip(&self, last: i64, revision: i64) {
        if revision > last {
            self.state.queue.push(Content::Gap(Loss::Snapshot), Extent::revisions(last + 1, revision), false);
        }
    }
}
