//! Counts the gRPC calls of each method and their results, under the names that dashboards for gRPC servers
//! expect.
//!
//! A unary call costs four additions to adjacent counters. Everything else is computed when the metrics are
//! read.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::status::Code;
use bytes::Bytes;
use prost::Message as _;
use prost_types::{FileDescriptorSet, MethodDescriptorProto};
use raftlog::Durations;

use super::client_versions::ClientVersions;
use super::frame::PREFIX_BYTES;
use super::{Failure, Framed, Frames};
use crate::clock::Clock;
use crate::counter::Counter;

/// All gRPC status codes in numerical order, spelled as in Go.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The upper bounds of the latency histogram, in seconds.
const BOUNDS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The gRPC metrics of a member.
#[derive(Debug)]
pub(crate) struct GrpcMetrics {
    clock: Clock,
    /// The methods, sorted by path.
    methods: Vec<MethodMetrics>,
    pub(crate) client_versions: ClientVersions,
}

/// The metrics of a method.
#[derive(Debug)]
pub(crate) struct MethodMetrics {
    /// The path without the leading slash.
    path: String,
    /// `unary`, `client_stream`, `server_stream` or `bidi_stream`.
    pub(crate) kind: &'static str,
    pub(crate) started: Counter,
    /// The number of finished calls, by status code.
    pub(crate) handled: [Counter; CODES.len()],
    pub(crate) bytes_received: Counter,
    pub(crate) bytes_sent: Counter,
    /// The number of received messages; for streams only.
    received: Counter,
    /// The number of sent messages; for streams only.
    sent: Counter,
    /// The latencies of finished calls.
    pub(crate) took: Durations,
}

impl MethodMetrics {
    fn new(service: &str, method: &MethodDescriptorProto) -> Self {
        Self {
            path: format!("{service}/{}", method.name()),
            kind: match (method.client_streaming(), method.server_streaming()) {
                (false, false) => "unary",
                (true, false) => "client_stream",
                (false, true) => "server_stream",
                (true, true) => "bidi_stream",
            },
            started: Counter::default(),
            handled: Default::default(),
            bytes_received: Counter::default(),
            bytes_sent: Counter::default(),
            received: Counter::default(),
            sent: Counter::default(),
            took: Durations::new(BOUNDS),
        }
    }

    /// The names of the service and the method.
    pub(crate) fn name(&self) -> (&str, &str) {
        self.path.split_once('/').expect("`new` joined the names with a slash")
    }

    /// The number of received messages.
    pub(crate) fn received(&self) -> u64 {
        if self.kind == "unary" { self.started.get() } else { self.received.get() }
    }

    /// The number of sent messages.
    pub(crate) fn sent(&self) -> u64 {
        if self.kind == "unary" { self.handled[Code::Ok as usize].get() } else { self.sent.get() }
    }
}

impl GrpcMetrics {
    pub(crate) fn new(clock: Clock) -> Self {
        let set = FileDescriptorSet::decode(api::DESCRIPTORS).expect("the generated descriptors are valid");
        let mut methods = Vec::new();
        for file in &set.file {
            for service in &file.service {
                let name = format!("{}.{}", file.package(), service.name());
                methods.extend(service.method.iter().map(|method| MethodMetrics::new(&name, method)));
            }
        }
        methods.sort_by(|a, b| a.path.cmp(&b.path));
        Self { clock, methods, client_versions: ClientVersions::default() }
    }

    /// The metrics of all methods.
    pub(crate) fn methods(&self) -> &[MethodMetrics] {
        &self.methods
    }

    /// Counts the start of a call. Returns `None` if the method is unknown.
    pub(crate) fn begin<'a>(self: &'a Arc<Self>, path: &str) -> Option<MeasuredCall<'a>> {
        let path = path.strip_prefix('/')?;
        let at = self.methods.binary_search_by(|method| method.path.as_str().cmp(path)).ok()?;
        self.methods[at].started.add(1);
        Some(MeasuredCall { metrics: self, at, began: self.clock.now(), is_over: false })
    }

    /// Counts the end of a call, and returns its duration.
    fn end(&self, at: usize, began: Duration, code: Code) -> Duration {
        let method = &self.methods[at];
        let took = self.clock.now().saturating_sub(began);
        method.handled[code as usize].add(1);
        method.took.add(took);
        took
    }
}

/// A call in progress. If it is dropped before it ends, it counts as canceled.
pub(crate) struct MeasuredCall<'a> {
    metrics: &'a Arc<GrpcMetrics>,
    at: usize,
    began: Duration,
    is_over: bool,
}

impl MeasuredCall<'_> {
    /// Returns a counter for received messages if the method is a stream.
    pub(crate) fn counter(&self) -> Option<Received> {
        let is_stream = self.metrics.methods[self.at].kind != "unary";
        is_stream.then(|| Received { metrics: Arc::clone(self.metrics), at: self.at })
    }

    /// Counts the end of a unary call, and returns its duration.
    pub(crate) fn end(mut self, received: usize, answer: &Framed) -> Duration {
        self.is_over = true;
        let method = &self.metrics.methods[self.at];
        method.bytes_received.add(received as u64);
        let code = match answer {
            Ok(frame) => {
                method.bytes_sent.add((frame.len() - PREFIX_BYTES) as u64);
                Code::Ok
            }
            Err(failure) => failure.code,
        };
        self.metrics.end(self.at, self.began, code)
    }

    /// Wraps a response that is sent in parts, so that its messages and its end are counted.
    /// `received` is the size of the request, if the method is unary.
    pub(crate) fn stream(mut self, received: usize, frames: Box<dyn Frames>) -> Box<dyn Frames> {
        self.is_over = true;
        let method = &self.metrics.methods[self.at];
        if method.kind == "unary" {
            method.bytes_received.add(received as u64);
        }
        let metrics = Arc::clone(self.metrics);
        Box::new(SentMessages { frames, rest: 0, metrics, at: self.at, began: self.began, is_over: false })
    }
}

impl Drop for MeasuredCall<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.metrics.end(self.at, self.began, Code::Canceled);
        }
    }
}

/// Counts the received messages of a stream.
pub(crate) struct Received {
    metrics: Arc<GrpcMetrics>,
    at: usize,
}

impl Received {
    pub(crate) fn add(&self, bytes: usize) {
        let method = &self.metrics.methods[self.at];
        method.received.add(1);
        method.bytes_received.add(bytes as u64);
    }
}

/// Counts the sent messages of a stream, and its end.
struct SentMessages {
    frames: Box<dyn Frames>,
    /// How many bytes of the last message are still to come.
    rest: usize,
    metrics: Arc<GrpcMetrics>,
    at: usize,
    began: Duration,
    is_over: bool,
}

impl Frames for SentMessages {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        let next = ready!(self.frames.poll_frames(cx));
        match &next {
            Some(Ok(frames)) => {
                let messages = count(frames, &mut self.rest);
                let method = &self.metrics.methods[self.at];
                method.sent.add(messages as u64);
                method.bytes_sent.add((frames.len() - messages * PREFIX_BYTES) as u64);
            }
            end => {
                self.is_over = true;
                let code = end.as_ref().and_then(|end| end.as_ref().err()).map_or(Code::Ok, |end| end.code);
                self.metrics.end(self.at, self.began, code);
            }
        }
        Poll::Ready(next)
    }
}

impl Drop for SentMessages {
    fn drop(&mut self) {
        if !self.is_over {
            self.metrics.end(self.at, self.began, Code::Canceled);
        }
    }
}

/// Returns the number of messages that begin in these bytes. `rest` is how much the message before them
/// lacked, and then how much the last one lacks.
fn count(frames: &[u8], rest: &mut usize) -> usize {
    let mut at = *rest;
    let mut messages = 0;
    while let Some([_, length @ ..]) =
        frames.get(at..).and_then(|frames| frames.first_chunk::<PREFIX_BYTES>())
    {
        at += PREFIX_BYTES + u32::from_be_bytes(*length) as usize;
        messages += 1;
    }
    *rest = at.saturating_sub(frames.len());
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_their_status_code() {
        let metrics = Arc::new(GrpcMetrics::new(Clock::start(host::Host::REAL)));
        let put = || metrics.begin("/etcdserverpb.KV/Put").unwrap();
        put().end(10, &Ok(Bytes::from_static(&[0; PREFIX_BYTES + 20])));
        put().end(10, &Err(api::status::LEASE_NOT_FOUND.into()));
        drop(put());
        assert!(metrics.begin("/etcdserverpb.KV/Nothing").is_none());
        let put =
            metrics.methods().iter().find(|method| method.name() == ("etcdserverpb.KV", "Put")).unwrap();
        let ends: Vec<(&str, u64)> = CODES.into_iter().zip(put.handled.iter().map(Counter::get)).collect();
        assert_eq!(
            ends[..6],
            [
                ("OK", 1),
                ("Canceled", 1),
                ("Unknown", 0),
                ("InvalidArgument", 0),
                ("DeadlineExceeded", 0),
                ("NotFound", 1)
            ]
        );
        assert_eq!((put.kind, put.started.get(), put.received(), put.sent()), ("unary", 3, 3, 1));
        assert_eq!((put.bytes_received.get(), put.bytes_sent.get()), (20, 20));
    }

    #[test]
    fn messages_are_counted_by_their_frames() {
        let mut rest = 0;
        assert_eq!(count(b"", &mut rest), 0);
        assert_eq!(count(b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c", &mut rest), 3);
        // Large messages are sent in pieces.
        assert_eq!((count(b"\0\0\0\0\x09abc", &mut rest), rest), (1, 6));
        assert_eq!((count(b"defg", &mut rest), rest), (0, 2));
        assert_eq!((count(b"hi\0\0\0\0\0", &mut rest), rest), (1, 0));
    }
}
