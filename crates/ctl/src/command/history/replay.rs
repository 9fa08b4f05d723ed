//! Receives the past events of a watch, and finds out when the server has sent all of them.

use std::time::{Duration, Instant};

use api::etcdserverpb::WatchResponse;
use client::{Error, Watch, WatchStream};

use super::Session;

/// How often to ask a server whether it has sent all events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A watch without events for this long has received all past events. etcd before 3.4.25 and 3.5.8 reports the
/// progress of a watch before it has sent the events of the past, for which it needs 100 ms.
const CATCH_UP_TIME: Duration = Duration::from_millis(300);

/// Calls `read` with the compacted revision, which is 0 if the history was never compacted. Only the error of a
/// watch tells that revision, so `read` must watch from the next revision on.
pub(in crate::command) async fn since_compaction<T>(
    read: impl AsyncFn(i64) -> client::Result<T>,
) -> client::Result<T> {
    let mut compacted = 0;
    loop {
        match read(compacted).await {
            Err(error) if error.compact_revision().is_some_and(|revision| revision > compacted) => {
                compacted = error.compact_revision().unwrap_or(compacted);
            }
            // Compacted after the watch was created. The next watch returns the revision.
            Err(error) if error.is(api::status::COMPACTED) => compacted += 1,
            outcome => return outcome,
        }
    }
}

/// A watch that starts in the past.
pub(in crate::command) struct Replay {
    stream: WatchStream,
    timeout: Duration,
    /// When the watch was created or last had events.
    last_events: Instant,
}

impl Replay {
    pub(in crate::command) async fn open(session: &Session, watch: Watch<'_>) -> client::Result<Self> {
        let stream = session.within(watch).await?;
        Ok(Self { stream, timeout: session.globals.command_timeout(), last_events: Instant::now() })
    }

    /// The next response. While the server is silent, it is asked for its progress if `ask_progress` is set.
    pub(in crate::command) async fn next(&mut self, ask_progress: bool) -> client::Result<WatchResponse> {
        let begun = Instant::now();
        loop {
            if let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, self.stream.next()).await {
                let response = response.unwrap_or(Err(Error::Closed))?;
                if !response.events.is_empty() {
                    self.last_events = Instant::now();
                }
                return Ok(response);
            }
            if begun.elapsed() >= self.timeout {
                return Err(Error::DeadlineExceeded);
            }
            if ask_progress {
                self.stream.request_progress();
            }
        }
    }

    /// Whether no event up to the revision `until` follows this response.
    pub(in crate::command) fn has_passed(&self, response: &WatchResponse, until: i64) -> bool {
        match response.events.last() {
            // The events of one revision are in one response.
            Some(event) => event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= until),
            None => {
                response.header.is_some_and(|header| header.revision >= until)
                    && self.last_events.elapsed() >= CATCH_UP_TIME
            }
        }
    }
}
