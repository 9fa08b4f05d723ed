//! An HTTP/2 client connection that needs as little CPU time per request as possible.
//!
//! The load generator shares the machine with the server, and takes CPU time from it. A general client needs
//! 8 to 12 µs per call; this one needs about 4 µs, including the kernel. It indexes request headers after
//! their first use, gets its bodies ready to send, sends many requests in one write, and only searches the
//! response headers for `grpc-status: 0`.
//!
//! It announces a header table of size zero, so that each header block can be read on its own, and windows so
//! large that the server never waits. It respects the server's windows, answers pings, and treats everything
//! unexpected as an error. It exerts no backpressure.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::tls::Tls;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_BYTES: usize = 9;
const FRAME_BYTES_MAX: usize = 16_384;
const INITIAL_WINDOW: i64 = 65_535;
/// The window that we grant for the connection and for each stream. After [`REFILL_AFTER`] received bytes we
/// grant them again.
const OUR_WINDOW: u32 = 1 << 30;
const REFILL_AFTER: u32 = 1 << 28;
/// The first index of HPACK's dynamic table.
const DYNAMIC: usize = 62;

/// A frame from the server that concerns a load. Its bytes stay in the connection until the next frame is
/// read.
#[derive(Debug, Clone)]
pub(crate) enum Frame {
    /// A part of a response body.
    Data { stream: u32, payload: Range<usize> },
    /// A header block. `ok` means that it contains `grpc-status: 0`.
    Headers { stream: u32, payload: Range<usize>, ok: bool, end: bool },
    /// The server reset the stream.
    Reset { stream: u32, code: u32 },
}

/// A frame of any type: type, flags, stream, payload.
type RawFrame = (u8, u8, u32, Range<usize>);

trait Socket: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Unpin> Socket for S {}

/// An HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: Box<dyn Socket>,
    /// The index of `:scheme` in HPACK's static table.
    scheme: u8,
    authority: String,
    /// The unread input is `input[start..end]`.
    input: Vec<u8>,
    start: usize,
    end: usize,
    output: Vec<u8>,
    written: usize,
    next_stream: u32,
    /// The authentication token to send with each request.
    token: Option<String>,
    /// The header fields in the server's dynamic table, oldest first. We only add fields.
    indexed: Vec<(&'static str, String)>,
    send_window: i64,
    initial_send_window: i64,
    /// The send windows of the streams on which we may still send.
    stream_windows: BTreeMap<u32, i64>,
    received: u32,
    received_by_stream: HashMap<u32, u32>,
}

impl Connection {
    /// Connects without TLS.
    pub(crate) async fn open(address: SocketAddr) -> io::Result<Self> {
        Self::open_with(address, None).await
    }

    /// Connects and exchanges settings, so that ours apply to everything that follows.
    pub(crate) async fn open_with(address: SocketAddr, tls: Option<&Tls>) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (socket, scheme): (Box<dyn Socket>, _) = match tls {
            Some(tls) => (Box::new(Box::pin(tls.connect(socket)).await?), 7),
            None => (Box::new(socket), 6),
        };
        let mut connection = Self {
            socket,
            scheme,
            authority: address.to_string(),
            input: vec![0; 1 << 19],
            start: 0,
            end: 0,
            output: PREFACE.to_vec(),
            written: 0,
            next_stream: 1,
            token: None,
            indexed: Vec::new(),
            send_window: INITIAL_WINDOW,
            initial_send_window: INITIAL_WINDOW,
            stream_windows: BTreeMap::new(),
            received: 0,
            received_by_stream: HashMap::new(),
        };
        let settings: [(u16, u32); 3] = [(1, 0), (2, 0), (4, OUR_WINDOW)];
        connection.frame_header(settings.len() * 6, 4, 0, 0);
        for (id, value) in settings {
            connection.output.extend_from_slice(&id.to_be_bytes());
            connection.output.extend_from_slice(&value.to_be_bytes());
        }
        connection.grant(0, OUR_WINDOW);
        while !connection.handle_settings_ack()? {
            connection.turn().await?;
        }
        Ok(connection)
    }

    /// Sets the token to send with each request.
    pub(crate) fn show(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Reads frames until the server has acknowledged our settings.
    fn handle_settings_ack(&mut self) -> io::Result<bool> {
        while let Some((kind, flags, stream, payload)) = self.raw_frame()? {
            if kind == 4 && flags & 1 != 0 {
                return Ok(true);
            }
            self.control(kind, flags, stream, payload)?;
        }
        Ok(false)
    }

    /// Whether the window of a new stream has room for a message of this size.
    pub(crate) fn takes(&self, bytes: usize) -> bool {
        i64::try_from(bytes).is_ok_and(|bytes| bytes <= self.initial_send_window)
    }

    /// Starts a request with its first message, which must be framed. `last` means that no other message
    /// follows. Returns `None` if the window is full: call [`turn`](Self::turn) and try again.
    pub(crate) fn request(&mut self, path: &'static str, message: &[u8], last: bool) -> Option<u32> {
        let size = i64::try_from(message.len()).ok()?;
        if size > self.send_window || size > self.initial_send_window {
            return None;
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        let header_at = self.output.len();
        self.frame_header(0, 1, 4, stream);
        self.output.extend_from_slice(&[0x83, 0x80 | self.scheme]);
        self.field(1, ":authority", self.authority.clone());
        self.field(4, ":path", path.to_owned());
        self.field(31, "content-type", "application/grpc".to_owned());
        self.field(0, "te", "trailers".to_owned());
        if let Some(token) = self.token.clone() {
            self.field(0, "token", token);
        }
        let length = self.output.len() - header_at - HEADER_BYTES;
        self.output[header_at + 1..header_at + 3].copy_from_slice(&u16_of(length).to_be_bytes());
        if !last {
            self.stream_windows.insert(stream, self.initial_send_window);
        }
        self.data(stream, message, last);
        Some(stream)
    }

    /// Sends another message on an open stream. Returns `false` if a window is full.
    pub(crate) fn send(&mut self, stream: u32, message: &[u8]) -> bool {
        let Ok(size) = i64::try_from(message.len()) else { return false };
        let Some(window) = self.stream_windows.get(&stream) else { return false };
        if size > self.send_window || size > *window {
            return false;
        }
        self.data(stream, message, false);
        true
    }

    fn data(&mut self, stream: u32, message: &[u8], last: bool) {
        let mut pieces = message.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(piece) = pieces.next() {
            self.frame_header(piece.len(), 0, u8::from(last && pieces.peek().is_none()), stream);
            self.output.extend_from_slice(piece);
        }
        let size = i64::try_from(message.len()).unwrap_or(i64::MAX);
        self.send_window -= size;
        if let Some(window) = self.stream_windows.get_mut(&stream) {
            *window -= size;
        }
    }

    /// Adds a header field: as an index if the server's table contains it, otherwise as text that the server
    /// adds to its table.
    fn field(&mut self, static_name: u8, name: &'static str, value: String) {
        let known = self.indexed.iter().position(|(n, v)| *n == name && *v == value);
        if let Some(position) = known {
            let index = DYNAMIC + self.indexed.len() - 1 - position;
            debug_assert!(index < 127, "a load uses few paths");
            self.output.push(0x80 | u8::try_from(index).unwrap_or(127));
            return;
        }
        self.output.push(0x40 | static_name);
        if static_name == 0 {
            self.text(name.as_bytes());
        }
        self.text(value.as_bytes());
        self.indexed.push((name, value));
    }

    fn text(&mut self, text: &[u8]) {
        debug_assert!(text.len() < 127, "header texts are short");
        self.output.push(u8::try_from(text.len()).unwrap_or(126));
        self.output.extend_from_slice(text);
    }

    fn frame_header(&mut self, length: usize, kind: u8, flags: u8, stream: u32) {
        let length = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
        self.output.extend_from_slice(&length[1..]);
        self.output.extend_from_slice(&[kind, flags]);
        self.output.extend_from_slice(&stream.to_be_bytes());
    }

    fn grant(&mut self, stream: u32, bytes: u32) {
        self.frame_header(4, 8, 0, stream);
        self.output.extend_from_slice(&bytes.to_be_bytes());
    }

    /// Writes pending output, and waits until new input was read.
    pub(crate) async fn turn(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_turn(context)).await
    }

    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            match Pin::new(&mut self.socket).poll_write(context, &self.output[self.written..]) {
                Poll::Ready(result) => self.written += result?,
                Poll::Pending => break,
            }
        }
        // TLS keeps what the socket has not taken.
        if let Poll::Ready(result) = Pin::new(&mut self.socket).poll_flush(context) {
            result?;
        }
        if self.written == self.output.len() {
            self.output.clear();
            self.written = 0;
        }
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let mut room = ReadBuf::new(&mut self.input[self.end..]);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut room))?;
        let read = room.filled().len();
        if read == 0 {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the server closed the connection",
            )));
        }
        self.end += read;
        Poll::Ready(Ok(()))
    }

    /// The next complete frame for a load; `None` if more input must be read first.
    pub(crate) fn frame(&mut self) -> io::Result<Option<Frame>> {
        while let Some((kind, flags, stream, payload)) = self.raw_frame()? {
            let end = flags & 1 != 0;
            match kind {
                0 => {
                    self.count_received(stream, payload.len(), end);
                    return Ok(Some(Frame::Data { stream, payload }));
                }
                1 if flags & 4 == 0 => return Err(protocol("a header block split into several frames")),
                1 => {
                    let ok = is_grpc_ok(&self.input[payload.clone()]);
                    if end {
                        self.forget(stream);
                    }
                    return Ok(Some(Frame::Headers { stream, payload, ok, end }));
                }
                3 => {
                    self.forget(stream);
                    let code = self.u32_at(payload.start);
                    return Ok(Some(Frame::Reset { stream, code }));
                }
                _ => self.control(kind, flags, stream, payload)?,
            }
        }
        Ok(None)
    }

    /// The bytes of the frame that was returned last.
    pub(crate) fn bytes(&self, payload: Range<usize>) -> &[u8] {
        &self.input[payload]
    }

    fn forget(&mut self, stream: u32) {
        self.stream_windows.remove(&stream);
        self.received_by_stream.remove(&stream);
    }

    fn count_received(&mut self, stream: u32, bytes: usize, end: bool) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.received += bytes;
        if self.received >= REFILL_AFTER {
            let bytes = std::mem::take(&mut self.received);
            self.grant(0, bytes);
        }
        // Only streams that stay open can exhaust their window; those of unary calls need no new grant.
        if end || !self.stream_windows.contains_key(&stream) {
            return;
        }
        let received = self.received_by_stream.entry(stream).or_default();
        *received += bytes;
        if *received >= REFILL_AFTER {
            let bytes = std::mem::take(received);
            self.grant(stream, bytes);
        }
    }

    fn raw_frame(&mut self) -> io::Result<Option<RawFrame>> {
        let available = &self.input[self.start..self.end];
        let Some(header) = available.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let length = usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
        if length > FRAME_BYTES_MAX {
            return Err(protocol("a frame larger than the maximum"));
        }
        if available.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        let stream = u32::from_be_bytes([header[5] & 0x7f, header[6], header[7], header[8]]);
        let payload = self.start + HEADER_BYTES..self.start + HEADER_BYTES + length;
        let found = (header[3], header[4], stream, payload.clone());
        self.start = payload.end;
        Ok(Some(found))
    }

    /// Handles frames that concern the connection itself.
    fn control(&mut self, kind: u8, flags: u8, stream: u32, payload: Range<usize>) -> io::Result<()> {
        match kind {
            4 if flags & 1 == 0 => {
                self.take_settings(payload);
                self.frame_header(0, 4, 1, 0);
            }
            6 if flags & 1 == 0 => {
                self.frame_header(8, 6, 1, 0);
                let echo = self.input[payload].to_vec();
                self.output.extend_from_slice(&echo);
            }
            7 => {
                let code = self.u32_at(payload.start + 4);
                let text = String::from_utf8_lossy(&self.input[payload.start + 8..payload.end]).into_owned();
                return Err(protocol(&format!("the server sent GOAWAY: code {code} {text}")));
            }
            8 => {
                let increment = i64::from(self.u32_at(payload.start));
                if stream == 0 {
                    self.send_window += increment;
                } else if let Some(window) = self.stream_windows.get_mut(&stream) {
                    *window += increment;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn take_settings(&mut self, payload: Range<usize>) {
        for at in payload.step_by(6) {
            if self.input[at..at + 2] == [0, 4] {
                let window = i64::from(self.u32_at(at + 2));
                for open in self.stream_windows.values_mut() {
                    *open += window - self.initial_send_window;
                }
                self.initial_send_window = window;
            }
        }
    }

    fn u32_at(&self, at: usize) -> u32 {
        self.input[at..at + 4].try_into().map_or(0, u32::from_be_bytes)
    }
}

fn protocol(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn u16_of(length: usize) -> u16 {
    u16::try_from(length).unwrap_or(u16::MAX)
}

/// `grpc-status` in HPACK's Huffman code: 60 bits, padded with ones.
const STATUS_CODED: [u8; 8] = [0x9a, 0xca, 0xc8, 0xb2, 0x12, 0x34, 0xda, 0x8f];

/// Whether a header block without references to the dynamic table contains `grpc-status: 0`. Name and value
/// may be plain or Huffman-coded.
fn is_grpc_ok(block: &[u8]) -> bool {
    let value_after = |name: &[u8], length: u8| {
        let found = block.windows(name.len() + 1).position(|w| w[0] == length && w[1..] == *name)?;
        block.get(found + 1 + name.len()..)
    };
    let value = value_after(&STATUS_CODED, 0x88).or_else(|| value_after(b"grpc-status", 11));
    value.is_some_and(|value| value.starts_with(&[1, b'0']) || value.starts_with(&[0x81, 0x07]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_huffman_code_of_the_name_is_correct() {
        // The codes of the letters in the name, from RFC 7541, appendix B.
        let code = |letter| match letter {
            'a' => "00011",
            'c' => "00100",
            's' => "01000",
            't' => "01001",
            '-' => "010110",
            'g' => "100110",
            'p' => "101011",
            'r' => "101100",
            'u' => "101101",
            _ => unreachable!("no such letter"),
        };
        let mut bits: String = "grpc-status".chars().map(code).collect();
        while !bits.len().is_multiple_of(8) {
            bits.push('1');
        }
        let bytes: Vec<u8> =
            (0..bits.len()).step_by(8).map(|at| u8::from_str_radix(&bits[at..at + 8], 2).unwrap()).collect();
        assert_eq!(bytes, STATUS_CODED);
    }

    #[test]
    fn success_is_recognized_in_plain_text_and_huffman_code() {
        let plain = [&[0u8, 11][..], b"grpc-status", &[1, b'0']].concat();
        let coded = [&[0u8, 0x88][..], &STATUS_CODED, &[0x81, 0x07]].concat();
        let failed = [&[0u8, 11][..], b"grpc-status", &[2, b'1', b'4']].concat();
        assert!(is_grpc_ok(&plain) && is_grpc_ok(&coded));
        assert!(!is_grpc_ok(&failed) && !is_grpc_ok(b""));
    }
}
