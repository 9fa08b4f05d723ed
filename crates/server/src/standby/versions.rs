//! Knows whether all members have the feature `STANDBY_GAPS`.
//!
//! A standby needs the feature without an operator, and also while a member is down. So a silent member counts with its
//! last response. If it returns with an older version, it stops at a gap, as a member that joins later does.

use api::MemberId;
use state::STANDBY_GAPS;

use super::Standby;

/// The members are asked once in this many ticks.
const VERSION_TICKS: u32 = 5;

impl Standby {
    pub(super) async fn watch_versions(&self) {
        loop {
            self.ask_versions().await;
            tokio::time::sleep(VERSION_TICKS * self.tick).await;
        }
    }

    pub(super) async fn ask_versions(&self) {
        let asked = self.member.members.list().into_iter().map(|peer| async move {
            let status = self.peer_client.status(&peer).await;
            self.upgraded.send_modify(|upgraded| match status {
                Some(status) if status.features & STANDBY_GAPS == 0 => _ = upgraded.remove(&peer.id),
                None if !peer.is_learner => {}
                _ => _ = upgraded.insert(peer.id),
            });
        });
        futures_util::future::join_all(asked).await;
    }

    /// A member that may lack the feature. In a cluster that never was a standby, any member may.
    pub(crate) fn outdated_member(&self) -> Option<MemberId> {
        let (members, upgraded) = (self.member.members.list(), self.upgraded.borrow());
        members.iter().find(|peer| !upgraded.contains(&peer.id)).map(|peer| MemberId::new(peer.id))
    }
}
