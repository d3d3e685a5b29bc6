//! Bytes as clients send them: `value_base64` in place of `value`. They are stored in their [`envelope`]. PURE.
//!
//! The same bytes have several envelopes, with Consul's attributes for example, and as JSON an envelope equals its lookalike. The log has
//! no comparison of bytes, so the leader decides those (`resolution`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use quorate_client::envelope;
use serde::Deserialize;

use super::{Comparison, Expected, Transaction, WireComparison};
use crate::store::{Action, Draft, Intent, Value};

/// A comparison in the body of `POST /txn`.
#[derive(Deserialize)]
#[serde(try_from = "WireComparison")]
pub(super) struct ClientComparison {
    pub comparison: Comparison,
    /// Its value is the envelope of a `value_base64`.
    pub is_of_bytes: bool,
}

impl TryFrom<WireComparison> for ClientComparison {
    type Error = String;

    fn try_from(mut wire: WireComparison) -> Result<ClientComparison, String> {
        let text = wire.value_base64.take();
        wire.value = value_or_bytes(wire.value, text.as_deref())?;
        Ok(ClientComparison { comparison: wire.try_into()?, is_of_bytes: text.is_some() })
    }
}

impl Action {
    /// A client's transaction whose comparisons at these positions are of bytes.
    pub fn comparing_bytes(self, positions: Vec<usize>) -> Action {
        if positions.is_empty() {
            self
        } else {
            self.within(|intent| Intent::CompareBytes(positions, intent))
        }
    }
}

impl Transaction {
    /// Replaces the comparisons of bytes at these positions by ordinary ones that have the same result in `draft`.
    pub(super) fn decide_bytes(mut self, positions: &[usize], draft: &Draft<'_>) -> Transaction {
        let bytes = |value: &Value| envelope::unwrap(value.as_str());
        let mut holds = true;
        for at in positions {
            let Some(Comparison { key, expected }) = self.comparisons.get_mut(*at) else { continue };
            let held = draft.get(key).and_then(|held| held.change.into_value());
            // Only up to the first difference, because all other writes wait meanwhile.
            holds = holds
                && matches!((&held, &*expected), (Some(held), Expected::Value(wanted)) if bytes(held) == bytes(wanted));
            *expected = Expected::Exists(holds == held.is_some());
        }
        self
    }
}

/// The value that one of the two fields gives, if any does. A struct that has both sends `null` for the other.
pub(crate) fn value_or_bytes(
    value: Option<Value>,
    value_base64: Option<&str>,
) -> Result<Option<Value>, String> {
    match (value, value_base64) {
        (value, None) => Ok(value),
        (Some(value), Some(_)) if value.as_str() != "null" => {
            Err("`value` and `value_base64` exclude each other: send one of them".into())
        }
        (_, Some(text)) => Ok(Some(Value::from_json_text(&envelope::wrap(&decode(text)?)))),
    }
}

/// Takes either alphabet, with or without padding, and the line breaks of the program `base64`. A space may have been a `+`.
fn decode(text: &str) -> Result<Vec<u8>, String> {
    let standard = text.bytes().filter(|byte| !b"\r\n".contains(byte)).map(|byte| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => other,
    });
    let standard = Vec::from_iter(standard);
    let unpadded = standard.strip_suffix(b"==").or(standard.strip_suffix(b"=")).unwrap_or(&standard);
    STANDARD_NO_PAD.decode(unpadded).map_err(|error| format!("`value_base64` is not base64: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_read_as_common_tools_write_it() {
        for text in ["+/8=", "+/8", "-_8", "+/\r\n8=\n"] {
            assert_eq!(decode(text), Ok(vec![0xfb, 0xff]), "{text}");
        }
        assert_eq!(decode(""), Ok(Vec::new()));
        for wrong in ["A", " /8=", "AA==AA==", "AA===", "data:;base64,AA==", "é"] {
            assert!(decode(wrong).is_err(), "{wrong}");
        }
    }
}
