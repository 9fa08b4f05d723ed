//! Fuzz target for the entries of etcd's log.

use bytes::Bytes;
use prost::Message as _;
use serde_json::{Value, json};
use wal::{Entry, EntryKind};

use super::{ConfChange, Meaning, MemberAttrSet, MemberChange, PublishedAttributes, Raft, read};

/// Checks that a parsed entry can be encoded and parsed again without changes. The first byte selects its
/// type.
pub fn etcd_entry(bytes: &[u8]) {
    let Some((kind, data)) = bytes.split_first() else { return };
    let entry = Entry { kind: i32::from(kind % 4), data: Bytes::copy_from_slice(data), ..Entry::default() };
    match read(&entry) {
        Ok(Meaning::Request(request)) => {
            let raft = Raft::decode(entry.data).expect("it was decoded before");
            let Ok(Meaning::Request(again)) = read(&normal(&raft)) else { panic!("no request: {raft:?}") };
            assert_eq!(again, request);
        }
        Ok(Meaning::Members(change)) => {
            let Ok(Meaning::Members(again)) = read(&said(&change)) else { panic!("no change: {change:?}") };
            assert_eq!(again, change);
        }
        Ok(Meaning::Nothing) | Err(_) => {}
    }
}

fn normal(raft: &Raft) -> Entry {
    Entry { kind: EntryKind::Normal.into(), data: raft.encode_to_vec().into(), ..Entry::default() }
}

/// Encodes a membership change as an entry of etcd.
pub(crate) fn said(change: &MemberChange) -> Entry {
    let conf_change = |kind, node_id, context: Value| {
        let data = ConfChange { kind, node_id, context: context.to_string().into() }.encode_to_vec();
        Entry { kind: EntryKind::ConfChange.into(), data: data.into(), ..Entry::default() }
    };
    match change {
        MemberChange::Add(member) => {
            conf_change(if member.is_learner { 3 } else { 0 }, member.id, json!(member))
        }
        MemberChange::Promote(id) => conf_change(0, *id, json!({ "id": id, "isPromote": true })),
        MemberChange::Remove(id) => conf_change(1, *id, Value::Null),
        MemberChange::Update { id, peer_urls } => {
            conf_change(2, *id, json!({ "id": id, "peerURLs": peer_urls }))
        }
        MemberChange::Publish { id, name, client_urls } => {
            let attributes =
                Some(PublishedAttributes { name: name.clone(), client_urls: client_urls.clone() });
            normal(&Raft { member_attr_set: Some(MemberAttrSet { id: *id, attributes }), ..Raft::default() })
        }
    }
}
