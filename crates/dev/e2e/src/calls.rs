//! Short forms of common requests and assertions.

use api::Verbatim;
use api::etcdserverpb as pb;
use api::etcdserverpb::{compare, request_op};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use tonic::{Code, Response, Status};

use crate::Member;

/// The revision in a response header.
///
/// # Panics
/// If there is no header.
pub fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.expect("the answer has a header").revision
}

/// Asserts that a call failed with this code and message.
///
/// # Panics
/// If the call succeeded, or failed with another status.
#[track_caller]
pub fn refused<T: std::fmt::Debug>(result: Result<Response<T>, Status>, code: Code, text: &str) {
    let status = result.expect_err("the call should have been refused");
    assert_eq!((status.code(), status.message()), (code, text));
}

/// The keys of a response, as text.
pub fn keys(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

/// The keys and values of a response, as `key=value`.
pub fn pairs(kvs: &[KeyValue]) -> Vec<String> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    kvs.iter().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value))).collect()
}

/// The end of the range that contains all keys with this prefix.
pub fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// Sorts a list whose order does not matter.
pub trait Sorted {
    /// Returns the list sorted.
    #[must_use]
    fn sorted(self) -> Self;
}

impl<T: Ord> Sorted for Vec<T> {
    fn sorted(mut self) -> Self {
        self.sort();
        self
    }
}

impl Member {
    /// Puts a value.
    ///
    /// # Panics
    /// If the request fails, like all methods here.
    pub async fn put(&self, key: &str, value: &str) -> pb::PutResponse {
        self.put_with(put(key, value)).await
    }

    /// Sends a put request.
    pub async fn put_with(&self, request: pb::PutRequest) -> pb::PutResponse {
        self.kv().put(request).await.expect("put").into_inner()
    }

    /// The current key-value pair.
    pub async fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(get(key)).await.kvs.into_iter().next()
    }

    /// Sends a range request.
    pub async fn range(&self, request: pb::RangeRequest) -> pb::RangeResponse {
        self.kv().range(request).await.expect("range").into_inner()
    }

    /// Deletes a key, and returns the number of deleted keys.
    pub async fn delete(&self, key: &str) -> i64 {
        self.delete_with(delete(key, "")).await.deleted
    }

    /// Sends a delete request.
    pub async fn delete_with(&self, request: pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        self.kv().delete_range(request).await.expect("delete").into_inner()
    }

    /// Runs a transaction.
    pub async fn txn(
        &self,
        compare: Vec<pb::Compare>,
        success: Vec<pb::RequestOp>,
        failure: Vec<pb::RequestOp>,
    ) -> pb::TxnResponse {
        let request = pb::TxnRequest { compare, success, failure };
        self.kv().txn(request).await.expect("txn").into_inner()
    }

    /// Compacts the history and waits until the old revisions are deleted.
    pub async fn compact(&self, revision: i64) {
        let request = pb::CompactionRequest { revision, physical: true };
        self.kv().compact(request).await.expect("compact");
    }

    /// The current revision of the store.
    pub async fn revision(&self) -> i64 {
        revision(self.range(get("no such key")).await.header.as_ref())
    }

    /// Grants a lease.
    pub async fn grant(&self, id: i64, ttl: i64) -> pb::LeaseGrantResponse {
        self.lease().lease_grant(pb::LeaseGrantRequest { id, ttl }).await.expect("grant").into_inner()
    }
}

/// A put request without options.
pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

/// A range request for one key.
pub fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

/// A range request; the end `"\0"` means an open range.
pub fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
}

/// A delete request; an empty `end` means a single key.
pub fn delete(key: &str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), prev_kv: false }
}

/// Converts a request to an operation of a transaction.
pub trait IntoOp {
    /// Returns the operation.
    fn op(self) -> pb::RequestOp;
}

macro_rules! into_op {
    ($($request:ident => $variant:ident),+) => {$(
        impl IntoOp for pb::$request {
            fn op(self) -> pb::RequestOp {
                pb::RequestOp { request: Some(request_op::Request::$variant(self)) }
            }
        }
    )+};
}

into_op!(
    RangeRequest => RequestRange,
    PutRequest => RequestPut,
    DeleteRangeRequest => RequestDeleteRange,
    TxnRequest => RequestTxn
);

/// A comparison of one key; the type of `with` determines the target.
pub fn compare(key: &str, result: compare::CompareResult, with: compare::TargetUnion) -> pb::Compare {
    use compare::{CompareTarget, TargetUnion};
    let target = match with {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key.to_owned().into(),
        range_end: Bytes::new(),
        target_union: Some(with),
    }
}

/// Calls a unary method with arbitrary bytes as its message, and returns the response as bytes.
///
/// # Errors
/// The status that the server returns.
///
/// # Panics
/// If the server is unreachable.
pub async fn call_raw(
    member: &Member,
    path: &'static str,
    message: Bytes,
) -> Result<Response<Bytes>, Status> {
    let mut client = tonic::client::Grpc::new(member.channel());
    client.ready().await.expect("the server can be reached");
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    client.unary(tonic::Request::new(message), path, Verbatim).await
}

/// Calls a streaming method with one message, and returns the first response as bytes.
///
/// # Errors
/// The status that the server returns.
///
/// # Panics
/// If the server is unreachable, or ends the call successfully without a response.
pub async fn call_first(member: &Member, path: &'static str, message: Bytes) -> Result<Bytes, Status> {
    let mut client = tonic::client::Grpc::new(member.channel());
    client.ready().await.expect("the server can be reached");
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    let request = tonic::Request::new(tokio_stream::once(message));
    let mut answers = client.streaming(request, path, Verbatim).await?.into_inner();
    Ok(answers.message().await?.expect("a call that ends well has an answer"))
}
