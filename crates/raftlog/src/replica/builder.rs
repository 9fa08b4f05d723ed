//! Opens a replica.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use host::JoinedThread;
use tokio::net::TcpListener;
use tokio::runtime::{self, Handle};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::change_handler::ChangeHandler;
use super::gate::Gate;
use super::machine::Machine;
use super::machine_application::MachineApplication;
use super::origin::ReplicaOrigin;
use super::state_dir::StateDir;
use super::{Replica, ReplicaParts, tasks};
use crate::config::{Config, Member};
use crate::dial::Tls;
use crate::error::{Error, Result};
use crate::node::Node;

pub(super) const NO_LISTENER: &str = "a replica with other members needs `ReplicaBuilder::listen`";

/// The options of a [`Replica`].
#[derive(Debug)]
#[must_use]
pub struct ReplicaBuilder<M> {
    config: Config,
    listener: Option<TcpListener>,
    tls: Option<tls::Settings>,
    change_timeout: Duration,
    machine: PhantomData<M>,
}

impl<M: Machine> ReplicaBuilder<M> {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            listener: None,
            tls: None,
            change_timeout: Duration::from_secs(60),
            machine: PhantomData,
        }
    }

    /// Sets [`Config::bootstrap`]: the ids and URLs of the first voters, which must be the same on each of them.
    /// Later starts ignore the list, but a sole voter takes its own URL from it. So that member can move.
    pub fn bootstrap<U: Into<String>>(mut self, voters: impl IntoIterator<Item = (u64, U)>) -> Self {
        let voters = voters.into_iter().map(|(id, url)| (id, Member { peer_urls: vec![url.into()] }));
        self.config.bootstrap = voters.collect();
        self
    }

    /// Serves the other members on this port. The URL of this member must lead to it.
    pub fn listen(self, listener: TcpListener) -> Self {
        Self { listener: Some(listener), ..self }
    }

    /// Encrypts the connections between members, whose URLs then begin with `https://`. With a `trusted_ca_file`, only
    /// holders of a certificate can connect. This replaces [`Config::dial`]. The type is [`TlsSettings`](crate::TlsSettings).
    pub fn tls(self, settings: tls::Settings) -> Self {
        Self { tls: Some(settings), ..self }
    }

    /// How long a change of the membership may take. Default: a minute.
    pub fn change_timeout(self, change_timeout: Duration) -> Self {
        Self { change_timeout, ..self }
    }

    /// Loads the saved machine, replays the log, and joins the cluster. `initial` is the state of a new cluster. If it
    /// differs between the first voters, all take the state of one of them. Later starts and added members ignore it.
    ///
    /// A sole member with a `bootstrap` list may have lost its directory. If it listens, this call waits two election
    /// timeouts for a call from its earlier cluster.
    ///
    /// If the future is dropped, the member stops in the background and then frees its port. Repeat the call with the same
    /// `bootstrap` list. It waits up to five seconds for the directory, as it does after a dropped [`Replica`].
    ///
    /// # Errors
    ///
    /// As [`Node::open`]. Also fails if the saved machine or a certificate cannot be loaded, or if the state needs a newer
    /// [`Machine::VERSION`].
    pub async fn open(self, initial: M) -> Result<Replica<M>> {
        self.spawn(ReplicaOrigin::Initial(initial)).await
    }

    /// Like [`open`](Self::open), for a new cluster with the state of a [backup](Replica::backup). Call it on each member of
    /// the `bootstrap` list, with the same file and a new directory. Ids and URLs may differ from the ids and URLs
    /// of the old cluster, whose members are refused.
    ///
    /// A repeated call opens the restored member with its later commands. Later starts may also use `open`.
    ///
    /// # Errors
    ///
    /// As `open`. Also fails if the backup is damaged, or if the directory has other data. That data stays unchanged.
    pub async fn restore(self, backup: impl Into<PathBuf>) -> Result<Replica<M>> {
        if !self.config.bootstrap.contains_key(&self.config.id) {
            let why =
                "a restore creates a cluster, so `bootstrap` must list this member; added members use `open`";
            return Err(Error::Config(why.to_owned()));
        }
        self.spawn(ReplicaOrigin::Backup(backup.into())).await
    }

    async fn spawn(mut self, origin: ReplicaOrigin<M>) -> Result<Replica<M>> {
        self.check()?;
        let listener = self.listener.take().map(TcpListener::into_std).transpose().map_err(cannot_start)?;
        let (mut opened, ready) = oneshot::channel();
        let (stop, dropped) = oneshot::channel::<()>();
        // A node that loses its runtime, or whose start is cancelled, would keep its threads and its directory.
        let thread = JoinedThread::spawn("raftlog-replica", move || {
            let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(opened.send(Err(cannot_start(error)))),
            };
            runtime.block_on(async {
                let started = Box::pin(self.start(listener, origin, &mut opened)).await;
                drop(opened.send(started.clone()));
                if let Ok(replica) = started {
                    dropped.await.ok();
                    drop(replica.shutdown().await);
                }
            });
        });
        let thread = Some(Arc::new((stop, thread.map_err(cannot_start)?)));
        let replica = ready.await.map_err(|_| Error::Core("the application panicked".to_owned()))??;
        Ok(Replica { thread, ..replica })
    }

    fn check(&self) -> Result<()> {
        let config = &self.config;
        config.openraft()?;
        if M::VERSION == 0 {
            return Err(Error::Config("`Machine::VERSION` begins with 1".to_owned()));
        }
        if config.answer.is_some() || config.force_new_cluster.as_ref().is_some_and(|data| !data.is_empty()) {
            let why =
                "a replica takes no `Config::answer`, and only empty bytes as `Config::force_new_cluster`";
            return Err(Error::Config(why.to_owned()));
        }
        check_members(&config.bootstrap, self.listener.is_some(), self.tls.is_some())
    }

    /// Runs on the thread of the replica, so it may block. `opened` closes if the open is cancelled.
    async fn start(
        self,
        listener: Option<std::net::TcpListener>,
        origin: ReplicaOrigin<M>,
        opened: &mut oneshot::Sender<Result<Replica<M>>>,
    ) -> Result<Replica<M>> {
        let Self { mut config, tls, change_timeout, .. } = self;
        let listener = listener.map(TcpListener::from_std).transpose().map_err(cannot_start)?;
        let listens = listener.is_some();
        let has_tls = tls.is_some();
        let timeout = config.proposal_timeout;
        // The node gives up first, because it knows whether a leader has taken the command.
        config.proposal_timeout -= timeout / 10;
        if let Some(settings) = &tls {
            config.dial = Arc::new(Tls::new(settings.clone())?);
        }
        let dir = StateDir::lock(&config.dir, &|| opened.is_closed())?;
        let machine = origin.open(dir, &config).await?;
        let handler = Arc::new(ChangeHandler {
            node: OnceLock::new(),
            election_timeout: config.election_timeout,
            founders: machine.founders.clone(),
            version: M::VERSION,
            standing: machine.standing.subscribe(),
        });
        config.answer = Some(Arc::clone(&handler) as _);
        config.application_pauses = true;
        let node = Arc::new(Node::open(config.clone(), MachineApplication::new(Arc::clone(&machine))).await?);
        handler.node.get_or_init(|| Arc::downgrade(&node));
        let listening = match listen(&node, &config, listener, tls).await {
            Ok(listening) => listening,
            Err(error) => return node.shutdown().await.and(Err(error)),
        };
        let (metrics, saves) = watch::channel(Default::default());
        let running =
            tasks::run(Node::clone(&node), config.clone(), Arc::clone(&machine), metrics, listening);
        let parts = ReplicaParts {
            stopped: tokio::spawn(running).map(|ended| ended.map_err(Error::of_task)?).boxed().shared(),
            gate: Gate::start(Node::clone(&node), &config, machine.standing.subscribe()),
            runtime: Handle::current(),
            node,
            machine,
            saves,
            listens,
            has_tls,
            timeout,
            change_timeout,
        };
        let replica = Replica { parts: Arc::new(parts), thread: None };
        let settled = tokio::select! {
            biased;
            // The next open waits for the directory.
            () = opened.closed() => Ok(()),
            settled = settle_alone(&replica, &config) => settled,
        };
        match settled {
            Ok(()) => Ok(replica),
            Err(error) => replica.shutdown().await.and(Err(error)),
        }
    }
}

/// Checks the membership, and serves the other members.
async fn listen(
    node: &Node,
    config: &Config,
    listener: Option<TcpListener>,
    tls: Option<tls::Settings>,
) -> Result<Option<JoinHandle<()>>> {
    // Entry 1 has the first membership.
    if node.status().last.is_some_and(|last| last.index > 0) {
        drop(node.membership().wait_for(|now| !now.members.is_empty()).await);
    }
    let mut members = node.newest_membership().members;
    members.extend(new_url(node, config).map(|url| (config.id, Member { peer_urls: vec![url] })));
    check_members(&members, listener.is_some(), tls.is_some())?;
    let Some(listener) = listener else { return Ok(None) };
    node.peer_service().listen(listener, tls).await.map(Some)
}

/// The URL to which a sole voter moves. A member with other voters needs their consent, because it may be a copy.
fn new_url(node: &Node, config: &Config) -> Option<String> {
    let membership = node.newest_membership();
    let urls = &config.bootstrap.get(&config.id)?.peer_urls;
    let known = &membership.members.get(&config.id)?.peer_urls;
    urls.first().filter(|url| membership.voters.iter().eq([&config.id]) && !known.contains(url)).cloned()
}

/// The steps of a member without other voters.
async fn settle_alone<M: Machine>(replica: &Replica<M>, config: &Config) -> Result<()> {
    if replica.parts.listens
        && config.bootstrap.contains_key(&config.id)
        && replica.membership().members.len() == 1
    {
        // The other members call at least once per election timeout, and stop a member whose log is new to them.
        tokio::time::timeout(2 * config.election_timeout, replica.failed()).await.map_or(Ok(()), Err)?;
    }
    let Some(url) = new_url(&replica.parts.node, config) else { return Ok(()) };
    let moved = replica.update_url(config.id, &url).await;
    moved.map_err(|error| Error::Config(format!("cannot move this member to {url}: {error}")))
}

fn cannot_start(error: std::io::Error) -> Error {
    Error::Core(format!("cannot start the replica: {error}"))
}

/// Refuses members with which this one could not communicate.
fn check_members(members: &BTreeMap<u64, Member>, listens: bool, has_tls: bool) -> Result<()> {
    if !listens && members.len() != 1 {
        return Err(Error::Config(NO_LISTENER.to_owned()));
    }
    let mut urls = members.values().flat_map(|member| &member.peer_urls);
    urls.try_for_each(|url| check_url(url, has_tls)).map_err(Error::Config)
}

/// Refuses a URL that no member could dial.
pub(super) fn check_url(url: &str, has_tls: bool) -> Result<(), String> {
    let (scheme, with) = if has_tls { ("https://", "with") } else { ("http://", "without") };
    match url.strip_prefix(scheme).and_then(|address| address.rsplit_once(':')) {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => Ok(()),
        _ => {
            Err(format!("{with} `ReplicaBuilder::tls`, the URL {url:?} must have the form {scheme}HOST:PORT"))
        }
    }
}
