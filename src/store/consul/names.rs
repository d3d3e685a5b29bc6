//! The keys of sessions and lock delays. PURE.
//!
//! They lie below the prefix of leases, which is reserved already, and whose keys are spared after an outage.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::store::Key;

/// The record of a session is this and its ID.
pub(crate) const SESSION_PREFIX: &str = "_quorate/lease/session/";
/// While a key cannot be locked, this and its name exist.
const DELAY_PREFIX: &str = "_quorate/lease/delay/";

/// The size of a new session's record, at most. `MAX_STORE_BYTES` counts only what a record has beyond it.
pub(crate) const SESSION_BYTES_MAX: usize = 2 << 10;

/// Names a session. Its text has the form of a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SessionId {
    pub random: u64,
    /// Names its owner, as the number of a lease does.
    pub number: u64,
}

impl SessionId {
    /// Reads one in upper or lower case.
    pub(crate) fn parse(text: &str) -> Result<SessionId, String> {
        let bits = u128::from_str_radix(&text.replace('-', ""), 16).unwrap_or_default();
        let id = SessionId { random: (bits >> 64) as u64, number: bits as u64 };
        match id.to_string().eq_ignore_ascii_case(text) {
            true => Ok(id),
            false => {
                Err(format!("{text:?} is no session ID: send the UUID that /v1/session/create has returned"))
            }
        }
    }

    /// The session whose record has this key.
    pub(crate) fn of_key(key: &str) -> Option<SessionId> {
        SessionId::parse(key.strip_prefix(SESSION_PREFIX)?).ok()
    }

    /// The key of its record.
    pub fn key(self) -> Key {
        format!("{SESSION_PREFIX}{self}").into()
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:016x}{:016x}", self.random, self.number);
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

impl TryFrom<String> for SessionId {
    type Error = String;

    fn try_from(text: String) -> Result<SessionId, String> {
        SessionId::parse(&text)
    }
}

impl From<SessionId> for String {
    fn from(id: SessionId) -> String {
        id.to_string()
    }
}

pub(super) fn delay_key(key: &str) -> Key {
    format!("{DELAY_PREFIX}{key}").into()
}

/// Returns true for the key of a session or of a lock delay.
pub(in crate::store) fn is_record_name(key: &str) -> bool {
    key.starts_with(DELAY_PREFIX) || SessionId::of_key(key).is_some()
}
