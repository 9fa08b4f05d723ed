//! The method Space of the Store service: what fills the store, with the history.

use std::cmp::Reverse;
use std::sync::Arc;

use api::etcdrs::v1::{Space, SpaceResponse, UsageRequest};
use bytes::Bytes;
use mvcc::{KeySpace, RangeOptions, ReadTxn, SpaceCursor};

use super::usage::{CHILDREN_MAX, PREFIX_BYTES_MAX, authorize, limit};
use crate::grpc::{Failure, Framed};
use crate::services::caller::Caller;
use crate::services::{GrpcServer, decode, encode};

/// One turn reads at most this many revisions. A page ends with the key at which it has read as many.
const ENTRIES_MAX: u64 = 50_000;

pub(crate) async fn space(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: UsageRequest = decode(&raw)?;
    let right = authorize(server, caller, &request).await?;
    let page = if request.largest_first {
        largest(server, caller, &request).await?
    } else {
        read(server, caller, request.clone(), limit(&request)).await?
    };
    right.recheck(&server.member.users.rules())?;
    let SpacePage { total, children, next } = page;
    encode::frame(&SpaceResponse {
        header: Some(server.member.header_now()),
        total: Some(Space { prefix: request.prefix, ..total }),
        children,
        next,
        compact_revision: server.member.reader.compact_revision().max(0),
    })
}

/// The children in a part of a prefix, and their sum.
#[derive(Debug, Default)]
struct SpacePage {
    total: Space,
    children: Vec<Space>,
    /// Where the next page begins; empty at the end.
    next: Bytes,
}

async fn read(
    server: &GrpcServer,
    caller: &Caller,
    request: UsageRequest,
    limit: usize,
) -> Result<SpacePage, Failure> {
    let mut scan = PageScan::new(request, limit, ENTRIES_MAX);
    loop {
        let reader = server.member.reader.clone();
        let work = move || (scan.advance(&reader.read()), scan);
        let (has_more, advanced) = server.admission.compute(caller.connection, work).await?;
        if !has_more? {
            return Ok(advanced.page);
        }
        scan = advanced;
    }
}

/// Reads all pages and keeps the largest children. The memory grows with the limit, not with the number of all
/// children.
async fn largest(server: &GrpcServer, caller: &Caller, request: &UsageRequest) -> Result<SpacePage, Failure> {
    let mut all = SpacePage::default();
    loop {
        let request_of_page = UsageRequest { from: all.next, ..request.clone() };
        let page = read(server, caller, request_of_page, CHILDREN_MAX).await?;
        add(&mut all.total, &page.total);
        page.children.into_iter().for_each(|child| append(&mut all.children, child));
        all.next = page.next;
        // The next page may continue the last child.
        let open = if all.next.is_empty() { None } else { all.children.pop() };
        keep_largest(&mut all.children, limit(request));
        all.children.extend(open);
        if all.next.is_empty() {
            return Ok(all);
        }
    }
}

/// The prefix with the most keys and history, and their size. It is as deep as it must be to tell a resource of Kubernetes.
pub(crate) async fn largest_prefix(server: &GrpcServer, caller: &Caller) -> Option<(Bytes, i64)> {
    let request = UsageRequest { separator: "/".into(), depth: 2, limit: 1, ..UsageRequest::default() };
    let SpacePage { total, mut children, .. } = largest(server, caller, &request).await.ok()?;
    let size = |space: &Space| space.bytes + space.history_bytes;
    // One of many similar keys explains nothing.
    let child = children.pop().filter(|child| !child.is_key || 4 * size(child) >= size(&total))?;
    let (keys, end) = match RangeOptions::prefix(child.prefix.clone()) {
        range if child.is_key => (range.key, Bytes::new()),
        range => (range.key, range.range_end),
    };
    server.authorize(caller, |permit| permit.watch(&keys, &end)).await.ok()?;
    Some((child.prefix.clone(), size(&child)))
}

fn keep_largest(children: &mut Vec<Space>, limit: usize) {
    children.sort_by_key(|child| Reverse(child.bytes + child.history_bytes));
    let mut bytes = 0;
    let fitting = children.iter().take_while(|child| {
        bytes += child.prefix.len();
        bytes <= PREFIX_BYTES_MAX
    });
    let fitting = fitting.count();
    children.truncate(fitting.clamp(1, limit));
}

/// The progress of the scan for one page. The revisions of one key may take several turns.
struct PageScan {
    request: UsageRequest,
    /// The maximum number of children.
    limit: usize,
    entries_max: u64,
    cursor: SpaceCursor,
    page: SpacePage,
    /// The revisions that the page has counted.
    entries: u64,
    /// The size of the children's prefixes.
    prefix_bytes: usize,
}

impl PageScan {
    fn new(request: UsageRequest, limit: usize, entries_max: u64) -> Self {
        let cursor = SpaceCursor::new(&request.prefix, &request.from);
        Self { request, limit, entries_max, cursor, page: SpacePage::default(), entries: 0, prefix_bytes: 0 }
    }

    /// Reads for one turn. Returns whether the page needs another.
    fn advance(&mut self, view: &ReadTxn) -> mvcc::Result<bool> {
        let Self { request, limit, entries_max, cursor, page, entries, prefix_bytes } = self;
        let depth = usize::try_from(request.depth).unwrap_or_default().max(1);
        view.key_spaces(cursor, *entries_max, |found| {
            let key = &found.key[..];
            let level = (0..depth).try_fold(request.prefix.len(), |start, _| {
                mvcc::end_of_level(key, start, &request.separator)
            });
            let prefix = &key[..level.unwrap_or(key.len())];
            // A compacted key may still have records.
            let is_listed =
                !request.separator.is_empty() && (found.usage.keys > 0 || found.history_bytes > 0);
            let is_new = is_listed && page.children.last().is_none_or(|last| last.prefix != prefix);
            let is_full = page.children.len() >= *limit || *prefix_bytes + prefix.len() > PREFIX_BYTES_MAX;
            if is_new && is_full && !page.children.is_empty() {
                page.next = Bytes::copy_from_slice(key);
                return false;
            }
            *entries += found.entries;
            if is_new {
                *prefix_bytes += prefix.len();
                let prefix = Bytes::copy_from_slice(prefix);
                page.children.push(Space { prefix, is_key: level.is_none(), ..Space::default() });
            }
            let sizes = sizes(found);
            add(&mut page.total, &sizes);
            if let Some(child) = page.children.last_mut() {
                add(child, &sizes);
            }
            if *entries >= *entries_max {
                page.next = [key, &[0]].concat().into();
            }
            page.next.is_empty()
        })
    }
}

fn sizes(found: &KeySpace) -> Space {
    Space {
        keys: found.usage.keys.cast_signed(),
        bytes: found.usage.bytes.cast_signed(),
        history_bytes: found.history_bytes.cast_signed(),
        ..Space::default()
    }
}

fn add(sum: &mut Space, more: &Space) {
    sum.keys += more.keys;
    sum.bytes += more.bytes;
    sum.history_bytes += more.history_bytes;
}

/// Appends a child, or adds it to the last one if it continues that one.
fn append(children: &mut Vec<Space>, child: Space) {
    match children.last_mut().filter(|last| last.prefix == child.prefix) {
        Some(last) => add(last, &child),
        None => children.push(child),
    }
}

#[cfg(test)]
mod tests {
    use backend::MemBackend;
    use mvcc::{LeaseId, Store};

    use super::*;

    #[test]
    fn pages_of_any_size_add_up_to_the_same_children() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut txn = store.write();
        for key in ["a", "a/1", "a/1", "a/2", "b/1", "b/2", "c", "c", "d/1"] {
            txn.put(key.into(), "v".into(), LeaseId::NONE).unwrap();
            txn.end_request();
        }
        txn.delete_range(&"b/".into(), &"b0".into()).unwrap();
        txn.commit().unwrap();
        let view = store.reader().read();
        let children = |limit, entries_max| {
            let mut request = UsageRequest { separator: "/".into(), ..UsageRequest::default() };
            let mut children = Vec::new();
            loop {
                let mut scan = PageScan::new(request.clone(), limit, entries_max);
                let mut turns = 1;
                while scan.advance(&view).unwrap() {
                    turns += 1;
                }
                assert!(scan.entries <= turns * entries_max, "a turn also ends within a key");
                let page = scan.page;
                assert!(page.children.len() <= limit);
                page.children.into_iter().for_each(|child| append(&mut children, child));
                request.from = page.next;
                if request.from.is_empty() {
                    return children;
                }
            }
        };
        let whole = children(100, 100);
        let found: Vec<_> =
            whole.iter().map(|child| (&child.prefix[..], child.keys, child.history_bytes)).collect();
        assert_eq!(found, [(&b"a"[..], 1, 0), (b"a/", 2, 30), (b"b/", 0, 102), (b"c", 1, 28), (b"d/", 1, 0)]);
        for limit in 1..6 {
            for entries_max in 1..12 {
                assert_eq!(children(limit, entries_max), whole, "{limit} children, {entries_max} entries");
            }
        }
    }
}
