//! Checks a request's JSON before anything is stored. Pure.
//!
//! `serde_json` accepts some texts that other JSON readers cannot read: a raw value may nest 100,000 brackets, contain
//! half of a surrogate pair, or have a number of a million digits. So one scan over the text looks for these first.
//! `1e999` is valid JSON and is stored as sent, although a reader that uses floats gets infinity or an error.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use memchr::memchr2;
use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::config::parse_duration;
use crate::input::{Content, to_utf8};
use crate::store::{ClientTransaction, OpLeases, Transaction};
use crate::wire::Epoch;

/// The limits of JSON.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// Levels of nesting.
    pub(crate) depth_max: usize,
    /// Characters of a number.
    pub(crate) number_chars_max: usize,
}

/// The body of `/write` (with a value) and `/delete` (without).
#[derive(Debug, ToSchema)]
#[schema(as = WriteRequest, description = "A write.")]
pub(crate) struct WriteBody<'a> {
    /// The key: not empty, and at most `MAX_KEY_BYTES` bytes.
    #[schema(example = "k")]
    pub(crate) key: Cow<'a, str>,
    /// Any JSON; it is kept and given back as the exact text that was sent. A write needs this or `value_base64`.
    #[schema(value_type = Option<serde_json::Value>)]
    pub(crate) value: Option<&'a RawValue>,
    /// The bytes of a write whose `value` is missing or null. An empty string next to null stores null.
    pub(crate) value_base64: Option<Cow<'a, str>>,
    /// `keep_ttl`, which counts in the body as it does in the query.
    #[schema(ignore)]
    pub(crate) keeps_ttl: bool,
    /// It has an `op` that is not null.
    #[schema(ignore)]
    has_op: bool,
    /// The first other field that is not null.
    #[schema(ignore)]
    unknown: Option<Cow<'a, str>>,
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

// Not derived, because an unknown field may be null.
impl<'de> Deserialize<'de> for WriteBody<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(WriteBodyVisitor)
    }
}

struct WriteBodyVisitor;

impl<'de> Visitor<'de> for WriteBodyVisitor {
    type Value = WriteBody<'de>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object with \"key\"")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<WriteBody<'de>, A::Error> {
        let (mut key, mut value, mut bytes, mut unknown) = (None, None, None, None);
        let mut keep_ttl = "null";
        let mut has_op = false;
        while let Some(Text(name)) = fields.next_key()? {
            match &*name {
                "key" if key.is_some() => return Err(de::Error::duplicate_field("key")),
                "value" if value.is_some() => return Err(de::Error::duplicate_field("value")),
                "value_base64" if bytes.is_some() => return Err(de::Error::duplicate_field("value_base64")),
                "key" => key = Some(fields.next_value::<Text<'_>>()?.0),
                "value" => value = Some(fields.next_value()?),
                "value_base64" => bytes = Some(fields.next_value::<&RawValue>()?),
                "keep_ttl" => keep_ttl = fields.next_value::<&RawValue>()?.get(),
                _ if fields.next_value::<Option<IgnoredAny>>()?.is_none() => {}
                "op" => has_op = true,
                _ => unknown = unknown.or(Some(name)),
            }
        }

        let keeps_ttl = match keep_ttl {
            "true" => true,
            "false" | "null" => false,
            _ => return Err(de::Error::custom("`keep_ttl` must be true or false")),
        };

        let text: Option<Text<'_>> = serde_json::from_str(bytes.map_or("null", RawValue::get))
            .map_err(|_| de::Error::custom("`value_base64` must be a string"))?;
        let text = text.map(|Text(text)| text);
        // A struct may send an empty string for a field that is not set.
        let value_base64 = text.filter(|text| value.is_none() || !text.is_empty());

        Ok(WriteBody {
            key: key.ok_or_else(|| de::Error::missing_field("key"))?,
            value,
            value_base64,
            keeps_ttl,
            has_op,
            unknown,
        })
    }
}

/// The error for a field that the route does not take. It may be a condition or a TTL, so it is never ignored.
fn unknown_field(name: &str) -> String {
    format!(
        "unknown field `{name}`: nothing was done; options belong in the query, as in /write?ttl=30s&if_version=0, \
         and an idempotency key in its header"
    )
}

/// Rejects the fields of a body that is otherwise ignored, whatever it is.
pub(crate) fn check_ignored(body: &[u8]) -> Result<(), String> {
    let body = to_utf8(body, Content::Json).unwrap_or_default();
    let fields: BTreeMap<String, Option<IgnoredAny>> = serde_json::from_slice(&body).unwrap_or_default();
    fields.iter().find(|(_, value)| value.is_some()).map_or(Ok(()), |(name, _)| Err(unknown_field(name)))
}

impl<'a> WriteBody<'a> {
    /// Reads and checks a body, all but the fields that depend on its route.
    pub(crate) fn parse(
        body: &'a [u8],
        key_bytes_max: usize,
        bounds: Bounds,
    ) -> Result<WriteBody<'a>, String> {
        let parsed: WriteBody<'a> = object(body, bounds)?;
        if let Some(name) = &parsed.unknown {
            return Err(unknown_field(name));
        }
        check_key(&parsed.key, key_bytes_max)?;
        Ok(parsed)
    }

    /// Rejects the fields that only a write takes, or only `/api/command`.
    pub(crate) fn check_fields(&self, op: CommandOp, is_command: bool) -> Result<(), String> {
        let is_write = op == CommandOp::Write;
        let fields = [
            ("op", self.has_op && !is_command),
            ("value", !is_write && self.value.is_some_and(|value| value.get() != "null")),
            ("value_base64", !is_write && self.value_base64.is_some()),
            ("keep_ttl", !is_write && self.keeps_ttl),
        ];
        fields.iter().find(|(_, is_unknown)| *is_unknown).map_or(Ok(()), |(name, _)| Err(unknown_field(name)))
    }
}

/// The operations of `/api/command`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CommandOp {
    /// As `/write`.
    Write,
    /// As `/delete`.
    Delete,
    /// As `/read`.
    Read,
}

/// Reads what the body of `/api/command` asks for. The rest of it is a [`WriteBody`].
pub(crate) fn parse_op(body: &[u8], bounds: Bounds) -> Result<CommandOp, String> {
    #[derive(Deserialize)]
    struct CommandBody {
        op: CommandOp,
    }
    object::<CommandBody>(body, bounds).map(|command| command.op)
}

/// Reads the body of `/txn`, into the parts of [`ClientTransaction::split`].
pub(crate) fn parse_transaction(
    body: &[u8],
    key_bytes_max: usize,
    ops_max: usize,
    bounds: Bounds,
) -> Result<(Transaction, OpLeases<String>, Vec<usize>), String> {
    // It has two members more, which only nodes set.
    let transaction: ClientTransaction =
        object(body, bounds).map_err(|error| error.replace(", `retry`, `reads_versions`", ""))?;
    let (transaction, leases, of_bytes) = transaction.split();
    if transaction.retry.is_some() {
        return Err("unknown field `retry`: send the header idempotency-key".into());
    }
    if transaction.reads_versions {
        return Err("unknown field `reads_versions`".into());
    }
    transaction.check(ops_max)?;
    transaction.keys().try_for_each(|key| check_key(key, key_bytes_max))?;
    Ok((transaction, leases, of_bytes))
}

/// An epoch to give up.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoverRequest {
    /// The epoch as `/health` of the recovering leader shows it: `number-id`.
    #[schema(value_type = String)]
    epoch: Epoch,
}

/// Reads the body of `/recover`: `{"epoch":"<number>-<id>"}`.
pub(crate) fn parse_recover(body: &[u8], bounds: Bounds) -> Result<Epoch, String> {
    object::<RecoverRequest>(body, bounds).map(|body| body.epoch)
}

/// Reads a body whose fields are all strings. Through a map, so that the last of a repeated field counts.
pub(crate) fn parse_strings<T: DeserializeOwned>(body: &[u8], bounds: Bounds) -> Result<T, String> {
    let fields: BTreeMap<String, String> = object(body, bounds)?;
    T::deserialize(MapDeserializer::new(fields.into_iter()))
        .map_err(|error: de::value::Error| error.to_string())
}

/// Reads the field `name`, a duration such as `5ms`.
pub(crate) fn optional_duration(name: &str, text: Option<String>) -> Result<Option<Duration>, String> {
    let parsed = text.as_deref().map(parse_duration).transpose();
    parsed.map_err(|problem| format!("{name}: {problem}"))
}

/// A key is not empty and not too long.
pub(crate) fn check_key(key: &str, bytes_max: usize) -> Result<(), String> {
    match key.len() {
        0 => Err("the key is empty: a key has at least one character".into()),
        bytes if bytes > bytes_max => {
            Err(format!("the key has {bytes} bytes, more than the {bytes_max} that MAX_KEY_BYTES allows"))
        }
        _ => Ok(()),
    }
}

/// Returns true if a value without a content type is meant as JSON. One that begins like an object, an array or a string is, so that a
/// typing error in it is reported and not stored as text.
pub(crate) fn is_meant_as_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start().first(), None | Some(b'{' | b'[' | b'"'))
        || serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// Reads a body that is one JSON value of any kind.
pub(crate) fn parse_value(body: &[u8], bounds: Bounds) -> Result<&RawValue, String> {
    let text = utf8(body)?;
    if text.trim().is_empty() {
        return Err("the body is empty: send a JSON value; null is one too".into());
    }
    scan(text, bounds)?;
    serde_json::from_str(text).map_err(|error| explain(text, error))
}

/// The text of a body.
pub(crate) fn utf8(body: &[u8]) -> Result<&str, String> {
    simdutf8::compat::from_utf8(body).map_err(|error| {
        format!(
            "the body is not UTF-8: byte {} (counted from 0) does not begin a character",
            error.valid_up_to()
        )
    })
}

/// Reads a body that must be one JSON object, after the checks that `serde_json` does not make.
pub(crate) fn object<'a, T: Deserialize<'a>>(body: &'a [u8], bounds: Bounds) -> Result<T, String> {
    let text = utf8(body)?;
    // An array would otherwise be accepted too: serde reads structs from sequences.
    match text.bytes().enumerate().find(|(_, byte)| !byte.is_ascii_whitespace()) {
        Some((_, b'{')) => {}
        Some((at, _)) => {
            return Err(explain(text, format!("the body must be a JSON object, {}", place(text, at))));
        }
        None => return Err("the body is empty: send a JSON object".into()),
    }
    scan(text, bounds)?;
    serde_json::from_str(text).map_err(|error| explain(text, error))
}

/// Adds the likely cause to an error about JSON without quotes. PowerShell before 7.3 sends `{key:k}` for
/// `'{"key":"k"}'`, and cmd sends `'{key:k}'`.
fn explain(text: &str, error: impl fmt::Display) -> String {
    let is_object = text.trim_start().trim_start_matches(['\'', '[']).starts_with('{') && text.contains(':');
    if !is_object || text.contains('"') {
        return error.to_string();
    }
    format!(
        "{error}: the JSON has no double quotes. A Windows shell strips them from a command line, so use WSL, or put \
         the JSON into a file and give curl --json \"@FILE\""
    )
}

/// Finds nesting and numbers beyond `bounds` and escapes of half a surrogate pair, in one pass that does not recurse.
/// The parser decides if the text is JSON at all.
fn scan(text: &str, bounds: Bounds) -> Result<(), String> {
    let bytes = text.as_bytes();
    let (mut at, mut depth) = (0, 0_usize);
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'"' => at += string_bytes(text, at)?,
            b'{' | b'[' => {
                depth += 1;
                if depth > bounds.depth_max {
                    return Err(format!(
                        "the JSON is nested deeper than the {} levels that MAX_JSON_DEPTH allows, {}",
                        bounds.depth_max,
                        place(text, at)
                    ));
                }
                at += 1;
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                at += 1;
            }
            b'0'..=b'9' | b'-' => {
                let chars = number_chars(&bytes[at..]);
                if chars > bounds.number_chars_max {
                    return Err(format!(
                        "a number has {chars} characters, more than the {} that MAX_NUMBER_CHARS allows, {}; send it \
                         as a string",
                        bounds.number_chars_max,
                        place(text, at)
                    ));
                }
                at += chars;
            }
            _ => at += 1,
        }
    }
    Ok(())
}

/// Returns the length of the string that begins at `start`, with its quotes. One that has no end takes all the rest.
fn string_bytes(text: &str, start: usize) -> Result<usize, String> {
    let bytes = text.as_bytes();
    let mut at = start + 1;
    // Most of what clients send is in strings, so this is a search and not a loop over bytes.
    while let Some(found) = bytes.get(at..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
        at += found;
        if bytes[at] == b'"' {
            return Ok(at + 1 - start);
        }
        at += escape(bytes, at).ok_or_else(|| {
            format!("an escape of half a surrogate pair does not stand for a character, {}", place(text, at))
        })?;
    }
    Ok(bytes.len() - start)
}

/// The length of the number that begins `bytes`.
fn number_chars(bytes: &[u8]) -> usize {
    let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
    bytes.iter().position(|byte| !is_part(byte)).unwrap_or(bytes.len())
}

/// The length of the escape at `at`, a whole surrogate pair taken as one; `None` if it is half of one.
fn escape(bytes: &[u8], at: usize) -> Option<usize> {
    match unit(bytes, at) {
        Some(0xD800..0xDC00) => match unit(bytes, at + 6) {
            Some(0xDC00..0xE000) => Some(12),
            _ => None,
        },
        Some(0xDC00..0xE000) => None,
        Some(_) => Some(6),
        None => Some(2),
    }
}

/// The UTF-16 unit that `\uXXXX` at `at` stands for.
fn unit(bytes: &[u8], at: usize) -> Option<u32> {
    let digits = bytes.get(at..at + 6)?.strip_prefix(b"\\u")?;
    digits.iter().try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)?))
}

/// `at line 1 column 2`, as `serde_json` says it.
fn place(text: &str, at: usize) -> String {
    let before = &text.as_bytes()[..at];
    let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
    let column = 1 + at - before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
    format!("at line {line} column {column}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BOUNDS: Bounds = Bounds { depth_max: 4, number_chars_max: 20 };

    fn parse(body: &str) -> Result<WriteBody<'_>, String> {
        WriteBody::parse(body.as_bytes(), 8, BOUNDS)
    }

    #[test]
    fn quotes_that_a_windows_shell_has_stripped_are_named_as_the_cause() {
        for (body, is_named) in [
            ("{key:k,value:hi}", true),
            ("'{key:k,value:hi}'", true),
            (r#"{key:"k"}"#, false),
            ("{", false),
            ("a:b", false),
        ] {
            for error in [parse(body).unwrap_err(), parse_value(body.as_bytes(), BOUNDS).unwrap_err()] {
                assert_eq!(error.contains("Windows shell"), is_named, "{body}: {error}");
            }
        }
    }

    #[test]
    fn the_value_is_the_text_that_was_sent() {
        for value in
            ["null", "1.0e+2", "1e999", r#"{"b":[1, 2],"a":"\u00fc\ud83d\ude00"}"#, r#""\\ud800""#, "-0"]
        {
            let body = format!("{{ \"key\" : \"k\\n\" ,\n \"value\" :  {value}  }} ");
            let parsed = parse(&body).unwrap();
            assert_eq!((&*parsed.key, parsed.value.unwrap().get()), ("k\n", value));
        }
        assert!(parse(r#"{"key":"k"}"#).unwrap().value.is_none());
        assert!(parse(r#"{"key":"k","note":null}"#).is_ok(), "a struct may send null for what is not set");
    }

    #[test]
    fn bad_bodies_are_refused_with_what_and_where() {
        for (body, expected) in [
            ("", "empty"),
            (" \n ", "empty"),
            ("[\"k\",1]", "must be a JSON object, at line 1 column 1"),
            ("\n  7", "at line 2 column 3"),
            ("{\"key\":\"k\",\n\"value\":}", "line 2 column 9"),
            ("{\"key\":\"k\",\"value\":1", "EOF while parsing an object at line 1 column 20"),
            ("{\"key\":\"k\",\"value\":1} x", "trailing characters at line 1 column 23"),
            ("{\"key\":\"k\",\"value\":01}", "line 1 column"),
            ("{\"key\":\"k\",\"value\":\"\u{1}\"}", "control character"),
            (r#"{"value":1}"#, "missing field `key`"),
            (r#"{"key":7,"value":1}"#, "invalid type: integer `7`, expected a string"),
            (r#"{"key":null,"value":1}"#, "invalid type: null"),
            (r#"{"key":"k","key":"k","value":1}"#, "duplicate field `key`"),
            (r#"{"key":"k","value":1,"value":1}"#, "duplicate field `value`"),
            (r#"{"key":"","value":1}"#, "the key is empty"),
            (r#"{"key":"123456789","value":1}"#, "the key has 9 bytes, more than the 8"),
            (r#"{"key":"k","value":[[[[1]]]]}"#, "nested deeper than the 4 levels"),
            (
                r#"{"key":"k","value":"\ud800"}"#,
                "surrogate pair does not stand for a character, at line 1 column 21",
            ),
            (r#"{"key":"k","value":{"\udc00":1}}"#, "surrogate"),
            (r#"{"key":"\ud800","value":1}"#, "surrogate"),
            (r#"{"key":"k","value":"\ud800\ud800"}"#, "surrogate"),
            (r#"{"key":"k","value":"\ud800\\udc00"}"#, "surrogate"),
            (
                "{\"key\":\"k\",\n\"value\":[1,123456789012345678901]}",
                "a number has 21 characters, more than the 20 that MAX_NUMBER_CHARS allows, at line 2 column 12",
            ),
            (r#"{"key":"k","value":-1.000000000000000e-9}"#, "a number has 21 characters"),
            (r#"{"key":"k","value":1,"nx":false}"#, "unknown field `nx`"),
            (r#"{"key":"k","value":1,"if_version":0}"#, "in the query"),
            (r#"{"key":"k","value":1,"ttl":"5s"}"#, "/write?ttl=30s"),
        ] {
            let error = parse(body).unwrap_err();
            assert!(error.contains(expected), "{body}: {error}");
        }
        let error = WriteBody::parse(b"{\"key\":\"k\xff\"}", 8, BOUNDS).unwrap_err();
        assert!(error.contains("byte 9 "), "{error}");
    }

    #[test]
    fn only_brackets_outside_of_strings_count_as_depth() {
        assert!(parse(r#"{"key":"[[[[[[","value":"{{{{{{\"[[[[["}"#).is_ok());
        assert!(parse(r#"{"key":"k","value":[[[]],[[]],{"a":[]}]}"#).is_ok());
        let deep = format!("{{\"key\":\"k\",\"value\":{}1{}}}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(parse(&deep).unwrap_err().contains("MAX_JSON_DEPTH"));
    }

    #[test]
    fn long_numbers_are_counted_outside_of_texts_alone() {
        assert!(
            parse(
                r#"{"key":"k","value":[12345678901234567890,-1.2345678901234e+9,"123456789012345678901"]}"#
            )
            .is_ok()
        );
        assert!(parse(r#"{"key":"k","value":{"123456789012345678901":1}}"#).is_ok());
    }

    #[test]
    fn an_epoch_to_give_up_is_read() {
        assert_eq!(
            parse_recover(br#"{"epoch":"7-00000000000000ff"}"#, BOUNDS).unwrap().to_string(),
            "7-00000000000000ff"
        );
        assert!(parse_recover(br#"{"epoch":7}"#, BOUNDS).is_err());
        assert!(parse_recover(br#"{"epoch":"7"}"#, BOUNDS).unwrap_err().contains("number-id"));
        assert!(parse_recover(b"{}", BOUNDS).is_err());
    }

    proptest! {
        /// Shows G1.
        #[test]
        fn whatever_is_accepted_is_json_that_any_reader_takes(body in r#"\{"key":"[a-z"\\u0-9df]{0,6}","value":[\[\]{}"\\ud80-9dc,:]{0,12}\}"#) {
            let parsed = WriteBody::parse(body.as_bytes(), 1024, Bounds { depth_max: 128, number_chars_max: 1000 });
            if let Some(value) = parsed.ok().and_then(|parsed| parsed.value) {
                let strict = serde_json::from_str::<serde_json::Value>(value.get());
                prop_assert!(strict.is_ok(), "{}", value.get());
            }
        }

        #[test]
        fn no_bytes_make_it_panic(body in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = WriteBody::parse(&body, 8, BOUNDS);
            let _ = scan(&String::from_utf8_lossy(&body), BOUNDS);
        }
    }
}
