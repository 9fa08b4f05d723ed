//! Encodes responses, and defines the KV service's responses.
//!
//! The store returns key-value pairs in encoded form. On the wire, an encoded message is a field of bytes, so
//! these types contain the pairs as bytes, and the data is copied only once. They have the same fields as the
//! responses in `proto/rpc.proto`; the tests decode the result with the generated code.

use api::etcdserverpb::ResponseHeader;
use bytes::Bytes;
use mvcc::RangeResult;
use prost::{Message, Oneof};
use state::{OpOutput, TxnOutput};

use crate::grpc::frame::framed;
use crate::grpc::{Failure, Framed, SEND_BYTES};

/// The numbers of the fields with pairs in [`Range`] and [`DeleteRange`], and of the range in [`RangeStream`].
pub(crate) const KVS: u32 = 2;
pub(crate) const PREVS: u32 = 3;
pub(crate) const STREAMED_RANGE: u32 = 1;

/// Encodes `message` as a gRPC frame.
///
/// # Errors
/// The response is too large to be sent. The request was executed nevertheless.
pub(crate) fn frame(message: &impl Message) -> Framed {
    let length = message.encoded_len();
    if length > SEND_BYTES {
        return Err(Failure::too_large_to_send(length, SEND_BYTES));
    }
    Ok(framed(length, |out| message.encode(out).expect("the buffer grows as needed")))
}

/// `RangeResponse`. In a stream only the last one has a header.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Range {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<ResponseHeader>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(crate) kvs: Vec<Bytes>,
    #[prost(bool, tag = "3")]
    pub(crate) more: bool,
    #[prost(int64, tag = "4")]
    pub(crate) count: i64,
}

impl Range {
    pub(crate) fn new(header: ResponseHeader, result: RangeResult) -> Self {
        Self { header: Some(header), kvs: result.kvs, more: result.more, count: result.count }
    }
}

/// `RangeStreamResponse` with an encoded `RangeResponse`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeStream {
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(crate) range: Option<Bytes>,
}

/// `PutResponse`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Put {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<ResponseHeader>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) prev: Option<Bytes>,
}

/// `DeleteRangeResponse`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeleteRange {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    pub(crate) deleted: i64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) prevs: Vec<Bytes>,
}

/// `TxnResponse`. The headers of its operations contain only the revision, and the headers of nested transactions
/// are empty.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Txn {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    ops: Vec<Op>,
}

/// `ResponseOp`.
#[derive(Clone, PartialEq, Message)]
struct Op {
    #[prost(oneof = "Response", tags = "1, 2, 3, 4")]
    response: Option<Response>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Response {
    #[prost(message, tag = "1")]
    Range(Range),
    #[prost(message, tag = "2")]
    Put(Put),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRange),
    #[prost(message, tag = "4")]
    Txn(Txn),
}

impl Txn {
    pub(crate) fn new(header: ResponseHeader, output: TxnOutput) -> Self {
        let ops = output.ops.into_iter().map(Op::from).collect();
        Self { header: Some(header), succeeded: output.succeeded, ops }
    }
}

impl From<OpOutput> for Op {
    fn from(output: OpOutput) -> Self {
        let header = |revision| ResponseHeader { revision, ..Default::default() };
        let response = match output {
            OpOutput::Range(result) => Response::Range(Range::new(header(result.revision), result)),
            OpOutput::Put { revision, prev } => Response::Put(Put { header: Some(header(revision)), prev }),
            OpOutput::DeleteRange { revision, deleted, prevs } => {
                Response::DeleteRange(DeleteRange { header: Some(header(revision)), deleted, prevs })
            }
            OpOutput::Txn(output) => Response::Txn(Txn::new(header(0), output)),
        };
        Self { response: Some(response) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::etcdserverpb as pb;
    use api::mvccpb::KeyValue;

    fn kv(key: &str) -> KeyValue {
        KeyValue { key: key.to_owned().into(), mod_revision: 7, ..Default::default() }
    }

    fn encoded(key: &str) -> Bytes {
        kv(key).encode_to_vec().into()
    }

    fn header() -> ResponseHeader {
        ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: -1, raft_term: 4, leader_id: 5 }
    }

    fn check<M: Message + Default + PartialEq + std::fmt::Debug>(message: &impl Message, expected: &M) {
        let frame = frame(message).unwrap();
        assert_eq!(M::decode(&frame[5..]).unwrap(), *expected);
    }

    #[test]
    fn responses_over_the_send_limit_are_refused_without_encoding() {
        let value = Bytes::from(vec![0; 1 << 20]);
        let refusal = frame(&Range { kvs: vec![value; 3000], ..Range::default() }).unwrap_err();
        assert_eq!(refusal.text, "grpc: trying to send message larger than max (3145740000 vs. 2147483647)");
    }

    #[test]
    fn ranges_insert_encoded_pairs_unchanged() {
        let result =
            RangeResult { revision: 9, count: 300, more: true, kvs: vec![encoded("a"), encoded("b")] };
        let expected =
            pb::RangeResponse { header: Some(header()), kvs: vec![kv("a"), kv("b")], more: true, count: 300 };
        let chunk = Range { kvs: result.kvs.clone(), ..Range::default() };
        check(&Range::new(header(), result), &expected);
        let expected = pb::RangeStreamResponse {
            range_response: Some(pb::RangeResponse { kvs: vec![kv("a"), kv("b")], ..Default::default() }),
        };
        check(&RangeStream { range: Some(chunk.encode_to_vec().into()) }, &expected);
    }

    #[test]
    fn puts_and_deletes_return_previous_pairs() {
        let prev = encoded("a");
        check(
            &Put { header: Some(header()), prev: Some(prev.clone()) },
            &pb::PutResponse { header: Some(header()), prev_kv: Some(kv("a")) },
        );
        check(
            &Put { header: Some(header()), prev: None },
            &pb::PutResponse { header: Some(header()), prev_kv: None },
        );
        check(
            &DeleteRange { header: Some(header()), deleted: 1, prevs: vec![prev] },
            &pb::DeleteRangeResponse { header: Some(header()), deleted: 1, prev_kvs: vec![kv("a")] },
        );
    }

    #[test]
    fn operations_in_transactions_have_reduced_headers() {
        use pb::response_op::Response;
        let op = |response| pb::ResponseOp { response: Some(response) };
        let bare = |revision| Some(ResponseHeader { revision, ..Default::default() });
        let output = TxnOutput {
            revision: 5,
            succeeded: true,
            ops: vec![
                OpOutput::Put { revision: 5, prev: None },
                OpOutput::DeleteRange { revision: 5, deleted: 0, prevs: vec![] },
                OpOutput::Txn(TxnOutput {
                    revision: 5,
                    succeeded: false,
                    ops: vec![OpOutput::Range(RangeResult {
                        revision: 5,
                        count: 1,
                        more: false,
                        kvs: vec![encoded("x")],
                    })],
                }),
            ],
        };
        let range = pb::RangeResponse { header: bare(5), kvs: vec![kv("x")], more: false, count: 1 };
        let nested = pb::TxnResponse {
            header: bare(0),
            succeeded: false,
            responses: vec![op(Response::ResponseRange(range))],
        };
        let expected = pb::TxnResponse {
            header: Some(header()),
            succeeded: true,
            responses: vec![
                op(Response::ResponsePut(pb::PutResponse { header: bare(5), prev_kv: None })),
                op(Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                    header: bare(5),
                    ..Default::default()
                })),
                op(Response::ResponseTxn(nested)),
            ],
        };
        check(&Txn::new(header(), output), &expected);
    }
}
