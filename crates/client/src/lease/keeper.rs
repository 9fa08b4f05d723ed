//! The task that serves all lease keepers of a client.
//!
//! Each lease has one time at which its next action is due. Take a lease of 30 seconds that was renewed at 0.
//! It is renewed again at 10. If there is no response until 20, another member is tried, if there is one; a
//! new stream first renews all leases. If there is no response until 30, the lease is considered expired,
//! whatever the servers think. Its time counts from when the request was sent, because no server starts
//! counting earlier. A request is not repeated on the same stream, which loses none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use api::LeaseId;
use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use crate::auth::refuses_user;
use crate::core::Core;
use crate::error::{effective_code, never_sent};
use crate::incoming::Incoming;
use crate::retry::{Backoff, asks_for_login};
use crate::{Error, Result};

/// How long the first response for a lease may take if there is no connect timeout.
const FIRST_WAIT: Duration = Duration::from_secs(5);

/// The longest time to live that any server grants. Longer times could overflow an `Instant`.
const TTL_MAX: Duration = Duration::from_secs(9_000_000_000);

/// Identifies a keeper within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeeperKey(pub(crate) u64);

type Answers = mpsc::Sender<Result<LeaseKeepAliveResponse>>;

/// Commands from the handles to the task.
#[derive(Debug)]
pub(crate) enum KeeperCommand {
    Keep { key: KeeperKey, id: LeaseId, answers: Answers },
    Release { key: KeeperKey, id: LeaseId },
}

/// Starts the task. It ends when all senders are dropped.
pub(crate) fn spawn(core: Arc<Core>) -> mpsc::UnboundedSender<KeeperCommand> {
    let (sender, commands) = mpsc::unbounded_channel();
    let limit = core.options.connect_timeout;
    let first_wait = match limit.is_zero() {
        true => FIRST_WAIT,
        false => limit.saturating_add(Duration::from_secs(1)).min(TTL_MAX),
    };
    let kept = Kept::new(first_wait, core.pool().has_others());
    core.runtime.clone().spawn(KeeperWorker { core, commands, kept }.run());
    sender
}

struct KeeperWorker {
    core: Arc<Core>,
    commands: mpsc::UnboundedReceiver<KeeperCommand>,
    kept: Kept,
}

/// How a session, the lifetime of one stream, ended.
enum KeeperEnding {
    /// There are no more leases to keep alive.
    Idle,
    /// All handles were dropped.
    Abandoned,
    Broken(Status),
}

impl KeeperWorker {
    async fn run(mut self) {
        let mut backoff = Backoff::new();
        loop {
            while self.kept.is_empty() {
                match self.commands.recv().await {
                    Some(command) => self.kept.obey(command, Instant::now()),
                    None => return,
                }
            }
            match self.session(&mut backoff).await {
                KeeperEnding::Idle => {}
                KeeperEnding::Abandoned => return,
                KeeperEnding::Broken(status) => self.recover(status, &mut backoff).await,
            }
        }
    }

    async fn session(&mut self, backoff: &mut Backoff) -> KeeperEnding {
        let core = self.core.clone();
        let connection = core.pick();
        let (requests, outgoing) = mpsc::unbounded_channel();
        self.kept.begin_anew(Instant::now());
        let mut stub = connection.stub().lease();
        let stream = core.sign_stream(UnboundedReceiverStream::new(outgoing));
        let mut incoming = Incoming::new(&connection, async move { stub.lease_keep_alive(stream).await });
        let mut removal = std::pin::pin!(core.removal_of(&connection));
        loop {
            self.kept.has_others = core.pool().has_others();
            let due = match self.kept.ask_due(Instant::now(), &requests) {
                Next::Due(due) => due,
                Next::Silence => {
                    connection.mark_down();
                    return KeeperEnding::Broken(Status::unavailable(
                        "the server does not answer keep-alives",
                    ));
                }
                Next::Nothing => return KeeperEnding::Idle,
            };
            tokio::select! {
                answer = incoming.next() => match answer {
                    Ok(answer) => {
                        *backoff = Backoff::new();
                        self.kept.answered(answer);
                    }
                    Err(status) => return KeeperEnding::Broken(status),
                },
                command = self.commands.recv() => match command {
                    Some(command) => self.kept.obey(command, Instant::now()),
                    None => return KeeperEnding::Abandoned,
                },
                status = &mut removal => return KeeperEnding::Broken(status),
                () = tokio::time::sleep_until(due) => {}
            }
        }
    }

    /// Waits before the next session, or gives up the leases if another member would refuse them, too.
    async fn recover(&mut self, status: Status, backoff: &mut Backoff) {
        self.kept.expire(Instant::now());
        if asks_for_login(status.message()) && self.core.options.credentials.is_some() {
            // After other errors the next session is refused like this one, and calls this function again.
            if let Err(error) = self.log_in().await
                && refuses_user(&error)
            {
                self.kept.give_up(&error);
            }
            backoff.pause().await;
        } else if never_sent(&status) {
            if self.core.pool().all_refused() {
                self.kept.give_up_new(&Error::Unreachable { reason: status.message().to_owned() });
            }
            if self.core.pool().all_down() {
                backoff.pause().await;
            }
        } else if matches!(effective_code(&status), Code::Unavailable | Code::Internal | Code::Unknown)
            || self.core.pool().another_may_accept(&status)
        {
            backoff.pause().await;
        } else if status.code() == Code::PermissionDenied {
            self.kept.refused(&status.into());
        } else {
            self.kept.give_up(&status.into());
        }
    }

    /// Logs in. Meanwhile gives up the leases that expire.
    async fn log_in(&mut self) -> Result<()> {
        let core = self.core.clone();
        let logging_in = core.log_in();
        tokio::pin!(logging_in);
        while let Some(deadline) = self.kept.first_deadline() {
            tokio::select! {
                outcome = &mut logging_in => return outcome,
                () = tokio::time::sleep_until(deadline) => self.kept.expire(Instant::now()),
            }
        }
        Ok(())
    }
}

/// The leases that are kept alive, and when each is due. Contains no I/O.
struct Kept {
    leases: BTreeMap<LeaseId, Lease>,
    /// `(lease.due, id)` for each lease.
    due: BTreeSet<(Instant, LeaseId)>,
    /// The renewals sent on this stream without a response yet, with their times, oldest first.
    unanswered: VecDeque<(LeaseId, Instant)>,
    /// How long the first response for a lease may take.
    first_wait: Duration,
    /// Whether another endpoint can be tried if this one does not respond.
    has_others: bool,
}

struct Lease {
    keepers: Vec<(KeeperKey, Answers)>,
    due: Instant,
    /// When the lease is considered expired unless it is renewed.
    deadline: Instant,
    /// Whether a renewal was requested on this stream and not answered yet.
    asked: bool,
    /// A server has renewed it.
    renewed: bool,
    /// How long a response may take before another member is tried.
    response_timeout: Duration,
}

/// The next action on a stream.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// Something is due at this time.
    Due(Instant),
    /// A response is so late that another member must be tried.
    Silence,
    /// There are no more leases.
    Nothing,
}

impl Kept {
    fn new(first_wait: Duration, has_others: bool) -> Self {
        Self {
            leases: BTreeMap::new(),
            due: BTreeSet::new(),
            unanswered: VecDeque::new(),
            first_wait,
            has_others,
        }
    }

    fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    fn obey(&mut self, command: KeeperCommand, now: Instant) {
        match command {
            KeeperCommand::Keep { key, id, answers } => {
                let first_wait = self.first_wait;
                let lease = self.leases.entry(id).or_insert_with(|| Lease {
                    keepers: Vec::new(),
                    due: now,
                    deadline: now + first_wait,
                    asked: false,
                    renewed: false,
                    response_timeout: first_wait / 2,
                });
                lease.keepers.push((key, answers));
                self.due.insert((lease.due, id));
            }
            KeeperCommand::Release { key, id } => self.release(key, id),
        }
    }

    fn release(&mut self, key: KeeperKey, id: LeaseId) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.keepers.retain(|(other, _)| *other != key);
        if lease.keepers.is_empty() {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.due.remove(&(lease.due, id));
        Some(lease)
    }

    fn schedule(&mut self, id: LeaseId, due: Instant) {
        if let Some(lease) = self.leases.get_mut(&id) {
            self.due.remove(&(lease.due, id));
            lease.due = due;
            self.due.insert((due, id));
        }
    }

    /// Makes all leases due: a new stream starts without the requests of the previous one.
    fn begin_anew(&mut self, now: Instant) {
        self.unanswered.clear();
        self.due.clear();
        for (&id, lease) in &mut self.leases {
            lease.due = now;
            lease.asked = false;
            self.due.insert((now, id));
        }
    }

    /// Sends the renewals that are due, and returns the next action.
    fn ask_due(&mut self, now: Instant, requests: &mpsc::UnboundedSender<LeaseKeepAliveRequest>) -> Next {
        while let Some(&(due, id)) = self.due.first() {
            let lease = &self.leases[&id];
            if due > now {
                return Next::Due(due);
            } else if lease.deadline <= now {
                self.lose(id);
            } else if lease.asked {
                return Next::Silence;
            } else {
                // Sending fails if the stream has broken. The next session sends all renewals again.
                requests.send(LeaseKeepAliveRequest { id: id.get() }).unwrap_or(());
                self.asked(id, now);
            }
        }
        Next::Nothing
    }

    fn asked(&mut self, id: LeaseId, now: Instant) {
        self.unanswered.push_back((id, now));
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.asked = true;
        let due =
            if self.has_others { lease.deadline.min(now + lease.response_timeout) } else { lease.deadline };
        self.schedule(id, due);
    }

    fn answered(&mut self, answer: LeaseKeepAliveResponse) {
        let id = LeaseId::new(answer.id);
        // Servers respond in order, but a proxy may not.
        let place = self.unanswered.iter().position(|(asked, _)| *asked == id);
        let Some((_, asked)) = place.and_then(|place| self.unanswered.remove(place)) else { return };
        let seconds = u64::try_from(answer.ttl).unwrap_or(0);
        if seconds == 0 {
            return self.lose(id);
        }
        let ttl = Duration::from_secs(seconds).min(TTL_MAX);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.deadline = asked + ttl;
            lease.response_timeout = ttl / 3;
            lease.asked = false;
            lease.renewed = true;
            lease.tell(&Ok(answer));
        }
        self.schedule(id, asked + ttl / 3);
    }

    /// When the first lease expires unless it is renewed.
    fn first_deadline(&self) -> Option<Instant> {
        self.leases.values().map(|lease| lease.deadline).min()
    }

    /// Gives up the leases that were not renewed in time.
    fn expire(&mut self, now: Instant) {
        let late: Vec<LeaseId> =
            self.leases.iter().filter(|(_, lease)| lease.deadline <= now).map(|(id, _)| *id).collect();
        for id in late {
            self.lose(id);
        }
    }

    fn lose(&mut self, id: LeaseId) {
        self.end(id, Error::LeaseExpired { id });
    }

    fn end(&mut self, id: LeaseId, error: Error) {
        if let Some(lease) = self.remove(id) {
            lease.tell(&Err(error));
        }
    }

    /// Gives up the lease that was refused. Servers respond in order, so it is the one that was requested
    /// first; the others are requested again.
    fn refused(&mut self, error: &Error) {
        match self.unanswered.pop_front() {
            Some((id, _)) => self.end(id, error.clone()),
            None => self.give_up(error),
        }
    }

    /// Gives up the leases that no server has renewed; the others have some time left.
    fn give_up_new(&mut self, error: &Error) {
        let new: Vec<LeaseId> =
            self.leases.iter().filter(|(_, lease)| !lease.renewed).map(|(id, _)| *id).collect();
        for id in new {
            self.end(id, error.clone());
        }
    }

    fn give_up(&mut self, error: &Error) {
        self.due.clear();
        for lease in std::mem::take(&mut self.leases).into_values() {
            lease.tell(&Err(error.clone()));
        }
    }
}

impl Lease {
    fn tell(&self, item: &Result<LeaseKeepAliveResponse>) {
        for (_, keeper) in &self.keepers {
            // Sending fails if the handle was dropped (its Release command follows), or if it does not read
            // and its buffer is full.
            keeper.try_send(item.clone()).unwrap_or(());
        }
    }
}

#[cfg(test)]
mod tests;
