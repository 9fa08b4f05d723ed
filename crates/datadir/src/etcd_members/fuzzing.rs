//! Fuzz target for the membership in etcd's snapshots.

use prost::Message as _;
use serde_json::{Map, Value, json};
use wal::ConfState;

use super::{Members, Snapshot, SnapshotFile, SnapshotMetadata};
use crate::MemberRecord;

/// Checks that a parsed membership can be written and parsed again without changes. The data is used as a
/// whole snapshot and as the v2 store in one, each with a valid checksum.
pub fn etcd_snapshot(bytes: &[u8]) {
    let metadata = Some(SnapshotMetadata { conf_state: Some(ConfState::default()), index: 1 });
    let with_store = Snapshot { store: bytes.to_vec().into(), metadata }.encode_to_vec();
    for data in [bytes.to_vec(), with_store] {
        let Some(members) = Members::decode(checked(data).into()) else { continue };
        let voters: Vec<u64> = members.voters.iter().copied().collect();
        let records: Vec<MemberRecord> = members.records.values().cloned().collect();
        let again = Members::decode(snapshot(members.index, &voters, &records).into());
        let again = again.map(|again| (again.index, again.voters, again.records));
        assert_eq!(again, Some((members.index, members.voters, members.records)));
    }
}

/// Returns a snapshot file with this data.
fn checked(data: Vec<u8>) -> Vec<u8> {
    SnapshotFile { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec()
}

/// Returns a snapshot file as of entry `index`, as etcd writes it.
pub(crate) fn snapshot(index: u64, voters: &[u64], members: &[MemberRecord]) -> Vec<u8> {
    let leaf = |value: Value| json!({ "Value": value.to_string(), "Children": null });
    let member = |member: &MemberRecord| {
        let MemberRecord { id, peer_urls, is_learner, name, client_urls } = member;
        let raft = json!({ "peerURLs": peer_urls, "isLearner": is_learner });
        let mut files = Map::from_iter([("raftAttributes".to_owned(), leaf(raft))]);
        if !name.is_empty() || !client_urls.is_empty() {
            let own = json!({ "name": name, "clientURLs": client_urls });
            files.insert("attributes".to_owned(), leaf(own));
        }
        (format!("{id:x}"), json!({ "Value": "", "Children": files }))
    };
    let members: Map<String, Value> = members.iter().map(member).collect();
    let cluster = json!({ "members": { "Children": members }, "version": leaf("3.4.0".into()) });
    let root = json!({ "0": { "Children": cluster }, "1": { "Children": {} } });
    let store = json!({ "Root": { "Path": "/", "Children": root }, "CurrentIndex": 7 });
    let conf_state = Some(ConfState { voters: voters.to_vec(), ..ConfState::default() });
    let metadata = Some(SnapshotMetadata { conf_state, index });
    checked(Snapshot { store: store.to_string().into(), metadata }.encode_to_vec())
}
