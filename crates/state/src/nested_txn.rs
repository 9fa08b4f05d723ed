//! Decodes deeply nested transactions. The operation limit allows deeper nesting than prost can decode.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use bytes::Bytes;
use prost::{DecodeError, Message as _};

/// The maximum nesting depth. With the default operation limit, only half of it can be reached.
const LAYERS_MAX: usize = 256;

/// Decodes a client's transaction.
///
/// # Errors
/// Fails if the bytes are invalid, or the transaction is nested too deeply.
pub fn decode(raw: &Bytes) -> Result<TxnRequest, DecodeError> {
    // prost rejects messages nested less than fifty transactions deep, so a rejected transaction may be
    // valid.
    TxnRequest::decode(raw.clone()).or_else(|refusal| decode_layer(raw.clone(), LAYERS_MAX).ok_or(refusal))
}

/// A transaction whose operations are not decoded yet.
#[derive(Clone, PartialEq, prost::Message)]
struct Layer {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    success: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    failure: Vec<Bytes>,
}

/// An operation whose nested transaction is not decoded yet.
#[derive(Clone, PartialEq, prost::Message)]
struct Op {
    #[prost(oneof = "Shallow", tags = "1, 2, 3, 4")]
    request: Option<Shallow>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Shallow {
    #[prost(message, tag = "1")]
    Range(RangeRequest),
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRangeRequest),
    #[prost(bytes = "bytes", tag = "4")]
    Txn(Bytes),
}

fn decode_layer(raw: Bytes, layers: usize) -> Option<TxnRequest> {
    let layers = layers.checked_sub(1)?;
    let op = |raw: Bytes| {
        let request = match Op::decode(raw).ok()?.request {
            Some(Shallow::Range(request)) => Some(Request::RequestRange(request)),
            Some(Shallow::Put(request)) => Some(Request::RequestPut(request)),
            Some(Shallow::DeleteRange(request)) => Some(Request::RequestDeleteRange(request)),
            Some(Shallow::Txn(raw)) => Some(Request::RequestTxn(decode_layer(raw, layers)?)),
            None => None,
        };
        Some(RequestOp { request })
    };
    let Layer { compare, success, failure } = Layer::decode(raw).ok()?;
    let success = success.into_iter().map(op).collect::<Option<_>>()?;
    let failure = failure.into_iter().map(op).collect::<Option<_>>()?;
    Some(TxnRequest { compare, success, failure })
}
