//! The sweep `calls`: which member fails × how. Each kind of call goes through a healthy follower right after the fault.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use futures_util::future::{LocalBoxFuture, join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::Message;
use rustix::process::Signal;
use tokio::time::{Instant, interval, sleep, timeout};

use super::GridCell;
use super::measurement::{Measurement, Quantity};
use super::trial::Trial;
use crate::bulk_client::BulkClient;
use crate::load::auth::{AUTHENTICATE, Admin, USER, login};
use crate::load::faults::members::{client_address, id, retry};
use crate::messages::{
    self, LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_TTL, PUT, RANGE, STATUS, WATCH, frame, framed,
};
use crate::streams::{Streams, cut};
use crate::wire::Connection;

const FAULTS: [(&str, CallFault); 4] = [
    ("killed", CallFault::Killed),
    ("frozen", CallFault::Frozen),
    ("paused", CallFault::Paused),
    ("cut-off", CallFault::CutOff),
];
const CALLS: [(&str, Call); 11] = [
    ("put", Call::Put),
    ("read", Call::Read),
    ("grant", Call::Grant),
    ("renewal", Call::Renewals(1)),
    ("renewals-2", Call::Renewals(2)),
    ("renewals-1000", Call::Renewals(LEASES)),
    ("ttl", Call::TimeToLive),
    ("event", Call::Event),
    ("status", Call::Status),
    ("members", Call::Members),
    ("login", Call::Login),
];
/// The leases have the ids from 1 to this number.
const LEASES: i64 = 1000;
/// No lease expires during a trial.
const TTL: i64 = 600;
/// The user may write these keys.
const KEY: &str = "/hot/key";
const WATCHED_KEY: &str = "/hot/watched";
/// The hash of a password would otherwise dominate a login.
const CHEAP_HASHES: &str = "ETCD_BCRYPT_COST=4";
/// The figure of a call that does not succeed.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// The time from an error to the next attempt, and between two puts for the watcher.
const BACKOFF: Duration = Duration::from_millis(100);
/// The time for the members to open their connections.
const SETTLE: Duration = Duration::from_secs(1);
/// The time from the election to the end of a pause.
const PAUSE_AFTER_ELECTION: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallFault {
    /// The member's host refuses connections.
    Killed,
    /// The member's process is stopped, and its host still acknowledges packets.
    Frozen,
    /// The leader is frozen until just after the others have elected a new one.
    Paused,
    /// All packets to and from the member's host are lost.
    CutOff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    Put,
    /// A linearizable get.
    Read,
    Grant,
    /// Renewals of this number of leases on one stream.
    Renewals(i64),
    TimeToLive,
    /// An open watch gets the event of any new put.
    Event,
    Status,
    /// A linearizable list of the members.
    Members,
    Login,
}

pub(super) fn cells() -> Vec<Box<dyn GridCell>> {
    let mut cells: Vec<Box<dyn GridCell>> = Vec::new();
    for (role, hits_leader) in [("leader", true), ("follower", false)] {
        for (fault_name, fault) in
            FAULTS.into_iter().filter(|(_, fault)| hits_leader || *fault != CallFault::Paused)
        {
            for (access, has_auth) in [("anonymous", false), ("auth", true)] {
                let name = format!("calls.{role}.{fault_name}.{access}");
                cells.push(Box::new(CallCell { name, hits_leader, fault, has_auth }));
            }
        }
    }
    cells
}

struct CallCell {
    name: String,
    hits_leader: bool,
    fault: CallFault,
    has_auth: bool,
}

impl GridCell for CallCell {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn is_sweep(&self) -> bool {
        true
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            trial.variables.push(CHEAP_HASHES);
            trial.found(3).await?;
            let [leader, follower, third] = trial.roles().await?;
            let address = client_address(follower);
            let leader_id = id(leader).await?;
            grant_leases(address).await?;
            let mut admin = Admin { connection: Connection::open(address).await? };
            let mut token = None;
            if self.has_auth {
                admin.set_up().await?;
                token = Some(admin.require_tokens().await?);
            }
            let mut callers = Vec::new();
            for (name, call) in CALLS.into_iter().filter(|(_, call)| self.has_auth || *call != Call::Login) {
                let mut caller = Caller::connect(address, token.clone(), call).await?;
                retry(&format!("{name} before the fault"), async || caller.attempt().await).await?;
                callers.push((name, caller));
            }
            sleep(SETTLE).await;
            let status: pb::StatusResponse = admin.ask(STATUS, &pb::StatusRequest {}).await?;
            ensure!(status.leader == leader_id, "the leader has changed before the fault");

            let member = if self.hits_leader { leader } else { third };
            self.fault.begin(trial, member).await?;
            let waits = join_all(callers.iter_mut().map(|(name, caller)| caller.wait(trial, name)));
            let (waits, resumed) =
                tokio::join!(waits, self.fault.end_pause(trial, member, &mut admin, leader_id));
            resumed?;
            for ((name, _), wait) in callers.iter().zip(waits) {
                trial.measure(Measurement::of_time(name, Quantity::Wait, wait?))?;
            }
            let value = callers.iter().map(|(_, caller)| u64::from(caller.has_failed)).sum();
            trial.measure(Measurement { step: "calls".to_owned(), quantity: Quantity::Failures, value })?;
            // The probes at the end of the trial have no token.
            if self.has_auth {
                retry("disable authentication", async || admin.admit_all().await).await?;
            }
            self.fault.end(trial, member).await
        })
    }
}

impl CallFault {
    async fn begin(self, trial: &mut Trial<'_>, member: u8) -> Result<()> {
        match self {
            Self::Killed => trial.kill(member)?,
            Self::Frozen | Self::Paused => {
                trial.signal(member, Signal::STOP)?;
                // The member's threads stop one after the other.
                sleep(BACKOFF).await;
            }
            Self::CutOff => trial.network.silence(member).await?,
        }
        trial.note(&format!("the fault of m{member} has begun"))
    }

    /// Resumes a paused leader soon after the follower of `admin` knows another one.
    async fn end_pause(self, trial: &Trial<'_>, member: u8, admin: &mut Admin, leader_id: u64) -> Result<()> {
        if self != Self::Paused {
            return Ok(());
        }
        let elected = async || {
            let status: pb::StatusResponse = admin.ask(STATUS, &pb::StatusRequest {}).await?;
            ensure!(![0, leader_id].contains(&status.leader), "there is no new leader");
            Ok(())
        };
        retry("elect another leader", elected).await?;
        sleep(PAUSE_AFTER_ELECTION).await;
        trial.signal(member, Signal::CONT)
    }

    async fn end(self, trial: &mut Trial<'_>, member: u8) -> Result<()> {
        match self {
            Self::Killed => trial.start(member),
            Self::Frozen => trial.signal(member, Signal::CONT),
            Self::Paused => Ok(()),
            Self::CutOff => trial.network.unsilence(member).await,
        }
    }
}

async fn grant_leases(address: SocketAddr) -> Result<()> {
    let client = BulkClient::connect(address).await?;
    let grants =
        (1..=LEASES).map(|id| client.insist(LEASE_GRANT, framed(&pb::LeaseGrantRequest { id, ttl: TTL })));
    try_join_all(grants).await.map(drop).context("grant the leases")
}

/// A client with its own connection, which makes one kind of call. It has no timeout, and repeats a call after an error.
struct Caller {
    call: Call,
    client: BulkClient,
    /// The watch of [`Call::Event`].
    watch: Option<Streams>,
    address: SocketAddr,
    token: Option<String>,
    /// Whether a call has failed since the fault.
    has_failed: bool,
}

impl Caller {
    async fn connect(address: SocketAddr, token: Option<String>, call: Call) -> Result<Self> {
        let mut client = BulkClient::connect(address).await?;
        client.token.clone_from(&token);
        Ok(Self { call, client, watch: None, address, token, has_failed: false })
    }

    /// The time until the call succeeds, up to [`WAIT_MAX`].
    async fn wait(&mut self, trial: &Trial<'_>, name: &str) -> Result<Duration> {
        let begun = Instant::now();
        let attempts = async {
            let mut last = String::new();
            while let Err(error) = self.attempt().await {
                self.has_failed = true;
                let text = format!("{error:#}");
                if text != last {
                    trial.note(&format!("{name} fails after {:.1?}: {text}", begun.elapsed()))?;
                    last = text;
                }
                sleep(BACKOFF).await;
            }
            Ok(begun.elapsed())
        };
        timeout(WAIT_MAX, attempts).await.unwrap_or(Ok(WAIT_MAX))
    }

    async fn attempt(&mut self) -> Result<()> {
        match self.call {
            Call::Put => self.ask(PUT, &messages::put(KEY.into(), messages::value(0))).await,
            Call::Read => self.ask(RANGE, &messages::get(KEY.into(), false)).await,
            Call::Grant => self.ask(LEASE_GRANT, &pb::LeaseGrantRequest { id: 0, ttl: TTL }).await,
            Call::Renewals(leases) => self.renew(leases).await,
            Call::TimeToLive => {
                let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
                let response: pb::LeaseTimeToLiveResponse = self.client.call(LEASE_TTL, &request).await?;
                ensure!(response.ttl > 0, "the lease has ended");
                Ok(())
            }
            Call::Event => self.event().await,
            Call::Status => self.client.status().await.map(drop),
            Call::Members => {
                self.ask("/etcdserverpb.Cluster/MemberList", &pb::MemberListRequest { linearizable: true })
                    .await
            }
            Call::Login => self.ask(AUTHENTICATE, &login(USER)).await,
        }
    }

    async fn ask(&self, path: &str, request: &impl Message) -> Result<()> {
        self.client.send(path, framed(request).into(), |_| ()).await
    }

    async fn renew(&self, leases: i64) -> Result<()> {
        let mut requests = Vec::new();
        let mut body = Vec::new();
        let mut renewed = 0;
        (1..=leases).for_each(|id| frame(&pb::LeaseKeepAliveRequest { id }, &mut requests));
        self.client.send(LEASE_KEEP_ALIVE, requests.into(), |piece| body.extend_from_slice(piece)).await?;
        cut(&body, |response| {
            renewed += i64::from(pb::LeaseKeepAliveResponse::decode(response)?.ttl > 0);
            Ok(())
        })?;
        ensure!(renewed == leases, "{renewed} of {leases} leases were renewed");
        Ok(())
    }

    /// Starts puts at a fixed rate and waits for none, so the figure does not include a put that hangs.
    async fn event(&mut self) -> Result<()> {
        let mut watch = if let Some(watch) = self.watch.take() { watch } else { self.open_watch().await? };
        // Events of an earlier attempt have another value.
        let value = messages::stamped(messages::value(0));
        let put = messages::put(WATCHED_KEY.into(), value.clone());
        let mut puts = FuturesUnordered::new();
        let mut ticks = interval(BACKOFF);
        let mut has_arrived = false;
        while !has_arrived {
            let receive = watch.turn(|_, response| {
                let events = pb::WatchResponse::decode(response)?.events;
                has_arrived |= events.into_iter().filter_map(|event| event.kv).any(|kv| kv.value == value);
                Ok(())
            });
            tokio::select! {
                received = receive => received?,
                _ = ticks.tick() => puts.push(self.ask(PUT, &put)),
                Some(_) = puts.next() => {}
            }
        }
        drop(puts);
        self.watch = Some(watch);
        Ok(())
    }

    async fn open_watch(&self) -> Result<Streams> {
        let mut watch = Streams::connect(self.address).await?;
        if let Some(token) = &self.token {
            watch.show(token.clone());
        }
        watch.open(WATCH, &framed(&messages::watch(WATCHED_KEY, false)))?;
        Ok(watch)
    }
}
