//! Fuzz targets for requests from clients, their timeouts, and log entries.

use std::fmt::Debug;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::internal::{Batch, request};
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use state::{Command, nested_txn};

use super::request_summary::RequestSummary;
use super::{check, decode};
use crate::grpc::deadline;
pub use crate::grpc::frame::fuzzing::frame;

/// Checks a request or a log entry. The first byte selects the type.
pub fn request(bytes: &[u8]) {
    let Some((which, bytes)) = bytes.split_first() else { return };
    let raw = Bytes::copy_from_slice(bytes);
    for method in [api::Method::Txn, api::Method::ALL[usize::from(*which) % api::Method::ALL.len()]] {
        let text = RequestSummary::new(method, bytes).text;
        assert!(text.len() < 4096 && !text.contains(char::is_control), "{text}");
    }
    match which % 8 {
        0 => entry(&raw),
        1 => {
            let Some(put) = again::<pb::PutRequest>(&raw) else { return };
            if check::put(&put).is_ok() {
                packed(&Command::put(raw.clone()), &request::Command::Put(raw));
            }
        }
        2 => {
            let Some(delete) = again::<pb::DeleteRangeRequest>(&raw) else { return };
            if check::delete_range(&delete).is_ok() {
                packed(&Command::delete_range(raw.clone()), &request::Command::DeleteRange(raw));
            }
        }
        3 => {
            let Some(txn) = txn_again(&raw) else { return };
            if check::txn(&txn, 128).is_ok() {
                packed(&Command::txn(raw.clone()), &request::Command::Txn(raw));
            }
        }
        4 => {
            let Some(range) = again::<pb::RangeRequest>(&raw) else { return };
            if check::range_stream(&range).is_ok() {
                assert!(
                    check::range(&range).is_ok(),
                    "a range that is valid for a stream is valid for a unary call"
                );
            }
        }
        5 => drop(again::<pb::WatchRequest>(&raw)),
        6 => drop(again::<pb::CompactionRequest>(&raw)),
        _ => drop(again::<pb::LeaseGrantRequest>(&raw)),
    }
}

/// Checks `grpc-timeout`: up to eight digits and a unit are valid, and anything else is refused.
pub fn timeout(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else { return };
    let headers = HeaderMap::from_iter([(HeaderName::from_static("grpc-timeout"), value)]);
    let meant = bytes.split_last().and_then(|(unit, digits)| {
        let nanos = match unit {
            b'n' => 1,
            b'u' => 1_000,
            b'm' => 1_000_000,
            b'S' => 1_000_000_000,
            b'M' => 60_000_000_000,
            b'H' => 3_600_000_000_000,
            _ => return None,
        };
        let digits = str::from_utf8(digits).ok().filter(|digits| digits.len() <= 8 && !digits.contains('+'));
        Some(Duration::from_nanos(nanos) * digits?.parse::<u32>().ok()?)
    });
    assert_eq!(deadline::timeout(&headers).ok().flatten(), meant);
}

/// Checks that a decoded message can be encoded and decoded again without changes.
fn again<M: Message + Default + PartialEq + Debug>(raw: &Bytes) -> Option<M> {
    let message = decode::<M>(raw).ok()?;
    let encoded = Bytes::from(message.encode_to_vec());
    assert_eq!(decode::<M>(&encoded).ok().as_ref(), Some(&message));
    Some(message)
}

/// The same check for transactions, which have their own decoder.
fn txn_again(raw: &Bytes) -> Option<pb::TxnRequest> {
    let request = nested_txn::decode(raw).ok()?;
    assert_eq!(nested_txn::decode(&request.encode_to_vec().into()).ok().as_ref(), Some(&request));
    Some(request)
}

/// Checks that a valid command is encoded in a log entry without changes.
fn packed(command: &Command, expected: &request::Command) {
    let mut batch = BytesMut::new();
    command.encode(9, &mut batch);
    let Ok(batch) = decode::<Batch>(&batch.freeze()) else { panic!("an encoded batch does not decode") };
    assert_eq!(batch.requests[0].command.as_ref(), Some(expected));
}

/// Decodes an entry, and the requests in it that are decoded when it is applied.
fn entry(raw: &Bytes) {
    let Some(batch) = again::<Batch>(raw) else { return };
    for request in batch.requests {
        match request.command {
            Some(request::Command::Put(body) | request::Command::ExemptPut(body)) => {
                drop(again::<pb::PutRequest>(&body));
            }
            Some(request::Command::DeleteRange(body)) => drop(again::<pb::DeleteRangeRequest>(&body)),
            Some(request::Command::Txn(body) | request::Command::ExemptTxn(body)) => drop(txn_again(&body)),
            _ => {}
        }
    }
}
