//! Connects to members of a source.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use changes::Source;
use client::Client;
use config::StandbyOptions;
use config::url::Url;
use http::Method;
use raftlog::Dial;

use super::{cause, within};
use crate::cluster::http_client;
use crate::grpc::Failure;
use crate::transport::dial::Dialler;

/// The time for a connection, a login and the first calls.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The credentials for a source, and the way to it.
#[derive(Clone, Debug)]
pub(crate) struct SourceDialer {
    pub(super) options: StandbyOptions,
    /// The network of an [`Environment`](crate::Environment).
    network: Option<Arc<dyn Dial>>,
}

impl SourceDialer {
    /// # Errors
    /// A TLS file is missing or invalid.
    pub(crate) fn new(options: &StandbyOptions, network: Option<Arc<dyn Dial>>) -> crate::Result<Self> {
        Dialler::new(options.tls())?;
        Ok(Self { options: options.clone(), network })
    }

    /// Connects to one member, which must be able to serve a linearizable read.
    pub(super) async fn connect(&self, url: &str) -> Result<Source, Failure> {
        // The caller tries another member instead of waiting for this one.
        let mut options = self.options.client().with_endpoints([url]).ready_timeout(Duration::ZERO);
        if let Some(network) = self.network.clone() {
            options = options.open_with(move |url| network.dial(url));
        }
        let connected = async {
            let source = Source::connect(&Client::connect(options).await?, url).await?;
            source.revision().await.map(|_| source)
        };
        within(CONNECT_TIMEOUT, Box::pin(connected)).await
    }

    /// Connects to the first of these members that responds. The failure has the code of the last one.
    pub(super) async fn connect_any(&self, urls: &[String]) -> Result<Source, Failure> {
        let mut last = Failure::invalid("");
        let mut causes = Vec::new();
        for url in urls {
            match self.connect(url).await {
                Ok(source) => return Ok(source),
                Err(failure) => {
                    causes.push(format!("{url}: {}", cause(&failure)));
                    last = failure;
                }
            }
        }
        Err(Failure { text: format!("etcd-rs: cannot use the source: {}", causes.join("; ")).into(), ..last })
    }

    /// The page `/metrics` of one member.
    pub(super) async fn metrics(&self, url: &str) -> Result<String, String> {
        let dial = match &self.network {
            Some(network) => Arc::clone(network),
            None => Arc::new(Dialler::http1(self.options.tls()).map_err(|error| error.to_string())?),
        };
        let url = Url::parse(url).map_err(|error| error.to_string())?;
        let fetched =
            http_client::fetch(&*dial, &url, Method::GET, "/metrics", Bytes::new(), CONNECT_TIMEOUT);
        Ok(String::from_utf8_lossy(&fetched.await?.1).into_owned())
    }
}
