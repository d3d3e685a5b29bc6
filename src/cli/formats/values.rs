//! Values that mean more than their JSON: locks, and envelopes of bytes that a JSON tool has reformatted.

use std::collections::BTreeMap;

use quorate_client::envelope;
use serde_json::value::RawValue;

use crate::store::consul::{Item, bytes_of};

fn fields_of(json: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json).ok()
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

/// Whether a key with a TTL and this value is a lock, of whatever client.
pub(in crate::cli) fn is_lock(json: &str) -> bool {
    lock_of(json.as_bytes()).is_some()
}

/// Whether it is exactly what our clients write for a lock, or the text of that in a Consul dump. Other data may have a holder too.
pub(super) fn is_own_lock(json: &str) -> bool {
    let is_random = |id: &str| matches!(id.len(), 16 | 32) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    json.contains("holder")
        && lock_of(&bytes_of(json)).is_some_and(|(id, count)| count == 2 && is_random(&id))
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
