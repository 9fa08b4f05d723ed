//! Warns if the wall clock of another member differs from this one's. Tokens, certificates and the times in logs depend on
//! that clock; consensus and leases do not.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::Member;
use bytes::Bytes;
use config::url::Url;
use futures_util::future::join_all;
use host::Host;
use http::Method;
use raftlog::Dial;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cluster::http_client::fetch;
use crate::member::MemberState;

/// The interval and the limit are etcd's.
const INTERVAL: Duration = Duration::from_secs(30);
const DRIFT_MAX: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Compares the clocks as long as the member runs.
pub(crate) async fn watch(member: Arc<MemberState>, dial: Arc<dyn Dial>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut peers = member.members.list();
        peers.retain(|peer| peer.id != member.member_id.get());
        let drifts = join_all(peers.iter().map(|peer| high_drift(member.host, &*dial, peer))).await;
        for (peer, drift) in peers.iter().zip(drifts) {
            if let Some(drift) = drift {
                tracing::warn!(remote_peer_id = format!("{:x}", peer.id), clock_drift = ?drift, "prober found high clock drift");
            }
        }
    }
}

/// The body of `/raft/probing`, which tells other members the time.
pub(crate) fn probing(unix_time: Duration) -> String {
    let now = (OffsetDateTime::UNIX_EPOCH + unix_time).format(&Rfc3339).unwrap_or_default();
    format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")
}

/// Asks a member at the first of its URLs that responds.
async fn high_drift(host: Host, dial: &dyn Dial, peer: &Member) -> Option<Duration> {
    for url in &peer.peer_ur_ls {
        let url = Url::parse(url).ok()?;
        let asked = host.unix_time();
        if let Ok((_, body)) = fetch(dial, &url, Method::GET, "/raft/probing", Bytes::new(), TIMEOUT).await {
            return drift(&body, asked, host.unix_time()).filter(|drift| *drift > DRIFT_MAX);
        }
    }
    None
}

/// How far the time in a response lies outside the time of its call. So a slow network causes no warning.
fn drift(body: &[u8], asked: Duration, answered: Duration) -> Option<Duration> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    let theirs =
        OffsetDateTime::parse(body.get("Now")?.as_str()?, &Rfc3339).ok()? - OffsetDateTime::UNIX_EPOCH;
    let theirs = Duration::try_from(theirs).unwrap_or_default();
    Some(asked.saturating_sub(theirs).max(theirs.saturating_sub(answered)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_outside_the_call_is_a_drift() {
        let seconds = Duration::from_secs;
        let of = |body: &str| drift(body.as_bytes(), seconds(1000), seconds(1004));
        for (theirs, expected) in [(400, 600), (1000, 0), (1003, 0), (1604, 600)] {
            assert_eq!(of(&probing(seconds(theirs))), Some(seconds(expected)));
        }
        assert_eq!(of(r#"{"OK":true,"Now":"1970-01-01T00:00:01.000000Z"}"#), Some(seconds(999)));
        assert_eq!(of("this member is starting"), None);
    }
}
