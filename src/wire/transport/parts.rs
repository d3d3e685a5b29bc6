//! A message in several POSTs, for a proxy between nodes that limits the size of a body. PURE.
//!
//! nginx allows 1 MiB by default. The largest write is larger once it is in a message, and would block all writes after it. So after a
//! 413 that is not the peer's, the sender cuts large messages into parts and posts them in order. The receiver responds with 202 until a
//! part completes its message, and to that one as to the whole.
//!
//! A part that does not continue a message gets 202 too. It may be a proxy's repetition of one that was handled, which a rejection would
//! deny.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

/// The header of a part: `<message>/<offset>/<bytes of the message>`.
pub(crate) const PART_HEADER: &str = "quorate-part";

/// Incomplete messages that a node holds. The oldest one gives way: its sender has most likely given up.
const INCOMPLETE_MAX: usize = 32;

/// The position of a body in its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// Drawn at random for each message.
    pub message: u64,
    /// Bytes in the parts before this one.
    pub offset: usize,
    /// Bytes in all parts.
    pub total: usize,
}

impl Part {
    /// Reads the value of [`PART_HEADER`].
    pub(crate) fn parse(header: &[u8]) -> Option<Part> {
        let mut numbers = str::from_utf8(header).ok()?.splitn(3, '/');
        Some(Part {
            message: numbers.next()?.parse().ok()?,
            offset: numbers.next()?.parse().ok()?,
            total: numbers.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.message, self.offset, self.total)
    }
}

/// The beginnings of messages, the one that was continued last at the back.
#[derive(Default)]
pub(crate) struct Reassembly(VecDeque<(u64, Vec<u8>)>);

impl Reassembly {
    /// Adds a part, and returns the message if that completes it. What stays behind has at most `bytes_max` in all.
    pub(crate) fn add(&mut self, part: Part, body: &[u8], bytes_max: usize) -> Option<Bytes> {
        let known = self.0.iter().position(|(message, _)| *message == part.message);
        if known.map_or(0, |nth| self.0[nth].1.len()) != part.offset {
            return None;
        }
        let (_, mut bytes) = known.and_then(|nth| self.0.remove(nth)).unwrap_or_default();
        bytes.extend_from_slice(body);
        if bytes.len() >= part.total {
            return (bytes.len() == part.total).then(|| bytes.into());
        }
        self.0.push_back((part.message, bytes));
        while self.0.len() > INCOMPLETE_MAX
            || self.0.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > bytes_max
        {
            self.0.pop_front();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_complete_once_whatever_is_repeated_or_interleaved() {
        let mut parts = Reassembly::default();
        let mut add = |header: &str, body: &str| {
            let part = Part::parse(header.as_bytes()).unwrap();
            assert_eq!(part.to_string(), header);
            parts.add(part, body.as_bytes(), 8)
        };
        for (header, body) in
            [("1/0/6", "ab"), ("1/4/6", "ef"), ("2/0/3", "xy"), ("1/2/6", "cd"), ("1/0/6", "ab")]
        {
            assert_eq!(add(header, body), None, "{header}");
        }
        assert_eq!(add("1/4/6", "ef").unwrap(), "abcdef");
        assert_eq!(add("1/4/6", "ef"), None);
        assert_eq!(add("3/0/2", "too long"), None);
        assert_eq!(add("4/0/8", "1234567"), None);
        assert_eq!(add("2/2/3", "z"), None, "it had to give way");
        assert_eq!(add("4/7/8", "8").unwrap(), "12345678");
        assert!(
            ["", "1/2", "1/2/3/4", "1/-2/3", "a/0/1"].iter().all(|bad| Part::parse(bad.as_bytes()).is_none())
        );
    }
}
