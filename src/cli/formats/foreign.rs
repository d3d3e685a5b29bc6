//! The dumps of Consul and etcd, whose values are bytes in base64.
//!
//! Text becomes a JSON string, also if it reads like a number or like JSON, and anything else an envelope, as does a value with
//! Consul's flags. Either way, a read as bytes returns what the other store held.

use std::io::Read;

use quorate_client::envelope;
use serde::Deserializer;
use serde::de::Error;
use serde_json::value::RawValue;

use super::stream::{Fields, Objects, Within, each_text};
use super::values::is_lock;
use super::{Record, Sink, json_value, string_value};
use crate::store::consul::Item;

/// Only the rows of etcd have these fields.
pub(super) const ETCD_FIELDS: [&str; 2] = ["create_revision", "mod_revision"];

/// Also reads the response of `/v1/kv/?recurse`, which has the same fields in capitals, and sessions.
pub(super) fn read_consul(input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut take = |mut fields: Fields| {
        let key: String = fields.take("key", "a string")?.ok_or("an object has no \"key\"")?;
        if ETCD_FIELDS.iter().any(|name| fields.0.contains_key(*name)) {
            sink.note("it looks like a row of etcd, and only --format etcd decodes the key", &key);
        }
        if !fields.0.contains_key("value") {
            return Err(format!("key {key:?}: it has no \"value\""));
        }
        let bytes = fields.take_base64("value").map_err(|problem| format!("key {key:?}: {problem}"))?;
        if fields.take::<String>("session", "a string")?.is_some_and(|session| !session.is_empty()) {
            sink.skip_leased(&key);
            return Ok(());
        }
        let flags =
            fields.take("flags", "a whole number").map_err(|problem| format!("key {key:?}: {problem}"))?;
        let item =
            Item { bytes: bytes.unwrap_or_default(), flags: flags.unwrap_or_default(), ..Item::default() };
        let value = match item.flags {
            0 => value_of(&item.bytes)?,
            _ => json_value(item.to_value().as_str().to_owned())?,
        };
        if str::from_utf8(&item.bytes).is_ok_and(is_lock) {
            sink.skip_lock(&key);
            return Ok(());
        }
        sink.push(Record { key, value, ttl: None })
    };
    each_text(input, |parser| parser.deserialize_any(Objects(&mut take)))
}

/// etcd leaves out an empty value, so the output of `--keys-only` would empty every key. Such a file needs `--format`.
pub(super) fn read_etcd(
    input: impl Read,
    has_rows: bool,
    is_chosen: bool,
    sink: &mut Sink<'_>,
) -> Result<(), String> {
    let (mut last, mut has_values, mut has_more) = (None, false, false);
    let mut take = |mut fields: Fields| {
        let key = fields.take_base64("key")?.ok_or("an object has no \"key\"")?;
        let Ok(key) = str::from_utf8(&key).map(str::to_owned) else {
            sink.notes.invalid.push(format!("key \"{}\": it is not UTF-8", key.escape_ascii()));
            return Ok(());
        };
        let bytes = fields.take_base64("value").map_err(|problem| format!("key {key:?}: {problem}"))?;
        has_values |= bytes.is_some();
        last = Some(key.clone());
        // The HTTP gateway quotes its numbers.
        if fields.0.get("lease").is_some_and(|lease| !matches!(lease.get().trim_matches('"'), "0" | "null")) {
            sink.skip_leased(&key);
            return Ok(());
        }
        sink.push(Record { key, value: value_of(&bytes.unwrap_or_default())?, ttl: None })
    };
    each_text(input, |parser| {
        if has_rows {
            return parser.deserialize_any(Objects(&mut take));
        }
        let others = parser.deserialize_map(Within("kvs", Objects(&mut take)))?;
        has_more = others.is_true("more");
        if others.0.contains_key("header") || others.0.contains_key("kvs") {
            Ok(())
        } else {
            Err(Error::missing_field("kvs"))
        }
    })?;
    match last {
        Some(_) if !has_values && !is_chosen => {
            return Err(
                "no key has a value, as after `etcdctl get --keys-only`. If they are all empty, add --format etcd".into(),
            );
        }
        Some(last) if has_more => sink.note("the listing was limited, and ends there", &last),
        _ => {}
    }
    Ok(())
}

fn value_of(bytes: &[u8]) -> Result<Box<RawValue>, String> {
    // Protocol buffers and packed numbers are often valid UTF-8.
    let is_binary = |c: char| c.is_ascii_control() && !c.is_ascii_whitespace();
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_binary) => string_value(text),
        _ => json_value(envelope::wrap(bytes)),
    }
}
