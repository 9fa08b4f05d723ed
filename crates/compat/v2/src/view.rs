//! Reads nodes: one with its surroundings for a write, or with its children for a client.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use api::mvccpb::KeyValue;
use api::status::COMPACTED;
use bytes::Bytes;

use crate::error::{Error, Number, Refusal};
use crate::member::Keyspace;
use crate::node::{Action, Event, Node, Stored, now};
use crate::path::{NodePath, Place, Range, place};
use crate::request::{KeyRequest, Operation};

/// The number of keys that are read at once.
const PAGE: i64 = 1000;
/// Directories below this depth are not listed. A client of this API cannot create them, because a
/// transaction has fewer operations.
const DEPTH_MAX: usize = 100;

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
        let mut ranges = Vec::new();
        if let Some(path) = path {
            let [low, high] = path.children();
            let any = |range: Range| RangeRequest { limit: 1, keys_only: true, ..request(range) };
            ranges.extend([get(path.file()), get(path.directory()), any(low), any(high)]);
        }
        let own = ranges.len();
        // The directories that do not exist, from the lowest, and the one above them.
        let (mut absent, mut above) = (Vec::new(), directory.clone());
        let (revision, answers) = loop {
            let last = (!above.is_root()).then(|| get(above.directory()));
            let asked = ranges.iter().cloned().chain(last).collect();
            let (revision, answers) = read(member, asked, consistency).await?;
            if above.is_root() || answers.last().is_some_and(|last| !last.kvs.is_empty()) {
                break (revision, answers);
            }
            ranges.extend([get(above.file()), get(above.directory())]);
            let parent = above.parent().unwrap_or_default();
            absent.push(std::mem::replace(&mut above, parent));
        };
        let mut view = Self { revision, node: None, is_occupied: false, missing: vec![], file_above: None };
        for (path, found) in absent.into_iter().zip(answers[own..].chunks(2)).rev() {
            match found {
                [file, _] if !file.kvs.is_empty() => view.file_above = view.file_above.or(Some(path)),
                [_, dir] if dir.kvs.is_empty() => view.missing.push(path),
                _ => {}
            }
        }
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

fn request((key, range_end): Range) -> RangeRequest {
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

fn get(key: Bytes) -> RangeRequest {
    request((key, Bytes::new()))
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

/// Serves a read. Returns the revision of the state with the event.
pub(crate) async fn get_node<M: Keyspace>(member: &M, request: &KeyRequest) -> Result<(i64, Event), Error> {
    let is_quorum = request.operation == Operation::QuorumGet;
    let consistency = if is_quorum { Consistency::Linearizable } else { Consistency::Local };
    loop {
        let (revision, found) = match find(member, request, consistency).await {
            // A compaction has overtaken the read. The next one gets a newer state.
            Err(refusal) if refusal.text == COMPACTED.text() => continue,
            found => found?,
        };
        if let Some(node) = found {
            let event = Event { action: Action::Get, node: Some(node), prev_node: None, refresh: false };
            return Ok((revision, event));
        }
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
) -> Result<(i64, Option<Node>), Refusal> {
    let (path, now) = (&wanted.path, now());
    let page = |start| RangeRequest { limit: PAGE, ..request((start, path.end())) };
    let ranges = vec![page(path.directory()), get(path.file())];
    let mut refused = None;
    let (revision, answers) = match read(member, ranges, consistency).await {
        // The permission for a directory does not include a file of that name.
        Err(refusal) if refusal.is_unauthorized() => {
            refused = Some(refusal);
            read(member, vec![page(path.directory())], consistency).await?
        }
        answers => answers?,
    };
    if let Some(file) = answers.get(1).and_then(|answer| answer.kvs.first()) {
        return Ok((revision, Some(Stored::new(path.clone(), false, file).view(now))));
    }
    let mut answer = answers.into_iter().next().unwrap_or_default();
    let mut node = match answer.kvs.first().filter(|first| first.key == path.directory()) {
        Some(first) => Stored::new(path.clone(), true, first).view(now),
        None if path.is_root() => Node { dir: true, ..Node::default() },
        None => return refused.map_or(Ok((revision, None)), Err),
    };
    let mut below = Vec::new();
    loop {
        below.extend(answer.kvs.iter().filter_map(|kv| child(path, kv, wanted.recursive)));
        let Some(last) = answer.kvs.last().filter(|_| answer.more) else { break };
        let next = RangeRequest { revision, serializable: true, ..page(after(path, last, wanted.recursive)) };
        answer = member.call("/etcdserverpb.KV/Range", next).await?;
    }
    node.nodes = children(path, &mut below.into_iter().peekable(), now);
    Ok((revision, Some(node)))
}

/// The node that a key below `directory` holds, if it is to be listed.
fn child(directory: &NodePath, kv: &KeyValue, recursive: bool) -> Option<Stored> {
    let (path, dir) = match place(&kv.key)? {
        Place::File(path) => (path, false),
        Place::Directory(path) => (path, true),
        Place::Event(_) | Place::Lease(_) => return None,
    };
    let levels = directory.relative(&path)?.matches('/').count();
    let is_listed = if recursive { levels <= DEPTH_MAX } else { levels == 1 };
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

/// Takes the nodes below `directory` from a list in the order of keys, in which the content of a directory
/// follows it. Hidden nodes are left out.
fn children(
    directory: &NodePath,
    below: &mut std::iter::Peekable<impl Iterator<Item = Stored>>,
    now: i64,
) -> Vec<Node> {
    let mut nodes = Vec::new();
    while let Some(stored) = below.next_if(|stored| directory.relative(&stored.path).is_some()) {
        let mut node = stored.view(now);
        node.nodes = children(&stored.path, below, now);
        let is_child = stored.path.parent().is_some_and(|parent| parent == *directory);
        if is_child && !stored.path.name().starts_with('_') {
            nodes.push(node);
        }
    }
    nodes.sort_by(|one, other| one.key.cmp(&other.key));
    nodes
}
