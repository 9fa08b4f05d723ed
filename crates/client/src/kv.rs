//! Reads and writes keys.
//!
//! Each request is a builder. A builder created by the client is awaited; one created with `new` is an
//! operation in a transaction.
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! use etcd_rs_client::{Get, Op, Put};
//!
//! let users = client.get("user/").prefix().limit(100).await?;
//! let ops: [Op; 2] = [Put::new("a", "1").into(), Get::new("user/").prefix().into()];
//! # Ok(()) }
//! ```

mod pages;

use std::future::IntoFuture;
use std::pin::Pin;

use api::LeaseId;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use bytes::Bytes;
use tonic::{Request, Response, Status};

pub use pages::Pages;

use crate::channel::Stub;
use crate::retry::{Repeat, unary};
use crate::{Client, Result};

/// The future of a request.
pub(crate) type Call<'c, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'c>>;

/// The smallest key, which begins a range of all keys.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);
/// The range end for a range without an end.
const NO_END: Bytes = Bytes::from_static(&[0]);

impl Client {
    /// Reads a key; methods such as [`Get::prefix`] select a range instead.
    pub fn get(&self, key: impl Into<Bytes>) -> Get<&Self> {
        Get { client: self, streamed: false, request: range(key.into()) }
    }

    /// Sets the value of a key.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put<&Self> {
        Put { client: self, request: put(key.into(), value.into()) }
    }

    /// Deletes a key; methods such as [`Delete::prefix`] select a range instead.
    pub fn delete(&self, key: impl Into<Bytes>) -> Delete<&Self> {
        Delete { client: self, request: delete_range(key.into()) }
    }

    /// Compacts the history: discards all revisions that are not the newest at `revision` or later.
    pub fn compact(&self, revision: i64) -> Compact<'_> {
        Compact { client: self, request: CompactionRequest { revision, physical: false } }
    }
}

/// A read. If it was created by [`Client::get`], await it; if by [`Get::new`], use it in a transaction.
#[derive(Clone, Debug)]
#[must_use]
pub struct Get<C = ()> {
    client: C,
    streamed: bool,
    pub(crate) request: RangeRequest,
}

impl Get {
    /// Creates a read for a transaction.
    pub fn new(key: impl Into<Bytes>) -> Self {
        Self { client: (), streamed: false, request: range(key.into()) }
    }
}

impl Get {
    /// Converts it into a request that can be awaited.
    pub fn on(self, client: &Client) -> Get<&Client> {
        Get { client, streamed: false, request: self.request }
    }
}

impl<C> Get<C> {
    /// Reads the range from the key to `end`, without `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.request.range_end = end.into();
        self
    }

    /// Reads all keys with this prefix; with an empty key, all keys.
    pub fn prefix(mut self) -> Self {
        (self.request.key, self.request.range_end) = prefix_range(self.request.key);
        self
    }

    /// Reads all keys from this one on; with an empty key, all keys.
    pub fn from_key(mut self) -> Self {
        (self.request.key, self.request.range_end) = from_key_range(self.request.key);
        self
    }

    /// Reads at an older revision.
    pub fn revision(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Sets the maximum number of keys to return (0: no limit).
    pub fn limit(mut self, limit: i64) -> Self {
        self.request.limit = limit;
        self
    }

    /// Sorts the keys.
    pub fn sort(mut self, target: SortTarget, order: SortOrder) -> Self {
        self.request.sort_target = target.into();
        self.request.sort_order = order.into();
        self
    }

    /// Allows a serializable read: the answering member does not ask the others. This is faster and works
    /// without a leader, but the result may be outdated.
    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Returns the keys without their values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Returns only keys whose mod revision is at least this (0: no limit).
    pub fn min_mod_revision(mut self, revision: i64) -> Self {
        self.request.min_mod_revision = revision;
        self
    }

    /// Returns only keys whose mod revision is at most this (0: no limit).
    pub fn max_mod_revision(mut self, revision: i64) -> Self {
        self.request.max_mod_revision = revision;
        self
    }

    /// Returns only keys whose create revision is at least this (0: no limit).
    pub fn min_create_revision(mut self, revision: i64) -> Self {
        self.request.min_create_revision = revision;
        self
    }

    /// Returns only keys whose create revision is at most this (0: no limit).
    pub fn max_create_revision(mut self, revision: i64) -> Self {
        self.request.max_create_revision = revision;
        self
    }
}

impl Get<&Client> {
    /// Requests the response in chunks (from etcd 3.7 on), so that the server need not hold a large one in
    /// memory. The result is the same.
    pub fn streamed(mut self) -> Self {
        self.streamed = true;
        self
    }
}

impl<'c> IntoFuture for Get<&'c Client> {
    type Output = Result<RangeResponse>;
    type IntoFuture = Call<'c, RangeResponse>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, streamed, request } = self;
        match streamed {
            true => Box::pin(client.unary(Repeat::Harmless, request, range_in_pieces)),
            false => Box::pin(unary!(client, Repeat::Harmless, kv.range(request))),
        }
    }
}

/// One attempt at a chunked read. If a chunk is missing, the whole attempt fails.
async fn range_in_pieces(
    stub: Stub,
    request: Request<RangeRequest>,
) -> std::result::Result<Response<RangeResponse>, Status> {
    let mut pieces = stub.kv().range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(piece) = pieces.message().await? {
        let piece = piece.range_response.unwrap_or_default();
        whole.header = piece.header.or(whole.header);
        whole.kvs.extend(piece.kvs);
        whole.more |= piece.more;
        whole.count = whole.count.max(piece.count);
    }
    Ok(Response::new(whole))
}

/// A write of one key. If it was created by [`Client::put`], await it; if by [`Put::new`], use it in a
/// transaction.
#[derive(Clone, Debug)]
#[must_use]
pub struct Put<C = ()> {
    client: C,
    pub(crate) request: PutRequest,
}

impl Put {
    /// Creates a write for a transaction.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { client: (), request: put(key.into(), value.into()) }
    }
}

impl Put {
    /// Converts it into a request that can be awaited.
    pub fn on(self, client: &Client) -> Put<&Client> {
        Put { client, request: self.request }
    }
}

impl<C> Put<C> {
    /// Attaches the key to a lease: the key is deleted when the lease expires or is revoked.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.request.lease = lease.get();
        self
    }

    /// Returns the previous key-value pair.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Keeps the current value, for example to change only the lease. The value must be empty and the key
    /// must exist.
    pub fn ignore_value(mut self) -> Self {
        self.request.ignore_value = true;
        self
    }

    /// Keeps the current lease. The key must exist.
    pub fn ignore_lease(mut self) -> Self {
        self.request.ignore_lease = true;
        self
    }
}

impl<'c> IntoFuture for Put<&'c Client> {
    type Output = Result<PutResponse>;
    type IntoFuture = Call<'c, PutResponse>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(unary!(self.client, Repeat::Unsafe, kv.put(self.request)))
    }
}

/// A deletion. If it was created by [`Client::delete`], await it; if by [`Delete::new`], use it in a
/// transaction.
#[derive(Clone, Debug)]
#[must_use]
pub struct Delete<C = ()> {
    client: C,
    pub(crate) request: DeleteRangeRequest,
}

impl Delete {
    /// Creates a deletion for a transaction.
    pub fn new(key: impl Into<Bytes>) -> Self {
        Self { client: (), request: delete_range(key.into()) }
    }
}

impl Delete {
    /// Converts it into a request that can be awaited.
    pub fn on(self, client: &Client) -> Delete<&Client> {
        Delete { client, request: self.request }
    }
}

impl<C> Delete<C> {
    /// Deletes the range from the key to `end`, without `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.request.range_end = end.into();
        self
    }

    /// Deletes all keys with this prefix; with an empty key, all keys.
    pub fn prefix(mut self) -> Self {
        (self.request.key, self.request.range_end) = prefix_range(self.request.key);
        self
    }

    /// Deletes all keys from this one on; with an empty key, all keys.
    pub fn from_key(mut self) -> Self {
        (self.request.key, self.request.range_end) = from_key_range(self.request.key);
        self
    }

    /// Returns the deleted key-value pairs.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }
}

impl<'c> IntoFuture for Delete<&'c Client> {
    type Output = Result<DeleteRangeResponse>;
    type IntoFuture = Call<'c, DeleteRangeResponse>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(unary!(self.client, Repeat::Unsafe, kv.delete_range(self.request)))
    }
}

/// A compaction; created by [`Client::compact`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Compact<'c> {
    client: &'c Client,
    request: CompactionRequest,
}

impl Compact<'_> {
    /// Waits until the compacted revisions are removed from the server's database.
    pub fn physical(mut self) -> Self {
        self.request.physical = true;
        self
    }
}

impl<'c> IntoFuture for Compact<'c> {
    type Output = Result<CompactionResponse>;
    type IntoFuture = Call<'c, CompactionResponse>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(unary!(self.client, Repeat::Unsafe, kv.compact(self.request)))
    }
}

fn range(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..Default::default() }
}

fn put(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest { key, value, ..Default::default() }
}

fn delete_range(key: Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest { key, ..Default::default() }
}

/// The key and range end for all keys with this prefix.
///
/// The end is the prefix with its last byte incremented, after removing trailing 0xff bytes: all keys `a…`
/// are before `b`. For an empty prefix, or one of 0xff bytes only, there is no such end.
pub(crate) fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    if prefix.is_empty() {
        return (FIRST_KEY, NO_END);
    }
    let Some(last) = prefix.iter().rposition(|&byte| byte < 0xff) else {
        return (prefix, NO_END);
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    (prefix, end.into())
}

/// The key and range end for all keys from `key` on.
pub(crate) fn from_key_range(key: Bytes) -> (Bytes, Bytes) {
    (if key.is_empty() { FIRST_KEY } else { key }, NO_END)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_a_prefix_ends_at_the_incremented_prefix() {
        let end = |prefix: &'static [u8]| prefix_range(Bytes::from_static(prefix));
        let pair =
            |key: &'static [u8], end: &'static [u8]| (Bytes::from_static(key), Bytes::from_static(end));
        assert_eq!(end(b"foo"), pair(b"foo", b"fop"));
        assert_eq!(end(b"a\xff\xff"), pair(b"a\xff\xff", b"b"));
        assert_eq!(end(b"\xff\xff"), pair(b"\xff\xff", b"\0"));
        assert_eq!(end(b""), pair(b"\0", b"\0"));
        assert_eq!(from_key_range(Bytes::from_static(b"x")), pair(b"x", b"\0"));
        assert_eq!(from_key_range(Bytes::new()), pair(b"\0", b"\0"));
    }
}
