//! The state that all calls share: options, connections, token.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, PoisonError, RwLock};

use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot, watch};
use tonic::Request;
use tonic::metadata::{AsciiMetadataValue, MetadataValue};

use crate::channel::{Connection, Pool};
use crate::writes::Writes;
use crate::{ConnectOptions, Error, Result};

/// The part of a client that its background tasks also hold. They must not hold the client itself: it would
/// never be dropped.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) options: ConnectOptions,
    /// Replaced when the endpoints change.
    pub(crate) pool: watch::Sender<Arc<Pool>>,
    /// The token that is sent with each request. Locked only for single reads and writes.
    token: RwLock<Option<AsciiMetadataValue>>,
    /// Held by the call that logs in again, while the others wait.
    pub(crate) logging_in: Mutex<()>,
    /// The number of successful logins after a refused token.
    pub(crate) logins: AtomicUsize,
    pub(crate) writes: Writes,
    /// The runtime that drives the connections. Background tasks run on it, whichever thread starts them.
    pub(crate) runtime: Handle,
    /// A task on the runtime has the receiver, so the channel closes when the runtime shuts down.
    runtime_alive: oneshot::Sender<()>,
}

impl Core {
    pub(crate) fn new(options: ConnectOptions) -> Result<Self> {
        let pool = watch::Sender::new(Arc::new(Pool::new(&options)?));
        let runtime = Handle::current();
        let (runtime_alive, receiver) = oneshot::channel();
        runtime.spawn(receiver);
        let core = Self {
            pool,
            writes: Writes::default(),
            runtime,
            runtime_alive,
            token: RwLock::new(None),
            logging_in: Mutex::new(()),
            logins: AtomicUsize::new(0),
            options,
        };
        if let Some(token) = core.options.token.clone() {
            core.set_token(&token)?;
        }
        Ok(core)
    }

    /// The connections to the current endpoints.
    pub(crate) fn pool(&self) -> Arc<Pool> {
        Arc::clone(&self.pool.borrow())
    }

    /// The connection for the next call.
    pub(crate) fn pick(&self) -> Arc<Connection> {
        Arc::clone(self.pool.borrow().pick())
    }

    /// Returns when the client no longer has the endpoint of a connection. Its streams then move as if they had broken.
    pub(crate) async fn removal_of(&self, connection: &Connection) -> tonic::Status {
        drop(self.pool.subscribe().wait_for(|pool| pool.find(&connection.endpoint).is_none()).await);
        tonic::Status::unavailable("the endpoint was removed")
    }

    /// Fails if the runtime has shut down. The connections have ended with it, and cannot be opened again.
    pub(crate) fn check_runtime(&self) -> Result<()> {
        if self.runtime_alive.is_closed() { Err(Error::Closed) } else { Ok(()) }
    }

    pub(crate) fn set_token(&self, token: &str) -> Result<()> {
        let value = MetadataValue::try_from(token).map_err(|_| Error::Rpc {
            code: tonic::Code::Unauthenticated,
            message: api::status::INVALID_AUTH_TOKEN.text().to_owned(),
        })?;
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = Some(value);
        Ok(())
    }

    /// Adds the token to a request, if there is one.
    pub(crate) fn sign<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        if let Some(token) = &*self.token.read().unwrap_or_else(PoisonError::into_inner) {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Like [`sign`](Self::sign), for a stream. Also asks the server to end the stream when it has no leader.
    /// Otherwise a member that is cut off from its cluster would silently send nothing new.
    pub(crate) fn sign_stream<Q>(&self, stream: Q) -> Request<Q> {
        let mut request = self.sign(stream);
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        request
    }
}
