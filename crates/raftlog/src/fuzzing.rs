//! Fuzz targets for the decoders of stored records and of messages from other members. Each takes bytes and
//! panics if an invariant is broken.

use std::fmt::Debug;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;

pub use crate::log_store::recovery::fuzzing::{synced, wal};
use crate::log_store::roster::RosterRecord;
use crate::network::headers::{self, Greeting, Location, Parties};
use crate::network::wire::{AppendRequest, AppendResponse, SnapshotOffer, VoteMessage};
use crate::replica::change_handler::ChangeRequest;
use crate::replica::replica_entry::ReplicaEntry;
use crate::replica::standing::MemberReport;
use crate::replica::state_file;
use crate::types::record::{self, Identity};

const AGAIN: &str = "an encoded record decodes";

/// Decodes the file, an entry and the calls of a replica, an applied position, a roster and its header.
pub fn replica(bytes: &[u8]) {
    let sealed = [bytes, &crc32c::crc32c(bytes).to_be_bytes()].concat();
    if let Ok(applied) = crate::Applied::from_bytes(&sealed) {
        assert_eq!(applied.to_bytes(), sealed);
    }
    let decode = |bytes: &[u8]| {
        let mut content = Vec::new();
        let file = state_file::decode(std::io::Cursor::new(bytes), |_, from| from.read_to_end(&mut content));
        Some((file.ok()?.header, content))
    };
    if let Some((header, content)) = decode(&sealed) {
        let mut again = Vec::new();
        state_file::encode(&mut again, &header, |to| to.write_all(&content))
            .expect("a vector grows as needed");
        assert_eq!(decode(&again), Some((header, content)));
    }
    if let Some(entry) = ReplicaEntry::decode(bytes) {
        assert_eq!(entry.encode(), bytes);
    }
    if let Ok(value) = HeaderValue::from_bytes(bytes) {
        let logs = headers::logs(&HeaderMap::from_iter([(HeaderName::from_static("raftlog-logs"), value)]));
        let mut again = tonic::metadata::MetadataMap::new();
        headers::write_logs(&mut again, &logs);
        assert_eq!(headers::logs(&again.into_headers()), logs);
    }
    drop((RosterRecord::decode(bytes), ChangeRequest::decode(bytes), MemberReport::decode(bytes)));
}

/// Decodes an entry, a vote, a position, a membership or an identity, depending on the first byte.
pub fn record(bytes: &[u8]) {
    let Some((which, bytes)) = bytes.split_first() else { return };
    match which % 5 {
        0 => {
            let Ok(entry) = record::decode_entry(7, Bytes::copy_from_slice(bytes)) else { return };
            let mut again = Vec::new();
            record::encode_entry(&entry, &mut again);
            assert_eq!(record::decode_entry(7, again.into()).expect(AGAIN), entry);
        }
        1 => {
            let Ok(vote) = record::decode_vote(bytes) else { return };
            assert_eq!(record::decode_vote(&record::encode_vote(&vote)).expect(AGAIN), vote);
        }
        2 => {
            let Ok(log_id) = record::decode_log_id(bytes) else { return };
            assert_eq!(record::decode_log_id(&record::encode_log_id(log_id)).expect(AGAIN), log_id);
        }
        3 => {
            let Ok(stored) = record::decode_stored_membership(bytes) else { return };
            let Some(log_id) = stored.log_id() else { return };
            let log_id = crate::types::from_raft(log_id);
            let again = record::encode_stored_membership(log_id, stored.membership());
            assert_eq!(record::decode_stored_membership(&again).expect(AGAIN), stored);
        }
        _ => {
            let Ok(identity) = Identity::decode(bytes) else { return };
            assert_eq!(Identity::decode(identity.encode_to_vec().as_slice()).expect(AGAIN), identity);
        }
    }
}

/// Decodes a message from another member and converts it for openraft. The first byte selects the type.
pub fn message(bytes: &[u8]) {
    let Some((which, bytes)) = bytes.split_first() else { return };
    match which % 5 {
        0 => {
            let read = |message: AppendRequest| {
                let request = message.into_raft().ok()?;
                let first = request.prev_log_id.as_ref().map_or(0, |previous| previous.index + 1);
                let mut follow = request.entries.iter().zip(first..);
                assert!(follow.all(|(entry, index)| entry.index == index), "the entries have no gaps");
                Some(request)
            };
            round_trip(bytes, read, AppendRequest::new);
        }
        1 => round_trip(bytes, |message| Some(AppendResponse::into_raft(message)), AppendResponse::new),
        2 => {
            let read = |message| VoteMessage::into_request(message).ok();
            round_trip(bytes, read, |request| VoteMessage::request(request, false));
        }
        3 => round_trip(bytes, |message| VoteMessage::into_response(message).ok(), VoteMessage::response),
        _ => {
            let read = |offer: SnapshotOffer| offer.meta().is_ok().then_some(offer);
            round_trip(bytes, read, SnapshotOffer::clone);
        }
    }
}

/// Decodes the headers of a call from lines of the form `name=value`.
pub fn headers(bytes: &[u8]) {
    let header = |line: &[u8]| {
        let mut parts = line.splitn(2, |byte| *byte == b'=');
        Some((HeaderName::from_bytes(parts.next()?).ok()?, HeaderValue::from_bytes(parts.next()?).ok()?))
    };
    let received: HeaderMap = bytes.split(|byte| *byte == b'\n').filter_map(header).collect();
    drop(headers::introduction(&received));
    if let Some(greeting) = Greeting::read(&received) {
        let mut again = tonic::metadata::MetadataMap::new();
        greeting.write(&mut again);
        assert_eq!(Greeting::read(&again.into_headers()), Some(greeting));
    }
    let (Some(parties), location) = (Parties::read(&received), Location::read(&received)) else { return };
    let mut again = parties.headers();
    location.write(&mut again);
    assert_eq!((Parties::read(&again), Location::read(&again)), (Some(parties), location));
}

/// Converts the decoded value back to a message, and checks that it survives encoding.
fn round_trip<M, R>(bytes: &[u8], read: impl Fn(M) -> Option<R>, write: impl Fn(&R) -> M)
where
    M: Message + Default + PartialEq + Debug,
{
    let Some(meant) = M::decode(bytes).ok().and_then(&read) else { return };
    let told = write(&meant);
    let received = M::decode(told.encode_to_vec().as_slice()).expect(AGAIN);
    assert_eq!(received, told);
    assert_eq!(read(received).as_ref().map(write), Some(told));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::record::{EntryRecord, LogIdRecord, VoteRecord};

    #[test]
    fn seeds_and_mutated_seeds_do_not_panic() {
        testing::smoke::run("raftlog_record", record);
        testing::smoke::run("raftlog_replica", replica);
        testing::smoke::run("raftlog_wal", wal);
        testing::smoke::run("raftlog_synced", synced);
        testing::smoke::run("raftlog_message", message);
        testing::smoke::run("raftlog_headers", headers);
    }

    /// The last entry of a message must leave room for another index.
    #[test]
    fn entries_after_the_last_possible_index_are_refused() {
        let refused = |index, entries| {
            let request = AppendRequest {
                vote: Some(VoteRecord::default()),
                previous: Some(LogIdRecord { term: 1, index }),
                entries: vec![EntryRecord::default(); entries],
                ..AppendRequest::default()
            };
            request.into_raft().is_err()
        };
        assert!(refused(u64::MAX, 0) && refused(u64::MAX, 1) && refused(u64::MAX - 1, 1));
        assert!(!refused(u64::MAX - 1, 0) && !refused(u64::MAX - 2, 1));
    }
}
