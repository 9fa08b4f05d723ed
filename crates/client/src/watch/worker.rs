//! The task that serves all watches of a client.
//!
//! It owns the stream, and for each watch the request to create it again; `start_revision` in the request
//! advances with each response. A session is the lifetime of one stream:
//!
//! ```text
//! no watches ──create──▶ session: create all again ──▶ pass on responses ──last cancel──▶ no watches
//!                            ▲                               │
//!                            └────── pause ◀── stream breaks ┘
//! ```
//!
//! Servers confirm watches in the order in which they were requested. So a `created` response belongs to the
//! oldest unconfirmed watch; later responses contain the id that the server gave it.
//!
//! A watch whose reader falls behind is paused: the task cancels it at the server, and later creates it again.
//!
//! An idle stream and a server that hangs look the same, unless the client waits for a confirmation. If a
//! server does not respond then, another one is tried.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use api::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use super::unread::ResponseSender;
use crate::auth::refuses_user;
use crate::core::Core;
use crate::error::{effective_code, never_sent};
use crate::incoming::Incoming;
use crate::retry::{Backoff, asks_for_login};
use crate::{Error, Result};

/// The longest wait for a server that has to confirm a watch, unless the connect timeout is longer.
const CONFIRM_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Identifies a watch within this process. The ids from servers change with each stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WatchKey(pub(crate) u64);

/// Commands from the handles to the task.
#[derive(Debug)]
pub(crate) enum WatchCommand {
    Create {
        key: WatchKey,
        request: WatchCreateRequest,
        events: ResponseSender,
    },
    Cancel {
        key: WatchKey,
    },
    /// The reader has made room.
    Resume {
        key: WatchKey,
    },
    Progress,
}

/// A new token may be refused, too, if the servers have restarted since the login.
const LOGINS_MAX: u32 = 3;

/// Starts the task. It ends when all senders are dropped.
pub(crate) fn spawn(core: Arc<Core>) -> mpsc::UnboundedSender<WatchCommand> {
    let (sender, commands) = mpsc::unbounded_channel();
    core.runtime.clone().spawn(WatchWorker::new(core, commands).run());
    sender
}

struct WatchWorker {
    core: Arc<Core>,
    commands: mpsc::UnboundedReceiver<WatchCommand>,
    /// The active watches, in order of creation.
    watches: BTreeMap<WatchKey, Watched>,
    /// The number of logins since a server has last responded to a new watch.
    logins: u32,
    /// How long a server may be silent while it has to confirm a watch. Starts with the connect timeout, and
    /// doubles after each round in which no endpoint worked, up to [`CONFIRM_TIMEOUT_MAX`]. Zero: no timeout.
    confirm_timeout: Duration,
}

struct Watched {
    /// The request to create the watch again from its current position.
    request: WatchCreateRequest,
    events: ResponseSender,
    /// Whether the handle was told that the watch was created.
    confirmed: bool,
    /// The events of a split response that is not complete yet.
    pieces: Vec<Event>,
    flow: Flow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Running,
    /// The watch does not exist at the server.
    Paused,
    /// The watch was created again, and no progress was requested since. The response to an earlier request does
    /// not cover this watch.
    Resumed,
}

/// The lifetime of one stream.
struct StreamSession {
    requests: mpsc::UnboundedSender<WatchRequest>,
    /// The watches requested but not confirmed yet, oldest first. Includes those that were cancelled
    /// meanwhile.
    unconfirmed: VecDeque<WatchKey>,
    /// The watches by the id that the server gave them on this stream.
    numbers: HashMap<i64, WatchKey>,
    /// When the server last responded, or when the oldest unconfirmed watch was requested, whichever is
    /// later.
    heard: Instant,
}

/// How a session ended.
enum WatchEnding {
    /// There are no more watches.
    Idle,
    /// All handles were dropped.
    Abandoned,
    /// The stream broke, or could not be opened.
    Broken(Status),
}

impl WatchWorker {
    fn new(core: Arc<Core>, commands: mpsc::UnboundedReceiver<WatchCommand>) -> Self {
        let confirm_timeout = core.options.connect_timeout;
        Self { core, commands, watches: BTreeMap::new(), logins: 0, confirm_timeout }
    }

    async fn run(mut self) {
        let mut backoff = Backoff::new();
        loop {
            while self.watches.is_empty() {
                match self.commands.recv().await {
                    Some(command) => self.obey(command, None),
                    None => return,
                }
            }
            match self.session(&mut backoff).await {
                WatchEnding::Idle => {}
                WatchEnding::Abandoned => return,
                WatchEnding::Broken(status) => self.recover(status, &mut backoff).await,
            }
        }
    }

    async fn session(&mut self, backoff: &mut Backoff) -> WatchEnding {
        let core = self.core.clone();
        let connection = core.pick();
        let (requests, outgoing) = mpsc::unbounded_channel();
        let mut session = StreamSession::new(requests);
        for (key, watched) in self.watches.iter_mut().filter(|(_, watched)| watched.flow != Flow::Paused) {
            watched.pieces.clear();
            session.create(*key, watched.request.clone());
        }

        let mut stub = connection.stub().watch();
        let stream = core.sign_stream(UnboundedReceiverStream::new(outgoing));
        let mut incoming = Incoming::new(&connection, async move { stub.watch(stream).await });
        let mut removal = std::pin::pin!(core.removal_of(&connection));
        while !self.watches.is_empty() {
            let limit = self.silence_ends(&session);
            tokio::select! {
                response = incoming.next() => match response {
                    // This concerns all requests on the stream, because the token was sent when it was
                    // opened.
                    Ok(response) if self.refuses_token(&response) => {
                        return WatchEnding::Broken(Status::unauthenticated(response.cancel_reason));
                    }
                    Ok(response) => {
                        *backoff = Backoff::new();
                        self.hand_on(response, &mut session);
                    }
                    Err(status) => return WatchEnding::Broken(status),
                },
                command = self.commands.recv() => match command {
                    Some(command) => self.obey(command, Some(&mut session)),
                    None => return WatchEnding::Abandoned,
                },
                status = &mut removal => return WatchEnding::Broken(status),
                () = tokio::time::sleep_until(limit.unwrap_or(session.heard)), if limit.is_some() => {
                    connection.mark_down();
                    if core.pool().all_down() {
                        self.be_more_patient();
                    }
                    return WatchEnding::Broken(Status::unavailable("the server does not confirm watches"));
                }
            }
        }
        WatchEnding::Idle
    }

    /// When to try another server if this one stays silent. `None` if no confirmation is pending, or if there
    /// is no other endpoint.
    fn silence_ends(&self, session: &StreamSession) -> Option<Instant> {
        let counts = !session.unconfirmed.is_empty()
            && !self.confirm_timeout.is_zero()
            && self.core.pool().has_others();
        if counts { session.heard.checked_add(self.confirm_timeout) } else { None }
    }

    fn be_more_patient(&mut self) {
        let max = CONFIRM_TIMEOUT_MAX.max(self.core.options.connect_timeout);
        self.confirm_timeout = self.confirm_timeout.saturating_mul(2).min(max);
    }

    /// Waits before the next session, or gives up all watches if it would fail, too.
    async fn recover(&mut self, status: Status, backoff: &mut Backoff) {
        if asks_for_login(status.message()) && self.may_log_in() {
            match self.core.log_in().await {
                Ok(()) => self.logins += 1,
                Err(error) if refuses_user(&error) => self.give_up(&error),
                // The next session is refused like this one, and calls this function again.
                Err(_) => {}
            }
            backoff.pause().await;
        } else if never_sent(&status) {
            if self.core.pool().all_refused() {
                self.give_up_unconfirmed(&Error::Unreachable { reason: status.message().to_owned() });
            }
            if self.core.pool().all_down() {
                backoff.pause().await;
            }
        } else if matches!(effective_code(&status), Code::Unavailable | Code::Internal)
            || self.core.pool().another_may_accept(&status)
        {
            backoff.pause().await;
        } else {
            self.give_up(&status.into());
        }
    }

    fn may_log_in(&self) -> bool {
        self.core.options.credentials.is_some() && self.logins < LOGINS_MAX
    }

    fn give_up(&mut self, error: &Error) {
        for watched in std::mem::take(&mut self.watches).into_values() {
            watched.tell(Err(error.clone()));
        }
    }

    /// The confirmed watches continue when the servers accept this client again.
    fn give_up_unconfirmed(&mut self, error: &Error) {
        self.watches.retain(|_, watched| {
            if !watched.confirmed {
                watched.tell(Err(error.clone()));
            }
            watched.confirmed
        });
    }

    fn obey(&mut self, command: WatchCommand, session: Option<&mut StreamSession>) {
        match command {
            WatchCommand::Create { key, request, events } => {
                if let Some(session) = session {
                    session.create(key, request.clone());
                }
                let watched =
                    Watched { request, events, confirmed: false, pieces: Vec::new(), flow: Flow::Running };
                self.watches.insert(key, watched);
            }
            WatchCommand::Cancel { key } => {
                self.watches.remove(&key);
                if let Some(session) = session {
                    session.cancel_key(key);
                }
            }
            WatchCommand::Resume { key } => {
                let Some(watched) = self.watches.get_mut(&key) else { return };
                if watched.flow == Flow::Paused && watched.events.may_resume() {
                    watched.flow = Flow::Resumed;
                    // The missed events may exceed the size limit of one message.
                    watched.request.fragment = true;
                    if let Some(session) = session {
                        session.create(key, watched.request.clone());
                    }
                }
            }
            WatchCommand::Progress => {
                for watched in self.watches.values_mut().filter(|watched| watched.flow == Flow::Resumed) {
                    watched.flow = Flow::Running;
                }
                if let Some(session) = session {
                    session.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                }
            }
        }
    }

    /// Whether the server refused a watch for a reason that a new token may resolve.
    fn refuses_token(&self, response: &WatchResponse) -> bool {
        response.created && response.canceled && asks_for_login(&response.cancel_reason) && self.may_log_in()
    }

    fn hand_on(&mut self, response: WatchResponse, session: &mut StreamSession) {
        session.heard = Instant::now();
        if response.created {
            self.created(response, session);
        } else if let Some(&key) = session.numbers.get(&response.watch_id) {
            if response.canceled {
                self.canceled(key, response, session);
            } else {
                self.deliver(key, response, session);
            }
        } else if response.watch_id == -1 && !response.canceled {
            // The progress covers only the watches that exist on this stream.
            let mut keys: Vec<WatchKey> = session.numbers.values().copied().collect();
            keys.retain(|key| self.watches.get(key).is_some_and(|watched| watched.flow == Flow::Running));
            keys.sort_unstable();
            for key in keys {
                self.deliver(key, response.clone(), session);
            }
        }
    }

    /// Passes a response to its reader. If the reader is too far behind, drops the response and pauses the watch.
    fn deliver(&mut self, key: WatchKey, response: WatchResponse, session: &mut StreamSession) {
        let Some(watched) = self.watches.get_mut(&key) else { return };
        if watched.events.is_full() {
            watched.flow = Flow::Paused;
            watched.pieces = Vec::new();
            session.cancel_key(key);
        } else {
            watched.events(response);
        }
    }

    fn created(&mut self, response: WatchResponse, session: &mut StreamSession) {
        let Some(key) = session.unconfirmed.pop_front() else { return };
        let number = response.watch_id;
        self.logins = 0;
        self.confirm_timeout = self.core.options.connect_timeout;
        if response.canceled {
            if let Some(watched) = self.watches.remove(&key) {
                watched.tell(Err(Error::WatchCanceled(Box::new(response))));
            }
            return;
        }
        match self.watches.get_mut(&key) {
            Some(watched) => {
                session.numbers.insert(number, key);
                watched.created(response);
            }
            None => session.cancel(number),
        }
    }

    fn canceled(&mut self, key: WatchKey, response: WatchResponse, session: &mut StreamSession) {
        let number = response.watch_id;
        session.numbers.remove(&number);
        if response.compact_revision != 0 {
            // The server keeps a watch that was cancelled by a compaction until the client cancels it.
            session.cancel(number);
        }
        if let Some(watched) = self.watches.remove(&key) {
            watched.tell(Err(Error::WatchCanceled(Box::new(response))));
        }
    }
}

impl Watched {
    fn created(&mut self, response: WatchResponse) {
        if self.request.start_revision == 0 {
            self.request.start_revision = next_revision(&response);
        }
        if !self.confirmed {
            self.confirmed = true;
            self.tell(Ok(response));
        }
    }

    fn events(&mut self, mut response: WatchResponse) {
        if response.fragment || !self.pieces.is_empty() {
            self.pieces.append(&mut response.events);
            if response.fragment {
                return;
            }
            response.events = std::mem::take(&mut self.pieces);
        }
        self.request.start_revision = match response.events.last() {
            // This may go back: old servers report progress before they have sent the events of the past.
            Some(event) => event.kv.as_ref().map_or(self.request.start_revision, |kv| kv.mod_revision + 1),
            None => self.request.start_revision.max(next_revision(&response)),
        };
        self.tell(Ok(response));
    }

    fn tell(&self, item: Result<WatchResponse>) {
        self.events.send(item);
    }
}

/// The first revision that the watcher has not completely received.
fn next_revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision) + 1
}

impl StreamSession {
    fn new(requests: mpsc::UnboundedSender<WatchRequest>) -> Self {
        Self { requests, unconfirmed: VecDeque::new(), numbers: HashMap::new(), heard: Instant::now() }
    }

    fn create(&mut self, key: WatchKey, request: WatchCreateRequest) {
        if self.unconfirmed.is_empty() {
            self.heard = Instant::now();
        }
        self.unconfirmed.push_back(key);
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel_key(&mut self, key: WatchKey) {
        let number = self.numbers.iter().find(|(_, other)| **other == key).map(|(number, _)| *number);
        if let Some(number) = number {
            self.numbers.remove(&number);
            self.cancel(number);
        }
    }

    fn cancel(&self, number: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: number }));
    }

    fn send(&self, union: RequestUnion) {
        // Fails if the stream has broken. The next session sends all requests again.
        self.requests.send(WatchRequest { request_union: Some(union) }).unwrap_or(());
    }
}

#[cfg(test)]
mod tests;
