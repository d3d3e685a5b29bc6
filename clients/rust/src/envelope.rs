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

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose;
use memchr::{memchr, memchr2};
use serde_json::value::RawValue;

const BASE64: &str = r#"{"$base64" :"#;
const TEXT: &str = r#"{"$text" :"#;

fn engine() -> impl Engine {
    cfg_select! {
        any(target_arch = "x86_64", target_arch = "aarch64") => base64::engine::Simd::standard(general_purpose::PAD),
        _ => general_purpose::STANDARD,
    }
}

/// The JSON text that stores `bytes`. UTF-8 stays readable, unless escaping makes it longer than base64.
pub fn wrap(bytes: &[u8]) -> String {
    let quoted_base64_len = bytes.len().div_ceil(3) * 4 + 2;
    let text = str::from_utf8(bytes).ok().and_then(|text| serde_json::to_string(text).ok());
    match text.filter(|text| TEXT.len() + text.len() <= BASE64.len() + quoted_base64_len) {
        Some(text) => [TEXT, &text, "}"].concat(),
        None => [BASE64, "\"", &engine().encode(bytes), "\"}"].concat(),
    }
}

/// Whether [`unwrap`] finds bytes. For any other spelling, it looks at a few bytes only.
pub fn is_envelope(json: &str) -> bool {
    match content(json) {
        Some(Content::Base64(quoted)) => is_base64(unquoted(&quoted).as_bytes()),
        other => other.is_some(),
    }
}

/// The bytes in an envelope; `None` for every other JSON text.
pub fn unwrap(json: &str) -> Option<Vec<u8>> {
    match content(json)? {
        Content::Base64(quoted) => engine().decode(unquoted(&quoted)).ok(),
        Content::Text(text) => Some(text.into_owned().into_bytes()),
    }
}

/// The same bytes as a JSON string in base64, with its quotes. It is a part of `json`, if that has it.
pub fn base64_string(json: &str) -> Option<Cow<'_, str>> {
    match content(json)? {
        Content::Base64(quoted) => is_base64(unquoted(&quoted).as_bytes()).then_some(quoted),
        Content::Text(text) => Some(format!("\"{}\"", engine().encode(&*text)).into()),
    }
}

enum Content<'a> {
    /// In quotes, and without escapes. It may not be base64 at all.
    Base64(Cow<'a, str>),
    Text(Cow<'a, str>),
}

fn content(json: &str) -> Option<Content<'_>> {
    let Some(rest) = json.strip_prefix(BASE64) else {
        return unescaped(payload(json.strip_prefix(TEXT)?)?).map(Content::Text);
    };
    let quoted = payload(rest)?;
    Some(Content::Base64(match unescaped(quoted)? {
        Cow::Borrowed(_) => quoted.into(),
        Cow::Owned(text) => format!("\"{text}\"").into(),
    }))
}

/// Returns true if it would decode. Only its end has padding, and the check of the rest is vectorised.
fn is_base64(text: &[u8]) -> bool {
    let (rest, end) = text.split_at(text.len().saturating_sub(4));
    let is_symbol = |byte: u8| byte.is_ascii_alphanumeric() | (byte == b'+') | (byte == b'/');
    rest.len() % 4 == 0
        && rest.iter().fold(true, |all, byte| all & is_symbol(*byte))
        && engine().decode(end).is_ok()
}

fn unquoted(quoted: &str) -> &str {
    &quoted[1..quoted.len() - 1]
}

fn unescaped(quoted: &str) -> Option<Cow<'_, str>> {
    if memchr(b'\\', quoted.as_bytes()).is_some() {
        serde_json::from_str(quoted).ok().map(Cow::Owned)
    } else {
        Some(unquoted(quoted).into())
    }
}

/// The length of the string that `json` begins with. Several times as fast as a parser, which would check it again.
fn string_len(json: &[u8]) -> Option<usize> {
    let mut at = json.starts_with(b"\"").then_some(1)?;
    loop {
        at += memchr2(b'"', b'\\', json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// The JSON string right after the first colon, if only `$` fields follow it.
fn payload(rest: &str) -> Option<&str> {
    let (payload, tail) = rest.split_at(string_len(rest.as_bytes())?);
    if tail == "}" {
        return Some(payload);
    }
    let others = format!("{{{}", tail.strip_prefix(',')?);
    let others: BTreeMap<String, &RawValue> = serde_json::from_str(&others).ok()?;
    (!others.is_empty() && others.keys().all(|name| name.starts_with('$'))).then_some(payload)
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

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
    fn base64_is_passed_on_exactly_if_it_decodes() {
        let symbols = ["A", "B", "=", "\\/", "-"];
        let mut texts = vec![String::new()];
        for _ in 0..=6 {
            for text in
                texts.iter().flat_map(|text| [text.clone(), format!("{text}A="), format!("{text}AAAA")])
            {
                let json = format!("{BASE64}\"{text}\"}}");
                let bytes = STANDARD.decode(text.replace('\\', "")).ok();
                let quoted = bytes.as_ref().map(|bytes| format!("\"{}\"", STANDARD.encode(bytes)));
                assert_eq!(
                    (unwrap(&json), base64_string(&json).map(String::from)),
                    (bytes, quoted),
                    "{json}"
                );
            }
            texts = texts.iter().flat_map(|text| symbols.map(|symbol| format!("{text}{symbol}"))).collect();
        }
        assert_eq!(base64_string(&wrap(b"abc")).as_deref(), Some(r#""YWJj""#));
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
