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
//! So a copy gets no entries, and its votes and proposals count nowhere.
//!
//! If no process responds, the fault may lie with this member's firewall or name server. Members call only the URLs in the
//! membership, so a process that any member has called is at those URLs. Its greeting says so, and it is admitted. With
//! [`skip_url_verification`](crate::Config::skip_url_verification) no member need have called it. Either way the earlier
//! process must be silent, and the new one must have the entries that its member [has had](super::held_entries). This member
//! calls it through [tunnels](super::tunnels), and keeps searching: a process at the URLs always wins.
//!
//! Under packet loss the search may fail although older connections lead to the new process. That process then responds
//! in place of the earlier one, and acknowledges entries that are newer than its greeting. So this member asks on each
//! connection which process responds. If only the caller does, it was reached at the URLs, and its log is not compared.
//!
//! **Safety.** A refused call is a lost message, and a call that waits for the check is a late one. Raft allows both.
//! Without that setting, a late message or a pause can only admit a process that was at those URLs.
//!
//! **Progress.** Two members work together if one can call the other, and each was called by some member. A process stays
//! admitted until another one is, so a link or a name server that fails later changes nothing. Greetings are repeated, and a
//! search goes on if its caller gives up. And the called member may have missed a change of the membership: if it does not
//! find the caller's member, it tries the URLs in the caller's newer membership.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt as _;
use futures_util::future::{self, BoxFuture, Shared};
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::headers::{Greeting, Location, Parties};
use super::held_entries::HeldEntries;
use super::links::{Links, Purpose};
use super::refusals::{COPY, MISPLACED};
use super::tunnels::{Tunnel, Tunnels};
use super::wire::{self, IdentifyResponse, PingMessage, PingResponse};

/// The process of a member and its URL, or the reason why none was found.
type Found = Result<(u64, String), String>;
type Search = Shared<BoxFuture<'static, Found>>;

/// The processes of the other members.
pub(crate) struct Callers {
    pub(crate) links: Arc<Links>,
    held: HeldEntries,
    skips_verification: bool,
    was_called: AtomicBool,
    processes: Mutex<Processes>,
}

#[derive(Default)]
struct Processes {
    /// The process that was last admitted for each member.
    admitted: BTreeMap<u64, u64>,
    /// The process of each member that last had to yield to one at its URLs. It was called, but is not there any more.
    replaced: BTreeMap<u64, u64>,
    /// For each member, the last unknown process that has greeted, and the last entry that the member had had by then.
    greeted: BTreeMap<u64, (u64, u64)>,
    /// For each member, since when each of its connections has carried no ping.
    silent: BTreeMap<u64, [Option<Instant>; 3]>,
    /// At most one search for each member is in flight, so their results arrive in order.
    searches: BTreeMap<u64, Search>,
}

impl Callers {
    pub(crate) fn new(links: Arc<Links>, held: HeldEntries, skips_verification: bool) -> Arc<Self> {
        Arc::new(Self {
            links,
            held,
            skips_verification,
            was_called: AtomicBool::new(false),
            processes: Mutex::default(),
        })
    }

    fn admitted(&self, member: u64) -> Option<u64> {
        self.processes.lock().admitted.get(&member).copied()
    }

    fn tunnels(&self) -> &Tunnels {
        &self.links.connector.tunnels
    }

    /// Notes that a call of another member has reached the port of this process.
    pub(crate) fn called(&self) {
        self.was_called.store(true, Ordering::Relaxed);
    }

    /// Refuses a caller that is not the process of its member.
    pub(crate) async fn admit(self: &Arc<Self>, parties: Parties, headers: &HeaderMap) -> Result<(), Status> {
        let Parties { from, process, .. } = parties;
        let greeting = Greeting::read(headers);
        if self.admitted(from) != Some(process) {
            let checked = self.check(parties, Location::read(headers), greeting).boxed().await;
            return checked.map_err(|reason| Status::unavailable(format!("{MISPLACED}{reason}")));
        }
        let Some(greeting) = greeting else { return Ok(()) };
        self.held.note(from, greeting.applied);
        // A short fault needs no tunnels, and a leader that cannot be called hands over meanwhile.
        let silence = self
            .processes
            .lock()
            .silent
            .get(&from)
            .and_then(|since| since.iter().flatten().map(Instant::elapsed).max());
        if silence >= Some(2 * self.links.connector.timeout)
            && !self.tunnels().are_used(from)
            && let Err(reason) = self.search_known(from).await
        {
            self.begin_tunnels(parties, Some(process), &reason);
        }
        Ok(())
    }

    /// Admits a new process, or returns why not.
    async fn check(
        self: &Arc<Self>,
        parties: Parties,
        reported: Location,
        greeting: Option<Greeting>,
    ) -> Result<(), String> {
        let Parties { from, process, .. } = parties;
        let known = self.links.location_of(from);
        let earlier = self.admitted(from);
        if known.urls.is_empty() && reported.urls.is_empty() {
            // The membership gives this member no place, as after `Config::single`.
            return Ok(());
        }
        self.links.connector.follow_tls(&known.urls, &reported.urls);
        let is_newer = reported.membership > known.membership || known.urls.is_empty();
        let newer = reported.urls.into_iter().filter(|url| is_newer && !known.urls.contains(url)).collect();
        let was_replaced = self.processes.lock().replaced.get(&from) == Some(&process);
        let greeting =
            greeting.filter(|greeting| self.skips_verification || (greeting.was_called && !was_replaced));
        // The question and the search may both wait for a timeout, so they run together.
        let doubt = greeting.map(|Greeting { last, .. }| {
            (last, self.held_before_greeting(parties), tokio::spawn(Arc::clone(self).connected(from)))
        });
        let reason = match self.search(from, known.urls, newer).await {
            Ok((found, _)) if found == process => return Ok(()),
            Ok((_, url)) => return Err(format!("another process runs member {from:x} at {url}")),
            // A greeting has admitted the caller meanwhile.
            Err(_) if self.admitted(from) == Some(process) => return Ok(()),
            Err(reason) => reason,
        };
        let Some((last, held_before, connected)) = doubt else { return Err(reason) };
        let connected = connected.await.map_err(|error| error.to_string())?;
        if connected.iter().any(|other| *other != process) {
            return Err(format!("{reason}{COPY}another process runs that member"));
        }
        let held = self.held.refresh(from);
        if last < held && connected.is_empty() {
            // The caller itself may have acknowledged the entries that are newer than its greeting.
            let separator = if last < held_before { COPY } else { "; " };
            return Err(format!(
                "{reason}{separator}its log ends at entry {last}, but its member has had entry {held}"
            ));
        }
        if self.begin_tunnels(parties, earlier, &reason) { Ok(()) } else { Err(reason) }
    }

    /// Notes a greeting, and returns the last entry that the caller's member had had at the previous one. A process sends
    /// one greeting at a time, so this one is newer than that entry.
    fn held_before_greeting(&self, Parties { from, process, .. }: Parties) -> u64 {
        let held = self.held.refresh(from);
        let before = self.processes.lock().greeted.insert(from, (process, held));
        before.filter(|(greeter, _)| *greeter == process).map_or(0, |(_, held)| held)
    }

    /// The processes that respond on the connections to a member.
    async fn connected(self: Arc<Self>, member: u64) -> Vec<u64> {
        let ask = |purpose| {
            let response = self.links.unary(member, purpose, wire::IDENTIFY, PingMessage {});
            super::within::<IdentifyResponse>(self.links.connector.timeout, response)
        };
        let responses = future::join_all([Purpose::Entries, Purpose::Control, Purpose::Bulk].map(ask)).await;
        responses.into_iter().flatten().map(|response| response.process).collect()
    }

    /// Admits a caller that cannot be called, unless another process than `earlier` was admitted meanwhile.
    fn begin_tunnels(&self, parties: Parties, earlier: Option<u64>, reason: &str) -> bool {
        let Parties { from, process, .. } = parties;
        let mut processes = self.processes.lock();
        if processes.admitted.get(&from).copied() != earlier {
            return false;
        }
        processes.admitted.insert(from, process);
        self.tunnels().begin(from);
        self.links.disconnect(from);
        drop(processes);
        tracing::warn!(
            peer_id = %format!("{from:x}"),
            error = reason,
            "peer cannot be called at its peer URLs, and takes part over the connections that it opens"
        );
        true
    }

    pub(crate) fn wants_tunnel(&self, member: u64) -> bool {
        self.tunnels().lack_spare(member)
    }

    /// Keeps the tunnel of a caller that is still admitted.
    pub(crate) fn offer(&self, parties: Parties, tunnel: Tunnel) {
        let processes = self.processes.lock();
        if processes.admitted.get(&parties.from) == Some(&parties.process) {
            self.tunnels().offer(parties.from, tunnel);
        }
    }

    /// Makes this member and the other one admit each other now, so that no election has to wait for that. A process that is
    /// refused learns the reason from this call. Returns whether the other member wants a tunnel.
    pub(crate) async fn greet(self: &Arc<Self>, member: u64) -> bool {
        self.held.refresh(member);
        if self.tunnels().are_used(member) {
            drop(self.search_known(member));
        }
        let ping = self.links.greet(member, self.held.greeting(self.was_called.load(Ordering::Relaxed)));
        let Some(response) = self.note_silence(member, Purpose::Control, ping).await else { return false };
        if self.admitted(member).is_none() {
            drop(self.search_known(member));
        }
        response.wants_tunnel
    }

    /// Keeps a connection open. One that is opened only at its first use could fail while the others work, and the member
    /// would look healthy without taking writes.
    pub(crate) async fn probe(&self, member: u64, purpose: Purpose) {
        self.note_silence(member, purpose, self.links.unary(member, purpose, wire::PING, PingMessage {}))
            .await;
    }

    async fn note_silence(
        &self,
        member: u64,
        purpose: Purpose,
        ping: impl Future<Output = Result<PingResponse, Status>>,
    ) -> Option<PingResponse> {
        let begun = Instant::now();
        // The response may wait for a search. If that takes longer, the next ping gets its result.
        let response =
            tokio::time::timeout(5 * self.links.connector.timeout, ping).await.ok().and_then(Result::ok);
        let mut processes = self.processes.lock();
        let since = &mut processes.silent.entry(member).or_default()[purpose as usize];
        *since = response.is_none().then_some(since.unwrap_or(begun));
        response
    }

    fn search_known(self: &Arc<Self>, member: u64) -> Search {
        self.search(member, self.links.location_of(member).urls, Vec::new())
    }

    /// Starts to search a member at the `known` URLs and then at the `newer` ones, unless a search is in flight.
    fn search(self: &Arc<Self>, member: u64, known: Vec<String>, newer: Vec<String>) -> Search {
        let mut processes = self.processes.lock();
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
        let mut processes = self.processes.lock();
        processes.searches.remove(&member);
        let Ok((process, _)) = found else { return };
        processes.silent.remove(&member);
        let earlier = processes.admitted.insert(member, *process).filter(|earlier| earlier != process);
        processes.replaced.extend(earlier.map(|earlier| (member, earlier)));
        let had_tunnels = self.tunnels().end(member);
        if had_tunnels || earlier.is_some() {
            // The earlier process may still run, at URLs that its member no longer has.
            self.links.disconnect(member);
        }
        drop(processes);
        if had_tunnels {
            tracing::info!(peer_id = %format!("{member:x}"), "peer can be called at its peer URLs again");
        }
    }
}

#[cfg(test)]
mod tests;
