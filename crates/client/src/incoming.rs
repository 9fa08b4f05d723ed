//! The responses on a bidirectional stream, as used for watches and keep-alives.
//!
//! A server may wait for the first request before it opens the stream. So opening the stream is part of
//! waiting for the first response, and the caller keeps sending requests meanwhile.

use std::pin::Pin;

use tonic::{Response, Status, Streaming};

use crate::channel::Connection;

type Opening<T> = Pin<Box<dyn Future<Output = Result<Response<Streaming<T>>, Status>> + Send>>;

/// The responses of one stream. Records in the connection whether the stream works.
pub(crate) struct Incoming<'c, T> {
    connection: &'c Connection,
    state: StreamState<T>,
}

enum StreamState<T> {
    Opening(Opening<T>),
    Open(Box<Streaming<T>>),
}

impl<'c, T> Incoming<'c, T> {
    /// Prepares a stream over this connection; it is opened by the first call of [`next`](Self::next).
    pub(crate) fn new(
        connection: &'c Connection,
        opening: impl Future<Output = Result<Response<Streaming<T>>, Status>> + Send + 'static,
    ) -> Self {
        Self { connection, state: StreamState::Opening(Box::pin(opening)) }
    }

    /// The next response, or the status with which the stream ended. Cancel-safe: dropping the future loses
    /// no response.
    pub(crate) async fn next(&mut self) -> Result<T, Status> {
        match self.message().await {
            Ok(answer) => answer.ok_or_else(|| Status::unavailable("the server closed the stream")),
            Err(status) => Err(self.connection.failed(status)),
        }
    }

    async fn message(&mut self) -> Result<Option<T>, Status> {
        loop {
            match &mut self.state {
                StreamState::Opening(opening) => {
                    let opened = opening.await?;
                    self.connection.mark_up();
                    self.state = StreamState::Open(Box::new(opened.into_inner()));
                }
                StreamState::Open(answers) => return answers.message().await,
            }
        }
    }
}
