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

    /// Returns the same bytes, which now hold the share until the last of them is dropped. The surplus is
    /// released at once. A small response holds nothing: it is sent whole, so its client is never cut off.
    pub(crate) fn hold(mut self, frame: Bytes) -> Bytes {
        let Some(permit) = self.0.as_mut().filter(|_| frame.len() >= SMALL_BYTES) else { return frame };
        permit.shrink(frame.len());
        Bytes::from_owner(HeldFrame { frame, _share: self })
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
