//! Opens a replica.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use host::JoinedThread;
use tokio::net::TcpListener;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

use super::Replica;
use super::change_handler::ChangeHandler;
use super::machine::{Machine, MachineApplication};
use crate::application::Application as _;
use crate::config::{Config, Member};
use crate::dial::Tls;
use crate::error::{Error, Result};
use crate::log_store::check::check_log;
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
    /// holders of a certificate can connect. This replaces [`Config::dial`].
    pub fn tls(self, settings: tls::Settings) -> Self {
        Self { tls: Some(settings), ..self }
    }

    /// How long [`Replica::add_voter`] and [`Replica::remove`] may take. Default: a minute.
    pub fn change_timeout(self, change_timeout: Duration) -> Self {
        Self { change_timeout, ..self }
    }

    /// Loads the saved machine, replays the log, and joins the cluster. `initial` is the state of a new cluster, and must be
    /// the same on its first voters. Later starts and added members ignore it.
    ///
    /// A sole member with a `bootstrap` list may have lost its directory. If it listens, this call waits two election
    /// timeouts for a call from its earlier cluster.
    ///
    /// # Errors
    ///
    /// As [`Node::open`]. Also fails if the saved machine or a certificate cannot be loaded.
    pub async fn open(mut self, initial: M) -> Result<Replica<M>> {
        self.check()?;
        let listener = self.listener.take().map(TcpListener::into_std).transpose().map_err(cannot_start)?;
        let ((opened, ready), (stop, dropped)) = (oneshot::channel(), oneshot::channel::<()>());
        // A node that loses its runtime, or whose start is cancelled, would keep its threads and its directory.
        let thread = JoinedThread::spawn("raftlog-replica", move || {
            let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(opened.send(Err(cannot_start(error)))),
            };
            runtime.block_on(async {
                let started = Box::pin(self.start(listener, initial)).await;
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
        if config.answer.is_some() || config.force_new_cluster.as_ref().is_some_and(|data| !data.is_empty()) {
            let why =
                "a replica takes no `Config::answer`, and only empty bytes as `Config::force_new_cluster`";
            return Err(Error::Config(why.to_owned()));
        }
        check_members(&config.bootstrap, self.listener.is_some(), self.tls.is_some())
    }

    /// Runs on the thread of the replica, so it may block.
    async fn start(self, listener: Option<std::net::TcpListener>, initial: M) -> Result<Replica<M>> {
        let Self { mut config, tls, change_timeout, .. } = self;
        let listener = listener.map(TcpListener::from_std).transpose().map_err(cannot_start)?;
        let (has_tls, timeout, election_timeout) =
            (tls.is_some(), config.proposal_timeout, config.election_timeout);
        // The node gives up first, because it knows whether a leader has taken the command.
        config.proposal_timeout -= timeout / 10;
        if let Some(settings) = &tls {
            config.dial = Arc::new(Tls::new(settings.clone())?);
        }
        let mut application = MachineApplication::open(config.dir.clone(), initial)?;
        let (saved, is_founder) = (application.applied(), config.bootstrap.contains_key(&config.id));
        if is_founder && saved.last.is_none() && !check_log(&config, &saved).await? {
            application.found(&config.bootstrap)?;
        }
        let handler = Arc::new(ChangeHandler::new(election_timeout, application.founders.clone()));
        config.answer = Some(Arc::clone(&handler) as _);
        let machine = Arc::clone(&application.shared);
        let node = Arc::new(Box::pin(Node::open(config, application)).await?);
        handler.connect(&node);
        let (runtime, thread, listening) = (Handle::current(), None, None);
        let mut replica =
            Replica { node, machine, listening, has_tls, timeout, change_timeout, runtime, thread };
        let joined = async {
            let (node, mut membership) = (&replica.node, replica.node.membership());
            if saved.membership.is_some() || is_founder {
                drop(membership.wait_for(|now| !now.members.is_empty()).await);
            }
            let members = membership.borrow().members.clone();
            check_members(&members, listener.is_some(), has_tls)?;
            let Some(listener) = listener else { return Ok(()) };
            replica.listening =
                Some(node.peer_service().listen(listener, tls).await?.map(drop).boxed().shared());
            if is_founder && members.len() == 1 {
                // The other members call at least once per election timeout, and stop a member whose log is new to them.
                return tokio::time::timeout(2 * election_timeout, node.failed()).await.map_or(Ok(()), Err);
            }
            Ok(())
        };
        match joined.await {
            Ok(()) => Ok(replica),
            Err(error) => replica.shutdown().await.and(Err(error)),
        }
    }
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
