//! Leader election: the session with the oldest key leads and can proclaim a value.

use std::collections::VecDeque;

use api::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse, WatchResponse};
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use bytes::Bytes;

use super::Session;
use super::candidate::{Candidate, prefix};
use crate::{Client, Error, Result, SortOrder, SortTarget, WatchStream};

impl Session {
    /// Joins the election with this name, and waits until this session leads.
    ///
    /// The session leads, not the task: all its calls for this name share one candidacy, and the first resignation
    /// ends it for all. **So give each competing task a session of its own.** If the task that leads can be cancelled, call
    /// [`Leadership::resign_on_drop`].
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future leaves the election. A session that already leads keeps leading, with the
    /// old or the new value.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::LeaseExpired`] if the session ended while waiting.
    pub async fn campaign(&self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Leadership<'_>> {
        let name = name.into();
        let value = value.into();
        Ok(Leadership {
            session: self,
            candidate: Candidate::acquire_shared(self, &name, Some(value)).await?,
        })
    }
}

/// The leadership of a session. If it is dropped, the session keeps leading until it ends, unless
/// [`resign_on_drop`](Self::resign_on_drop) was called.
#[derive(Debug)]
pub struct Leadership<'s> {
    session: &'s Session,
    candidate: Candidate,
}

impl Leadership<'_> {
    /// The key that represents the leadership.
    #[must_use]
    pub fn key(&self) -> Bytes {
        self.candidate.key.clone()
    }

    /// The revision at which the key was created. Compare it in transactions that only the leader may run.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.candidate.revision
    }

    /// The header of the latest response about the leadership.
    #[must_use]
    pub fn header(&self) -> ResponseHeader {
        self.candidate.header
    }

    /// Makes a drop [`resign`](Self::resign) in the background, as a [`LockGuard`](crate::LockGuard) releases its lock.
    #[must_use = "dropping the leadership resigns"]
    pub fn resign_on_drop(mut self) -> Self {
        self.candidate.release_on_drop();
        self
    }

    /// Proclaims a new value to the observers.
    ///
    /// # Cancel safety
    /// Not cancel safe: the value may have been proclaimed. The next call waits for the dropped one, for up
    /// to five seconds.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::LeaseExpired`] if the session no longer leads.
    pub async fn proclaim(&mut self, value: impl Into<Bytes>) -> Result<()> {
        match self.candidate.set_value(value.into()).await? {
            true => Ok(()),
            false => Err(Error::LeaseExpired { id: self.session.lease() }),
        }
    }

    /// Gives up the leadership, so that the next session leads.
    ///
    /// # Cancel safety
    /// Cancel safe after the first poll: a background task resigns. Dropping the future earlier drops the
    /// `Leadership`.
    ///
    /// # Errors
    /// Any of [`Error`]. If the cluster is unavailable, a background task retries until the leadership has
    /// ended.
    pub async fn resign(self) -> Result<TxnResponse> {
        self.candidate.release().await
    }
}

impl Client {
    /// The leader of the election with this name, as one key-value pair with the proclaimed value; empty if
    /// there is no leader.
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<RangeResponse> {
        let oldest = self.get(prefix(name.as_ref())).prefix();
        oldest.sort(SortTarget::Create, SortOrder::Ascend).limit(1).await
    }

    /// Observes the election with this name.
    #[must_use]
    pub fn observe(&self, name: impl Into<Bytes>) -> Observer {
        Observer { client: self.clone(), name: name.into(), state: ElectionState::Reading, reported: None }
    }
}

/// Reports the current leader of an election, and each value that it proclaims.
///
/// When a leader is gone, the observer reads the current one, as in Go. So it skips leaders that came and went meanwhile.
#[derive(Debug)]
pub struct Observer {
    client: Client,
    name: Bytes,
    /// Changes only after a step has completed, so that a dropped call loses nothing.
    state: ElectionState,
    /// The mod revision of the last reported value.
    reported: Option<i64>,
}

#[derive(Debug)]
enum ElectionState {
    /// The current leader must be read.
    Reading,
    /// There is no leader; the next key will be the leader's.
    Waiting(WatchStream),
    /// A leader was reported, as of this revision.
    Found {
        leader: Bytes,
        revision: i64,
        count: i64,
    },
    Following {
        events: WatchStream,
        pending: VecDeque<LeaderEvent>,
        count: i64,
    },
}

/// An event of the leader's key; `None` if it was deleted.
type LeaderEvent = Option<RangeResponse>;

impl Observer {
    /// Waits for the next leader or the next value. The response contains one key-value pair.
    ///
    /// # Cancel safety
    /// Cancel safe: a dropped call neither loses nor repeats a value.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub async fn next(&mut self) -> Result<RangeResponse> {
        loop {
            match self.step().await {
                Ok(Some(response)) => {
                    let revision = response.kvs.first().map(|kv| kv.mod_revision);
                    if std::mem::replace(&mut self.reported, revision) != revision {
                        return Ok(response);
                    }
                }
                Ok(None) => {}
                // The events were compacted, so read the leader again.
                Err(error) if error.compact_revision().is_some() => self.state = ElectionState::Reading,
                Err(error) => {
                    self.state = ElectionState::Reading;
                    self.reported = None;
                    return Err(error);
                }
            }
        }
    }

    async fn step(&mut self) -> Result<Option<RangeResponse>> {
        match &mut self.state {
            ElectionState::Reading => self.read().await,
            ElectionState::Waiting(events) => {
                let response = events.next().await.ok_or(Error::Closed)??;
                Ok(self.first(response))
            }
            ElectionState::Found { leader, revision, count } => {
                let events = self.client.watch(leader.clone()).start_revision(*revision + 1).await?;
                self.state = ElectionState::Following { events, pending: VecDeque::new(), count: *count };
                Ok(None)
            }
            ElectionState::Following { events, pending, count } => {
                if pending.is_empty() {
                    let response = events.next().await.ok_or(Error::Closed)??;
                    for event in response.events {
                        let put = event.r#type() == EventType::Put;
                        pending.push_back(
                            event.kv.filter(|_| put).map(|kv| range_response(response.header, kv, *count)),
                        );
                    }
                }
                let event = pending.pop_front();
                // Without its key the session no longer leads.
                if matches!(event, Some(None)) {
                    self.state = ElectionState::Reading;
                }
                Ok(event.flatten())
            }
        }
    }

    async fn read(&mut self) -> Result<Option<RangeResponse>> {
        let found = self.client.leader(&self.name).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        let Some(kv) = found.kvs.into_iter().next() else {
            let events = self.client.watch(prefix(&self.name)).prefix().start_revision(revision);
            self.state = ElectionState::Waiting(events.await?);
            return Ok(None);
        };
        self.state = ElectionState::Found { leader: kv.key.clone(), revision, count: found.count };
        Ok(Some(range_response(found.header, kv, 0)))
    }

    /// The first leader among the events of an election that had none.
    fn first(&mut self, response: WatchResponse) -> Option<RangeResponse> {
        let kv = response.events.into_iter().find(|event| event.r#type() == EventType::Put)?.kv?;
        let header = response.header.map(|header| ResponseHeader { revision: kv.mod_revision, ..header });
        self.state = ElectionState::Found { leader: kv.key.clone(), revision: kv.mod_revision, count: 0 };
        Some(range_response(header, kv, 0))
    }
}

fn range_response(header: Option<ResponseHeader>, kv: KeyValue, count: i64) -> RangeResponse {
    RangeResponse { header, kvs: vec![kv], more: false, count }
}
