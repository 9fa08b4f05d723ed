//! Tells apart clusters that have the same id.
//!
//! Members with different `bootstrap` lists create different clusters. Raft takes their entries for equal if term and
//! index are, so they would diverge silently once they meet. Hence each call carries a checksum of that list. For a
//! restored cluster it covers the backup, too, so the members from before the restore stay apart.
//!
//! The checksum is saved with the machine. A first voter has it before its log exists, and an added member gets it in a
//! snapshot before its first entry. It never changes, so the members of one cluster never refuse each other.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crate::config::Member;

/// The checksum of the first voters. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Founders(Arc<OnceLock<[u8; 4]>>);

/// The checksum of a member that has not joined yet.
pub(super) const UNKNOWN: [u8; 4] = [0; 4];

impl Founders {
    pub(super) fn checksum(voters: &BTreeMap<u64, Member>, backup_checksum: Option<u32>) -> [u8; 4] {
        let voters: Vec<_> =
            voters.iter().map(|(id, voter)| format!("{id}={}", voter.peer_urls.join(" "))).collect();
        crc32c::crc32c_append(backup_checksum.unwrap_or(0), voters.join(",").as_bytes()).max(1).to_be_bytes()
    }

    pub(super) fn get(&self) -> [u8; 4] {
        self.0.get().copied().unwrap_or(UNKNOWN)
    }

    pub(super) fn learn(&self, checksum: [u8; 4]) {
        if checksum != UNKNOWN {
            self.0.get_or_init(|| checksum);
        }
    }

    pub(super) fn admit(&self, other: &[u8]) -> Result<(), String> {
        if other == UNKNOWN || self.0.get().is_none_or(|own| own == other) {
            return Ok(());
        }
        Err("the two members were created with different `bootstrap` lists or backups; a member that is added \
             needs an empty list and a new directory"
            .to_owned())
    }
}
