//! The response bodies.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use api::status::Status;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Failure, Framed, header};

/// The source of a streaming response: framed messages, then a status.
pub(crate) trait Frames: Send {
    /// Returns the next bytes to send, or `None` at the end of the call. The bytes are whole framed messages;
    /// only a gRPC client may get a message in pieces.
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>>;
}

/// A streaming response that ends early when the future `stopped` returns a status.
pub(crate) struct UntilStopped<F, D> {
    frames: Box<dyn Frames>,
    stopped: Pin<Box<F>>,
    /// Called for each failure. It is dropped last, because a stopping member waits for that.
    on_failure: D,
}

impl<F: Future<Output = Status> + Send, D: Fn(&Failure) + Send> UntilStopped<F, D> {
    pub(crate) fn new(frames: Box<dyn Frames>, stopped: F, on_failure: D) -> Self {
        Self { frames, stopped: Box::pin(stopped), on_failure }
    }
}

impl<F: Future<Output = Status> + Send, D: Fn(&Failure) + Send> Frames for UntilStopped<F, D> {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        match self.frames.poll_frames(cx) {
            Poll::Pending => self.stopped.as_mut().poll(cx).map(|status| Some(Err(status.into()))),
            Poll::Ready(frames) => {
                if let Some(Err(failure)) = &frames {
                    (self.on_failure)(failure);
                }
                Poll::Ready(frames)
            }
        }
    }
}

/// Streams the messages that a task sends, and ends with it. Dropping this stops the task.
pub(crate) struct FutureFrames<T = Bytes> {
    messages: mpsc::Receiver<Result<T, Failure>>,
    #[expect(dead_code, reason = "its drop stops the task")]
    task: JoinSet<()>,
}

impl<T: Send + 'static> FutureFrames<T> {
    pub(crate) fn new<F>(start: impl FnOnce(mpsc::Sender<Result<T, Failure>>) -> F) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (sender, messages) = mpsc::channel(1);
        Self::spawn(Box::pin(start(sender.clone())), sender, messages)
    }

    fn spawn(
        sending: BoxFuture<'static, Result<(), Failure>>,
        sender: mpsc::Sender<Result<T, Failure>>,
        messages: mpsc::Receiver<Result<T, Failure>>,
    ) -> Self {
        let mut task = JoinSet::new();
        task.spawn(async move {
            if let Err(failure) = sending.await {
                // This fails only if the response was dropped.
                drop(sender.send(Err(failure)).await);
            }
        });
        Self { messages, task }
    }

    pub(super) fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<T, Failure>>> {
        self.messages.poll_recv(cx)
    }
}

impl Frames for FutureFrames {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Framed>> {
        self.poll_message(cx)
    }
}

/// The body of a response on the client port.
pub(crate) enum Body {
    /// A gRPC message, then the status OK.
    Unary(Option<Bytes>),
    /// A stream of gRPC messages, then their status.
    Stream(Box<dyn Frames>),
    /// A plain HTTP body.
    Full(Bytes),
    /// A streamed plain HTTP body. If it fails, it ends without an error.
    Plain(Box<dyn Frames>),
    /// The body has ended.
    Done,
}

impl std::fmt::Debug for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Unary(_) => "Unary",
            Self::Stream(_) => "Stream",
            Self::Full(_) => "Full",
            Self::Plain(_) => "Plain",
            Self::Done => "Done",
        })
    }
}

fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(&header::STATUS, http::HeaderValue::from_static("0"));
    trailers
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        match this {
            Self::Unary(message) => Poll::Ready(Some(Ok(if let Some(message) = message.take() {
                Frame::data(message)
            } else {
                *this = Self::Done;
                Frame::trailers(ok_trailers())
            }))),
            Self::Stream(frames) => match frames.poll_frames(cx) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(Some(Ok(bytes))) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
                Poll::Ready(end) => {
                    *this = Self::Done;
                    Poll::Ready(Some(Ok(Frame::trailers(match end {
                        Some(Err(failure)) => failure.trailers(),
                        _ => ok_trailers(),
                    }))))
                }
            },
            Self::Full(bytes) => {
                let bytes = std::mem::take(bytes);
                *this = Self::Done;
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))))
            }
            Self::Plain(pieces) => match pieces.poll_frames(cx) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(Some(Ok(bytes))) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
                Poll::Ready(_) => {
                    *this = Self::Done;
                    Poll::Ready(None)
                }
            },
            Self::Done => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Done => true,
            Self::Full(bytes) => bytes.is_empty(),
            Self::Unary(_) | Self::Stream(_) | Self::Plain(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Done => SizeHint::with_exact(0),
            Self::Unary(_) | Self::Stream(_) | Self::Plain(_) => SizeHint::default(),
        }
    }
}
