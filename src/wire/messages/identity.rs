//! The identities in messages of quorum mode: of a node's start, and of a leader's epoch.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// One start of a node, drawn at random. A restarted node has another one, because it has forgotten everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// `{:016x}` by hand: every message of the leader has two of them, and this takes a tenth of the time.
    pub(in crate::wire) fn digits(self) -> [u8; 16] {
        let mut digits = [0; 16];
        for (place, digit) in digits.iter_mut().rev().enumerate() {
            *digit = b"0123456789abcdef"[(self.0 >> (4 * place)) as usize & 0xf];
        }
        digits
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.digits()).unwrap_or_default())
    }
}

impl FromStr for Incarnation {
    type Err = String;
    fn from_str(text: &str) -> Result<Incarnation, String> {
        u64::from_str_radix(text, 16).map(Incarnation).map_err(|error| error.to_string())
    }
}

/// The epoch of one start of a leader, ordered by number and then by that start's id. Written `number-id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    /// max(highest seen + 1, unix time in ms), so that it grows from start to start.
    pub number: u64,
    /// The leader's incarnation: no two starts share an epoch.
    pub leader: Incarnation,
}

impl Epoch {
    /// Below every epoch of a leader. A node that has promised nothing yet has promised this.
    pub(crate) const ZERO: Epoch = Epoch { number: 0, leader: Incarnation(0) };
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.number, self.leader)
    }
}

impl FromStr for Epoch {
    type Err = String;
    fn from_str(text: &str) -> Result<Epoch, String> {
        let (number, leader) = text.split_once('-').ok_or("an epoch is written number-id")?;
        let number = number.parse().map_err(|error| format!("number {number:?} of the epoch: {error}"))?;
        Ok(Epoch { number, leader: leader.parse()? })
    }
}

/// Written as text in JSON, like the types' `Display`: 64-bit numbers do not survive every JSON reader.
macro_rules! as_text {
    ($type:ty) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
                let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
                text.parse().map_err(de::Error::custom)
            }
        }
    };
}
as_text!(Incarnation);
as_text!(Epoch);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_epoch_survives_its_text(number in any::<u64>(), leader in any::<u64>()) {
            let epoch = Epoch { number, leader: Incarnation(leader) };
            prop_assert_eq!(epoch.to_string(), format!("{number}-{leader:016x}"));
            prop_assert_eq!(epoch.to_string().parse(), Ok(epoch));
        }
    }
}
