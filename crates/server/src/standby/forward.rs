//! What a standby does for the reads, writes and renewals of its clients.
//!
//! The role that a member knows may be out of date, and the source may respond long after a promotion. So each kind of
//! request learns the role from a quorum, at the moment that makes the source's response valid:
//!
//! - A **read** or a **write** learns it first. The request then began before any promotion, so each state of the source
//!   up to the final revision was the current one at some time during the request.
//! - A **renewal** learns it last. The source then had the renewal before any promotion read the remaining times.

use std::sync::Arc;

use api::etcdserverpb::{AlarmType, ResponseHeader};
use api::internal::StandbyRecord;
use api::status::{self, Code};
use bytes::Bytes;
use client::Client;
use prost::Message as _;
use state::standby::Phase;

use super::link::{check_cluster, explained};
use super::{RETRY, Standby, within};
use crate::grpc::Failure;

/// The source's response to a write that this member has applied.
pub(crate) struct Forwarded {
    pub(crate) revision: i64,
    /// The encoded fields after the header.
    pub(crate) fields: Bytes,
}

impl Standby {
    /// Waits until this member has each write that the source acknowledged before. The caller has passed the read
    /// barrier of its own cluster.
    pub(crate) async fn barrier(&self) -> Result<(), Failure> {
        let caught_up = async {
            loop {
                let record = usable(self.record())?;
                if record.phase() == Phase::Primary {
                    return self.reach(record.final_revision).await;
                }
                self.check_rights()?;
                tokio::select! {
                    biased;
                    () = self.ends(&record) => {}
                    reached = async { self.reach(self.link.revision(record.generation).await).await } => return reached,
                    refusal = self.link.refused() => return Err(refusal),
                }
            }
        };
        within(self.request_timeout, caught_up).await
    }

    /// Waits until the cluster no longer follows the source of this record.
    async fn ends(&self, record: &StandbyRecord) {
        self.record_where(|now| now.generation != record.generation || !now.stopped.is_empty()).await;
    }

    /// Waits for the next change of the role.
    async fn changes(&self, record: &StandbyRecord) {
        let role = |record: &StandbyRecord| (record.generation, record.phase, record.stopped.is_empty());
        self.record_where(|now| role(now) != role(record)).await;
    }

    /// Passes a write to the source. Returns `None` if the cluster is no standby any more and the source has not applied
    /// the write. A write whose outcome is unknown is not repeated. `authorize` runs just before each attempt.
    pub(crate) async fn write<F: Future<Output = Result<(), Failure>>>(
        &self,
        path: &'static str,
        request: Bytes,
        authorize: impl Fn() -> F,
    ) -> Result<Option<Forwarded>, Failure> {
        let written = async {
            loop {
                self.learn_role().await?;
                let record = usable(self.settled().await)?;
                if record.phase() == Phase::Primary {
                    return Ok(None);
                }
                let member = tokio::select! {
                    biased;
                    () = self.changes(&record) => continue,
                    member = self.link.member(record.generation) => member,
                    refusal = self.link.refused() => return Err(refusal),
                };
                authorize().await?;
                self.check_rights()?;
                let floor = self.member.reader.revision();
                match member.source.client().call_encoded(path, request.clone()).await {
                    Ok(response) => return self.applied(&record, floor, response).await.map(Some),
                    Err(error) if had_no_effect(&error) && !self.has_corrupt_source() => {
                        self.link.doubt();
                        drop(tokio::time::timeout(RETRY, self.changes(&record)).await);
                    }
                    Err(error) => {
                        self.link.doubt();
                        return Err(explained(error.into()));
                    }
                }
            }
        };
        within(self.request_timeout, written).await
    }

    /// Whether the source has an alarm CORRUPT that no promotion will end.
    fn has_corrupt_source(&self) -> bool {
        self.link.alarms.borrow().iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt)
    }

    /// Waits until this member has the revision of a response. `floor` is its revision from before the request.
    async fn applied(
        &self,
        record: &StandbyRecord,
        floor: i64,
        response: Bytes,
    ) -> Result<Forwarded, Failure> {
        let (header, fields) =
            split(response).ok_or_else(|| Failure::internal("the source sent no header"))?;
        check_cluster(header.cluster_id, record.source.as_ref().map_or(0, |source| source.cluster_id))?;
        let revision = header.revision;
        tokio::select! {
            biased;
            reached = self.reach(revision) => reached?,
            () = self.ends(record) => {}
        }
        let own = self.member.reader.revision();
        let now = self.record();
        let last_from_source = match now.generation - record.generation {
            0 => own,
            1 if now.phase() == Phase::Primary => now.final_revision,
            _ => 0,
        };
        if !(floor..=last_from_source).contains(&revision) {
            return Err(Failure::unavailable(format!(
                "etcd-rs: the source has applied the request at revision {revision}, which this cluster does not follow"
            )));
        }
        self.reach(revision).await?;
        Ok(Forwarded { revision, fields })
    }

    /// Makes a call about leases at the source, which may be repeated. Returns `None` if the cluster is no standby any
    /// more.
    pub(crate) async fn ask<T, F>(&self, call: impl Fn(Client) -> F) -> Result<Option<T>, Failure>
    where
        F: Future<Output = client::Result<T>>,
    {
        let answered = async {
            loop {
                let record = usable(self.settled().await)?;
                if record.phase() == Phase::Primary {
                    return Ok(None);
                }
                let member = tokio::select! {
                    biased;
                    () = self.changes(&record) => continue,
                    member = self.link.member(record.generation) => member,
                    refusal = self.link.refused() => return Err(refusal),
                };
                self.check_rights()?;
                let response = tokio::select! {
                    biased;
                    response = call(member.source.client().clone()) => response.map_err(Failure::from),
                    () = self.changes(&record) => continue,
                    () = self.link.loses(&member) => continue,
                };
                match response.and_then(|response| self.link.check_fences().map(|()| response)) {
                    Ok(response) => {
                        let now = self.learn_role().await?;
                        if now.generation == record.generation && now.phase() == Phase::Following {
                            return Ok(Some(response));
                        }
                    }
                    Err(failure) if failure.code == Code::Unavailable => {
                        self.link.doubt();
                        drop(tokio::time::timeout(RETRY, self.changes(&record)).await);
                    }
                    Err(failure) => return Err(explained(failure)),
                }
            }
        };
        within(self.request_timeout, answered).await
    }
}

/// Fails if the standby has stopped following.
fn usable(record: Arc<StandbyRecord>) -> Result<Arc<StandbyRecord>, Failure> {
    match record.stopped.as_str() {
        "" => Ok(record),
        reason => {
            Err(Failure::unavailable(format!("etcd-rs: the standby has stopped following, because {reason}")))
        }
    }
}

/// Whether the source has not got a write, or has refused it because of a fence or its own role.
fn had_no_effect(error: &client::Error) -> bool {
    matches!(error, client::Error::Unreachable { .. })
        || error.is(status::CORRUPT)
        || error.is(status::STANDBY_ROLE_CHANGED)
}

/// Splits a response into its first field, the header, and the rest.
fn split(mut response: Bytes) -> Option<(ResponseHeader, Bytes)> {
    let (field, _) = prost::encoding::decode_key(&mut response).ok()?;
    let header = ResponseHeader::decode_length_delimited(&mut response).ok().filter(|_| field == 1)?;
    Some((header, response))
}
