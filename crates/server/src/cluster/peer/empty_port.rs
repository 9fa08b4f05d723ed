//! What the peer port tells and hears while a member has no data.

use std::collections::VecDeque;
use std::time::Duration;

use config::url::Url;
use http::HeaderMap;
use parking_lot::Mutex;
use raftlog::PeerService;
use tokio::time::Instant;

use crate::cluster::join_call::EmptyMember;

/// The number of URLs of callers that are kept.
const CALLERS_MAX: usize = 8;

/// The lock is only held to copy or change the values.
#[derive(Debug)]
pub(crate) struct EmptyPort(Mutex<Heard>);

#[derive(Debug)]
struct Heard {
    own: Option<EmptyMember>,
    /// The time of the last call from a cluster, or else of the opening of the port.
    called: Instant,
    was_called: bool,
    /// The URLs that callers have reported, the newest last.
    callers: VecDeque<Url>,
    /// Why this member cannot join or bootstrap its cluster yet.
    obstacle: Option<String>,
}

impl Default for EmptyPort {
    fn default() -> Self {
        Self(Mutex::new(Heard {
            own: None,
            called: Instant::now(),
            was_called: false,
            callers: VecDeque::new(),
            obstacle: None,
        }))
    }
}

impl EmptyPort {
    /// Sets what the port tells other members.
    pub(crate) fn report(&self, own: EmptyMember) {
        self.0.lock().own = Some(own);
    }

    pub(super) fn reported(&self) -> Option<EmptyMember> {
        self.0.lock().own
    }

    /// Sets what this member waits for, which `check cluster` shows.
    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) {
        self.0.lock().obstacle = obstacle;
    }

    pub(super) fn obstacle(&self) -> Option<String> {
        self.0.lock().obstacle.clone()
    }

    /// Records a raft call, which shows that a cluster counts on a member at this address.
    pub(super) fn record_call(&self, headers: &HeaderMap) {
        let heard = &mut *self.0.lock();
        heard.called = Instant::now();
        heard.was_called = true;
        for url in PeerService::caller_urls(headers).filter_map(|url| Url::parse(url).ok()) {
            if !heard.callers.contains(&url) {
                heard.callers.push_back(url);
            }
            if heard.callers.len() > CALLERS_MAX {
                heard.callers.pop_front();
            }
        }
    }

    pub(crate) fn was_called(&self) -> bool {
        self.0.lock().was_called
    }

    pub(crate) fn callers(&self) -> Vec<Url> {
        self.0.lock().callers.iter().cloned().collect()
    }

    /// The time for which the port has been open without a call from a cluster.
    pub(crate) fn quiet_for(&self) -> Duration {
        self.0.lock().called.elapsed()
    }
}
