//! The client handle.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::core::Core;
use crate::lease::keeper;
use crate::watch::worker;
use crate::{ConnectOptions, Namespace, Result};

/// A client of one cluster. Cloning is cheap; clones share the connections, the watch stream and the
/// keep-alive stream.
///
/// The client's tasks run on the tokio runtime on which it was created. After that runtime has shut down, calls
/// fail with [`Error::Closed`](crate::Error::Closed).
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) core: Arc<Core>,
    streams: Arc<Streams>,
    pub(crate) namespace: Namespace,
}

/// The command channels of the two background tasks. A task starts at its first use, and ends when all
/// handles are dropped.
#[derive(Debug, Default)]
struct Streams {
    watch: OnceLock<mpsc::UnboundedSender<worker::WatchCommand>>,
    keep_alive: OnceLock<mpsc::UnboundedSender<keeper::KeeperCommand>>,
}

impl Client {
    /// Creates a client, and logs in if a user is configured. Connections are opened at their first use, so
    /// an unreachable cluster causes an error in the first call, not here.
    ///
    /// # Errors
    /// There is no endpoint, an endpoint is invalid, or the login fails.
    pub async fn connect(options: ConnectOptions) -> Result<Self> {
        let given_token = options.token.is_some();
        let core = Arc::new(Core::new(options)?);
        let client = Self { core, streams: Arc::default(), namespace: Namespace::default() };
        if !given_token {
            client.core.log_in().await?;
        }
        Ok(client)
    }

    /// Creates a client with the same options for a single endpoint. Use it for calls about one member, such
    /// as [`status`](Self::status).
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn only(&self, endpoint: impl Into<String>) -> Result<Self> {
        let client = Self::connect(self.core.options.clone().with_endpoints([endpoint.into()])).await?;
        Ok(Self { namespace: self.namespace.clone(), ..client })
    }

    /// Returns a clone that puts a prefix before each key that it sends, and removes it from each key that it receives.
    /// This covers ranges, transactions, watches, locks, elections, recipes, usage and the keys of leases. Namespaces nest.
    /// A key that equals the prefix is outside the namespace, and so is the quota of a shorter prefix.
    ///
    /// ```no_run
    /// # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
    /// let shop = client.namespace("shop/");
    /// shop.put("price", "3").await?;
    /// assert_eq!(client.get("shop/price").await?.count, 1);
    /// assert_eq!(shop.get("").prefix().await?.kvs[0].key, "price");
    /// # Ok(()) }
    /// ```
    ///
    /// End the prefix with a separator, because `shop` also contains the keys of `shop2`. A namespace is no access control.
    /// Revisions, lease ids, compactions, snapshots, the permissions of roles and the
    /// [`transport`](Self::transport) belong to the whole cluster.
    #[must_use]
    pub fn namespace(&self, prefix: impl Into<Bytes>) -> Self {
        Self { namespace: self.namespace.join(prefix.into()), ..self.clone() }
    }

    /// The endpoints of this client.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        self.core.options.endpoints()
    }

    pub(crate) fn watch_commands(&self) -> &mpsc::UnboundedSender<worker::WatchCommand> {
        self.streams.watch.get_or_init(|| worker::spawn(self.core.clone()))
    }

    pub(crate) fn keep_alive_commands(&self) -> &mpsc::UnboundedSender<keeper::KeeperCommand> {
        self.streams.keep_alive.get_or_init(|| keeper::spawn(self.core.clone()))
    }
}
