//! What clients are told about the members: the proxies, so that they do not go past them.
//!
//! With `--resolver-prefix`, all proxies with that prefix register there and know each other.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{Member, MemberListResponse};
use client::Client;
use client::naming::{Endpoint, Value};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

/// The pause after the registered proxies could not be read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a proxy that stops waits until its registration is removed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The registration of this proxy, and the registered proxies.
#[derive(Debug)]
pub(crate) struct Members {
    /// The address of this proxy for clients; empty if clients are to see the real members.
    advertised: String,
    /// The prefix under which proxies register, and the time to live in seconds; `None` if they do not.
    place: Option<(String, i64)>,
    registered: Arc<Mutex<Vec<Endpoint>>>,
    registration: Mutex<Option<Registered>>,
}

/// The tasks of a registered proxy.
#[derive(Debug)]
struct Registered {
    /// Dropped to remove the registration.
    stop: oneshot::Sender<()>,
    registering: JoinHandle<()>,
    _following: JoinSet<()>,
}

impl Members {
    pub(crate) fn new(advertised: String, place: Option<(String, i64)>) -> Self {
        Self { advertised, place, registered: Arc::default(), registration: Mutex::default() }
    }

    /// Registers this proxy, and follows the others, through this client instead of an earlier one. Does
    /// nothing if proxies do not register.
    pub(crate) fn register(&self, client: &Client) {
        let Some((prefix, ttl)) = self.place.clone() else { return };
        let (stop, stopped) = oneshot::channel();
        let following = follow(client.clone(), prefix.clone(), Arc::clone(&self.registered));
        let registering = register(client.clone(), prefix, self.advertised.clone(), ttl, stopped);
        let registration = Registered {
            stop,
            registering: tokio::spawn(registering),
            _following: JoinSet::from_iter([following]),
        };
        // The earlier one ends when it is dropped. Its lease no longer has the key.
        *self.registration.lock() = Some(registration);
    }

    /// Removes the registration, so that the other proxies no longer name this one.
    pub(crate) async fn close(&self) {
        let registration = self.registration.lock().take();
        if let Some(Registered { stop, mut registering, .. }) = registration {
            drop(stop);
            // Without an answer, the registration ends with its time to live.
            if tokio::time::timeout(CLOSE_TIMEOUT, &mut registering).await.is_err() {
                registering.abort();
            }
        }
    }

    /// The answer to a client that asks for the members; `None` if a member has to answer.
    pub(crate) fn list(&self) -> Option<MemberListResponse> {
        if self.advertised.is_empty() {
            return None;
        }
        let registered = self.registered.lock();
        let mut members: Vec<Member> = registered.iter().map(member).collect();
        drop(registered);
        if members.is_empty() {
            members.push(named(host_name(), self.advertised.clone()));
        }
        Some(MemberListResponse { header: None, members })
    }
}

fn named(name: String, address: String) -> Member {
    Member { name, client_ur_ls: vec![address], ..Member::default() }
}

/// The metadata of a registered proxy are a string of JSON: `{"name":"HOST"}`.
fn member(endpoint: &Endpoint) -> Member {
    let metadata = endpoint.metadata.as_str().unwrap_or_default();
    let name = serde_json::from_str::<Value>(metadata).ok();
    let name = name.as_ref().and_then(|value| value.get("name")).and_then(Value::as_str).unwrap_or_default();
    named(name.to_owned(), endpoint.address.clone())
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Keeps the address of this proxy registered until `stopped` ends.
async fn register(client: Client, prefix: String, address: String, ttl: i64, stopped: oneshot::Receiver<()>) {
    let service = client.service(prefix);
    let metadata = serde_json::json!({ "name": host_name() }).to_string();
    // This is not broken off when the proxy stops, because the key may exist already.
    let registration = loop {
        match service.register(address.clone()).metadata(metadata.clone()).ttl(ttl).await {
            Ok(registration) => break registration,
            Err(error) => tracing::warn!(%error, "failed to register the proxy"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    tracing::info!(addr = address, lease_ttl = ttl, "registered session with lease");
    // Ends when the sender is dropped.
    drop(stopped.await);
    if let Err(error) = registration.close().await {
        tracing::warn!(%error, "failed to remove the registration");
    }
}

async fn follow(client: Client, prefix: String, registered: Arc<Mutex<Vec<Endpoint>>>) {
    let service = client.service(prefix);
    loop {
        match service.endpoints().await {
            Ok(mut endpoints) => loop {
                *registered.lock() = endpoints.list();
                if let Err(error) = endpoints.changed().await {
                    tracing::warn!(%error, "failed to watch the registered proxies");
                    break;
                }
            },
            Err(error) => tracing::warn!(%error, "failed to read the registered proxies"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
