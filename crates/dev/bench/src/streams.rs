//! Bidirectional gRPC streams over one connection, split into messages.

use std::collections::HashMap;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};

use crate::server::Target;
use crate::wire::{Connection, Frame};

/// A connection with its streams.
#[derive(Debug)]
pub(crate) struct Streams {
    connection: Connection,
    /// The beginning of an incomplete message, by stream.
    partial: HashMap<u32, Vec<u8>>,
}

impl Streams {
    /// Opens a connection without streams.
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        Self::connect_to(&Target::plain(address)).await
    }

    /// Like [`connect`](Self::connect), with the TLS and the token of a target.
    pub(crate) async fn connect_to(target: &Target) -> Result<Self> {
        Ok(Self { connection: target.connect().await?, partial: HashMap::new() })
    }

    /// Sets the token to send with each new stream.
    pub(crate) fn show(&mut self, token: String) {
        self.connection.show(Some(token));
    }

    /// Opens a stream with its first message, which must be framed.
    pub(crate) fn open(&mut self, path: &'static str, message: &[u8]) -> Result<u32> {
        self.connection
            .request(path, message, false)
            .context("the server's window is too small to open a stream")
    }

    /// Sends a framed message. Returns `false` if the window is full: call [`turn`](Self::turn) and try
    /// again.
    pub(crate) fn send(&mut self, stream: u32, message: &[u8]) -> bool {
        self.connection.send(stream, message)
    }

    /// Sends a framed message on `stream`, or opens a stream with it. Returns the stream.
    pub(crate) fn open_or_send(
        &mut self,
        stream: Option<u32>,
        path: &'static str,
        message: &[u8],
    ) -> Result<u32> {
        let Some(stream) = stream else { return self.open(path, message) };
        ensure!(self.send(stream, message), "the server's window is too small for the message");
        Ok(stream)
    }

    /// Writes pending output, reads once, and passes each complete message to `take`.
    pub(crate) async fn turn(&mut self, mut take: impl FnMut(u32, &[u8]) -> Result<()>) -> Result<()> {
        self.connection.turn().await?;
        while let Some(frame) = self.connection.frame()? {
            match frame {
                Frame::Data { stream, payload } => {
                    let payload = self.connection.bytes(payload);
                    let partial = self.partial.entry(stream).or_default();
                    if partial.is_empty() {
                        let rest = cut(payload, |message| take(stream, message))?;
                        partial.extend_from_slice(rest);
                    } else {
                        partial.extend_from_slice(payload);
                        let rest = cut(partial, |message| take(stream, message))?.len();
                        partial.drain(..partial.len() - rest);
                    }
                }
                Frame::Headers { end: true, payload, .. } => {
                    let block = String::from_utf8_lossy(self.connection.bytes(payload)).into_owned();
                    bail!("the server ended a stream: {block:?}");
                }
                Frame::Headers { .. } => {}
                Frame::Reset { code, .. } => bail!("the server reset a stream with code {code}"),
            }
        }
        Ok(())
    }
}

/// Passes each complete message in `bytes` to `take`, and returns the rest.
pub(crate) fn cut(mut bytes: &[u8], mut take: impl FnMut(&[u8]) -> Result<()>) -> Result<&[u8]> {
    while let Some((prefix, rest)) = bytes.split_first_chunk::<5>() {
        let length = usize::try_from(u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]))?;
        let Some((message, rest)) = rest.split_at_checked(length) else { break };
        take(message)?;
        bytes = rest;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_messages_are_returned_and_the_rest_is_kept() {
        let bytes = [0, 0, 0, 0, 2, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3, 1];
        let mut seen = Vec::new();
        let rest = cut(&bytes, |message| {
            seen.push(message.to_vec());
            Ok(())
        })
        .unwrap();
        assert_eq!(seen, [vec![7, 8], vec![]]);
        assert_eq!(rest, [0, 0, 0, 0, 3, 1]);
    }
}
