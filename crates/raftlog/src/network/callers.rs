//! Admits a caller only if it is the process at the URLs that the membership has for its member.
//!
//! A copy of a data directory has the ids of its original, and may have its flags. So nothing that a caller says about
//! itself shows which of the two it is. Each process draws a number at its start, and sends it with each call. A member
//! that meets a new number calls back:
//!
//! ```text
//! membership: b is at b:1
//! a ◄── call from b, process 7 ── a copy at c:1
//! a ── which process are you? ──► b:1               "process 4", or no response
//! a ── refused ─────────────────► the copy
//! ```
//!
//! Members send entries only to the URLs in the membership. So a copy gets no entries, and its votes and proposals
//! count nowhere.
//!
//! **Safety.** A refused call is a lost message, and a call that waits for the check is a late one. Raft allows both.
//! A late response or a pause can only admit a process that was at those URLs.
//!
//! **Progress.** Two members that can call each other admit each other. A process stays admitted until another one is
//! found, so a link or a name server that fails later changes nothing. A check goes on if its caller gives up. And
//! the called member may have missed a change of the membership: if it does not find the caller's member, it tries the
//! URLs in the caller's newer membership.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::{self, BoxFuture, Shared};
use http::HeaderMap;
use tonic::Status;

use super::headers::{Location, Parties, UNNUMBERED};
use super::links::{Links, MISPLACED, Purpose};
use super::wire::{self, PingMessage};

/// The process of a member and its URL, or the reason why none was found.
type Found = Result<(u64, String), String>;
type Search = Shared<BoxFuture<'static, Found>>;

/// The processes of the other members.
pub(crate) struct Callers {
    links: Arc<Links>,
    processes: Mutex<Processes>,
}

#[derive(Default)]
struct Processes {
    /// The process that was last found for each member.
    admitted: BTreeMap<u64, u64>,
    /// At most one search for each member is in flight, so their results arrive in order.
    searches: BTreeMap<u64, Search>,
}

impl Callers {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Self> {
        Arc::new(Self { links, processes: Mutex::default() })
    }

    fn processes(&self) -> MutexGuard<'_, Processes> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admitted(&self, member: u64) -> Option<u64> {
        self.processes().admitted.get(&member).copied()
    }

    /// Refuses a caller that is not the process at the URLs of its member.
    pub(crate) async fn admit(self: &Arc<Self>, parties: Parties, headers: &HeaderMap) -> Result<(), Status> {
        let Parties { from, process, .. } = parties;
        // An older version cannot be checked. It is refused only once its member is known to be upgraded.
        if self.admitted(from).unwrap_or(UNNUMBERED) == process {
            return Ok(());
        }
        let (known, reported) = (self.links.location_of(from), Location::read(headers));
        if known.urls.is_empty() && reported.urls.is_empty() {
            // The membership gives this member no place, as after `Config::single`.
            return Ok(());
        }
        self.links.connector.follow_tls(&known.urls, &reported.urls);
        let is_newer = reported.membership > known.membership || known.urls.is_empty();
        let newer = reported.urls.into_iter().filter(|url| is_newer && !known.urls.contains(url)).collect();
        let reason = match self.search(from, known.urls, newer).await {
            Ok((found, _)) if found == process => return Ok(()),
            Ok((_, url)) => format!("another process runs member {from:x} at {url}"),
            Err(reason) => reason,
        };
        Err(Status::unavailable(format!("{MISPLACED}{reason}")))
    }

    /// Makes this member and each other one admit each other now, so that no election has to wait for that. A process
    /// that the others refuse learns the reason from this call.
    pub(crate) async fn greet(self: &Arc<Self>) {
        let greet = |member| async move {
            let ping =
                self.links.unary::<_, PingMessage>(member, Purpose::Control, wire::PING, PingMessage {});
            if ping.await.is_ok() && self.admitted(member).is_none() {
                self.search(member, self.links.location_of(member).urls, Vec::new()).await.ok();
            }
        };
        future::join_all(self.links.others().into_iter().map(greet)).await;
    }

    /// Starts to search a member at the `known` URLs and then at the `newer` ones, unless a search is in flight.
    fn search(self: &Arc<Self>, member: u64, known: Vec<String>, newer: Vec<String>) -> Search {
        let mut processes = self.processes();
        let vacant = match processes.searches.entry(member) {
            Entry::Occupied(search) => return search.get().clone(),
            Entry::Vacant(vacant) => vacant,
        };
        let callers = Arc::clone(self);
        let task = tokio::spawn(async move {
            let mut found = callers.identify(member, known).await;
            if found.is_err() && !newer.is_empty() {
                found = callers.identify(member, newer).await;
            }
            callers.finish(member, &found);
            found
        });
        let found = task.map(|found| found.unwrap_or_else(|error| Err(error.to_string())));
        vacant.insert(found.boxed().shared()).clone()
    }

    /// Asks at all URLs at once.
    async fn identify(&self, member: u64, urls: Vec<String>) -> Found {
        if urls.is_empty() {
            return Err(format!("member {member:x} has no URLs"));
        }
        let ask = |url: String| -> BoxFuture<'_, Found> {
            async move { Ok((self.links.identify(member, &url).await?, url)) }.boxed()
        };
        future::select_ok(urls.into_iter().map(ask)).await.map(|(found, _)| found)
    }

    fn finish(&self, member: u64, found: &Found) {
        let mut processes = self.processes();
        processes.searches.remove(&member);
        let Ok((process, _)) = found else { return };
        if processes.admitted.insert(member, *process).is_some_and(|earlier| earlier != *process) {
            // The earlier process may still run, at URLs that its member no longer has.
            self.links.disconnect(member);
        }
    }
}
