//! The body of a message, in parts: a large value goes to all followers from where the store keeps it, without a copy for each.

use bytes::Bytes;

/// Fewer bytes than this are copied: that costs less than another part.
pub(super) const SHARED_BYTES_MIN: usize = 2 << 10;

/// The bytes of a message. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    /// Empty in most messages, which then need no allocation for it.
    earlier: Vec<Bytes>,
    last: Bytes,
}

impl Payload {
    pub(super) fn new(earlier: Vec<Bytes>, last: Bytes) -> Payload {
        Payload { earlier, last }
    }

    /// Returns the pieces of `head`, followed by these bytes.
    pub(super) fn after(&self, head: &[&[u8]]) -> Payload {
        if self.len() >= SHARED_BYTES_MIN {
            let earlier = [head.concat().into()].into_iter().chain(self.earlier.iter().cloned());
            return Payload::new(earlier.collect(), self.last.clone());
        }
        let pieces = || head.iter().copied().chain(self.parts());
        let mut whole = Vec::with_capacity(pieces().map(<[u8]>::len).sum());
        pieces().for_each(|piece| whole.extend_from_slice(piece));
        Bytes::from(whole).into()
    }

    /// The parts, in order.
    pub(super) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.earlier.iter().chain([&self.last]).map(|part| &**part)
    }

    /// The number of bytes.
    pub(crate) fn len(&self) -> usize {
        self.parts().map(<[u8]>::len).sum()
    }

    /// All bytes in one piece. Copies them if there are several parts.
    pub fn into_bytes(self) -> Bytes {
        if self.earlier.is_empty() { self.last } else { self.parts().collect::<Vec<_>>().concat().into() }
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Payload {
        Payload::new(Vec::new(), bytes)
    }
}
