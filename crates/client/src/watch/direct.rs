//! A watch with a gRPC stream of its own, which ends when that stream breaks.

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::Watch;
use crate::{Error, Namespace, Result};

impl Watch<'_> {
    /// Opens the watch on a stream of its own, and waits for the confirmation. Unlike a
    /// [`WatchStream`](crate::WatchStream), it is never created again, it does not join fragments, and the server waits
    /// for a slow reader. It suits a reader that must check where it resumes, or that may fall far behind.
    ///
    /// # Errors
    /// Any of [`Error`]. The call is not retried, not even with a new token.
    pub async fn direct(mut self) -> Result<DirectWatch> {
        let core = &self.client.core;
        let namespace = self.client.namespace.clone();
        core.check_runtime()?;
        namespace.watch(&mut self.request);
        let (requests, outgoing) = mpsc::unbounded_channel();
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.request)) };
        requests.send(create).map_err(|_| Error::Closed)?;
        let mut stub = core.pick().stub().watch();
        let responses = stub.watch(core.sign_stream(UnboundedReceiverStream::new(outgoing))).await?;
        let mut watch = DirectWatch { responses: responses.into_inner(), namespace, requests };
        watch.next().await?;
        Ok(watch)
    }
}

/// The responses of a watch from [`Watch::direct`]. Dropping it cancels the watch.
#[derive(Debug)]
pub struct DirectWatch {
    responses: Streaming<WatchResponse>,
    namespace: Namespace,
    /// Keeps the stream open.
    requests: mpsc::UnboundedSender<WatchRequest>,
}

impl DirectWatch {
    /// Asks for a response without events, which follows all events up to its revision. A server may ignore the request
    /// while the watch is behind.
    pub fn request_progress(&self) {
        let request =
            WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
        // If the stream has ended, `next` has the error.
        self.requests.send(request).unwrap_or(());
    }

    /// The next response.
    ///
    /// # Cancel safety
    /// Cancel safe: no response is lost.
    ///
    /// # Errors
    /// The stream broke, or the server cancelled the watch.
    pub async fn next(&mut self) -> Result<WatchResponse> {
        match self.responses.message().await? {
            Some(response) if response.canceled => Err(Error::WatchCanceled(Box::new(response))),
            Some(mut response) => {
                self.namespace.events(&mut response);
                Ok(response)
            }
            None => Err(Status::unavailable("the server closed the stream").into()),
        }
    }
}
