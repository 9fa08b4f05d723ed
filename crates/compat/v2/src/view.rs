//! Reads nodes: one with its surroundings for a write, or with its children for a client.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::error::{Error, Number, Refusal};
use crate::listing::Listing;
use crate::member::Keyspace;
use crate::node::{Action, Event, Node, Stored, now};
use crate::path::{NodePath, Place, Range, place};
use crate::request::{KeyRequest, Operation};

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";

/// The number of keys that are read at once.
pub(crate) const PAGE_KEYS: i64 = 1000;
/// A listing without descendants reads this many keys for each child on its last page. It skips the rest of a subdirectory
/// only at the end of a page, so pages grow only while they have children.
const KEYS_PER_CHILD: i64 = 16;
/// The size of the keys and values that are read at once, unless one value is larger.
const PAGE_BYTES: usize = 256 * 1024;

/// Whether a read waits until the member knows all that was acknowledged before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    Local,
    Linearizable,
}

/// What decides about a write: a node and the directories above it, all from one revision.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) revision: i64,
    /// The node, unless only its directory was asked for.
    pub(crate) node: Option<Stored>,
    /// Whether the node is a directory with children.
    pub(crate) is_occupied: bool,
    /// The directories above the node that do not exist, from the highest.
    pub(crate) missing: Vec<NodePath>,
    /// A file that is in the place of one of them.
    pub(crate) file_above: Option<NodePath>,
}

impl View {
    /// Reads the node `path` in `directory`. If a directory exists, so do all above it. They are not read,
    /// since a client may have no permission for them.
    pub(crate) async fn read<M: Keyspace>(
        member: &M,
        directory: &NodePath,
        path: Option<&NodePath>,
        consistency: Consistency,
    ) -> Result<Self, Refusal> {
        loop {
            match Self::read_once(member, directory, path, consistency).await {
                // A compaction has overtaken the read. The next one gets a newer state.
                Err(refusal) if refusal.is_compacted() => {}
                view => return view,
            }
        }
    }

    async fn read_once<M: Keyspace>(
        member: &M,
        directory: &NodePath,
        path: Option<&NodePath>,
        consistency: Consistency,
    ) -> Result<Self, Refusal> {
        let any = |range| RangeRequest { limit: 1, keys_only: true, ..range };
        let probe = |directory: &NodePath| (!directory.is_root()).then(|| any(get(directory.directory())));
        let is_found = |answer: Option<&RangeResponse>| answer.is_some_and(|answer| !answer.kvs.is_empty());
        let mut ranges = Vec::new();
        if let Some(path) = path {
            let [low, high] = path.children().map(request);
            ranges.extend([get(path.file()), get(path.directory()), any(low), any(high)]);
        }
        ranges.extend(probe(directory));
        let (revision, answers) = read(member, ranges, consistency).await?;
        let mut view = Self { revision, node: None, is_occupied: false, missing: vec![], file_above: None };
        // One transaction for each level, because a transaction has a limited number of operations.
        let mut above = directory.clone();
        let mut exists = is_found(answers.last());
        while let Some(parent) = above.parent().filter(|_| !exists) {
            let ranges = [any(get(above.file()))].into_iter().chain(probe(&parent));
            let ranges = ranges.map(|range| RangeRequest { revision, ..range }).collect();
            let (_, found) = read(member, ranges, Consistency::Local).await?;
            if is_found(found.first()) {
                view.file_above = Some(above);
            } else {
                view.missing.push(above);
            }
            above = parent;
            exists = is_found(found.get(1));
        }
        view.missing.reverse();
        if let (Some(path), [file, dir, low, high, ..]) = (path, &answers[..]) {
            let stored =
                |answer: &RangeResponse, dir| answer.kvs.first().map(|kv| Stored::new(path.clone(), dir, kv));
            view.node = stored(file, false).or_else(|| stored(dir, true));
            view.is_occupied = !low.kvs.is_empty() || !high.kvs.is_empty();
        }
        Ok(view)
    }

    /// Returns the node, or the error of a request that needs it.
    pub(crate) fn found(&self, path: &NodePath) -> Result<&Stored, Error> {
        let fail = |number, path: &NodePath| Err(Error::new(number, path.as_str(), self.revision));
        match (&self.file_above, self.missing.first(), &self.node) {
            (Some(file), ..) => fail(Number::NotADirectory, file),
            (None, Some(missing), _) => fail(Number::KeyNotFound, missing),
            (None, None, None) => fail(Number::KeyNotFound, path),
            (None, None, Some(node)) => Ok(node),
        }
    }
}

pub(crate) fn request((key, range_end): Range) -> RangeRequest {
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

pub(crate) fn get(key: Bytes) -> RangeRequest {
    request((key, Bytes::new()))
}

/// The request for the first keys of a range at a revision; 0 for the current one.
pub(crate) fn page(member: &impl Keyspace, range: Range, revision: i64, keys: i64) -> RangeRequest {
    let mut page = RangeRequest { limit: keys.min(PAGE_KEYS), revision, ..request(range) };
    while page.limit > 1 && member.weigh(&page) > PAGE_BYTES {
        page.limit /= 2;
    }
    page
}

/// Reads several ranges at one revision, which is returned, too.
async fn read<M: Keyspace>(
    member: &M,
    ranges: Vec<RangeRequest>,
    consistency: Consistency,
) -> Result<(i64, Vec<RangeResponse>), Refusal> {
    let serializable = consistency == Consistency::Local;
    let op =
        |range| RequestOp { request: Some(Request::RequestRange(RangeRequest { serializable, ..range })) };
    let txn = TxnRequest { success: ranges.into_iter().map(op).collect(), ..TxnRequest::default() };
    let answer: TxnResponse = member.call("/etcdserverpb.KV/Txn", txn).await?;
    let revision = answer.header.map_or(0, |header| header.revision);
    let ranges = answer.responses.into_iter().map(|op| match op.response {
        Some(Response::ResponseRange(range)) => range,
        _ => RangeResponse::default(),
    });
    Ok((revision, ranges.collect()))
}

/// Returns the revision of the state on this member.
pub(crate) async fn revision<M: Keyspace>(member: &M) -> Result<i64, Refusal> {
    Ok(read(member, Vec::new(), Consistency::Local).await?.0)
}

/// The result of an attempt to read a node.
enum Lookup {
    /// The response.
    Found(Bytes),
    Missing,
    /// The attempt must be repeated with this much memory.
    NeedsMemory(usize),
}

/// Serves a read. Returns the revision of the state with the response.
pub(crate) async fn get_node<M: Keyspace>(member: &M, request: &KeyRequest) -> Result<(i64, Bytes), Error> {
    let is_quorum = request.operation == Operation::QuorumGet;
    let consistency = if is_quorum { Consistency::Linearizable } else { Consistency::Local };
    loop {
        let revision = match find(member, request, consistency).await {
            Ok((revision, Lookup::Found(line))) => return Ok((revision, line)),
            Ok((revision, Lookup::Missing)) => revision,
            Ok((_, Lookup::NeedsMemory(bytes))) => {
                member.reserve_memory(bytes).await;
                continue;
            }
            // A compaction has overtaken the read. The next one gets a newer state.
            Err(refusal) if refusal.is_compacted() => continue,
            Err(refusal) => return Err(refusal.into()),
        };
        let missing = |path: &NodePath| Error::new(Number::KeyNotFound, path.as_str(), revision);
        let Some(directory) = request.path.parent() else { return Err(missing(&request.path)) };
        match View::read(member, &directory, Some(&request.path), consistency).await {
            // It was created in the meantime.
            Ok(view) => _ = view.found(&request.path)?,
            // The client may read this node, but not those above it.
            Err(refusal) if refusal.is_unauthorized() => return Err(missing(&request.path)),
            Err(refusal) => return Err(refusal.into()),
        }
    }
}

/// Reads a node and, if it is a directory, its children.
async fn find<M: Keyspace>(
    member: &M,
    wanted: &KeyRequest,
    consistency: Consistency,
) -> Result<(i64, Lookup), Refusal> {
    let path = &wanted.path;
    let now = now();
    let keys_after =
        |children: i64| if wanted.recursive { PAGE_KEYS } else { KEYS_PER_CHILD * children.max(1) };
    let first = page(member, path.subtree(), 0, keys_after(4));
    let mut refused = None;
    let (revision, answers) = match read(member, vec![first.clone(), get(path.file())], consistency).await {
        // The permission for a directory does not include a file of that name.
        Err(refusal) if refusal.is_unauthorized() => {
            refused = Some(refusal);
            read(member, vec![first], consistency).await?
        }
        answers => answers?,
    };
    if let Some(kv) = answers.get(1).and_then(|answer| answer.kvs.first()) {
        let file = Stored::new(path.clone(), false, kv);
        let bytes = file.response_memory();
        if !member.has_memory(bytes) {
            return Ok((revision, Lookup::NeedsMemory(bytes)));
        }
        let event = Event { action: Action::Get, node: Some(file.view(now)), prev_node: None };
        return Ok((revision, Lookup::Found(event.line())));
    }
    let mut answer = answers.into_iter().next().unwrap_or_default();
    let directory = match answer.kvs.first().filter(|first| first.key == path.directory()) {
        Some(first) => Stored::new(path.clone(), true, first).view(now),
        None if path.is_root() => Node { dir: true, ..Node::default() },
        None => return refused.map_or(Ok((revision, Lookup::Missing)), Err),
    };
    let mut listing = Listing::new(path.clone(), &directory);
    loop {
        let mut children = 0;
        for stored in answer.kvs.iter().filter_map(|kv| child(path, kv, wanted.recursive)) {
            children += 1;
            let node = stored.view(now);
            listing.push(stored.path, &node);
        }
        let next = answer.kvs.last().filter(|_| answer.more).map(|last| after(path, last, wanted.recursive));
        let used = listing.memory();
        if !member.has_memory(used) {
            let end = next.unwrap_or_else(|| path.end());
            return Ok((revision, Lookup::NeedsMemory(estimate(member, wanted, end, used))));
        }
        let Some(next) = next else { return Ok((revision, Lookup::Found(listing.line()))) };
        let rest = (next, path.end());
        drop(answer);
        // A call may be answered without waiting, and the thread has other clients.
        tokio::task::yield_now().await;
        answer = member
            .call(
                RANGE,
                RangeRequest { serializable: true, ..page(member, rest, revision, keys_after(children)) },
            )
            .await?;
    }
}

/// The memory for the next attempt to list a directory, after its keys before `end` have taken `used` bytes. It at
/// least doubles, so there are few attempts.
fn estimate(member: &impl Keyspace, wanted: &KeyRequest, end: Bytes, used: usize) -> usize {
    let all = member.weigh(&request(wanted.path.subtree()));
    let ratio = all / member.weigh(&request((wanted.path.directory(), end))).max(1);
    // Most of the remaining keys may be in subdirectories.
    let factor_max = if wanted.recursive { usize::MAX } else { 256 };
    used.saturating_mul((ratio + ratio / 8 + 1).clamp(2, factor_max))
}

/// The node that a key below `directory` holds, if it is to be listed.
fn child(directory: &NodePath, kv: &KeyValue, recursive: bool) -> Option<Stored> {
    let (path, dir) = match place(&kv.key)? {
        Place::File(path) => (path, false),
        Place::Directory(path) => (path, true),
        Place::Event(_) | Place::Lease(_) => return None,
    };
    let is_listed = directory.shows(&path) && (recursive || path.levels() == directory.levels() + 1);
    is_listed.then(|| Stored::new(path, dir, kv))
}

/// The key at which the listing of a directory goes on. Unless it is recursive, the rest of a subdirectory is
/// left out.
fn after(directory: &NodePath, last: &KeyValue, recursive: bool) -> Bytes {
    let inside = match place(&last.key) {
        Some(Place::Directory(path) | Place::Event(path) | Place::Lease(path)) => Some(path),
        Some(Place::File(path)) => path.parent(),
        None => None,
    };
    let name = inside.as_ref().and_then(|path| directory.relative(path)?.split('/').nth(1));
    match name {
        Some(name) if !recursive => directory.child(name).end(),
        _ => [&last.key[..], b"\0"].concat().into(),
    }
}
