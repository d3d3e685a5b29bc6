//! Values and entries.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::envelope;
use crate::error::{Result, invalid};
use crate::finite::Finite;

/// JSON text exactly as it is stored, or bytes in an [envelope].
///
/// ```
/// use quorate_client::Value;
///
/// assert_eq!(Value::new(&[1, 2])?.parse::<Vec<u8>>()?, [1, 2]);
/// assert_eq!(Value::from_bytes(b"\xff").bytes(), Some(vec![0xff]));
/// assert_eq!(Value::new("text")?.bytes(), None);
/// # Ok::<(), quorate_client::Error>(())
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Value(Box<RawValue>);

impl Value {
    /// Fails if `value` has no JSON form, such as NaN, or a map whose keys are tuples.
    pub fn new(value: &(impl Serialize + ?Sized)) -> Result<Value> {
        to_raw_value(&Finite(value))
            .map(Value)
            .map_err(|error| invalid(format!("the value is not JSON: {error}")))
    }

    /// Any bytes.
    pub fn from_bytes(bytes: impl AsRef<[u8]>) -> Value {
        Value(RawValue::from_string(envelope::wrap(bytes.as_ref())).expect("an envelope is JSON"))
    }

    /// Deserializes the JSON.
    pub fn parse<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        serde_json::from_str(self.as_json())
            .map_err(|error| invalid(format!("the value does not have the expected type: {error}")))
    }

    /// The bytes, if it was stored as bytes.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        envelope::unwrap(self.as_json())
    }

    /// The stored text.
    pub fn as_json(&self) -> &str {
        self.0.get()
    }
}

/// Compares the stored texts.
impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.as_json() == other.as_json()
    }
}

impl Eq for Value {}

/// For `deserialize_with`: `null` is a value too, unlike a missing field.
pub(crate) fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

/// A key with its value.
#[derive(Clone, Debug, Eq, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    #[serde(default)]
    pub key: String,
    /// Its value.
    pub value: Value,
    /// The version of its last write, for a compare-and-swap.
    pub version: u64,
    /// What was left of its TTL when it was read. Only [`get`](crate::Client::get),
    /// [`increment`](crate::Client::increment) and a listing with [`expiry`](crate::List::expiry) tell it.
    #[serde(default, rename = "expires_in_ms", deserialize_with = "milliseconds")]
    pub ttl: Option<Duration>,
}

/// Two reads of the same write are equal, whatever time it has left.
impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        (&self.key, &self.value, self.version) == (&other.key, &other.value, other.version)
    }
}

pub(crate) fn milliseconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(Duration::from_millis))
}
