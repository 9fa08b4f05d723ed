//! Writes: decides by a view of the state, and makes the change in one transaction if that is still true.

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RequestOp, TxnRequest,
    TxnResponse,
};
use api::status::NO_SPACE;
use bytes::Bytes;

use crate::error::{Error, Number, Refusal};
use crate::member::Keyspace;
use crate::node::{Action, Change, Event, Node, Record, Stored, now, response_memory, time_in};
use crate::path::{NodePath, Range};
use crate::request::{Condition, KeyRequest, Operation};
use crate::view::{Consistency, View};

/// Serves a write. Returns its revision with the event. `on_defeat` is called each time that another client was faster.
pub(crate) async fn write(
    member: &impl Keyspace,
    request: &KeyRequest,
    on_defeat: &(dyn Fn() + Sync),
) -> Result<(i64, Event), Error> {
    write_until(member, request, request.ttl.map_or(0, |ttl| time_in(ttl, now())), on_defeat).await
}

/// Makes a write whose node expires at this time; 0 for never.
pub(crate) async fn write_until(
    member: &impl Keyspace,
    request: &KeyRequest,
    expiration: i64,
    on_defeat: &(dyn Fn() + Sync),
) -> Result<(i64, Event), Error> {
    let mut lease = UnusedLease { member, id: 0 };
    // The revision at which the last transaction was decided and found something else.
    let mut failed = None;
    // The local state may be old. That does no harm if the transaction finds it unchanged, but a refusal must
    // come from the current state.
    let mut consistency = Consistency::Local;
    loop {
        let view = read(member, request, consistency).await?;
        // The response has the old and the new value. Its memory is reserved now, since a write cannot be repeated.
        let old = view.node.as_ref().map_or(0, Stored::response_memory);
        let bytes = old + if request.refresh { old } else { response_memory(&request.path, &request.value) };
        if !member.has_memory(bytes) {
            drop(view);
            member.reserve_memory(bytes).await;
            continue;
        }
        let plan = match Plan::new(request, &view, expiration) {
            // Nothing has changed since, so a key is in the way that the view does not have: a child with the
            // next name in order, or one that a client of the v3 API has put.
            Ok(plan) if Some(view.revision) == failed => {
                Err(Error::new(Number::KeyExists, plan.path.as_str(), view.revision))
            }
            plan => plan,
        };
        let plan = match plan {
            Ok(plan) => plan,
            Err(_) if consistency == Consistency::Local => {
                consistency = Consistency::Linearizable;
                continue;
            }
            Err(error) => return Err(error),
        };
        if let Some(ttl) = request.ttl.filter(|_| plan.record.is_some() && lease.id == 0) {
            let grant = LeaseGrantRequest { id: 0, ttl: i64::try_from(ttl.max(1)).unwrap_or(i64::MAX) };
            let granted: LeaseGrantResponse = member.call("/etcdserverpb.Lease/LeaseGrant", grant).await?;
            lease.id = granted.id;
        }
        // Revoking the lease would delete the node. So the lease stays unless the transaction has certainly
        // changed nothing: it also stays if the client leaves now, or if the call times out.
        let id = std::mem::take(&mut lease.id);
        let answer = commit(member, plan.transaction(&view, id)).await;
        let is_unused = match &answer {
            Ok(answer) => !answer.succeeded,
            // The call is over, so the current state shows whether it took effect.
            Err(refusal) if id != 0 && refusal.text == NO_SPACE.text() => {
                let after = View::read(member, &plan.directory, Some(&plan.path), Consistency::Linearizable);
                after.await.is_ok_and(|view| view.node.is_none_or(|node| node.lease != id))
            }
            Err(refusal) => refusal.is_definite(),
        };
        if is_unused {
            lease.id = id;
        }
        let answer = answer?;
        if answer.succeeded {
            if let Some(old) = view.node.as_ref().filter(|node| node.lease != 0) {
                member.revoke(old.lease);
            }
            let revision = answer.header.map_or(0, |header| header.revision);
            return Ok((revision, plan.event(view.node, revision)));
        }
        on_defeat();
        failed = Some(view.revision);
        consistency = Consistency::Linearizable;
    }
}

/// A lease without keys, which is revoked when its request fails or its client leaves. The id is 0 for none.
struct UnusedLease<'a, M: Keyspace> {
    member: &'a M,
    id: i64,
}

impl<M: Keyspace> Drop for UnusedLease<'_, M> {
    fn drop(&mut self) {
        if self.id != 0 {
            self.member.revoke(self.id);
        }
    }
}

/// Runs a transaction that ends with the record of the change. A deletion must also succeed when a quota has no
/// space left for that. Watchers then see it like one by a client of the v3 API.
pub(crate) async fn commit(member: &impl Keyspace, txn: TxnRequest) -> Result<TxnResponse, Refusal> {
    const TXN: &str = "/etcdserverpb.KV/Txn";
    let is_deletion = |op: &RequestOp| matches!(op.request, Some(Request::RequestDeleteRange(_)));
    let smaller = match &txn.success[..] {
        [deletions @ .., _] if deletions.iter().all(is_deletion) => {
            Some(TxnRequest { success: deletions.to_vec(), ..txn.clone() })
        }
        _ => None,
    };
    match (member.call(TXN, txn).await, smaller) {
        (Err(refusal), Some(smaller)) if refusal.limit() == Some(Number::QuotaExceeded) => {
            member.call(TXN, smaller).await
        }
        (answer, _) => answer,
    }
}

async fn read(member: &impl Keyspace, request: &KeyRequest, consistency: Consistency) -> Result<View, Error> {
    if request.operation == Operation::CreateInOrder {
        return Ok(View::read(member, &request.path, None, consistency).await?);
    }
    if let Some(directory) = request.path.parent() {
        return Ok(View::read(member, &directory, Some(&request.path), consistency).await?);
    }
    let mut view = View::read(member, &request.path, None, consistency).await?;
    view.node = Some(Stored::root());
    Ok(view)
}

/// A change of one node.
#[derive(Debug)]
struct Plan {
    action: Action,
    path: NodePath,
    directory: NodePath,
    /// Whether the node is to be a directory, or was one if it is deleted.
    dir: bool,
    /// What the node is to hold; `None` to delete it.
    record: Option<Record>,
    refresh: bool,
    /// Whether no other child may have changed, so that names rise in the order of their creation.
    in_order: bool,
    /// Whether the directory must still be empty.
    empty: bool,
}

impl Plan {
    /// Decides what the request changes, or why it fails. It returns etcd's errors, and checks them in etcd's order.
    fn new(request: &KeyRequest, view: &View, expiration: i64) -> Result<Self, Error> {
        let fail = |number, cause: &str| Err(Error::new(number, cause, view.revision));
        let path = match request.operation {
            Operation::CreateInOrder => request.path.child(&format!("{:020}", view.revision + 1)),
            _ => request.path.clone(),
        };
        let is_deletion = matches!(request.operation, Operation::Delete | Operation::CompareAndDelete(_));
        if path.is_root() && !matches!(request.operation, Operation::CompareAndDelete(_)) {
            return fail(Number::RootIsReadOnly, "/");
        }
        let mut record = Record { value: request.value.clone(), expiration, ..Record::default() };
        let mut dir = request.dir;
        let action = match &request.operation {
            Operation::Create | Operation::CreateInOrder | Operation::Set => {
                let is_set = request.operation == Operation::Set;
                if let Some(file) = &view.file_above {
                    return fail(Number::NotADirectory, file.as_str());
                }
                if is_set && request.refresh {
                    record.value = view.found(&path)?.record.value.clone();
                }
                match &view.node {
                    Some(node) if is_set && node.dir => return fail(Number::NotAFile, path.as_str()),
                    Some(_) if !is_set => return fail(Number::KeyExists, path.as_str()),
                    _ => {}
                }
                if is_set { Action::Set } else { Action::Create }
            }
            Operation::Update => {
                let node = view.found(&path)?;
                if node.dir && !request.value.is_empty() {
                    return fail(Number::NotAFile, path.as_str());
                }
                dir = node.dir;
                record.created = node.created;
                record.modified = if node.dir { node.modified } else { 0 };
                if request.refresh {
                    record.value = node.record.value.clone();
                }
                Action::Update
            }
            Operation::CompareAndSwap(condition) => {
                let node = compared(view, &path, condition)?;
                dir = false;
                record.created = node.created;
                if request.refresh {
                    record.value = node.record.value.clone();
                }
                Action::CompareAndSwap
            }
            Operation::CompareAndDelete(condition) => {
                dir = compared(view, &path, condition)?.dir;
                Action::CompareAndDelete
            }
            Operation::Delete | Operation::Get | Operation::QuorumGet | Operation::Watch { .. } => {
                dir = view.found(&path)?.dir;
                if dir && !request.dir && !request.recursive {
                    return fail(Number::NotAFile, path.as_str());
                }
                if dir && view.is_occupied && !request.recursive {
                    return fail(Number::DirectoryNotEmpty, path.as_str());
                }
                Action::Delete
            }
        };
        if dir {
            record.value = Bytes::new();
        }
        Ok(Self {
            action,
            directory: path.parent().unwrap_or_default(),
            path,
            dir,
            record: (!is_deletion).then_some(record),
            refresh: request.refresh
                && matches!(action, Action::Set | Action::Update | Action::CompareAndSwap),
            in_order: request.operation == Operation::CreateInOrder,
            empty: is_deletion && dir && !request.recursive,
        })
    }

    /// The transaction that makes the change if everything that decided about it is unchanged.
    fn transaction(&self, view: &View, lease: i64) -> TxnRequest {
        let mut compare = Vec::new();
        let mut success = Vec::new();
        let exists_above = view.missing.first().map_or(Some(self.directory.clone()), NodePath::parent);
        if let Some(above) = exists_above.filter(|above| !above.is_root()) {
            compare.push(create_revision(above.directory(), CompareResult::Greater));
        }
        for missing in &view.missing {
            compare.extend([missing.file(), missing.directory()].map(|key| unchanged(key, 0)));
            success.push(put(missing.directory(), &Record::default(), 0));
        }
        let revision =
            |dir| view.node.as_ref().filter(|node| node.dir == dir).map_or(0, |node| node.revision);
        compare.push(unchanged(self.path.file(), revision(false)));
        compare.push(unchanged(self.path.directory(), revision(true)));
        if self.in_order {
            let target_union = Some(TargetUnion::ModRevision(view.revision + 1));
            let result = CompareResult::Less.into();
            compare.push(Compare { result, target_union, ..unchanged(self.directory.event(), 0) });
        }
        if self.empty {
            compare.extend(
                self.path.children().map(|(key, range_end)| Compare {
                    range_end,
                    ..create_revision(key, CompareResult::Equal)
                }),
            );
        }
        match &self.record {
            Some(record) if self.dir => {
                success.push(put(self.path.directory(), &Record { lease, ..record.clone() }, 0));
                success.push(match lease {
                    0 => delete((self.path.lease(), Bytes::new())),
                    lease => put(self.path.lease(), &Record::default(), lease),
                });
                if revision(false) != 0 {
                    success.push(delete((self.path.file(), Bytes::new())));
                }
            }
            Some(record) => success.push(put(self.path.file(), record, lease)),
            None if self.dir => success.push(delete(self.path.subtree())),
            None => success.push(delete((self.path.file(), Bytes::new()))),
        }
        let action = self.action.into();
        let name = self.path.name().to_owned();
        success.push(put(self.directory.event(), &Change { action, name, refresh: self.refresh }, 0));
        TxnRequest { compare, success, failure: Vec::new() }
    }

    /// The response to the client.
    fn event(self, before: Option<Stored>, revision: i64) -> Event {
        let now = now();
        let created = before.as_ref().map_or(0, |node| node.created);
        let node = match self.record {
            Some(record) => {
                let created = if record.created == 0 { revision } else { record.created };
                let path = self.path;
                let dir = self.dir;
                Stored { path, dir, record, created, modified: revision, revision, lease: 0 }.view(now)
            }
            None => removed(&self.path, self.action, self.dir, revision, created),
        };
        let prev_node = before.map(|node| node.view(now));
        Event { action: self.action, node: Some(node), prev_node }
    }
}

/// A deleted node, as the event of its deletion shows it.
pub(crate) fn removed(path: &NodePath, action: Action, dir: bool, revision: i64, created: i64) -> Node {
    Node {
        key: path.as_str().to_owned(),
        dir: dir && action != Action::CompareAndDelete,
        modified_index: revision,
        created_index: created,
        ..Node::default()
    }
}

/// Returns the file if it meets the condition.
fn compared<'a>(view: &'a View, path: &NodePath, condition: &Condition) -> Result<&'a Stored, Error> {
    let node = view.found(path)?;
    if node.dir {
        return Err(Error::new(Number::NotAFile, path.as_str(), view.revision));
    }
    let has_value = condition.value.is_empty() || condition.value == node.record.value;
    let has_index = condition.index == 0 || i64::try_from(condition.index) == Ok(node.modified);
    if has_value && has_index {
        return Ok(node);
    }
    let text = String::from_utf8_lossy;
    let values = format!("[{} != {}]", text(&condition.value), text(&node.record.value));
    let indexes = format!("[{} != {}]", condition.index, node.modified);
    let cause = match (has_value, has_index) {
        (false, true) => values,
        (true, false) => indexes,
        _ => format!("{values} {indexes}"),
    };
    Err(Error::new(Number::CompareFailed, cause, view.revision))
}

/// Requires that a key was last changed at `revision`; 0 if the key must not exist.
pub(crate) fn unchanged(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

/// Compares the creation revision of a key with 0. Only a key that does not exist has 0.
fn create_revision(key: Bytes, result: CompareResult) -> Compare {
    Compare {
        result: result.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..unchanged(key, 0)
    }
}

pub(crate) fn put(key: Bytes, value: &impl prost::Message, lease: i64) -> RequestOp {
    put_bytes(key, value.encode_to_vec().into(), lease)
}

pub(crate) fn put_bytes(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    let put = PutRequest { key, value, lease, ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

pub(crate) fn delete((key, range_end): Range) -> RequestOp {
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
}
