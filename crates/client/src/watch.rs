//! Watches keys.
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! let mut watch = client.watch("config/").prefix().prev_kv().await?;
//! while let Some(response) = watch.next().await {
//!     for event in response?.events {
//!         println!("{:?} {:?}", event.r#type(), event.kv);
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! All watches of a client share one gRPC stream. If it breaks, all watches are created again on the next
//! endpoint, each from the revision after the last one it received: no event is lost or repeated. The same
//! happens if a server does not confirm a watch within the connect timeout and another endpoint can be tried.
//! Permanent errors are returned as [`Error::WatchCanceled`], most often because the next events were
//! compacted.
//!
//! The unread responses of each watch are bounded; see [`WatchStream`].

pub(crate) mod direct;
mod unread;
pub(crate) mod worker;

use std::future::IntoFuture;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use api::etcdserverpb::watch_create_request::FilterType;
use api::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::Stream;

use crate::kv::{Call, from_key_range, prefix_range};
use crate::watch::unread::ResponseReceiver;
use crate::watch::worker::{WatchCommand, WatchKey};
use crate::{Client, Error, Namespace, Result};

impl Client {
    /// Watches a key; methods such as [`Watch::prefix`] select a range instead. Awaiting the builder waits
    /// until the server has confirmed the watch, which then reports every later change.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future cancels the watch.
    pub fn watch(&self, key: impl Into<Bytes>) -> Watch<'_> {
        Watch { client: self, request: WatchCreateRequest { key: key.into(), ..Default::default() } }
    }

    /// Like [`WatchStream::request_progress`], for callers that no longer own the streams.
    pub fn request_watch_progress(&self) {
        self.watch_commands().send(WatchCommand::Progress).unwrap_or(());
    }
}

/// A watch that is being configured; created by [`Client::watch`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Watch<'c> {
    client: &'c Client,
    request: WatchCreateRequest,
}

impl Watch<'_> {
    /// Watches the range from the key to `end`, without `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.request.range_end = end.into();
        self
    }

    /// Watches all keys with this prefix; with an empty key, all keys.
    pub fn prefix(mut self) -> Self {
        (self.request.key, self.request.range_end) = prefix_range(self.request.key);
        self
    }

    /// Watches all keys from this one on; with an empty key, all keys.
    pub fn from_key(mut self) -> Self {
        (self.request.key, self.request.range_end) = from_key_range(self.request.key);
        self
    }

    /// Starts with the events of this revision (0: only new events).
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Includes the previous key-value pair in each event.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Requests periodic progress notifications while there are no events. With them an idle watch can resume
    /// after its stream has broken, even if the history was compacted meanwhile.
    pub fn progress_notify(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }

    /// Excludes events of this type.
    pub fn filter(mut self, filter: FilterType) -> Self {
        self.request.filters.push(filter.into());
        self
    }

    /// Lets the server split large responses; the client joins them again.
    pub fn fragment(mut self) -> Self {
        self.request.fragment = true;
        self
    }

    /// Waits for the first event. Also returns if events were compacted: the caller must read the keys again
    /// in any case.
    pub(crate) async fn first_event(self) -> Result<()> {
        let mut events = match self.await {
            Err(error) if error.compact_revision().is_some() => return Ok(()),
            events => events?,
        };
        loop {
            match events.next().await.unwrap_or(Err(Error::Closed)) {
                Ok(response) if response.events.is_empty() => {}
                Err(error) if error.compact_revision().is_none() => return Err(error),
                _ => return Ok(()),
            }
        }
    }
}

impl<'c> IntoFuture for Watch<'c> {
    type Output = Result<WatchStream>;
    type IntoFuture = Call<'c, WatchStream>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(create(self))
    }
}

async fn create(mut watch: Watch<'_>) -> Result<WatchStream> {
    static NEXT_KEY: AtomicU64 = AtomicU64::new(0);
    let namespace = watch.client.namespace.clone();
    namespace.watch(&mut watch.request);
    let commands = watch.client.watch_commands().clone();
    let key = WatchKey(NEXT_KEY.fetch_add(1, Ordering::Relaxed));
    let (sender, events) = unread::channel();
    commands
        .send(WatchCommand::Create { key, request: watch.request, events: sender })
        .map_err(|_| Error::Closed)?;
    // From here on, dropping the stream cancels the watch, also if this future is dropped.
    let mut stream = WatchStream { key, events, commands, namespace, created: ResponseHeader::default() };
    let confirmed = match watch.client.core.options.ready_timeout {
        Some(limit) => tokio::time::timeout(limit, stream.next()).await.map_err(|_| Error::Unreachable {
            reason: "the server did not confirm the watch in time".to_owned(),
        })?,
        None => stream.next().await,
    };
    stream.created = confirmed.ok_or(Error::Closed)??.header.unwrap_or_default();
    Ok(stream)
}

/// The responses of one watch, in order. Dropping it cancels the watch.
///
/// A watch buffers up to 8 MiB of unread responses, and one more response. The client then pauses the watch, and
/// resumes it from its revision when the reader catches up. No event is lost or repeated, and other watches go on.
/// If that revision was compacted meanwhile, an error with an [`Error::compact_revision`] follows the buffered events.
#[derive(Debug)]
pub struct WatchStream {
    key: WatchKey,
    events: ResponseReceiver,
    commands: mpsc::UnboundedSender<WatchCommand>,
    namespace: Namespace,
    created: ResponseHeader,
}

impl WatchStream {
    /// The next response. It contains the events of one or more revisions, or none if it only reports
    /// progress. An error is always the last item; `None` follows it.
    ///
    /// # Cancel safety
    /// Cancel safe: no response is lost.
    pub async fn next(&mut self) -> Option<Result<WatchResponse>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// The header of the server's confirmation. A watch without a start revision reports all changes after
    /// the revision in it.
    #[must_use]
    pub fn created(&self) -> &ResponseHeader {
        &self.created
    }

    /// Asks the server for the progress of this client's watches. All of them receive the answer, a response
    /// without events, once all have received everything up to its revision. A server that cannot tell yet
    /// does not answer, and a watch that is paused gets no answer.
    pub fn request_progress(&self) {
        // If the worker has ended, this stream contains an error to be read.
        self.commands.send(WatchCommand::Progress).unwrap_or(());
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { key, events, commands, namespace, .. } = &mut *self;
        let resume = || commands.send(WatchCommand::Resume { key: *key }).unwrap_or(());
        events.poll(cx, resume).map_ok(|mut response| {
            namespace.events(&mut response);
            response
        })
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        // Fails if the worker has ended, which then has nothing to cancel.
        self.commands.send(WatchCommand::Cancel { key: self.key }).unwrap_or(());
    }
}
