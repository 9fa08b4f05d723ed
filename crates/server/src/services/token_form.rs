//! The form in which a client gets a simple token.
//!
//! etcd waits until its log has reached the index in a token. After a rollback that can take for ever, and the client would never
//! log in again. So signs precede the index, and etcd refuses such a token at once.
//!
//! | form | etcd 3.4 | later etcds | etcd-rs 0.2 |
//! |---|---|---|---|
//! | `letters.+41` | waits | refuse it | accepts it |
//! | `letters.++41` | refuses it | refuse it | refuses it |
//!
//! A client that alternates between two members could log in at one and be refused by the other, again and again. So clients get
//! the first form while any member runs 0.2.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::GrpcServer;

/// How often logins ask for the versions of the members.
const INTERVAL: Duration = Duration::from_secs(1);
/// A silent member delays one login in each interval by this time.
const TIMEOUT: Duration = Duration::from_millis(200);

/// Knows which members accept only the first form.
#[derive(Debug, Default)]
pub(crate) struct TokenForm {
    next_survey: Mutex<Option<Instant>>,
    /// The members that have last responded as 0.2.
    old_members: Mutex<BTreeSet<u64>>,
}

impl TokenForm {
    /// Returns a simple token as its client gets it.
    pub(super) async fn mark(&self, server: &GrpcServer, token: &str) -> String {
        let mut peers = server.member.members.list();
        peers.retain(|peer| peer.id != server.member.member_id.get());
        if self.begins_survey() {
            let ask = |peer| timeout(TIMEOUT, server.peer_client.status(peer));
            for (peer, status) in peers.iter().zip(join_all(peers.iter().map(ask)).await) {
                match status {
                    Ok(Some(status)) if status.etcd_rs_version.starts_with("0.2.") => {
                        self.old_members.lock().insert(peer.id)
                    }
                    Ok(Some(_)) => self.old_members.lock().remove(&peer.id),
                    _ => continue,
                };
            }
        }
        let has_old_member = peers.iter().any(|peer| self.old_members.lock().contains(&peer.id));
        token.replacen('.', if has_old_member { ".+" } else { ".++" }, 1)
    }

    fn begins_survey(&self) -> bool {
        let now = Instant::now();
        let mut next = self.next_survey.lock();
        let is_due = next.is_none_or(|next| next <= now);
        if is_due {
            *next = Some(now + INTERVAL);
        }
        is_due
    }
}

/// Returns a token as the members store it. A JWT has no `+`.
pub(super) fn unmarked(token: &str) -> std::sync::Arc<str> {
    match token.split_once(".+") {
        Some((letters, index)) => format!("{letters}.{}", index.strip_prefix('+').unwrap_or(index)).into(),
        None => token.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_names_the_same_token() {
        for token in ["a.41", "a.+41", "a.++41"] {
            assert_eq!(&*unmarked(token), "a.41");
        }
        assert_eq!(&*unmarked("a.+++41"), "a.+41");
    }
}
