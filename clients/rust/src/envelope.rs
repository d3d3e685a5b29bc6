//! Bytes as a JSON value: `{"$base64" :"AAEC"}`, or `{"$text" :"abc"}` for UTF-8.
//!
//! The space before the first colon, with none after it, marks the envelope. No serialiser writes that, and nodes store values
//! verbatim, so a JSON value with a field `$base64` stays JSON. More fields may follow the first, if their names begin with `$`.
//!
//! ```
//! use quorate_client::envelope;
//!
//! let json = envelope::wrap(&[0, 159, 146]);
//! assert_eq!(json, r#"{"$base64" :"AJ+S"}"#);
//! assert_eq!(envelope::unwrap(&json), Some(vec![0, 159, 146]));
//! assert!(!envelope::is_envelope(r#"{"$base64": "AJ+S"}"#));
//! ```

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

const BASE64: &str = r#"{"$base64" :"#;
const TEXT: &str = r#"{"$text" :"#;

/// The JSON text that stores `bytes`. UTF-8 stays readable, unless escaping makes it longer than base64.
pub fn wrap(bytes: &[u8]) -> String {
    let quoted_base64_len = bytes.len().div_ceil(3) * 4 + 2;
    let text = str::from_utf8(bytes).ok().and_then(|text| serde_json::to_string(text).ok());
    match text.filter(|text| TEXT.len() + text.len() <= BASE64.len() + quoted_base64_len) {
        Some(text) => format!("{TEXT}{text}}}"),
        None => format!("{BASE64}\"{}\"}}", STANDARD.encode(bytes)),
    }
}

/// Whether [`unwrap`] finds bytes. For any other spelling, it looks at a few bytes only.
pub fn is_envelope(json: &str) -> bool {
    unwrap(json).is_some()
}

/// The bytes in an envelope; `None` for every other JSON text.
pub fn unwrap(json: &str) -> Option<Vec<u8>> {
    match json.strip_prefix(BASE64) {
        Some(rest) => STANDARD.decode(payload(rest)?).ok(),
        None => payload(json.strip_prefix(TEXT)?).map(String::into_bytes),
    }
}

/// The string right after the first colon, if only `$` fields follow it.
fn payload(rest: &str) -> Option<String> {
    if !rest.starts_with('"') {
        return None;
    }
    let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
    let payload = strings.next()?.ok()?;
    let tail = &rest[strings.byte_offset()..];
    if tail == "}" {
        return Some(payload);
    }
    let others = format!("{{{}", tail.strip_prefix(',')?);
    let others: BTreeMap<String, &RawValue> = serde_json::from_str(&others).ok()?;
    (!others.is_empty() && others.keys().all(|name| name.starts_with('$'))).then_some(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_come_back_from_valid_json() {
        let every_byte = Vec::from_iter(0..=u8::MAX);
        let texts = ["", "abc", "\u{feff}é\r\n", "\"}\\", "\0\0\0\0", r#"{"$text" :"x"}"#].map(str::as_bytes);
        for bytes in texts.into_iter().chain([&every_byte[..], &[0xff], &[0xed, 0xa0, 0x80]]) {
            let json = wrap(bytes);
            assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{json}");
            assert_eq!(unwrap(&json).as_deref(), Some(bytes), "{json}");
        }
    }

    #[test]
    fn text_stays_readable_unless_base64_is_shorter() {
        assert_eq!(wrap(b"abc"), r#"{"$text" :"abc"}"#);
        assert_eq!(wrap(b"a\n"), r#"{"$text" :"a\n"}"#);
        assert_eq!(wrap(&[0, 1, 2]), r#"{"$base64" :"AAEC"}"#);
        assert_eq!(wrap(&[0xff]), r#"{"$base64" :"/w=="}"#);
    }

    #[test]
    fn json_that_only_looks_like_an_envelope_is_none() {
        for json in [
            r#"{"$base64":"AAEC"}"#,
            r#"{"$base64": "AAEC"}"#,
            r#"{"$base64" : "AAEC"}"#,
            r#"{ "$text" :"abc"}"#,
            r#"{"$text" :"abc" }"#,
            r#"{"$text" :7}"#,
            r#"{"$text" :"\ud800"}"#,
            r#"{"$text" :"abc","name":1}"#,
            r#"{"$text" :"abc",}"#,
            r#"{"$text" :"abc""#,
            r#"{"$base64" :"no base64"}"#,
            r#"{"$base64" :"/w"}"#,
            r#""abc""#,
            "",
        ] {
            assert!(!is_envelope(json), "{json}");
        }
    }

    #[test]
    fn further_dollar_fields_are_ignored() {
        assert_eq!(unwrap(r#"{"$text" :"abc","$flags":"42","$locks":1}"#), Some(b"abc".to_vec()));
    }
}
