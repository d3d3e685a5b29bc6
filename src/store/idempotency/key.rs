//! Requests that are safe to send again: a client's name for each, and the record of its outcome. PURE.
//!
//! The outcome of a request with an `Idempotency-Key` is an entry like any other ([`RETRY_PREFIX`]), stored in one step with what the
//! request changes. So whoever holds the one holds the other: a follower, a new leader, a snapshot, a backup.
//!
//! *A write of one key* needs no entry of its own for that: what is remembered travels with the write, as its [`Companion`], and has its
//! version. *Requests are forgotten in the order of their versions*, when their time is over or there are too
//! many, and many at a time: one entry, the *floor* ([`RETRY_FLOOR`]), names the last of them. So they need no tombstones, no deadlines of
//! their own, and no place among the ordered keys.

use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};
use twox_hash::XxHash3_64;

use super::record::RETRY_PREFIX;
use crate::store::txn::outcome::{TransactionError, TransactionOutcome};
use crate::store::{Change, Companion, Entry, Ttl, Value, Version};

/// The first key after them.
pub(crate) const RETRY_END: &str = "_quorate/retry0";

/// The key of the floor, which holds a version: requests up to that one are forgotten. It comes first of those keys, because no request
/// has an empty name.
pub(crate) const RETRY_FLOOR: &str = RETRY_PREFIX;

/// When there are too many requests, one part in that many is forgotten at a time.
pub(crate) const FORGOTTEN_SHARE: usize = 64;

/// A request that may be sent again. It travels with the transaction, so that every member of a raft cluster decides alike.
///
/// Its JSON is an array of the fields, which is half as long as an object. Both are read: earlier releases wrote objects.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetryKey {
    name: String,
    /// Tells this request from another one of the same name, and from no others: 64 bits are enough.
    fingerprint: u64,
    ttl: Ttl,
    remembered_max: usize,
    /// How long before its arrival its client has sent an attempt that may be stored. Only the node that it
    /// has reached knows this.
    #[serde(skip)]
    pub(crate) age: Option<Duration>,
}

impl Serialize for RetryKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.name, self.fingerprint, self.ttl, self.remembered_max).serialize(serializer)
    }
}

/// The record of a request.
#[derive(Serialize, Deserialize)]
struct Remembered {
    fingerprint: u64,
    outcome: TransactionOutcome,
}

impl RetryKey {
    /// The client calls the request `name`, and it consists of `parts`. At least `remembered_min` requests are remembered, each for
    /// `ttl`.
    pub fn new(name: &str, parts: &[&[u8]], ttl: Ttl, remembered_min: usize) -> RetryKey {
        let fingerprint = parts.iter().fold(0, |before, part| {
            let joined = u128::from(before) << 64 | u128::from(XxHash3_64::oneshot(part));
            XxHash3_64::oneshot(&joined.to_le_bytes())
        });
        // With the share that is forgotten at a time on top, `remembered_min` are left.
        let remembered_max = remembered_min + remembered_min / (FORGOTTEN_SHARE - 1);
        RetryKey { name: name.to_owned(), fingerprint, ttl, remembered_max, age: None }
    }

    /// The key under which its outcome is remembered.
    pub(crate) fn key(&self) -> String {
        [RETRY_PREFIX, &self.name].concat()
    }

    /// Requests that may be remembered, this one included.
    pub(crate) fn remembered_max(&self) -> usize {
        self.remembered_max
    }

    /// Lets no more than `count` requests be remembered.
    pub(crate) fn remember_at_most(&mut self, count: usize) {
        self.remembered_max = self.remembered_max.min(count);
    }

    /// Bytes of its JSON, at most.
    pub(crate) fn size_bytes(&self) -> usize {
        self.name.len() * 2 + 192
    }

    /// The record of a request that has written one key, and done nothing else.
    pub(crate) fn companion(&self) -> Companion {
        Companion::new(self.fingerprint, self.ttl, &self.name)
    }

    /// The change that remembers any other outcome.
    pub(crate) fn remember(&self, outcome: &TransactionOutcome) -> Change {
        let remembered = Remembered { fingerprint: self.fingerprint, outcome: outcome.clone() };
        // Texts, numbers and raw JSON always serialize.
        let text = serde_json::to_string(&remembered).unwrap_or_default();
        Change::Put { value: Value::from_json_text(&text), ttl: Some(self.ttl) }
    }

    /// The outcome that `value` remembers at `version`, if it is that of the same request.
    pub(crate) fn recall(
        &self,
        version: Version,
        value: &Value,
    ) -> Result<TransactionOutcome, TransactionError> {
        let remembered: Option<Remembered> = match serde_json::from_str(value.as_str()) {
            Ok(fingerprint) => {
                Some(Remembered { fingerprint, outcome: TransactionOutcome::of_write(version) })
            }
            Err(_) => serde_json::from_str(value.as_str()).ok(),
        };
        match remembered.filter(|remembered| remembered.fingerprint == self.fingerprint) {
            Some(Remembered { outcome, .. }) => Ok(TransactionOutcome { is_replayed: true, ..outcome }),
            None => Err(TransactionError::RetryKeyReused),
        }
    }
}

/// The entry that forgets the requests up to `through`.
pub(crate) fn floor_at(version: Version, through: Version) -> Entry {
    Entry { key: RETRY_FLOOR.into(), version, change: floor(through) }
}

/// The change of its key.
pub(crate) fn floor(through: Version) -> Change {
    Change::put(Value::from_json_text(&through.to_string()))
}

/// The version up to which this change of the floor forgets requests.
pub(crate) fn forgotten_by(floor: &Change) -> Version {
    floor.value().and_then(|value| value.as_str().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out a build that cannot read the log of an earlier release.
    #[test]
    fn both_forms_are_read() {
        let retry = RetryKey::new("order-7", &[b"x"], Ttl::parse("10m").unwrap(), 7);
        let text = serde_json::to_string(&retry).unwrap();
        let object = format!(
            r#"{{"name":"order-7","fingerprint":{},"ttl":600000,"remembered_max":7}}"#,
            retry.fingerprint
        );
        assert!(text.len() < object.len() / 2 + 10, "{text}");
        for form in [text, object] {
            assert_eq!(serde_json::from_str::<RetryKey>(&form).unwrap(), retry, "{form}");
        }
    }

    /// Keeps out a build that takes a request for another one, because it writes the fingerprint differently than the build that
    /// remembered it.
    #[test]
    fn fingerprints_are_the_same_in_every_build() {
        let fingerprint =
            |parts: &[&[u8]]| RetryKey::new("order-7", parts, Ttl::parse("10m").unwrap(), 1).fingerprint;
        let write: [&[u8]; 3] = [b"POST", b"/write", br#"{"key":"a","value":1}"#];
        assert_eq!(fingerprint(&write), 529_608_773_890_540_690);
        assert_ne!(
            fingerprint(&[b"ab", b"c"]),
            fingerprint(&[b"a", b"bc"]),
            "parts do not run into each other"
        );
    }
}
