//! The checksum of files and of snapshots that are sent.

use super::{Change, Entry};

/// Bytes that are collected before the CRC is computed: that is ten times as fast for long pieces as for those of an entry.
const PENDING_BYTES: usize = 4 << 10;

/// CRC-32, over entries in order (key, version, value) or over plain bytes. What a snapshot's end is checked against.
#[derive(Default)]
pub(crate) struct Checksum {
    hasher: crc32fast::Hasher,
    pending: Vec<u8>,
}

impl Checksum {
    /// Takes the next entry in.
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.add_bytes(&(entry.key.len() as u64).to_le_bytes());
        self.add_bytes(entry.key.as_bytes());
        self.add_bytes(&entry.version.to_le_bytes());
        match &entry.change {
            Change::Put { value, ttl } => {
                self.add_bytes(&[1]);
                self.add_bytes(value.as_str().as_bytes());
                // Nothing for a key that stays, as in snapshots of earlier versions.
                if let Some(ttl) = ttl {
                    self.add_bytes(&ttl.duration().as_millis().to_le_bytes());
                }
            }
            Change::Delete { .. } => self.add_bytes(&[0]),
        }
    }

    /// Takes bytes in as they are, for what is checked as a text and not entry by entry.
    #[inline]
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        if self.pending.len() + bytes.len() <= PENDING_BYTES {
            return self.pending.extend_from_slice(bytes);
        }
        self.hasher.update(&self.pending);
        self.hasher.update(bytes);
        self.pending.clear();
    }

    /// The checksum of all that was taken in so far.
    pub(crate) fn finish(&self) -> u32 {
        let mut hasher = self.hasher.clone();
        hasher.update(&self.pending);
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_the_crc_of_the_whole_however_it_is_cut() {
        let mut rng = fastrand::Rng::with_seed(1);
        let whole: Vec<u8> = (0..3 * PENDING_BYTES + 5).map(|_| rng.u8(..)).collect();
        for length in [1, 100, PENDING_BYTES, PENDING_BYTES + 1] {
            let mut checksum = Checksum::default();
            whole.chunks(length).for_each(|piece| checksum.add_bytes(piece));
            assert_eq!(checksum.finish(), crc32fast::hash(&whole));
        }
    }
}
