//! What is remembered of a request that has written one key. It travels with the entry of that write, and has its version.

use std::fmt;
use std::time::Duration;

use serde::de::{Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::store::{Change, Ttl, Value};

/// Keys that begin with this hold what is remembered of requests. Clients cannot write them.
pub(crate) const RETRY_PREFIX: &str = "_quorate/retry/";

/// The record of a request that has written one key: its fingerprint. It goes with the entry of that write, and has its version.
///
/// The text is `<fingerprint> <time to live in milliseconds> <key>`. It is kept as it came: followers only pass it on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Companion<Text = Box<str>> {
    text: Text,
    ttl: Ttl,
    /// The start of the key in the text.
    key_at: u8,
}

impl Companion {
    pub(in crate::store) fn new(fingerprint: u64, ttl: Ttl, name: &str) -> Companion {
        // Every such write makes one, and `format!` with a number of 128 bits takes several times as long.
        let millis = ttl.duration().as_millis() as u64;
        let text = [&fingerprint.to_string(), " ", &millis.to_string(), " ", RETRY_PREFIX, name].concat();
        // A number of 64 bits, one of 32, and a blank after each.
        let key_at = (text.len() - name.len() - RETRY_PREFIX.len()) as u8;
        Companion { text: text.into(), ttl, key_at }
    }

    fn parse(text: &str) -> Option<Companion> {
        let (_fingerprint, rest) = split_number(text)?;
        let (millis, key) = split_number(rest)?;
        let ttl = Ttl::new(Duration::from_millis(millis))?;
        let key_at = u8::try_from(text.len() - key.len()).ok()?;
        let is_request = key.len() > RETRY_PREFIX.len() && key.starts_with(RETRY_PREFIX);
        is_request.then(|| Companion { text: text.into(), ttl, key_at })
    }

    /// Bytes that it adds to the JSON of an entry, at most: its characters are visible ones, whose escapes have two bytes.
    pub(crate) fn json_bytes_max(&self) -> usize {
        r#","retry":"""#.len() + 2 * self.text.len()
    }

    /// The key under which it is found.
    pub(crate) fn key(&self) -> &str {
        self.borrowed().into_key()
    }

    pub(in crate::store) fn borrowed(&self) -> Companion<&str> {
        self.with_text(|text| &**text)
    }
}

impl<Text> Companion<Text> {
    /// The time for which it is remembered.
    pub(crate) fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// The same companion, whose text is kept in another way.
    pub(crate) fn with_text<'a, Other>(&'a self, keep: impl FnOnce(&'a Text) -> Other) -> Companion<Other> {
        Companion { text: keep(&self.text), ttl: self.ttl, key_at: self.key_at }
    }
}

impl<'a> Companion<&'a str> {
    pub(in crate::store) fn into_key(self) -> &'a str {
        &self.text[self.key_at.into()..]
    }

    pub(in crate::store) fn into_change(self) -> Change {
        let fingerprint = self.text.split(' ').next().unwrap_or_default();
        Change::Put { value: Value::from_json_text(fingerprint), ttl: Some(self.ttl) }
    }
}

/// Returns the number that a text begins with, and what follows the blank behind it. In one pass: every follower reads two of them for each
/// such write.
fn split_number(text: &str) -> Option<(u64, &str)> {
    let mut number: u64 = 0;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'0'..=b'9' => number = number.checked_mul(10)?.checked_add(u64::from(byte - b'0'))?,
            b' ' if at > 0 => return Some((number, &text[at + 1..])),
            _ => return None,
        }
    }
    None
}

impl Serialize for Companion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Companion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Companion, D::Error> {
        struct CompanionVisitor;

        impl Visitor<'_> for CompanionVisitor {
            type Value = Companion;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a fingerprint, milliseconds, and the key of a request")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Companion, E> {
                Companion::parse(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
            }
        }

        deserializer.deserialize_str(CompanionVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_companion_keeps_its_text_and_takes_no_other() {
        let companion = Companion::new(7, Ttl::parse("10m").unwrap(), "a\"b \\");
        let text = serde_json::to_string(&companion).unwrap();
        assert_eq!(serde_json::from_str::<Companion>(&text).unwrap(), companion);
        assert_eq!(
            (companion.key(), companion.ttl().to_string()),
            ("_quorate/retry/a\"b \\", "600s".to_owned())
        );
        for wrong in [
            "",
            "1 600000",
            "x 600000 _quorate/retry/a",
            "1 0 _quorate/retry/a",
            "1 600000 _quorate/retry/",
            "1 600000 a",
        ] {
            assert_eq!(Companion::parse(wrong), None, "{wrong}");
        }
    }
}
