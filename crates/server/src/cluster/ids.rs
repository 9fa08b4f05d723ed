//! Ids that are hashes, as in etcd.

use api::MemberId;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::config::url::Url;

/// The first eight bytes of the SHA-1 hash, as in etcd.
pub(crate) fn id_of(bytes: &[u8]) -> u64 {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    u64::from_be_bytes(digest.as_ref()[..8].try_into().expect("a digest has twenty bytes"))
}

/// A member's id: a hash of its sorted peer URLs and the cluster token, as in etcd's
/// `server/etcdserver/api/membership/member.go`.
pub(crate) fn member_id(peer_urls: &[Url], token: &str) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.iter().map(Url::as_str).collect();
    urls.sort_unstable();
    MemberId::new(id_of((urls.concat() + token).as_bytes()))
}
