use api::etcdserverpb::Member;
use serde::{Deserialize, Deserializer, Serialize};

/// The record of a member in etcd's JSON format for peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The id of the member.
    pub id: u64,
    /// The URLs at which other members call it.
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    /// Whether the member has no vote.
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// The name; empty until the member has started.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The URLs at which clients call it; empty until the member has started.
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_urls: Vec<String>,
}

/// Go sometimes encodes an empty list as `null`.
fn null_is_empty<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<String>, D::Error> {
    Option::deserialize(list).map(Option::unwrap_or_default)
}

impl MemberRecord {
    /// The value of `--initial-cluster` for these members, for a message.
    pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a Self>) -> String {
        let mut entries = Vec::new();
        for member in members {
            // A member has no name until it has started.
            let name = if member.name.is_empty() { "NAME" } else { &member.name };
            entries.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        entries.sort_unstable();
        entries.join(",").escape_debug().to_string()
    }
}

impl From<MemberRecord> for Member {
    fn from(record: MemberRecord) -> Self {
        Self {
            id: record.id,
            name: record.name,
            peer_ur_ls: record.peer_urls,
            client_ur_ls: record.client_urls,
            is_learner: record.is_learner,
        }
    }
}

impl From<Member> for MemberRecord {
    fn from(member: Member) -> Self {
        Self {
            id: member.id,
            peer_urls: member.peer_ur_ls,
            is_learner: member.is_learner,
            name: member.name,
            client_urls: member.client_ur_ls,
        }
    }
}
