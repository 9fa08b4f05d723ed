//! Folds repeated refusals into counts, so that a client that retries does not rotate the changes out of the files.
//!
//! A refusal belongs to four nested groups, each with a number of lines a minute. A folded refusal uses no line of the wider
//! groups, so it does not cost another client its line. Only a line creates a group, which bounds their number.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use api::internal::Author;
use bytes::Bytes;

use super::record::TEXT_BYTES_MAX;
use super::{AuditEvent, AuditRecord};

/// The lines of all refusals, of one IP address, of one user there, and of one request of that user.
const LINES_MAX: [u32; 4] = [3000, 600, 300, 10];
/// How often the audit writer logs the counts of folded refusals.
pub(super) const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// The rate limits of all groups reset after this many intervals, which is one minute.
const COUNTS_PER_PERIOD: u64 = 6;

/// The refusals of the current period. A group is known by the hash of its fields.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    lines: BTreeMap<u64, u32>,
    folded: BTreeMap<u64, FoldedRefusals>,
    intervals: u64,
}

/// The fields that the refusals of a group share, with the time of the first one.
#[derive(Debug, Default)]
pub(super) struct FoldedRefusals {
    author: Author,
    operation: String,
    key: Bytes,
    result: String,
    count: i64,
}

impl Repeats {
    /// Counts a refusal, and returns whether it gets no line of its own.
    pub(super) fn folds(&mut self, record: &AuditRecord<'_>) -> bool {
        let Author { address, user, certificate, via, time, .. } = record.author;
        // A client that retries may open a new connection each time.
        let ip = &address[..address.iter().rposition(|byte| *byte == b':').unwrap_or(0)];
        let user = user.as_deref().unwrap_or(record.user);
        let mut hasher = DefaultHasher::new();
        let request = [via, record.operation.as_bytes(), record.key, record.result.as_bytes()];
        let fields: [&[&[u8]]; 4] = [&[], &[ip], &[user, certificate], &request];
        let groups = fields.map(|fields| {
            fields.hash(&mut hasher);
            hasher.finish()
        });
        let is_full = |level: &usize| self.lines.get(&groups[*level]) == Some(&LINES_MAX[*level]);
        let Some(level) = (0..groups.len()).rfind(is_full) else {
            groups.into_iter().for_each(|group| *self.lines.entry(group).or_default() += 1);
            return false;
        };
        let folded = self.folded.entry(groups[level]).or_insert_with(|| {
            // One byte more lets the line show that the text was cut.
            let copy = |text: &[u8]| Bytes::copy_from_slice(&text[..text.len().min(TEXT_BYTES_MAX + 1)]);
            let from = |first: usize, text: &[u8]| if level >= first { copy(text) } else { Bytes::new() };
            let text = |text: &str| String::from_utf8_lossy(&from(3, text.as_bytes())).into_owned();
            let author = Author {
                time: *time,
                address: from(1, ip),
                via: from(3, via),
                user: Some(from(2, user)),
                certificate: from(2, certificate),
            };
            let operation = text(record.operation);
            let key = from(3, record.key);
            let result = text(record.result);
            FoldedRefusals { author, operation, key, result, count: 0 }
        });
        folded.count += 1;
        true
    }

    /// Ends an [interval](COUNT_INTERVAL), and returns its counts.
    pub(super) fn take(&mut self) -> Vec<FoldedRefusals> {
        self.intervals += 1;
        if self.intervals.is_multiple_of(COUNTS_PER_PERIOD) {
            self.lines.clear();
        }
        std::mem::take(&mut self.folded).into_values().collect()
    }
}

impl FoldedRefusals {
    pub(super) fn record(&self) -> AuditRecord<'_> {
        let Self { author, operation, key, result, count } = self;
        AuditRecord {
            operation,
            key,
            result,
            records: *count,
            ..AuditRecord::new(AuditEvent::Refusal, author)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers stand for the address, the user, the key and the port.
    fn folds(repeats: &mut Repeats, [ip, user, key, port]: [u32; 4]) -> bool {
        let mut author = Author::default();
        let user = user.to_be_bytes();
        let key = key.to_be_bytes();
        author.address = format!("[::{ip}]:{port}").into();
        repeats.folds(&AuditRecord {
            user: &user,
            key: &key,
            ..AuditRecord::new(AuditEvent::Refusal, &author)
        })
    }

    #[test]
    fn a_flood_is_counted_whatever_it_varies_and_other_clients_keep_their_lines() {
        let with = |field, value| std::array::from_fn(|at| if at == field { value } else { 0 });
        for (varied, lines) in LINES_MAX.into_iter().enumerate() {
            let mut repeats = Repeats::default();
            for n in 0..5000 {
                assert_eq!(folds(&mut repeats, with(varied, n)), n >= lines);
            }
            assert!((0..varied).all(|wider| !folds(&mut repeats, with(wider, 1))));
            let [folded] = &repeats.take()[..] else { panic!("one group is full") };
            assert_eq!(folded.count, i64::from(5000 - lines));
            assert_eq!((folded.author.address == "[::0]", folded.key.is_empty()), (varied > 0, varied < 3));
            assert!(
                (1..COUNTS_PER_PERIOD).all(|_| repeats.take().is_empty()) && !folds(&mut repeats, [0; 4])
            );
        }
    }
}
