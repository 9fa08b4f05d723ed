//! Service discovery: servers register their addresses, and clients find and balance over them.
//!
//! A server registers an address. The registration ends soon after the server does:
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! let registration = client.service("greeter").register("10.0.0.1:50051").await?;
//! // Serve, then:
//! registration.close().await?;
//! # Ok(()) }
//! ```
//!
//! A client calls the service through a [`Channel`], which it passes to the client that tonic generates:
//!
//! ```no_run
//! # struct GreeterClient;
//! # impl GreeterClient { fn new(_: etcd_rs_client::naming::Channel) -> Self { Self } }
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! let greeter = GreeterClient::new(client.service("greeter").channel().await?);
//! # let _ = greeter;
//! # Ok(()) }
//! ```
//!
//! The keys are the same as in Go's `client/v3/naming`: a program in Go finds these servers through the target
//! `etcd:///greeter`, and the other way around.

mod channel;
mod endpoints;
mod record;
mod registration;

pub use serde_json::{Value, json};

pub use channel::Channel;
pub use endpoints::Endpoints;
pub use record::Endpoint;
pub use registration::{Register, Registration};

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use record::{decode, encode};

use crate::{Client, ConnectOptions, Result};

impl Client {
    /// The service with this name.
    #[must_use]
    pub fn service(&self, name: impl Into<String>) -> Service {
        Service { client: self.clone(), name: name.into() }
    }
}

/// A service: a name under which servers register their addresses.
#[derive(Clone, Debug)]
pub struct Service {
    client: Client,
    name: String,
}

impl Service {
    /// Registers an address of the service, until the returned registration is closed or dropped.
    ///
    /// Clients in Go and [`Channel`] expect `host:port`. Another address is fine for clients that read it
    /// through [`endpoints`](Self::endpoints).
    ///
    /// A second registration of the same address takes it over, and removes it when it ends.
    ///
    /// # Cancel safety
    /// Cancel safe: if the dropped call has registered the address, a background task removes it.
    pub fn register(&self, address: impl Into<String>) -> Register<'_> {
        Register::new(self, address.into())
    }

    /// The addresses that are registered now, and their changes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    pub async fn endpoints(&self) -> Result<Endpoints> {
        Ok(Endpoints::new(self.client.mirror(self.prefix()).await?))
    }

    /// A channel that distributes calls over the registered addresses.
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`endpoints`](Self::endpoints).
    pub async fn channel(&self) -> Result<Channel> {
        self.channel_with(ConnectOptions::default()).await
    }

    /// Like [`channel`](Self::channel), with options for the connections to the service, such as TLS and
    /// timeouts. The endpoints, the user and the limits of the options are not used.
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`endpoints`](Self::endpoints).
    pub async fn channel_with(&self, options: ConnectOptions) -> Result<Channel> {
        Ok(Channel::new(self.name.clone(), self.endpoints().await?, options))
    }

    /// The prefix of the service's keys.
    fn prefix(&self) -> String {
        format!("{}/", self.name)
    }
}
