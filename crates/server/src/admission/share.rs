//! The memory that one response holds.

use bytes::Bytes;

use super::SMALL_BYTES;
use super::pool::PoolPermit;

/// A share of the memory for responses, released when it is dropped. It is empty for small responses.
#[derive(Debug, Default)]
pub(crate) struct Share(Option<PoolPermit>);

/// An extension of a call that the member makes while it holds a share for the result. The call reserves no memory,
/// because it could wait for that share forever.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prepaid;

impl Share {
    pub(super) const fn new(permit: PoolPermit) -> Self {
        Self(Some(permit))
    }

    /// The size of the response for which the share was reserved.
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(SMALL_BYTES, PoolPermit::amount)
    }

    /// Whether no share is larger.
    pub(crate) fn is_whole(&self) -> bool {
        self.0.as_ref().is_some_and(PoolPermit::is_whole)
    }

    /// Whether the share suffices for a response of this size.
    pub(crate) fn allows(&self, bytes: usize) -> bool {
        bytes <= self.bytes() || self.is_whole()
    }

    /// Releases what a response of this size does not need. A small response holds nothing: it is sent whole, so its client
    /// is never cut off.
    pub(crate) fn shrink(self, bytes: usize) -> Self {
        let mut permit = self.0.filter(|_| bytes >= SMALL_BYTES);
        if let Some(permit) = &mut permit {
            permit.shrink(bytes);
        }
        Self(permit)
    }

    /// Returns the same bytes, which now hold their [part](Self::shrink) of the share until the last of them is dropped.
    pub(crate) fn hold(self, frame: Bytes) -> Bytes {
        match self.shrink(frame.len()) {
            Self(None) => frame,
            share => Bytes::from_owner(HeldFrame { frame, _share: share }),
        }
    }
}

/// Bytes with their share.
struct HeldFrame {
    frame: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for HeldFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}
