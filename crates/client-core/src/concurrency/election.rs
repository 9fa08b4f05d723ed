//! Leader election: the session with the oldest key leads and can proclaim a value.

use api::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse};
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use bytes::Bytes;

use super::Session;
use super::candidate::{Candidate, prefix};
use crate::{Client, Error, Result, SortOrder, SortTarget, WatchStream};

impl Session {
    /// Joins the election with this name, and waits until this session leads.
    ///
    /// Dropping the future leaves the election.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::LeaseExpired`] if the session ended while waiting.
    pub async fn campaign(&self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Leadership<'_>> {
        let (name, value) = (name.into(), value.into());
        let (mut candidate, found) = Candidate::create(self, &name, value.clone()).await?;
        if let Err(error) = self.win(&mut candidate, &name, value, found).await {
            candidate.leave().await;
            return Err(error);
        }
        candidate.keep();
        Ok(Leadership { session: self, candidate })
    }

    async fn win(
        &self,
        candidate: &mut Candidate,
        name: &[u8],
        value: Bytes,
        found: Option<KeyValue>,
    ) -> Result<()> {
        let expired = || Error::LeaseExpired { id: self.lease() };
        if found.is_some_and(|kv| kv.value != value) && !candidate.set_value(self, value).await? {
            return Err(expired());
        }
        if candidate.wait(self, prefix(name)).await? && candidate.read().await?.is_none() {
            return Err(expired());
        }
        Ok(())
    }
}

/// The leadership of a session. If it is dropped, the session keeps leading until it ends.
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

    /// Proclaims a new value to the observers.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::LeaseExpired`] if the session no longer leads.
    pub async fn proclaim(&mut self, value: impl Into<Bytes>) -> Result<()> {
        match self.candidate.set_value(self.session, value.into()).await? {
            true => Ok(()),
            false => Err(Error::LeaseExpired { id: self.session.lease() }),
        }
    }

    /// Gives up the leadership, so that the next session leads.
    ///
    /// # Errors
    /// Any of [`Error`]. If the request fails or the future is dropped, a background task retries it until
    /// the leadership has ended.
    pub async fn resign(self) -> Result<TxnResponse> {
        self.candidate.delete().await
    }
}

impl Client {
    /// The leader of the election with this name, as one key-value pair with the proclaimed value; empty if
    /// there is no leader.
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
        Observer { client: self.clone(), name: name.into(), state: ElectionState::Reading }
    }
}

/// Reports each leader of an election, and each value that it proclaims.
#[derive(Debug)]
pub struct Observer {
    client: Client,
    name: Bytes,
    state: ElectionState,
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
        pending: std::collections::VecDeque<LeaderEvent>,
        count: i64,
    },
}

/// An event of the leader's key; `None` if it was deleted.
type LeaderEvent = Option<RangeResponse>;

impl Observer {
    /// Waits for the next leader or the next value. The response contains one key-value pair. Call it again
    /// only after it has returned.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub async fn next(&mut self) -> Result<RangeResponse> {
        loop {
            let step = match std::mem::replace(&mut self.state, ElectionState::Reading) {
                ElectionState::Reading => self.read().await,
                ElectionState::Waiting(events) => self.first(events).await,
                ElectionState::Found { leader, revision, count } => {
                    self.follow(leader, revision, count).await
                }
                ElectionState::Following { events, pending, count } => {
                    self.next_event(events, pending, count).await
                }
            };
            match step {
                Ok(Some(answer)) => return Ok(answer),
                Ok(None) => {}
                // The events were compacted, so read the leader again.
                Err(error) if error.compact_revision().is_some() => self.state = ElectionState::Reading,
                Err(error) => return Err(error),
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

    async fn first(&mut self, mut events: WatchStream) -> Result<Option<RangeResponse>> {
        let response = events.next().await.ok_or(Error::Closed)??;
        let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put);
        let Some(kv) = put.and_then(|event| event.kv) else {
            self.state = ElectionState::Waiting(events);
            return Ok(None);
        };
        let header = response.header.map(|header| ResponseHeader { revision: kv.mod_revision, ..header });
        self.state = ElectionState::Found { leader: kv.key.clone(), revision: kv.mod_revision, count: 0 };
        Ok(Some(range_response(header, kv, 0)))
    }

    async fn follow(&mut self, leader: Bytes, revision: i64, count: i64) -> Result<Option<RangeResponse>> {
        let events = self.client.watch(leader).start_revision(revision + 1).await?;
        self.state = ElectionState::Following { events, pending: std::collections::VecDeque::new(), count };
        Ok(None)
    }

    async fn next_event(
        &mut self,
        mut events: WatchStream,
        mut pending: std::collections::VecDeque<LeaderEvent>,
        count: i64,
    ) -> Result<Option<RangeResponse>> {
        if pending.is_empty() {
            let response = events.next().await.ok_or(Error::Closed)??;
            for event in response.events {
                let put = event.r#type() == EventType::Put;
                pending
                    .push_back(event.kv.filter(|_| put).map(|kv| range_response(response.header, kv, count)));
            }
        }
        match pending.pop_front() {
            // Without its key the session no longer leads.
            Some(None) => Ok(None),
            event => {
                self.state = ElectionState::Following { events, pending, count };
                Ok(event.flatten())
            }
        }
    }
}

fn range_response(header: Option<ResponseHeader>, kv: KeyValue, count: i64) -> RangeResponse {
    RangeResponse { header, kvs: vec![kv], more: false, count }
}
