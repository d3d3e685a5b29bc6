//! A key's value with Consul's attributes. PURE.
//!
//! They follow the bytes in their [`envelope`]: `{"$text" :"pg0","$flags":"42","$locks":1,"$created":7,"$session":"…"}`. Defaults are
//! left out. The flags are a string, because JavaScript would round them. Any other value has no attributes, so a native write replaces
//! a key together with its lock.

use std::fmt::Write;

use quorate_client::envelope;
use serde::{Deserialize, Serialize};

use super::SessionId;
use crate::store::{Change, Value, Version, Versioned};

/// The last field of a locked key's envelope, up to the ID.
const HOLDER_FIELD: &str = r#","$session":""#;
/// The length of that ID.
const ID_BYTES: usize = 36;

/// What a key holds. An index is 0 while it stands for a version that is not assigned yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    #[serde(with = "in_base64")]
    pub bytes: Vec<u8>,
    pub flags: u64,
    /// The holder of its lock.
    pub session: Option<SessionId>,
    /// `LockIndex`
    pub locks: u64,
    /// `CreateIndex`
    pub created: Version,
    /// `ModifyIndex`
    pub modified: Version,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attributes {
    #[serde(rename = "$flags")]
    flags: String,
    #[serde(rename = "$session")]
    session: Option<SessionId>,
    #[serde(rename = "$locks")]
    locks: u64,
    #[serde(rename = "$created")]
    created: Option<Version>,
}

/// A stored value as bytes: those of an envelope, the text of a string, or else the JSON itself.
pub(crate) fn bytes_of(json: &str) -> Vec<u8> {
    envelope::unwrap(json).unwrap_or_else(|| plain_bytes(json))
}

fn plain_bytes(json: &str) -> Vec<u8> {
    serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()).into_bytes()
}

impl Item {
    /// `None` for a tombstone.
    pub(crate) fn of(held: &Versioned) -> Option<Item> {
        Some(Item::parse(held.change.value()?.as_str(), held.version))
    }

    /// Reads the value that a key got as version `modified`.
    pub fn parse(json: &str, modified: Version) -> Item {
        let (bytes, Attributes { flags, session, locks, created }) = match envelope::unwrap(json) {
            Some(bytes) => (bytes, serde_json::from_str(json).unwrap_or_default()),
            None => (plain_bytes(json), Attributes::default()),
        };
        // An imported value may name a version of another cluster.
        let created = created.filter(|created| modified == 0 || *created < modified).unwrap_or(modified);
        Item { bytes, flags: flags.parse().unwrap_or_default(), session, locks, created, modified }
    }

    /// Returns true if a key with this value would read as locked.
    pub(crate) fn names_holder(json: &str) -> bool {
        json.starts_with(r#"{"$"#)
            && serde_json::from_str(json).is_ok_and(|Attributes { session, .. }| session.is_some())
            && envelope::is_envelope(json)
    }

    /// The value that stores it.
    pub fn to_value(&self) -> Value {
        let mut json = envelope::wrap(&self.bytes);
        json.pop();
        // Writing into a String does not fail.
        if self.flags > 0 {
            let _ = write!(json, r#","$flags":"{}""#, self.flags);
        }
        for (name, number) in [("locks", self.locks), ("created", self.created)] {
            if number > 0 {
                let _ = write!(json, r#","${name}":{number}"#);
            }
        }
        json += &self.session.map_or_else(|| "}".to_owned(), |id| format!(r#"{HOLDER_FIELD}{id}"}}"#));
        Value::from_json_text(&json)
    }
}

/// The holder that the end of a value names. Every write asks, so it does not check that the value is an envelope.
#[inline]
pub(crate) fn named_holder(change: &Change) -> Option<SessionId> {
    let json = change.value()?.as_str().strip_suffix("\"}")?;
    let (rest, id) = json.split_at_checked(json.len().checked_sub(ID_BYTES)?)?;
    rest.ends_with(HOLDER_FIELD).then(|| SessionId::parse(id).ok())?
}

/// Bytes in a message between nodes.
pub(super) mod in_base64 {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
