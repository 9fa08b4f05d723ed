//! The client handle.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::core::Core;
use crate::lease::keeper;
use crate::task::AbortOnDrop;
use crate::watch::worker;
use crate::{ConnectOptions, Namespace, Result, members};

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

/// The background tasks. A task starts at its first use, and ends when all
/// handles are dropped.
#[derive(Debug, Default)]
struct Streams {
    watch: OnceLock<mpsc::UnboundedSender<worker::WatchCommand>>,
    keep_alive: OnceLock<mpsc::UnboundedSender<keeper::KeeperCommand>>,
    /// The task that follows the member list.
    members: OnceLock<AbortOnDrop>,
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
        if let Some(interval) = client.core.options.follow_members {
            // With the same handle, the task would keep itself alive.
            let own = Self { streams: Arc::default(), ..client.clone() };
            client
                .streams
                .members
                .get_or_init(|| AbortOnDrop::new(&tokio::spawn(members::follow(own, interval))));
        }
        Ok(client)
    }

    /// Creates a client with the same options for a single endpoint. Use it for calls about one member, such
    /// as [`status`](Self::status).
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn only(&self, endpoint: impl Into<String>) -> Result<Self> {
        let options = self.core.options.clone().with_endpoints([endpoint.into()]).follow_members(None);
        let client = Self::connect(options).await?;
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

    /// The endpoints with which this client was created.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        self.core.options.endpoints()
    }

    /// The endpoints in use: the given ones, and then those from the [member list](ConnectOptions::follow_members).
    #[must_use]
    pub fn current_endpoints(&self) -> Vec<String> {
        self.core.pool().endpoints()
    }

    /// Replaces the endpoints of this client and its clones by others of the same cluster. Watches and keep-alives leave a
    /// removed endpoint, and lose nothing. Calls in flight end where they began. Endpoints without a scheme use TLS as before.
    ///
    /// # Errors
    /// There is no endpoint, or one is invalid. The client then keeps its endpoints.
    pub fn set_endpoints<E: Into<String>>(&self, endpoints: impl IntoIterator<Item = E>) -> Result<()> {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        // A connection starts its task on the current runtime, and this thread may have none.
        let _entered = self.core.runtime.enter();
        let pool = self.core.pool().replaced(&endpoints, &self.core.options)?;
        self.core.pool.send_replace(Arc::new(pool));
        Ok(())
    }

    pub(crate) fn watch_commands(&self) -> &mpsc::UnboundedSender<worker::WatchCommand> {
        self.streams.watch.get_or_init(|| worker::spawn(self.core.clone()))
    }

    pub(crate) fn keep_alive_commands(&self) -> &mpsc::UnboundedSender<keeper::KeeperCommand> {
        self.streams.keep_alive.get_or_init(|| keeper::spawn(self.core.clone()))
    }
}
