//! The format of a file, from its first bytes. Where two formats would read it differently and both fit, the user has to choose.

use std::fmt;

use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, Visitor};

use super::lines::{HEADER, OTHER_FIELDS, VALUE_FIELDS};
use super::stream::Fields;
use super::{Format, env};

/// The first bytes of files that are no text.
const PACKED: [(&[u8], &str); 5] = [
    (b"PK\x03\x04", "a zip archive"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"\xfd7zXZ", "compressed with xz"),
    (b"BZh91AY", "compressed with bzip2"),
    (b"\x1f\x8b", "gzipped twice"),
];

pub(super) fn format_of(head: &[u8]) -> Result<Format, String> {
    if let Some((_, what)) = PACKED.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Err(format!("it is {what}: unpack it first"));
    }
    match head.trim_ascii_start() {
        object @ [b'{', ..] => of_object(&Start::of(object)),
        [b'[', elements @ ..] if matches!(elements.trim_ascii_start(), [] | [b'{' | b']', ..]) => {
            of_array(elements)
        }
        _ if head.contains(&0) => Err(
            "it is not text. Instead of a snapshot of etcd or Consul, use the output of `etcdctl get --prefix '' -w json` or `consul kv \
             export`; unpack an archive first"
                .into(),
        ),
        _ => of_text(&String::from_utf8_lossy(head)),
    }
}

fn of_object(start: &Start) -> Result<Format, String> {
    let is_record_field = |name: &str| VALUE_FIELDS.contains(&name) || OTHER_FIELDS.contains(&name);
    let has_value = VALUE_FIELDS.iter().any(|name| start.has(&[name]));
    let is_record = has_value && (start.has(&["key"]) || start.is_cut_off);
    match () {
        () if start.has(&[HEADER]) => Ok(Format::Export),
        () if start.has(&["backup", "node_id", "created_unix_ms"]) => Ok(Format::Backup),
        () if start.has(&["status", "node_id", "role", "data"]) => Ok(Format::Data),
        () if start.has(&["header", "kvs"]) || start.is_etcd_header => Ok(Format::Etcd),
        () if is_record && (start.is_followed || start.names.iter().all(|name| is_record_field(name))) => {
            Ok(Format::Jsonl)
        }
        () if has_value && start.has(&["key"]) => Err(
            "its object has \"key\", \"value\" and other fields: add --format jsonl if it is one key, or --format json if every field is a key"
                .into(),
        ),
        () => Ok(Format::Json),
    }
}

fn of_array(elements: &[u8]) -> Result<Format, String> {
    let start = Start::of(elements);
    let mut first = serde_json::Deserializer::from_slice(elements).into_iter();
    let is_base64 = |mut fields: Fields| fields.take_base64("value").is_ok_and(|bytes| bytes.is_some());
    match first.next().and_then(Result::ok).map(Fields).is_some_and(is_base64) {
        _ if start.has(&["key", "flags"]) => Ok(Format::Consul),
        true => Err(
            "its values may be base64: add --format consul to decode them, or --format jsonl to keep them"
                .into(),
        ),
        false => Ok(Format::Jsonl),
    }
}

fn of_text(text: &str) -> Result<Format, String> {
    match text.lines().enumerate().find(|(_, line)| !env::is_blank(line)) {
        Some((index, line))
            if ["//", "/*", "```"].iter().any(|start| line.trim_start().starts_with(start)) =>
        {
            Err(format!("line {} is a comment or a Markdown fence: remove it", index + 1))
        }
        // The line is not shown: such files hold secrets.
        Some((index, line)) if env::assignment(line).is_none() => Err(format!(
            "its format is unknown: line {} begins neither a JSON object, nor an array of objects, nor NAME=VALUE. Convert YAML, TOML or \
             CSV to JSON first, and give etcdctl -w json",
            index + 1
        )),
        _ => Ok(Format::Env),
    }
}

/// The first object of a file, as far as the head has it.
#[derive(Default)]
struct Start {
    /// Of its fields, in lower case.
    names: Vec<String>,
    /// It has the header of an etcd response, which is all that an empty one has.
    is_etcd_header: bool,
    is_cut_off: bool,
    /// Another text comes after it.
    is_followed: bool,
}

impl Start {
    fn of(head: &[u8]) -> Start {
        let (mut start, mut parser) = (Start::default(), serde_json::Deserializer::from_slice(head));
        match parser.deserialize_map(&mut start) {
            Ok(()) => start.is_followed = parser.end().is_err(),
            // The reader of the format reports a fault.
            Err(error) => start.is_cut_off = error.is_eof(),
        }
        start
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.names.iter().any(|own| own == name))
    }
}

impl<'de> Visitor<'de> for &mut Start {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            self.names.push(name.to_ascii_lowercase());
            if name == "header" {
                let header: serde_json::Value = map.next_value()?;
                self.is_etcd_header =
                    ["cluster_id", "revision"].iter().all(|name| header.get(name).is_some());
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}
