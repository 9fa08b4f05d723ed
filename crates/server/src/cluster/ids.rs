//! Ids that are hashes, as in etcd, and the ids of restored clusters.

use api::MemberId;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use config::restore_request::NUMBER_MAX;
use config::url::Url;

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

/// The id of a restored cluster consists of these 28 bits, 12 bits for the number of the request, and 24 random bits.
const RESTORED_PREFIX: u64 = 0x5e5_703e;
const NUMBER_SHIFT: u32 = 24;
const PREFIX_SHIFT: u32 = 36;

/// The id of a cluster that members restore from its backup.
pub(crate) const fn restored_cluster_id(request_number: u64, random: u64) -> u64 {
    (RESTORED_PREFIX << PREFIX_SHIFT) | (request_number << NUMBER_SHIFT) | (random % (1 << NUMBER_SHIFT))
}

/// Whether the members of a cluster have restored it from a backup, with or without a request.
pub(crate) const fn is_restored(cluster: u64) -> bool {
    cluster >> PREFIX_SHIFT == RESTORED_PREFIX
}

/// The number of the last restore request in the history of a cluster; 0 if there was none.
#[must_use]
pub const fn request_number(cluster: u64) -> u64 {
    if is_restored(cluster) { (cluster >> NUMBER_SHIFT) & NUMBER_MAX } else { 0 }
}
