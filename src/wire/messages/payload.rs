//! The body of a message, in parts: a large value goes to all followers from where the store keeps it, without a copy for each.

use bytes::Bytes;

/// Fewer bytes than this are copied: that costs less than another part.
pub(in crate::wire) const SHARED_BYTES_MIN: usize = 2 << 10;

/// The bytes of a message. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    /// Empty in most messages, which then need no allocation for it.
    earlier: Vec<Bytes>,
    last: Bytes,
}

impl Payload {
    pub(in crate::wire) fn new(earlier: Vec<Bytes>, last: Bytes) -> Payload {
        Payload { earlier, last }
    }

    /// The parts, in order.
    pub(in crate::wire) fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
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
