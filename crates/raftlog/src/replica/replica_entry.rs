//! The entries that replicas propose.
//!
//! ```text
//! command   number of the process: u64 │ number of the command: u64 │ the command
//! version   the new cluster version: u32
//! piece     number of the attempt: u64 │ u64::MAX                   │ a part of the initial state; nothing after the last
//! ```

use bytes::Bytes;

/// Leads the result of a command to the caller that waits for it.
pub(super) type CommandTag = [u8; 16];

const PIECE: [u8; 8] = [0xff; 8];

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReplicaEntry<'a> {
    Command { tag: CommandTag, command: &'a [u8] },
    Version(u32),
    Piece { attempt: [u8; 8], bytes: &'a [u8] },
}

impl<'a> ReplicaEntry<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Command { tag, command } => [&tag[..], command].concat().into(),
            Self::Version(version) => Bytes::copy_from_slice(&version.to_be_bytes()),
            Self::Piece { attempt, bytes } => [&attempt[..], &PIECE, bytes].concat().into(),
        }
    }

    pub(crate) fn decode(data: &'a [u8]) -> Option<Self> {
        Some(match data.split_first_chunk() {
            Some((&tag, command)) if data[8..16] != PIECE => Self::Command { tag, command },
            Some((tag, bytes)) => Self::Piece { attempt: *tag.first_chunk()?, bytes },
            None => Self::Version(u32::from_be_bytes(data.try_into().ok()?)),
        })
    }
}
