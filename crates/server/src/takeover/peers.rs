//! The calls of a parent to the peer ports of the members.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::url::Url;
use datadir::MemberRecord;
use datadir::takeover::{Record, Store};
use http::response::Parts;
use http::{Method, StatusCode};
use tokio::sync::watch;

use super::port::{Event, SOURCE_PATH, STATUS_PATH, Shared};
use super::status::{Answer, Stage, Status};
use crate::cluster::http_client::fetch;
use crate::cluster::peer::{CLUSTER_ID, TAKEOVER};
use crate::transport::dial::Dialler;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(200);
/// The interval in the first polls of each stage of an attempt, while the cluster is paused.
const QUICK_POLL: Duration = Duration::from_millis(25);
const QUICK_POLLS: u32 = 40;
const MEMBERS_POLL: Duration = Duration::from_millis(500);

/// A program that serves at a peer URL.
#[derive(Clone, Debug)]
pub(super) struct Running {
    pub(super) store: Store,
    pub(super) cluster_id: u64,
    pub(super) members: Vec<MemberRecord>,
    /// The attempt that has created the data of an etcd-rs, or 0.
    attempt: u64,
}

/// The program that responds at a peer URL.
#[derive(Debug)]
pub(super) enum Found {
    Silent,
    Parent,
    Running(Running),
}

#[derive(Clone, Debug)]
pub(super) struct Peers(pub(super) Arc<Dialler>);

impl Peers {
    /// Returns the response of the first URL that responds.
    async fn call(&self, urls: &[String], path: &str, status: Option<&Status>) -> Option<(Parts, Bytes)> {
        let method = if status.is_some() { Method::POST } else { Method::GET };
        let body = status.map(|status| serde_json::to_vec(status).expect("a status is plain data"));
        let body = Bytes::from(body.unwrap_or_default());
        for url in urls.iter().filter_map(|url| Url::parse(url).ok()) {
            match Box::pin(fetch(&*self.0, &url, method.clone(), path, body.clone(), CONNECT_TIMEOUT)).await {
                Ok(response) => return Some(response),
                Err(error) => tracing::debug!(url = url.as_str(), error, "a member does not answer"),
            }
        }
        None
    }

    pub(super) async fn find(&self, urls: &[String]) -> Found {
        let Some((head, body)) = self.call(urls, "/members", None).await else { return Found::Silent };
        let (Some(cluster_id), Ok(members)) = (hex(&head, CLUSTER_ID), serde_json::from_slice(&body)) else {
            return if head.headers.contains_key(TAKEOVER) { Found::Parent } else { Found::Silent };
        };
        // etcd accepts raft messages at this path by POST. etcd-rs does not have the path.
        let store = match self.call(urls, "/raft", None).await {
            Some((head, _)) if head.headers.contains_key(TAKEOVER) => return Found::Parent,
            Some((head, _)) if head.status == StatusCode::METHOD_NOT_ALLOWED => Store::Etcd,
            Some((head, _)) if head.status == StatusCode::NOT_FOUND => Store::EtcdRs,
            _ => return Found::Silent,
        };
        Found::Running(Running { store, cluster_id, members, attempt: hex(&head, TAKEOVER).unwrap_or(0) })
    }

    /// Exchanges the status with a member, again and again. `prepared` has the record of this member's conversion.
    pub(super) async fn poll(
        self,
        member: MemberRecord,
        mut shared: Shared,
        prepared: watch::Receiver<Option<Record>>,
    ) {
        // The answer of the program that has responded to all recent polls. It is cached, because identifying the
        // program takes two more calls.
        let mut known = None;
        let mut stage = Stage::Greeting;
        let mut polls = 0_u32;
        loop {
            let asked = Arc::clone(&shared.status.borrow_and_update());
            let answer = match self.call(&member.peer_urls, STATUS_PATH, Some(&asked)).await {
                Some((head, _)) if head.status == StatusCode::NOT_FOUND => {
                    let record = prepared.borrow().clone();
                    if known.is_none() || record.is_some() {
                        known = identify(self.find(&member.peer_urls).await, &asked, record.as_ref());
                    }
                    known.clone()
                }
                response => {
                    known = None;
                    let status = response.and_then(|(_, body)| serde_json::from_slice::<Status>(&body).ok());
                    status.filter(|peer| peer.id == member.id && peer.cluster_id == asked.cluster_id).map(
                        |peer| {
                            let has_new_data = peer.is_rollback != asked.is_rollback;
                            if has_new_data {
                                Answer::New(peer.finished)
                            } else {
                                Answer::Parent(Box::new(peer))
                            }
                        },
                    )
                }
            };
            polls = if asked.stage == stage { polls.saturating_add(1) } else { 0 };
            stage = asked.stage;
            if let Some(answer) = answer {
                drop(shared.events.send(Event::Answered { id: member.id, asked, answer }).await);
            }
            let pause = if stage >= Stage::Calling && polls < QUICK_POLLS { QUICK_POLL } else { POLL };
            drop(tokio::time::timeout(pause, shared.status.wait_for(|status| status.stage != stage)).await);
        }
    }

    /// Reports the members of the cluster, again and again. The first of `members` that runs a child lists them.
    pub(super) async fn list(self, members: Vec<MemberRecord>, shared: Shared) {
        loop {
            tokio::time::sleep(MEMBERS_POLL).await;
            let own = Arc::clone(&shared.status.borrow());
            for member in members.iter().filter(|_| own.stage == Stage::Serving) {
                if let Some((head, body)) = self.call(&member.peer_urls, "/members", None).await
                    && hex(&head, CLUSTER_ID) == Some(own.cluster_id)
                    && let Ok(listed) = serde_json::from_slice::<Vec<MemberRecord>>(&body)
                    && listed.iter().any(|member| member.id == own.id)
                {
                    drop(shared.events.send(Event::Members(listed)).await);
                    break;
                }
            }
        }
    }

    /// Copies the file of the source to `path`. It waits for the source as long as this member stays in the attempt.
    pub(super) async fn download(
        &self,
        source: &MemberRecord,
        shared: &Shared,
        attempt: u64,
        path: &Path,
    ) -> std::io::Result<()> {
        let mut file = File::create(path)?;
        let mut offset = 0;
        loop {
            let own = Arc::clone(&shared.status.borrow());
            if !own.is_in(attempt) {
                return Err(std::io::ErrorKind::Interrupted.into());
            }
            match self.call(&source.peer_urls, &format!("{SOURCE_PATH}?{offset}"), Some(&own)).await {
                Some((head, piece)) if head.status == StatusCode::OK && piece.is_empty() => return Ok(()),
                Some((head, piece)) if head.status == StatusCode::OK => {
                    file.write_all(&piece)?;
                    offset += piece.len();
                }
                _ => tokio::time::sleep(QUICK_POLL).await,
            }
        }
    }
}

fn identify(found: Found, own: &Status, prepared: Option<&Record>) -> Option<Answer> {
    let Found::Running(Running { store, cluster_id, attempt, .. }) = found else { return None };
    match (store, own.is_rollback) {
        // etcd knows no attempts, but the id of a restored cluster derives from its attempt.
        (Store::Etcd, true) => Some(Answer::New(
            prepared.filter(|record| record.new_cluster_id == cluster_id).map_or(0, |record| record.attempt),
        )),
        _ if cluster_id != own.cluster_id => None,
        (Store::EtcdRs, false) => Some(Answer::New(attempt)),
        _ => Some(Answer::Old),
    }
}

fn hex(head: &Parts, name: &str) -> Option<u64> {
    u64::from_str_radix(head.headers.get(name)?.to_str().ok()?, 16).ok()
}
