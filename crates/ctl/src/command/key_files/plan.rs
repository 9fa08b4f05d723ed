//! Compares the input of an import with one revision of the cluster.

use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use api::status;
use client::{Client, Get, Txn};

use super::spool::{Spool, SpooledKey, take_batch};
use super::{directory, keys, next_page, read_error};
use crate::command::Session;
use crate::command::get::pages_of;
use crate::command::history::diff;
use crate::failure::{Failure, Result};
use crate::go::{printable, quote};
use crate::output::{err_line, out};

/// The operations and bytes that fit a transaction by default.
pub(super) const BATCH: (usize, usize) = (128, 1 << 20);
const DEFAULT_REQUEST_BYTES: usize = 1536 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ImportCounts {
    pub(super) created: u64,
    pub(super) updated: u64,
    pub(super) deleted: u64,
    pub(super) unchanged: u64,
    pub(super) leased: u64,
}

pub(super) struct ImportPlan<'a> {
    pub(super) session: &'a Session,
    pub(super) client: &'a Client,
    revision: i64,
    /// The weight of all changes.
    weight: usize,
    pub(super) shows_diff: bool,
    pub(super) is_directory: bool,
    pub(super) lacks_values: bool,
    pub(super) puts: Spool,
    pub(super) deletes: Spool,
    pub(super) largest: Option<SpooledKey>,
    pub(super) counts: ImportCounts,
}

impl<'a> ImportPlan<'a> {
    /// Learns the revision from a key of the input, because the user may not be permitted to read others.
    pub(super) async fn new(session: &'a Session, client: &'a Client, key: Option<Vec<u8>>) -> Result<Self> {
        let header = match key {
            Some(key) => session.within(client.get(key).count_only()).await?.header,
            None => None,
        };
        Ok(Self {
            session,
            client,
            revision: header.map_or(0, |header| header.revision),
            weight: 0,
            shows_diff: false,
            is_directory: false,
            lacks_values: false,
            puts: Spool::default(),
            deletes: Spool::default(),
            largest: None,
            counts: ImportCounts::default(),
        })
    }

    pub(super) async fn add_puts(&mut self, input: &mut Spool) -> Result {
        let mut input = input.sorted().peekable();
        let mut edited = None;
        while input.peek().is_some() {
            let batch = take_batch(&mut input, BATCH)?;
            let stored =
                look_up(self.session, self.client, &batch, self.revision).await.map_err(read_error)?;
            for (new, old) in batch.into_iter().zip(stored) {
                let old_value = old.as_ref().map(|old| &old.value[..]);
                match new.value.as_deref().filter(|_| old.as_ref().is_none_or(|old| old.lease == 0)) {
                    None => self.skip_leased(&new.key)?,
                    Some(value) if Some(value) == old_value => self.counts.unchanged += 1,
                    Some(_) if self.lacks_values && old.is_some() => {
                        let key = quote(&new.key);
                        return Err(Failure::invalid_input(format!(
                            "the input has no values, as from `get --keys-only`, and would empty {key}"
                        )));
                    }
                    Some(value) => {
                        if let Some(mark) = editor_mark(old_value, value).filter(|_| self.is_directory) {
                            edited.get_or_insert_with(|| (0, quote(&new.key), mark)).0 += 1;
                        }
                        // A failed `command > file` leaves such a file.
                        if self.is_directory && value.is_empty() && old.is_some() {
                            err_line(format!("Warning: an empty file empties {}", quote(&new.key)));
                        }
                        self.add(new, old.as_ref())?;
                    }
                }
            }
        }
        if let Some((count, key, mark)) = edited {
            err_line(format!(
                "Warning: files are imported byte for byte, and an editor may have added bytes to {}: {key} gets {mark}",
                keys(count)
            ));
        }
        Ok(())
    }

    pub(super) async fn add_deletes(&mut self, input: &mut Spool, prefix: &[u8]) -> Result {
        let mut input = input.sorted();
        let mut pages = pages_of(self.client, prefix, self.revision);
        let mut wanted = input.next().transpose()?;
        while let Some(page) = next_page(self.session, self.client, &mut pages).await? {
            for old in page {
                while wanted.as_ref().is_some_and(|wanted| wanted.key < old.key) {
                    wanted = input.next().transpose()?;
                }
                let is_ignored =
                    self.is_directory && old.key.strip_prefix(prefix).is_some_and(directory::is_ignored);
                if is_ignored || wanted.as_ref().is_some_and(|wanted| wanted.key == old.key) {
                    continue;
                }
                match old.lease {
                    0 => self.add(
                        SpooledKey { key: old.key.to_vec(), value: None, mod_revision: 0 },
                        Some(&old),
                    )?,
                    _ => self.skip_leased(&old.key)?,
                }
            }
        }
        Ok(())
    }

    pub(super) fn changes(&self) -> u64 {
        self.counts.created + self.counts.updated + self.counts.deleted
    }

    /// A dry run sends no write, so it does not learn the limits of the cluster.
    pub(super) fn warn(&self, is_dry: bool) {
        if self.lacks_values && self.counts.created > 0 {
            err_line("Warning: all values are empty, as in the output of `get --keys-only`");
        }
        let Some(largest) = self.largest.as_ref().filter(|_| is_dry) else { return };
        if largest.weight() > DEFAULT_REQUEST_BYTES {
            err_line(format!("Warning: {} exceeds the default --max-request-bytes", quote(&largest.key)));
        } else if self.changes() > BATCH.0 as u64 || self.weight > DEFAULT_REQUEST_BYTES {
            err_line("With the default limits of a transaction, this import would not be atomic.");
        }
    }

    fn skip_leased(&mut self, key: &[u8]) -> Result {
        self.counts.leased += 1;
        if self.shows_diff {
            out(format!("skip {} (has a lease)\n", printable(key)))?;
        }
        Ok(())
    }

    fn add(&mut self, mut change: SpooledKey, old: Option<&KeyValue>) -> Result {
        change.mod_revision = old.map_or(0, |old| old.mod_revision);
        let (verb, count, spool) = match (&change.value, old) {
            (None, _) => ("delete", &mut self.counts.deleted, &mut self.deletes),
            (_, None) => ("create", &mut self.counts.created, &mut self.puts),
            _ => ("update", &mut self.counts.updated, &mut self.puts),
        };
        *count += 1;
        self.weight += change.weight();
        if self.largest.as_ref().is_none_or(|largest| largest.weight() < change.weight()) {
            self.largest = Some(change.clone());
        }
        if self.shows_diff {
            let [before, now] =
                [old.map(|old| &old.value[..]), change.value.as_deref()].map(Option::unwrap_or_default);
            let lines = if before == now { String::new() } else { diff::lines(before, now) };
            let mark = old
                .and(editor_mark(Some(before), now))
                .map(|mark| format!(" (gets {mark})"))
                .unwrap_or_default();
            return Ok(out(format!("{verb} {}{mark}\n{lines}", printable(&change.key)))?);
        }
        spool.push(change)
    }
}

/// Invisible bytes that the new value has and the old one lacks.
fn editor_mark(old: Option<&[u8]>, new: &[u8]) -> Option<&'static str> {
    let gains = |has: fn(&[u8]) -> bool| has(new) && !old.is_some_and(has);
    if gains(|value| matches!(value, [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..])) {
        Some("a byte order mark")
    } else if gains(|value| std::str::from_utf8(value).is_ok_and(|text| text.contains("\r\n"))) {
        Some("CRLF line endings")
    } else {
        // A new document of several lines usually ends with a line break.
        let is_unusual = old.is_some() || !new.trim_ascii_end().contains(&b'\n');
        (is_unusual && gains(|value| value.ends_with(b"\n"))).then_some("a final newline")
    }
}

/// Whether a request was refused for its size, without an effect.
pub(super) fn is_too_large(error: &client::Error) -> bool {
    error.is(status::TOO_MANY_OPS)
        || error.is(status::REQUEST_TOO_LARGE)
        || error.to_string().contains("larger than max")
}

/// The stored state of each key.
pub(super) async fn look_up(
    session: &Session,
    client: &Client,
    keys: &[SpooledKey],
    revision: i64,
) -> client::Result<Vec<Option<KeyValue>>> {
    let mut found = Vec::new();
    let mut rest = keys;
    let mut count = keys.len();
    while let Some(part) = rest.chunks(count.max(1)).next() {
        let gets = part.iter().map(|one| Get::new(one.key.clone()).revision(revision));
        match session.within(client.txn(Txn::new().then(gets))).await {
            Err(error) if count > 1 && is_too_large(&error) => count /= 2,
            response => {
                found.extend(response?.responses.into_iter().map(|op| match op.response {
                    Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
                    _ => None,
                }));
                rest = &rest[part.len()..];
            }
        }
    }
    Ok(found)
}
