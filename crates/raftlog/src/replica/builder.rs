//! Opens a replica.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use host::Host;
use tokio::net::TcpListener;

use super::Replica;
use super::change_handler::ChangeHandler;
use super::machine::{Machine, MachineApplication};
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

    /// Loads the saved machine, replays the log, and joins the cluster. `initial` is the state before the first command.
    /// It must be the same on all members and at each start.
    ///
    /// # Errors
    ///
    /// As [`Node::open`]. Also fails if the saved machine or a certificate cannot be loaded.
    pub async fn open(self, initial: M) -> Result<Replica<M>> {
        let Self { mut config, listener, tls, change_timeout, .. } = self;
        let (has_tls, timeout) = (tls.is_some(), config.proposal_timeout);
        if config.answer.is_some() || config.force_new_cluster.as_ref().is_some_and(|data| !data.is_empty()) {
            let why =
                "a replica takes no `Config::answer`, and only empty bytes as `Config::force_new_cluster`";
            return Err(Error::Config(why.to_owned()));
        }
        if listener.is_none() && config.bootstrap.len() != 1 {
            return Err(Error::Config(NO_LISTENER.to_owned()));
        }
        for member in config.bootstrap.values() {
            member.peer_urls.iter().try_for_each(|url| check_url(url, has_tls)).map_err(Error::Config)?;
        }
        let (dir, settings) = (config.dir.clone(), tls.clone());
        let load = move || (settings.map(Tls::new).transpose(), MachineApplication::open(dir, initial));
        let (dial, application) = Host::REAL.blocking(load).await.map_err(Error::of_task)?;
        if let Some(dial) = dial? {
            config.dial = Arc::new(dial);
        }
        let (application, handler) = (application?, Arc::new(ChangeHandler::new(config.election_timeout)));
        config.answer = Some(Arc::clone(&handler) as _);
        let machine = Arc::clone(&application.shared);
        let node = Arc::new(Box::pin(Node::open(config, application)).await?);
        handler.connect(&node);
        let mut listening = None;
        if let Some(listener) = listener {
            match node.peer_service().listen(listener, tls).await {
                Ok(task) => listening = Some(task.map(drop).boxed().shared()),
                Err(error) => return node.shutdown().await.and(Err(error)),
            }
        }
        Ok(Replica { node, machine, listening, has_tls, timeout, change_timeout })
    }
}

/// Refuses a URL that no member could dial.
pub(super) fn check_url(url: &str, has_tls: bool) -> Result<(), String> {
    let scheme = if has_tls { "https://" } else { "http://" };
    match url.strip_prefix(scheme).and_then(|address| address.rsplit_once(':')) {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => Ok(()),
        _ => Err(format!("the URL {url:?} must have the form {scheme}HOST:PORT")),
    }
}
