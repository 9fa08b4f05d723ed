//! The storage of one resource in the API server: a connection, and a cache that a list fills and a watch keeps fresh.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::etcdserverpb as pb;
use bytes::Bytes;
use h2::SendStream;
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::CACHE_PAGE;
use super::go_client::GoClient;
use crate::messages::{self, RANGE, TXN, framed};
use crate::server::Target;

/// How long a cache may lag.
const LAG_MAX: Duration = Duration::from_secs(60);
/// The time between the progress requests of a waiting list.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The API server's own time for a request, and for each object of a list, in seconds of the schedule.
const REQUEST_TIME: f64 = 3e-3;
const DECODING_TIME: f64 = 130e-6;

/// The objects with one prefix.
#[derive(Debug)]
pub(super) struct Resource {
    pub(super) prefix: String,
    pub(super) client: GoClient,
    second: Duration,
    /// The mod revision of each known key.
    revisions: RefCell<HashMap<Bytes, i64>>,
    /// The successful writes so far.
    writes: Cell<usize>,
    /// The sending half of the watch stream, once it is open.
    requests: RefCell<Option<SendStream<Bytes>>>,
    seen: watch::Sender<Seen>,
}

/// What the watch has delivered.
#[derive(Debug, Default)]
struct Seen {
    revision: i64,
    events: usize,
    failure: Option<String>,
}

/// The result of a list.
#[derive(Debug)]
pub(super) struct Listed {
    revision: i64,
    /// Each key with its mod revision.
    pub(super) keys: Vec<(Bytes, i64)>,
}

impl Resource {
    pub(super) async fn connect(target: &Target, prefix: &str, second: Duration) -> Result<Self> {
        Ok(Self {
            prefix: prefix.to_owned(),
            client: GoClient::connect(target).await?,
            second,
            revisions: RefCell::default(),
            writes: Cell::new(0),
            requests: RefCell::default(),
            seen: watch::Sender::default(),
        })
    }

    /// Lists all objects, and watches them from there on.
    pub(super) async fn fill_cache(&self, progress_notify: bool) -> Result<()> {
        let Listed { revision, keys } = self.list(CACHE_PAGE, 0, usize::MAX).await?;
        self.revisions.borrow_mut().extend(keys);
        self.seen.send_modify(|seen| seen.revision = revision);
        let seen = self.seen.clone();
        let take = move |message: Result<&[u8]>| {
            seen.send_modify(|seen| {
                if let Err(error) = message.and_then(|message| seen.take(message)) {
                    seen.failure.get_or_insert(format!("{error:#}"));
                }
            });
        };
        self.requests.replace(Some(self.client.watch(take).await?));
        let create = messages::watch_with_previous(&self.prefix);
        let create = pb::WatchCreateRequest { start_revision: revision + 1, progress_notify, ..create };
        self.request(RequestUnion::CreateRequest(create))
    }

    /// The number of objects that were listed or written.
    pub(super) fn known(&self) -> usize {
        self.revisions.borrow().len()
    }

    /// Reads pages at a revision until it has `enough` objects, or all. Revision 0 stands for that of the first page.
    pub(super) async fn list(&self, limit: i64, revision: i64, enough: usize) -> Result<Listed> {
        let mut request =
            pb::RangeRequest { limit, revision, count_only: false, ..messages::count(&self.prefix) };
        let mut keys = Vec::new();
        loop {
            let page: pb::RangeResponse = self.client.call(RANGE, &request).await?;
            if request.revision == 0 {
                request.revision = revision_of(page.header)?;
            }
            // A slice of the page would keep all its values.
            keys.extend(page.kvs.iter().map(|kv| (Bytes::copy_from_slice(&kv.key), kv.mod_revision)));
            sleep(self.second.mul_f64(DECODING_TIME) * u32::try_from(page.kvs.len())?).await;
            match page.kvs.last().filter(|_| page.more && keys.len() < enough) {
                Some(last) => request.key = [&last.key[..], &[0]].concat().into(),
                None => return Ok(Listed { revision: request.revision, keys }),
            }
        }
    }

    /// Reads one key.
    pub(super) async fn get(&self, key: &Bytes) -> Result<pb::RangeResponse> {
        self.call(RANGE, &pb::RangeRequest { limit: 1, ..messages::get(key.clone(), false) }).await
    }

    /// Learns the store's revision by a get of a key that does not exist.
    pub(super) async fn revision(&self) -> Result<i64> {
        revision_of(self.get(&self.prefix.trim_end_matches('/').to_owned().into()).await?.header)
    }

    /// Serves a list from the cache: requests progress until the watch has reached the store's revision.
    pub(super) async fn consistent_list(&self) -> Result<()> {
        let revision = self.revision().await?;
        let requesting = async {
            loop {
                self.request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))?;
                sleep(PROGRESS_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            reached = self.wait_for(|seen| seen.revision >= revision) => reached,
            failed = requesting => failed,
        }
    }

    /// Creates or updates an object.
    pub(super) async fn put(&self, key: &Bytes, value: Bytes, lease: i64) -> Result<()> {
        let put = pb::PutRequest { lease, ..messages::put(key.clone(), value) };
        let known = self.revisions.borrow().get(key).copied().unwrap_or(0);
        let revision = self.write(key, Request::RequestPut(put), known).await?;
        self.revisions.borrow_mut().insert(key.clone(), revision);
        Ok(())
    }

    /// Deletes an object. If the cache `is_stale`, the first comparison fails.
    pub(super) async fn delete(&self, key: &Bytes, is_stale: bool) -> Result<()> {
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let known = self.revisions.borrow_mut().remove(key).context("a delete of an unknown object")?;
        self.write(key, Request::RequestDeleteRange(delete), known - i64::from(is_stale)).await.map(drop)
    }

    /// Waits until the watch has delivered an event for each write, and no other.
    pub(super) async fn expect_events(&self) -> Result<()> {
        let writes = self.writes.get();
        self.wait_for(|seen| seen.events >= writes).await?;
        let events = self.seen.borrow().events;
        ensure!(events == writes, "{} has {events} events for {writes} writes", self.prefix);
        Ok(())
    }

    /// Runs a write if the key has this mod revision, and retries it after a conflict. Returns the new revision.
    async fn write(&self, key: &Bytes, write: Request, mut mod_revision: i64) -> Result<i64> {
        loop {
            let txn = messages::guarded(key, write.clone(), mod_revision);
            let response: pb::TxnResponse = self.call(TXN, &txn).await?;
            if response.succeeded {
                self.writes.set(self.writes.get() + 1);
                return revision_of(response.header);
            }
            mod_revision = messages::conflicting_revision(response)?;
        }
    }

    async fn call<M: Message + Default>(&self, path: &str, request: &impl Message) -> Result<M> {
        sleep(self.second.mul_f64(REQUEST_TIME)).await;
        self.client.call(path, request).await
    }

    fn request(&self, request: RequestUnion) -> Result<()> {
        let message = framed(&pb::WatchRequest { request_union: Some(request) });
        let mut requests = self.requests.borrow_mut();
        Ok(requests.as_mut().context("the resource has no watch")?.send_data(message.into(), false)?)
    }

    async fn wait_for(&self, is_reached: impl Fn(&Seen) -> bool) -> Result<()> {
        let mut seen = self.seen.subscribe();
        let waiting = timeout(LAG_MAX, seen.wait_for(|seen| seen.failure.is_some() || is_reached(seen)));
        let seen = waiting.await.with_context(|| format!("the watch of {} lags", self.prefix))??;
        if let Some(failure) = &seen.failure {
            bail!("the watch of {} has failed: {failure}", self.prefix);
        }
        Ok(())
    }
}

impl Seen {
    /// Takes an encoded `WatchResponse`.
    fn take(&mut self, message: &[u8]) -> Result<()> {
        let response = pb::WatchResponse::decode(message)?;
        ensure!(!response.canceled, "the server canceled it: {}", response.cancel_reason);
        if response.events.is_empty() && !response.created {
            self.revision = revision_of(response.header)?;
        }
        for event in response.events {
            let kv = event.kv.context("an event without a key")?;
            ensure!(kv.version == 1 || event.prev_kv.is_some(), "an event lacks the previous value");
            self.revision = kv.mod_revision;
            self.events += 1;
        }
        Ok(())
    }
}

fn revision_of(header: Option<pb::ResponseHeader>) -> Result<i64> {
    Ok(header.context("a response without a header")?.revision)
}

#[cfg(test)]
mod tests {
    use api::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn events_and_progress_advance_a_cache_but_the_confirmation_does_not() {
        let header = Some(pb::ResponseHeader { revision: 9, ..Default::default() });
        let progress = pb::WatchResponse { header, ..Default::default() };
        let event = |version| {
            let kv = Some(KeyValue { mod_revision: 7, version, ..Default::default() });
            pb::WatchResponse { events: vec![Event { kv, ..Default::default() }], ..progress.clone() }
        };
        let mut seen = Seen::default();
        let mut take = |response: pb::WatchResponse| {
            seen.take(&response.encode_to_vec()).ok().map(|()| (seen.revision, seen.events))
        };
        assert_eq!(take(pb::WatchResponse { created: true, ..progress.clone() }), Some((0, 0)));
        assert_eq!(take(event(1)), Some((7, 1)));
        assert_eq!(take(progress.clone()), Some((9, 1)));
        assert_eq!(take(event(2)), None);
        assert_eq!(take(pb::WatchResponse { canceled: true, ..progress.clone() }), None);
    }
}
