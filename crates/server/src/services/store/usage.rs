//! The method Usage of the Store service: what fills the store.

use std::cmp::Reverse;
use std::sync::Arc;

use api::etcdrs::v1::{Usage, UsageRequest, UsageResponse};
use bytes::Bytes;
use mvcc::{Child, RangeOptions, ReadTxn};

use crate::grpc::{Failure, Framed};
use crate::services::caller::{Caller, ReadRight};
use crate::services::{GrpcServer, ReadScope, decode, encode};

/// The number of children in a response, unless the request has another limit.
const CHILDREN: usize = 1000;
/// The maximum number of children in a response.
pub(crate) const CHILDREN_MAX: usize = 10_000;
/// The maximum size of the prefixes in a response, unless it has only one: a key may have more than a megabyte.
pub(crate) const PREFIX_BYTES_MAX: usize = 1024 * 1024;

/// Waits for the state that the request asks for, and checks that the caller may read the whole prefix.
pub(crate) async fn authorize(
    server: &GrpcServer,
    caller: &Caller,
    request: &UsageRequest,
) -> Result<ReadRight, Failure> {
    server.admit_role(request.serializable)?;
    if !request.serializable {
        server.read(ReadScope::Keys).await?;
    }
    let range = RangeOptions::prefix(request.prefix.clone());
    let right = server.authorize_read(caller, |permit| permit.watch(&range.key, &range.range_end)).await?;
    server.audit_read(caller, api::Method::Usage, Ord::max(&range.key[..], &[0]), &range.range_end);
    Ok(right)
}

/// The maximum number of children in the response to this request.
pub(crate) fn limit(request: &UsageRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(CHILDREN).min(CHILDREN_MAX)
}

pub(crate) async fn usage(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: UsageRequest = decode(&raw)?;
    let right = authorize(server, caller, &request).await?;
    let range = RangeOptions::prefix(request.prefix.clone());
    let view = server.member.reader.read();
    let header = Some(server.member.header(view.revision()));
    let response = server.admission.compute(caller.connection, move || {
        let total = view.usage(&range.key, &range.range_end);
        let total = to_message(Child { prefix: request.prefix.clone(), is_key: false, usage: total });
        let (children, next) = children(&view, &request);
        UsageResponse { header, total: Some(total), children, next }
    });
    let response = response.await?;
    right.recheck(&server.member.users.rules())?;
    encode::frame(&response)
}

/// Returns a page of the children, and where the next one begins.
fn children(view: &ReadTxn, request: &UsageRequest) -> (Vec<Usage>, Bytes) {
    if request.separator.is_empty() {
        return Default::default();
    }
    let limit = limit(request);
    let depth = usize::try_from(request.depth).unwrap_or_default().max(1);
    let children = |from| view.children(&request.prefix, &request.separator, depth, from);
    if request.largest_first {
        return (page(largest(children(b""), limit), limit).0, Bytes::new());
    }
    page(children(&request.from), limit)
}

/// Returns as many children as a response may have, and where the next one begins.
fn page(children: impl IntoIterator<Item = Child>, limit: usize) -> (Vec<Usage>, Bytes) {
    let mut page = Vec::new();
    let mut bytes = 0;
    for child in children {
        bytes += child.prefix.len();
        let is_full = page.len() >= limit || bytes > PREFIX_BYTES_MAX;
        if is_full && !page.is_empty() {
            return (page, child.prefix);
        }
        page.push(to_message(child));
    }
    (page, Bytes::new())
}

/// The largest children, largest first. The memory grows with `limit`, not with the number of all children.
fn largest(children: impl Iterator<Item = Child>, limit: usize) -> Vec<Child> {
    let mut largest: Vec<Child> = Vec::new();
    let keep = |largest: &mut Vec<Child>| {
        largest.sort_by_key(|child| Reverse(child.usage.bytes));
        largest.truncate(limit);
    };
    for child in children {
        largest.push(child);
        if largest.len() >= 2 * limit {
            keep(&mut largest);
        }
    }
    keep(&mut largest);
    largest
}

fn to_message(child: Child) -> Usage {
    let Child { prefix, is_key, usage } = child;
    Usage { prefix, keys: usage.keys.cast_signed(), bytes: usage.bytes.cast_signed(), is_key }
}
