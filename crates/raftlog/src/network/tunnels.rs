//! Connections to a member that cannot be called. The member opens them.
//!
//! A tunnel is a streaming call whose messages carry the bytes of a connection in the other direction. So it passes the
//! same proxies, certificates and checks as every call, and all calls work through it:
//!
//! ```text
//! a ── X ──► b         a cannot connect, but b's greetings arrive
//! a ── response: "I want a tunnel" ──► b
//! a ◄── Tunnel ── b    the spare
//! a ══ calls ═══► b    a uses it as its next connection, and b opens another spare
//! ```
//!
//! Only an [admitted](super::callers) process can open one. It loses or delays messages as any connection does. Members
//! that reach each other have no tunnels.

use std::collections::BTreeMap;

use bytes::BytesMut;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, WriteHalf};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::Status;

use super::wire::TunnelBytes;

/// The buffer of each direction, and the largest message.
const BUFFER_BYTES: usize = 64 * 1024;

/// One end of a tunnel.
#[derive(Debug)]
pub(crate) struct Tunnel {
    pub(super) io: DuplexStream,
    receiving: JoinHandle<()>,
}

/// An end that still lacks the messages of the other one.
pub(crate) struct HalfTunnel(DuplexStream, WriteHalf<DuplexStream>);

impl HalfTunnel {
    /// Also returns the messages for the other end. They end when the connection is dropped.
    pub(crate) fn new() -> (Self, BoxStream<'static, TunnelBytes>) {
        let (io, far) = tokio::io::duplex(BUFFER_BYTES);
        let (reader, writer) = tokio::io::split(far);
        let sent = stream::unfold((reader, BytesMut::new()), |(mut reader, mut buffer)| async move {
            buffer.reserve(BUFFER_BYTES);
            reader.read_buf(&mut buffer).await.ok().filter(|length| *length > 0)?;
            Some((TunnelBytes { bytes: buffer.split().freeze() }, (reader, buffer)))
        });
        (Self(io, writer), sent.fuse().boxed())
    }

    pub(crate) fn receive(
        self,
        mut received: impl Stream<Item = Result<TunnelBytes, Status>> + Send + Unpin + 'static,
    ) -> Tunnel {
        let Self(io, mut writer) = self;
        let receiving = tokio::spawn(async move {
            while let Some(Ok(message)) = received.next().await
                && writer.write_all(&message.bytes).await.is_ok()
            {}
            writer.shutdown().await.ok();
        });
        Tunnel { io, receiving }
    }
}

fn is_open(spare: Option<&Tunnel>) -> bool {
    spare.is_some_and(|tunnel| !tunnel.receiving.is_finished())
}

/// The members that this one calls through tunnels, each with its spare.
#[derive(Debug, Default)]
pub(super) struct Tunnels(watch::Sender<BTreeMap<u64, Option<Tunnel>>>);

impl Tunnels {
    pub(super) fn members(&self) -> Vec<u64> {
        self.0.borrow().keys().copied().collect()
    }

    pub(super) fn are_used(&self, member: u64) -> bool {
        self.0.borrow().contains_key(&member)
    }

    /// Begins to use tunnels. A spare of an earlier process is closed.
    pub(super) fn begin(&self, member: u64) {
        self.0.send_modify(|spares| drop(spares.insert(member, None)));
    }

    /// Returns whether tunnels were used.
    pub(super) fn end(&self, member: u64) -> bool {
        self.0.send_if_modified(|spares| spares.remove(&member).is_some())
    }

    pub(super) fn lack_spare(&self, member: u64) -> bool {
        self.0.borrow().get(&member).is_some_and(|spare| !is_open(spare.as_ref()))
    }

    /// Replaces the spare. Closes the tunnel if the member can be called.
    pub(super) fn offer(&self, member: u64, tunnel: Tunnel) {
        self.0
            .send_if_modified(|spares| spares.get_mut(&member).map(|spare| spare.replace(tunnel)).is_some());
    }

    /// Waits for the spare. Returns `None` as soon as the member can be called.
    pub(super) async fn take(&self, member: u64) -> Option<DuplexStream> {
        let mut changes = self.0.subscribe();
        while self.are_used(member) {
            let mut spare = None;
            self.0.send_if_modified(|spares| {
                spare = spares.get_mut(&member).and_then(Option::take);
                false
            });
            if is_open(spare.as_ref()) {
                return spare.map(|tunnel| tunnel.io);
            }
            changes.changed().await.ok()?;
        }
        None
    }
}
