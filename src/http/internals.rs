//! Entry points for fuzz targets: the parsers of what clients send. None may panic, and what they accept must
//! be what they say it is.

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::codec::json::{Bounds, WriteBody, parse_op, parse_recover, parse_strings};
use super::codec::query::Query;

const BOUNDS: Bounds = Bounds { depth_max: 128, number_chars_max: 1000 };

/// The body of a request.
pub fn json(body: &[u8]) {
    if let Ok(WriteBody { key, value, .. }) = WriteBody::parse(body, 1024, BOUNDS) {
        assert!((1..=1024).contains(&key.len()));
        if let Some(value) = value.map(RawValue::get) {
            // Others read what is stored, after they have put it into JSON of their own.
            let answer = format!("{{\"value\":{value}}}");
            assert!(serde_json::from_str::<IgnoredAny>(&answer).is_ok(), "{value}");
            let has_half_a_character = matches!(
                serde_json::from_str::<serde_json::Value>(value),
                Err(error) if error.to_string().contains("surrogate")
            );
            assert!(!has_half_a_character, "{value}");
        }
    }
    // These refuse, or return what was asked for.
    let _ = (parse_op(body, BOUNDS), parse_recover(body, BOUNDS));
    let _ = parse_strings::<IgnoredAny>(body, BOUNDS);
}

/// The query of a request.
pub fn query(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(query) = Query::parse(Some(text), &["key", "quorum"])
        && let Ok(Some(quorum)) = query.number("quorum", 1)
    {
        assert_eq!(query.text("quorum").map(|text| text.trim_start_matches('0')), Some(&*quorum.to_string()));
    }
}
