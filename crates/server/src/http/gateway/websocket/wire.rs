//! The frames of a WebSocket. tungstenite reads and writes their headers.
//!
//! Payloads pass through in pieces, so the gateway's limits apply to them. tungstenite's `WebSocket` would buffer whole
//! messages outside these limits, and keep the largest buffer until the connection ends.

use std::io::{self, Cursor};

use ::serve::ClientMemory;
use bytes::{Buf as _, Bytes, BytesMut};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::sync::Mutex;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

const CONTROL_BYTES_MAX: u64 = 125;
/// As for the body of a response, one large message does not close the connection.
const COUNTED_BYTES_MAX: usize = 64 << 20;

/// What a client has sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClientInput {
    /// A part of a text or binary message.
    Piece {
        bytes: Bytes,
        ends_message: bool,
    },
    Ping(Bytes),
    Pong,
    /// The client has closed the WebSocket or violated the protocol. The code is the response.
    End(CloseCode),
}

/// Decodes the frames of a client.
#[derive(Default)]
pub(crate) struct InputDecoder {
    /// Received bytes that are not decoded yet.
    pub(crate) buffer: BytesMut,
    /// The current frame, and the length of its remaining payload.
    frame: Option<(FrameHeader, u64)>,
    /// Whether the next frame with data must continue a message.
    is_in_message: bool,
}

impl InputDecoder {
    /// Returns `None` if more bytes are needed.
    pub(crate) fn decode(&mut self) -> Option<ClientInput> {
        if self.frame.is_none() {
            let mut cursor = Cursor::new(&self.buffer[..]);
            let parsed = FrameHeader::parse(&mut cursor).transpose()?;
            let header_bytes = self.buffer.len() - cursor.remaining();
            self.buffer.advance(header_bytes);
            self.frame = parsed.ok().filter(|(header, length)| self.is_valid(header, *length));
        }
        let Some((FrameHeader { opcode, is_final, mask: Some(mask), .. }, left)) = &mut self.frame else {
            return Some(ClientInput::End(CloseCode::Protocol));
        };
        let length = self.buffer.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
        let ends_frame = length as u64 == *left;
        if !ends_frame && (length == 0 || matches!(opcode, OpCode::Control(_))) {
            return None;
        }
        let mut bytes = self.buffer.split_to(length);
        bytes.iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        mask.rotate_left(length % 4);
        *left -= length as u64;
        let input = match opcode {
            OpCode::Data(_) => {
                self.is_in_message = !*is_final;
                ClientInput::Piece { bytes: bytes.freeze(), ends_message: ends_frame && *is_final }
            }
            OpCode::Control(Control::Ping) => ClientInput::Ping(bytes.freeze()),
            OpCode::Control(Control::Pong) => ClientInput::Pong,
            OpCode::Control(_) => ClientInput::End(CloseCode::Normal),
        };
        if ends_frame {
            self.frame = None;
        }
        Some(input)
    }

    fn is_valid(&self, header: &FrameHeader, length: u64) -> bool {
        let fits = match header.opcode {
            OpCode::Control(_) => header.is_final && length <= CONTROL_BYTES_MAX,
            OpCode::Data(kind) => (kind == Data::Continue) == self.is_in_message,
        };
        fits && !(header.rsv1 || header.rsv2 || header.rsv3)
    }
}

/// Sends one whole frame at a time.
pub(super) struct SocketWriter {
    /// `None` after the closing frame.
    socket: Mutex<Option<WriteHalf<TokioIo<Upgraded>>>>,
    memory: ClientMemory,
}

impl SocketWriter {
    pub(super) fn new(socket: WriteHalf<TokioIo<Upgraded>>, memory: ClientMemory) -> Self {
        Self { socket: Mutex::new(Some(socket)), memory }
    }

    /// Counts the payload until the client has taken it.
    pub(super) async fn send(&self, opcode: OpCode, payload: &[u8], is_final: bool) -> io::Result<()> {
        let _unsent = self.memory.reserve(payload.len().min(COUNTED_BYTES_MAX));
        let header = FrameHeader { opcode, is_final, ..FrameHeader::default() };
        let mut encoded = Vec::new();
        header.format(payload.len() as u64, &mut encoded).map_err(io::Error::other)?;
        let mut open = self.socket.lock().await;
        let Some(socket) = &mut *open else { return Ok(()) };
        socket.write_all(&encoded).await?;
        socket.write_all(payload).await?;
        if opcode != OpCode::Control(Control::Close) {
            return socket.flush().await;
        }
        socket.shutdown().await?;
        *open = None;
        Ok(())
    }

    pub(super) async fn close(&self, code: CloseCode) -> io::Result<()> {
        self.send(OpCode::Control(Control::Close), &u16::from(code).to_be_bytes(), true).await
    }
}
