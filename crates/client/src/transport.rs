//! The connections of a client as a service for any gRPC call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tower::ServiceExt as _;

use crate::channel::Pool;
use crate::core::Core;
use crate::error::never_sent;
use crate::{Client, Error, Result};

impl Client {
    /// The connections of this client, for gRPC clients that are not its own: those that tonic generates, or a
    /// proxy.
    ///
    /// Each call goes to the next endpoint that is up, as it is: without the token of this client, and only
    /// once. If it gets no answer, its status is `Unavailable`. If the source of that status is
    /// [`Error::Unreachable`], the endpoint has not seen the call, and another may be reachable.
    #[must_use]
    pub fn transport(&self) -> Transport {
        Transport { core: self.core.clone(), own: None }
    }
}

/// The connections of a client, from [`Client::transport`]. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Transport {
    core: Arc<Core>,
    /// `None` for the connections of the client.
    own: Option<Arc<Pool>>,
}

impl Transport {
    /// A transport with connections of its own, which open on first use and close with its last clone. Its
    /// calls share neither flow control nor the limit of concurrent streams with other calls. It still skips
    /// the endpoints that other calls have found to be down. It keeps the endpoints that the client has now.
    ///
    /// # Errors
    /// An endpoint is invalid.
    pub fn with_own_connections(&self) -> Result<Self> {
        let pool = self.core.pool().reopened(&self.core.options)?;
        Ok(Self { core: self.core.clone(), own: Some(Arc::new(pool)) })
    }

    /// Waits until one of the endpoints has responded to a health check, or all have failed. Calls of the client then
    /// skip each endpoint until it has responded. Only the first use waits, for at most five seconds.
    pub async fn wait_for_endpoint(&self) {
        self.core.pool().wait_for_endpoint().await;
    }

    /// Keeps the next call away from endpoints that accept connections but do not respond. Waits for at most a second.
    #[doc(hidden)]
    pub async fn skip_silent_endpoints(&self) {
        Box::pin(self.core.pool().skip_silent_endpoints()).await;
    }

    async fn send(self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let connection = self.own.as_ref().map_or_else(|| self.core.pick(), |own| Arc::clone(own.pick()));
        let waiting = connection.waiting();
        let answer = connection.channel().oneshot(request).await;
        drop(waiting);
        if let (Err(_), Err(closed)) = (&answer, self.core.check_runtime()) {
            return Err(status_of(closed));
        }
        let response =
            answer.map_err(|error| unanswered(connection.failed(Status::from_error(error.into()))))?;
        match Status::from_header_map(response.headers()) {
            // The member may have lost its cluster: other calls skip it for a while.
            Some(status) => drop(connection.failed(status)),
            None => connection.mark_up(),
        }
        Ok(response)
    }
}

/// The status of a call that was not answered. tonic would report any other error as `Unknown`, which clients do
/// not retry.
fn unanswered(failure: Status) -> Status {
    status_of(match never_sent(&failure) || net::is_unsent(&failure) {
        true => Error::Unreachable { reason: failure.message().to_owned() },
        false => failure.into(),
    })
}

fn status_of(error: Error) -> Status {
    let mut status = match &error {
        Error::Rpc { code, message } => Status::new(*code, message),
        other => Status::unavailable(other.to_string()),
    };
    status.set_source(Arc::new(error));
    status
}

impl Service<http::Request<Body>> for Transport {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}
