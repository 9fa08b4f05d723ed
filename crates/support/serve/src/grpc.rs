//! The frames of gRPC: prefix, compression and size limit. Each reader buffers and counts the bytes itself.
//!
//! A frame consists of a byte that tells whether the message is compressed, the length in four bytes, and the message. The
//! headers of the call name the compression. Like etcd, we accept gzip and compress no response.

use std::io::Read as _;

use flate2::bufread::MultiGzDecoder;
use http::{HeaderMap, HeaderName, HeaderValue};

/// The size of the prefix of each message.
pub const PREFIX_BYTES: usize = 5;
/// gzip cannot shrink data by a higher factor.
const RATIO_MAX: usize = 1032;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// Why a message is refused: the name of a gRPC code, with the text of gRPC for Go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The message is too large.
    #[error("{0}")]
    ResourceExhausted(String),
    /// The compression is not supported.
    #[error("{0}")]
    Unimplemented(String),
    /// The frame is malformed.
    #[error("{0}")]
    Internal(String),
}

impl FrameError {
    /// A message exceeds the receive limit.
    #[must_use]
    pub fn too_large(length: usize, limit: usize) -> Self {
        Self::ResourceExhausted(format!("grpc: received message larger than max ({length} vs. {limit})"))
    }
}

/// The prefix of an uncompressed message. A length of 4 GiB or more becomes the highest one, which no receiver accepts.
#[inline]
#[must_use]
pub fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

/// The length of the message that follows a prefix.
#[inline]
#[must_use]
pub fn declared_length([_, length @ ..]: [u8; PREFIX_BYTES]) -> usize {
    u32::from_be_bytes(length) as usize
}

/// Whether the message that follows a prefix is compressed.
///
/// # Errors
/// The prefix is malformed.
#[inline]
pub fn is_compressed([format, ..]: [u8; PREFIX_BYTES]) -> Result<bool, FrameError> {
    match format {
        0 | 1 => Ok(format == 1),
        _ => Err(FrameError::Internal(format!("grpc: received unexpected payload format {format}"))),
    }
}

/// The compression of a call's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// Messages are not compressed.
    Identity,
    /// Messages may be compressed with gzip.
    Gzip,
}

impl Encoding {
    /// The encodings reported to a client that uses another one.
    pub const ACCEPTED: HeaderValue = HeaderValue::from_static("gzip");

    /// Reads the encoding from the headers of a call.
    ///
    /// # Errors
    /// The encoding is not supported.
    #[inline]
    pub fn of(headers: &HeaderMap) -> Result<Self, FrameError> {
        match headers.get(&ENCODING).map(HeaderValue::as_bytes) {
            None | Some(b"" | b"identity") => Ok(Self::Identity),
            Some(b"gzip") => Ok(Self::Gzip),
            Some(other) => {
                let other = String::from_utf8_lossy(other);
                let text = format!("grpc: Decompressor is not installed for grpc-encoding {other:?}");
                Err(FrameError::Unimplemented(text))
            }
        }
    }

    /// Decompresses a message.
    ///
    /// # Errors
    /// The call has no encoding, or the message is damaged or larger than `limit` bytes.
    pub fn inflate(self, message: &[u8], limit: usize) -> Result<Vec<u8>, FrameError> {
        if self == Self::Identity {
            return Err(FrameError::Internal(
                "grpc: compressed flag set with identity or empty encoding".to_owned(),
            ));
        }
        // gzip data ends with the original size, but a client may have changed it.
        let size = message.last_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize);
        let enough = limit.saturating_add(1);
        let mut inflated = Vec::with_capacity(size.min(enough).min(message.len().saturating_mul(RATIO_MAX)));
        MultiGzDecoder::new(message).take(enough as u64).read_to_end(&mut inflated).map_err(|error| {
            FrameError::Internal(format!("grpc: failed to decompress the message: {error}"))
        })?;
        if inflated.len() > limit {
            let text = format!("grpc: received message after decompression larger than max {limit}");
            return Err(FrameError::ResourceExhausted(text));
        }
        Ok(inflated)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn gzip(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn messages_are_decompressed_up_to_the_limit() {
        let inflate = |message: &[u8]| Encoding::Gzip.inflate(message, 1000);
        for message in [&b""[..], b"abc", &[7; 1000]] {
            assert_eq!(inflate(&gzip(message)).as_deref(), Ok(message));
        }
        let mut bomb = gzip(&vec![0; 10_000_000]);
        let refused = "grpc: received message after decompression larger than max 1000";
        assert_eq!(inflate(&bomb).unwrap_err().to_string(), refused);
        // The size at the end of the data is wrong.
        let end = bomb.len() - 4;
        bomb[end..].fill(0);
        assert_eq!(inflate(&bomb).unwrap_err().to_string(), refused);
    }

    #[test]
    fn damaged_and_uncompressed_messages_are_refused() {
        let message = gzip(b"abc");
        for damaged in [&b""[..], b"abc", &message[..message.len() - 9], &[&message[..], b"x"].concat()] {
            let refused = Encoding::Gzip.inflate(damaged, 1000).unwrap_err();
            assert!(
                refused.to_string().starts_with("grpc: failed to decompress the message: "),
                "{refused:?}"
            );
        }
        Encoding::Identity.inflate(&message, 1000).unwrap_err();
    }
}
