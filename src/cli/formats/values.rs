//! Values that mean more than their JSON: locks, and envelopes of bytes that a JSON tool has reformatted.

use std::collections::BTreeMap;

use quorate_client::envelope;
use serde_json::value::RawValue;

use crate::store::consul::{Item, bytes_of};

fn fields_of(json: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json).ok()
}

/// Whether it is a map that is not empty, and so no leaf of a tree.
pub(super) fn is_nested(json: &str) -> bool {
    json.strip_prefix('{').is_some_and(|rest| rest.trim_ascii() != "}")
}

/// Whether a Consul session holds the key that has this value.
pub(in crate::cli) fn has_session(json: &str) -> bool {
    Item::names_holder(json)
}

/// The `id` of a value that the lock protocol takes for a lock, and the number of its fields.
fn lock_of(json: &[u8]) -> Option<(String, usize)> {
    let fields = fields_of(json)?;
    let string = |name: &str| serde_json::from_str::<String>(fields.get(name)?.get()).ok();
    Some((string("holder").and(string("id"))?, fields.len()))
}

/// Whether it is exactly what our clients write for a lock. A key that is known to have no TTL is none.
pub(super) fn is_lock(json: &str) -> bool {
    json.contains("holder")
        && lock_of(json.as_bytes()).is_some_and(|(id, count)| count == 2 && is_random(&id))
}

/// The same for a key that an import would overwrite, where a mistake makes a second holder. Other clients may
/// have a UUID as their `id`.
pub(in crate::cli) fn is_held_lock(json: &str) -> bool {
    json.contains("holder")
        && lock_of(json.as_bytes())
            .is_some_and(|(id, count)| count == 2 && is_random(&id.replace('-', "").to_ascii_lowercase()))
}

fn is_random(id: &str) -> bool {
    matches!(id.len(), 16 | 32) && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether it has the fields of a lock, as other data may too. A Consul dump has them as text.
pub(in crate::cli) fn may_be_lock(json: &str) -> bool {
    json.contains("holder") && lock_of(&bytes_of(json)).is_some()
}

/// The envelope that this was, if it has the fields of one but not its spelling.
pub(super) fn respelled_envelope(json: &str) -> Option<String> {
    if !json.contains("\"$") || envelope::is_envelope(json) {
        return None;
    }
    let mut fields = fields_of(json.as_bytes())?;
    let (name, payload) = fields.remove_entry("$text").or_else(|| fields.remove_entry("$base64"))?;
    let mut spelled = envelope::wrap(&envelope::unwrap(&format!("{{\"{name}\" :{payload}}}"))?);
    spelled.pop();
    // In the order of a node, so that an unchanged value is recognised.
    let attributes = ["$flags", "$locks", "$created"].map(|name| fields.remove_entry(name));
    for (name, value) in attributes.into_iter().flatten().chain(fields) {
        spelled += &format!(",{}:{value}", serde_json::Value::from(name));
    }
    Some(spelled + "}").filter(|spelled| envelope::is_envelope(spelled))
}
