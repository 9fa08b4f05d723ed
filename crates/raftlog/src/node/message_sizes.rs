//! Finds a link that drops large packets. Heartbeats pass such a link, so it looks healthy while writes stop.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, select_ok};
use tokio::time::timeout;

use super::Node;
use crate::network::links::Purpose;
use crate::network::wire::{PING, PaddedPing, PingMessage};

/// More than a jumbo frame.
const PADDING: &[u8] = &[0; 10_000];

impl Node {
    /// Whether a member responds within `limit` to a small ping, while a large one times out. The small ping uses an open
    /// connection, because a TLS handshake is large. The large one also tries new connections, because one may have died.
    pub async fn reaches_only_with_small_messages(&self, member: u64, limit: Duration) -> bool {
        let links = &self.inner.links;
        let padded = || PaddedPing { padding: PADDING.into() };
        let small = links.unary::<_, PingMessage>(member, Purpose::Control, PING, PingMessage {});
        let urls = links.urls_of(member);
        let on_new =
            urls.iter().map(|url| links.unary_at::<_, PingMessage>(member, url, PING, padded()).boxed());
        let large = select_ok(on_new.chain([links.unary(member, Purpose::Bulk, PING, padded()).boxed()]));
        let (small, large) = join(timeout(limit, small), timeout(limit, large)).await;
        matches!(small, Ok(Ok(_))) && large.is_err()
    }
}
