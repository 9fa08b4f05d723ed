//! The ends of a connection, and the pipes between them.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Route;
use super::news::News;
use crate::world::World;
use crate::{system, trace};

pub(super) enum Packet {
    Data(Bytes, News),
    /// The writer has closed its side.
    End,
    Reset,
}

/// One direction of a connection.
#[derive(Default)]
pub(super) struct Pipe {
    pub(super) route: Route,
    pub(super) held_until: u64,
    /// The packets with the earliest times of their arrival. None overtakes another.
    in_flight: VecDeque<(u64, Packet)>,
    arrived: VecDeque<Bytes>,
    /// The bytes that were written and not read.
    bytes: usize,
    has_ended: bool,
    is_reset: bool,
    is_reader_gone: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    pub(super) fn new(route: Route) -> Self {
        Self { route, ..Self::default() }
    }

    pub(super) fn push(&mut self, arrival: u64, packet: Packet) {
        self.in_flight.push_back((arrival, packet));
    }

    pub(super) fn lose_packets_from(&mut self, first: usize) {
        self.in_flight.truncate(first);
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn is_reset(&self) -> bool {
        self.is_reset
    }

    pub(super) fn wake_writer(&mut self) {
        self.writer.take().into_iter().for_each(Waker::wake);
    }

    /// Lets the packets arrive that are due. Returns whether data arrived for a socket that is closed.
    pub(super) fn deliver(&mut self, known: &mut News) -> bool {
        let now = system::now();
        let mut has_data = false;
        while let Some((arrival, packet)) = self.in_flight.front() {
            // The reader gets a turn between the data and a reset.
            if (*arrival).max(self.held_until) > now || (has_data && matches!(packet, Packet::Reset)) {
                break;
            }
            match packet {
                _ if self.is_reset => {}
                Packet::Data(data, news) => {
                    known.merge(news);
                    trace::hash(data);
                    self.arrived.push_back(data.clone());
                    has_data = true;
                }
                Packet::End => self.has_ended = true,
                Packet::Reset => self.is_reset = true,
            }
            self.in_flight.pop_front();
            self.reader.take().into_iter().for_each(Waker::wake);
        }
        has_data && self.is_reader_gone
    }
}

/// One end of a connection.
pub(crate) struct Socket {
    world: &'static World,
    /// The pipe to which it writes. It reads from the other one of the pair.
    outgoing: usize,
}

impl Socket {
    pub(super) fn new(world: &'static World, outgoing: usize) -> Self {
        Self { world, outgoing }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut network = self.world.network.get();
        let pipe = network.pipe(self.outgoing ^ 1);
        if pipe.arrived.is_empty() && !pipe.has_ended {
            if pipe.is_reset {
                return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
            }
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        while let Some(data) = pipe.arrived.front_mut().filter(|_| buffer.remaining() > 0) {
            let length = data.len().min(buffer.remaining());
            buffer.put_slice(&data[..length]);
            data.advance(length);
            pipe.bytes -= length;
            if data.is_empty() {
                pipe.arrived.pop_front();
            }
        }
        pipe.wake_writer();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut network = self.world.network.get();
        if network.pipe(self.outgoing ^ 1).is_reset {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let socket_bytes = network.socket_bytes;
        let pipe = network.pipe(self.outgoing);
        let room = socket_bytes - pipe.bytes;
        if room == 0 {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let mut data = Vec::new();
        for part in parts {
            data.extend_from_slice(&part[..part.len().min(room - data.len())]);
        }
        let length = data.len();
        pipe.bytes += length;
        if length > 0 {
            let from = pipe.route.0;
            let news = network.news(from);
            network.send(self.outgoing, Packet::Data(data.into(), news));
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.world.network.get().send(self.outgoing, Packet::End);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut network = self.world.network.get();
        let incoming = self.outgoing ^ 1;
        if network.pipe(self.outgoing).is_reader_gone {
            network.pipes.retain(|number, _| ![self.outgoing, incoming].contains(number));
            return;
        }
        let pipe = network.pipe(incoming);
        pipe.is_reader_gone = true;
        // As Linux does, a socket that is closed with unread data resets its connection.
        let packet = if pipe.arrived.is_empty() { Packet::End } else { Packet::Reset };
        network.send(self.outgoing, packet);
    }
}
