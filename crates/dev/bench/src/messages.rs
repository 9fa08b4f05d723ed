//! The messages and keys of the loads.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use api::etcdserverpb as pb;
use bytes::Bytes;
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use prost::Message;

use crate::server::now;

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub(crate) const LEASE_TTL: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// The prefix of each [`key`].
pub(crate) const PREFIX: &str = "/registry/pods/";

/// The size of a value: about that of a small Kubernetes object.
pub(crate) const VALUE_BYTES: usize = 256;

/// The time from which [`stamped`] counts.
static EPOCH: LazyLock<Instant> = LazyLock::new(now);

/// Appends a message with its gRPC frame header of five bytes: a zero for "not compressed", and the length.
pub(crate) fn frame(message: &impl Message, out: &mut Vec<u8>) {
    let length = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    out.push(0);
    out.extend_from_slice(&length.to_be_bytes());
    // Cannot fail: the vector grows as needed.
    message.encode(out).unwrap_or_default();
}

/// Like [`frame`], but returns a new buffer.
pub(crate) fn framed(message: &impl Message) -> Vec<u8> {
    let mut out = Vec::with_capacity(message.encoded_len() + 5);
    frame(message, &mut out);
    out
}

/// Decodes a body that consists of one framed message.
pub(crate) fn unframed<M: Message + Default>(body: &[u8]) -> Result<M> {
    let message = body.get(5..).context("a response without a message")?;
    Ok(M::decode(message)?)
}

/// A value that hardly compresses and differs for each number.
pub(crate) fn value(number: u64) -> Bytes {
    value_of(number, VALUE_BYTES)
}

/// Like [`value`], with at least `bytes` bytes and up to seven more.
pub(crate) fn value_of(number: u64, bytes: usize) -> Bytes {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut value = Vec::with_capacity(bytes + 7);
    while value.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
    value.into()
}

/// Like [`value_of`], but with names of fields between random bytes. LZ4 leaves about 0.45 of it, as of a pod.
pub(crate) fn object_of(number: u64, bytes: usize) -> Bytes {
    const FIELDS: [&[u8; 20]; 4] = [
        b"\"f:resourceVersion\":",
        b"\"f:imagePullPolicy\":",
        b"\"f:securityContext\":",
        b"\"f:ownerReferences\":",
    ];
    let mut value = Vec::from(value_of(number, bytes));
    for field in value.chunks_exact_mut(30) {
        let name = FIELDS[usize::from(field[0]) % FIELDS.len()];
        field[..name.len()].copy_from_slice(name);
    }
    value.into()
}

/// Key `number` of the loads with many keys: 60 bytes long, in a different order than the numbers.
pub(crate) fn key(number: u64, total: u64) -> Bytes {
    let shuffled = (number.wrapping_mul(7_368_787)) % total.max(1);
    let text = format!("{PREFIX}namespace-{:04}/deployment-{shuffled:0>19}", shuffled / 2000);
    debug_assert_eq!(text.len(), 60, "keys have 60 bytes");
    text.into()
}

/// One of the 10,000 keys for loads on single keys.
pub(crate) fn hot_key(number: u64) -> Bytes {
    format!("/hot/{:0>8}", number.wrapping_mul(7919) % 10_000).into()
}

/// The range end for all keys with this prefix.
pub(crate) fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// A put without options.
pub(crate) fn put(key: Bytes, value: Bytes) -> pb::PutRequest {
    pb::PutRequest { key, value, ..Default::default() }
}

/// A read of one key.
pub(crate) fn get(key: Bytes, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key, serializable, ..Default::default() }
}

/// Counts the keys with this prefix.
pub(crate) fn count(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix),
        count_only: true,
        ..Default::default()
    }
}

/// The transaction with which Kubernetes changes an object: writes the key if its mod revision is the given
/// one, otherwise reads it.
pub(crate) fn guarded(key: &Bytes, write: Request, mod_revision: i64) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    pb::TxnRequest {
        compare: vec![pb::Compare {
            result: pb::compare::CompareResult::Equal.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            key: key.clone(),
            range_end: Bytes::new(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(mod_revision)),
        }],
        success: vec![op(write)],
        failure: vec![op(Request::RequestRange(get(key.clone(), false)))],
    }
}

/// The mod revision that a failed [`guarded`] transaction has read.
pub(crate) fn conflicting_revision(response: pb::TxnResponse) -> Result<i64> {
    let first = response.responses.into_iter().next().and_then(|op| op.response);
    let Some(pb::response_op::Response::ResponseRange(range)) = first else {
        bail!("a failed transaction without the result of its read");
    };
    Ok(range.kvs.first().context("the key of a failed comparison does not exist")?.mod_revision)
}

/// A watch on a key, or on all keys with this prefix.
pub(crate) fn watch(key: &str, prefix: bool) -> pb::WatchRequest {
    let range_end = if prefix { prefix_end(key) } else { Bytes::new() };
    let create = pb::WatchCreateRequest { key: key.to_owned().into(), range_end, ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// A watch with previous values on all keys with this prefix.
pub(crate) fn watch_with_previous(prefix: &str) -> pb::WatchCreateRequest {
    let key = prefix.to_owned().into();
    let range_end = prefix_end(prefix);
    pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() }
}

/// Overwrites the first eight bytes of a value with the current time, for [`age`].
pub(crate) fn stamped(value: Bytes) -> Bytes {
    let mut value = Vec::from(value);
    if let Some(stamp) = value.first_chunk_mut() {
        *stamp = u64::try_from(EPOCH.elapsed().as_nanos()).unwrap_or(u64::MAX).to_le_bytes();
    }
    value.into()
}

/// The time from the [stamp](stamped) in the value of an encoded `Event` until it `arrived`.
pub(crate) fn age(event: &[u8], arrived: Instant) -> Option<Duration> {
    let stamp = bytes_field(bytes_field(event, 2)?, 5)?.first_chunk()?;
    arrived.duration_since(*EPOCH).checked_sub(Duration::from_nanos(u64::from_le_bytes(*stamp)))
}

/// Passes each encoded event of a `WatchResponse` to `take`. Returns their number, and whether the response confirms
/// a watch. Avoids the cost of decoding it.
pub(crate) fn skim_watch_response(
    mut message: &[u8],
    mut take: impl FnMut(&[u8]) -> Option<()>,
) -> Option<(u64, bool)> {
    let mut events = 0;
    let mut created = false;
    while !message.is_empty() {
        match field(&mut message)? {
            (3, Field::Number(number)) => created = number != 0,
            (11, Field::Bytes(event)) => {
                take(event)?;
                events += 1;
            }
            _ => {}
        }
    }
    Some((events, created))
}

/// The value of a protobuf field.
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Takes the first field from a message, with its number.
fn field<'a>(message: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let tag = varint(message)?;
    let number = varint(message)?;
    let value = match tag & 7 {
        0 => Field::Number(number),
        2 => Field::Bytes(message.split_off(..usize::try_from(number).ok()?)?),
        _ => return None,
    };
    Some((tag >> 3, value))
}

fn bytes_field(mut message: &[u8], wanted: u64) -> Option<&[u8]> {
    loop {
        if let (number, Field::Bytes(bytes)) = field(&mut message)?
            && number == wanted
        {
            return Some(bytes);
        }
    }
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_number_has_its_own_key() {
        let total = 10_000;
        let keys: HashSet<_> = (0..total).map(|number| key(number, total)).collect();
        assert_eq!(keys.len(), 10_000);
        assert!(keys.iter().all(|key| key.len() == 60));
    }

    #[test]
    fn skimming_finds_the_same_as_decoding() {
        let response = pb::WatchResponse {
            header: Some(pb::ResponseHeader { revision: 300, ..Default::default() }),
            created: true,
            events: vec![api::mvccpb::Event::default(); 3],
            ..Default::default()
        };
        assert_eq!(skim_watch_response(&response.encode_to_vec(), |_| Some(())), Some((3, true)));
        assert_eq!(skim_watch_response(&[0x5a, 9, 1], |_| Some(())), None);
    }

    /// Regression: the reported delay of events was the latency of the puts.
    #[test]
    fn the_age_of_an_event_counts_from_the_stamp_of_its_new_value() {
        let kv = |value| {
            Some(api::mvccpb::KeyValue { key: "key".into(), version: 2, value, ..Default::default() })
        };
        let previous = stamped(value(1));
        let before = now();
        let new = stamped(value(2));
        let after = now();
        let event = api::mvccpb::Event { kv: kv(new), prev_kv: kv(previous), ..Default::default() };
        let arrived = after + Duration::from_secs(5);
        let found = age(&event.encode_to_vec(), arrived).unwrap();
        assert!((arrived - after..=arrived - before).contains(&found), "{found:?}");
        assert_eq!(age(&api::mvccpb::Event::default().encode_to_vec(), arrived), None);
    }
}
