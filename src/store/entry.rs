//! The entries of the store: keys, values as the raw JSON text the client sent, and versions. Pure.
//!
//! Knows nothing of replication: a version is a number that orders writes, whoever assigned it.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use arcstr::ArcStr;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::units::{format_duration, parse_duration};

/// Orders all accepted writes of a cluster: 1, 2, 3, … 0 stands for "no write yet".
pub type Version = u64;

/// A key: any non-empty Unicode text up to `MAX_KEY_BYTES` bytes. Cheap to clone: up to 15 bytes are inline, and more are shared.
pub type Key = ecow::EcoString;

/// A JSON value, kept as the exact text that was sent (number text, key order, nesting). Cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Value(ArcStr);

impl Value {
    /// Wraps a text that the caller knows to be one JSON value.
    pub fn from_json_text(text: &str) -> Value {
        Value(text.into())
    }

    /// The JSON text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<&RawValue>(&self.0).map_err(serde::ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        // Only from a text in memory, which is all that is ever read.
        let raw = <&RawValue>::deserialize(deserializer)?;
        Ok(Value(raw.get().into()))
    }
}

/// Reads a member that may be missing, for `deserialize_with`: a JSON `null` that is there is a value, too.
pub fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

/// Bytes of a text as a JSON string without its quotes: escapes take up to six times what they stand for.
pub fn json_len(text: &str) -> usize {
    // Without branches, so that the compiler checks many bytes at once.
    let has_escapes =
        text.bytes().fold(false, |found, byte| found | (byte < 0x20) | (byte == b'"') | (byte == b'\\'));
    if !has_escapes {
        return text.len();
    }
    let len = |byte| match byte {
        b'"' | b'\\' | 0x08 | b'\t' | b'\n' | 0x0c | b'\r' => 2,
        0..0x20 => 6,
        _ => 1,
    };
    text.bytes().map(len).sum()
}

/// The time for which a key lives unless it is written again, in whole milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ttl(NonZeroU32);

impl Ttl {
    /// The shortest.
    pub const MIN: Duration = Duration::from_secs(1);
    /// The longest: 30 days.
    pub const MAX: Duration = Duration::from_hours(30 * 24);

    /// `None` if it is out of range.
    pub fn new(duration: Duration) -> Option<Ttl> {
        let millis = u32::try_from(duration.as_millis()).ok().and_then(NonZeroU32::new)?;
        (Ttl::MIN..=Ttl::MAX).contains(&duration).then_some(Ttl(millis))
    }

    /// Reads one as people write it, such as `30s`. The error says what is wrong.
    pub(crate) fn parse(text: &str) -> Result<Ttl, String> {
        let ttl = parse_duration(text).map_err(|problem| format!("ttl: {problem}"))?;
        Ttl::new(ttl).ok_or_else(|| "ttl must be from 1s to 2592000s, which are 30 days".to_owned())
    }

    /// As a time.
    pub fn duration(self) -> Duration {
        Duration::from_millis(u64::from(self.0.get()))
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_duration(self.duration()))
    }
}

/// Why a key was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteReason {
    /// A client has deleted it.
    Deleted,
    /// Its time to live was over.
    Expired,
}

/// The effect of a write on its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key gets a value.
    Put {
        /// The value.
        value: Value,
        /// The key is deleted after that time, unless it is written again.
        ttl: Option<Ttl>,
    },
    /// The key is deleted.
    Delete {
        /// Why.
        reason: DeleteReason,
    },
}

impl Change {
    /// A client's delete.
    pub const DELETE: Change = Change::Delete { reason: DeleteReason::Deleted };

    /// A value that stays.
    pub fn put(value: Value) -> Change {
        Change::Put { value, ttl: None }
    }

    /// The value, unless the key is deleted.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Change::Put { value, .. } => Some(value),
            Change::Delete { .. } => None,
        }
    }

    /// The same, taken out.
    pub fn into_value(self) -> Option<Value> {
        match self {
            Change::Put { value, .. } => Some(value),
            Change::Delete { .. } => None,
        }
    }

    /// Returns true if the key is deleted.
    pub fn is_delete(&self) -> bool {
        matches!(self, Change::Delete { .. })
    }

    /// The time to live, if the key has one.
    pub fn ttl(&self) -> Option<Ttl> {
        if let Change::Put { ttl, .. } = self { *ttl } else { None }
    }
}

impl From<Option<Value>> for Change {
    fn from(value: Option<Value>) -> Change {
        value.map_or(Change::DELETE, Change::put)
    }
}

/// Consecutive versions that were written in one step. A single write is a group of one; a group is never split, neither between two
/// messages nor for readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Version, Version)", into = "(Version, Version)")]
pub struct Group {
    /// The first of them.
    pub first: Version,
    /// The last of them.
    pub last: Version,
}

impl Group {
    /// A write of its own.
    pub fn single(version: Version) -> Group {
        Group { first: version, last: version }
    }

    /// Returns true if it is a write of its own.
    pub fn is_single(self) -> bool {
        self.first == self.last
    }
}

impl From<(Version, Version)> for Group {
    fn from((first, last): (Version, Version)) -> Group {
        Group { first, last }
    }
}

impl From<Group> for (Version, Version) {
    fn from(group: Group) -> (Version, Version) {
        (group.first, group.last)
    }
}

/// One write as it is stored and replicated: the newest version of a key wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key written.
    pub key: Key,
    /// The version of this write.
    pub version: Version,
    /// The change of the key. A delete leaves a tombstone, which has a version like any write.
    pub change: Change,
}

impl Entry {
    /// Bytes this entry takes as JSON, roughly and at most: its texts and a fixed share for what surrounds them.
    pub(crate) fn size_bytes(&self) -> usize {
        json_len(&self.key) + self.change.value().map_or(0, |value| value.as_str().len()) + 96
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out batches that are larger than they were counted, which no peer accepts.
    #[test]
    fn a_text_counts_as_long_as_its_json() {
        for text in ["plain", "\"quoted\" \\", "\t\n\r\u{8}\u{c}", "\0\u{1}\u{1f}", "é 語"] {
            assert_eq!(json_len(text) + 2, serde_json::to_string(text).unwrap().len(), "{text:?}");
        }
    }
}
