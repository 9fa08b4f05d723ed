//! The context of a running command: its command line, the cluster and the output.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::etcdserverpb::RangeResponse;
use client::{Client, Error, Pages};

use super::{Path, inherited};
use crate::failure::Result;
use crate::flags::Parsed;
use crate::global::{self, Environment, Globals};
use crate::output::{out, out_line};
use crate::printer::{Answer, Format, Printer};
use crate::progress::ElapsedTime;
use crate::trouble;

/// The pause before each check of a member that works on a long request.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A parsed command line.
#[derive(Debug)]
pub struct Invocation {
    pub path: Path,
    /// The flags and arguments of the command. It includes the global flags until [`session`](Self::session)
    /// takes them.
    pub parsed: Parsed,
    pub environment: Environment,
}

impl Invocation {
    pub fn args(&self) -> &[Vec<u8>] {
        &self.parsed.positionals
    }

    /// The argument at this index, as text.
    pub fn text(&self, index: usize) -> String {
        self.args().get(index).map(|arg| String::from_utf8_lossy(arg).into_owned()).unwrap_or_default()
    }

    /// Validates the global flags together with the environment. Commands check their own arguments first, so
    /// that those errors are reported first.
    pub fn session(mut self) -> Result<(Session, Parsed)> {
        let command = self.path[self.path.len() - 1].name;
        let known: &[&str] =
            if command == "watch" { &["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"] } else { &[] };
        global::adopt_environment(&mut self.parsed, &inherited(&self.path), &self.environment, known)?;
        let globals = Globals::new(&self.parsed)?;
        Ok((Session { globals, has_explained: AtomicBool::new(false) }, self.parsed))
    }

    /// Validates the global flags, and connects to the cluster.
    pub async fn connect(self) -> Result<(Session, Client)> {
        let (session, _) = self.session()?;
        let client = session.connect().await?;
        Ok((session, client))
    }
}

/// The global settings, with which a command connects to the cluster and prints.
#[derive(Debug)]
pub struct Session {
    pub(crate) globals: Globals,
    /// Whether the reason of a failed request was logged.
    has_explained: AtomicBool,
}

impl Session {
    pub async fn connect(&self) -> Result<Client> {
        self.globals.connect().await
    }

    /// Applies `--command-timeout` to a request. Unlike in etcdctl, its environment variable works for every
    /// command.
    pub async fn within<T>(&self, request: impl IntoFuture<Output = client::Result<T>>) -> client::Result<T> {
        self.within_limit(self.globals.command_timeout(), request.into_future()).await
    }

    /// Applies `--command-timeout` to each page of the first size.
    pub(crate) async fn next_page(&self, pages: &mut Pages) -> client::Result<Option<RangeResponse>> {
        self.within_limit(pages.timeout(self.globals.command_timeout()), pages.next()).await
    }

    async fn within_limit<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = client::Result<T>>,
    ) -> client::Result<T> {
        let answer = tokio::time::timeout(limit, request).await;
        match answer.unwrap_or(Err(Error::DeadlineExceeded)) {
            Err(error) => Err(self.explained(error).await),
            answer => answer,
        }
    }

    /// Like [`within`](Self::within), for a request whose `work` grows with the store. Unless `--command-timeout` is set, this
    /// waits for as long as the member responds to other requests.
    pub(crate) async fn while_responding<T>(
        &self,
        client: &Client,
        work: &'static str,
        request: impl IntoFuture<Output = client::Result<T>>,
    ) -> client::Result<T> {
        let expiry = async {
            let _shown = ElapsedTime::show(work);
            match self.globals.explicit_timeout() {
                Some(limit) => tokio::time::sleep(limit).await,
                None => silence(self.globals.command_timeout(), || Box::pin(client.status())).await,
            }
        };
        let answer = tokio::select! {
            biased;
            answer = request.into_future() => answer,
            () = expiry => Err(Error::DeadlineExceeded),
        };
        match answer {
            Err(error) => Err(self.explained(error).await),
            answer => answer,
        }
    }

    /// Logs once why no endpoint answered, and replaces the error of a server that is not for clients.
    async fn explained(&self, error: Error) -> Error {
        let is_unexplained = match &error {
            Error::DeadlineExceeded => true,
            // A server with TLS closed a connection without it, or the connection broke.
            Error::Rpc { message, .. } => {
                message == "transport error" || message.starts_with("h2 protocol error")
            }
            _ => false,
        };
        if is_unexplained && !self.has_explained.swap(true, Ordering::Relaxed) {
            self.globals.log_trouble().await;
        }
        trouble::readable(error)
    }

    pub fn format(&self) -> Format {
        self.globals.format
    }

    pub fn print(&self, answer: &Answer<'_>) -> Result {
        Ok(out(self.printer().print(answer)?)?)
    }

    pub fn printer(&self) -> Printer {
        Printer { format: self.format(), hex: self.globals.hex(), values_only: false }
    }
}

/// Returns when a `probe` gets no response within `limit`. A refusal is a response, since the user may lack the permission.
async fn silence<T, F: Future<Output = client::Result<T>>>(limit: Duration, probe: impl Fn() -> F) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        if !matches!(tokio::time::timeout(limit, probe()).await, Ok(Ok(_) | Err(Error::Rpc { .. }))) {
            return;
        }
    }
}

/// Prints a line that is the same in every output format.
pub fn say(line: impl AsRef<[u8]>) -> Result {
    Ok(out_line(line)?)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_request_expires_only_if_the_member_is_silent() {
        let limit = Duration::from_secs(5);
        let refusal = || Error::Rpc { code: client::Code::PermissionDenied, message: String::new() };
        assert!(timeout(100 * limit, silence(limit, || ready(Ok(())))).await.is_err());
        assert!(timeout(100 * limit, silence(limit, || ready(Err::<(), _>(refusal())))).await.is_err());
        assert!(timeout(2 * limit, silence(limit, pending::<client::Result<()>>)).await.is_ok());
    }
}
