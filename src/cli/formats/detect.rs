//! The format of a file, from its first bytes. Where two formats would read it differently and both fit, the user has to choose.

use serde::de::{DeserializeOwned, IgnoredAny};

use super::foreign::ETCD_FIELDS;
use super::lines::{BASE64_ADVICE, HEADER, OTHER_FIELDS, VALUE_FIELDS};
use super::stream::{base64_in, shows_base64};
use super::{Format, env, terminal};

/// What a row of Consul may have.
const CONSUL_FIELDS: [&str; 9] =
    ["key", "flags", "value", "session", "lockindex", "createindex", "modifyindex", "namespace", "partition"];

/// The first bytes of files that are no text.
const PACKED: [(&[u8], &str); 5] = [
    (b"PK\x03\x04", "a zip archive"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"\xfd7zXZ", "compressed with xz"),
    (b"BZh91AY", "compressed with bzip2"),
    (b"\x1f\x8b", "gzipped twice"),
];

pub(super) fn format_of(head: &[u8], name: &str) -> Result<Format, String> {
    if let Some((_, what)) = PACKED.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Err(format!("it is {what}: unpack it first"));
    }
    match head.trim_ascii_start() {
        object @ [b'{', ..] => of_object(&Start::of(object)),
        [b'[', elements @ ..] if matches!(elements.trim_ascii_start(), [] | [b'{' | b']', ..]) => {
            of_array(&Start::of(elements))
        }
        _ if head.contains(&0) => Err(
            "it is not text. Instead of a snapshot of etcd or Consul, use the output of `etcdctl get --prefix '' -w json` or `consul kv \
             export`; unpack an archive first"
                .into(),
        ),
        _ => of_text(&String::from_utf8_lossy(head), name),
    }
}

/// Whether it begins with the rows of a dump, without the response around them.
pub(super) fn has_rows(head: &[u8]) -> bool {
    head.trim_ascii_start().starts_with(b"[") || Start::of(head).has(&["key"])
}

fn of_object(start: &Start<'_>) -> Result<Format, String> {
    const ADVICE: &str = "If every field is a key, add --format json";
    let is_record = start.has_any(&VALUE_FIELDS) && (start.has(&["key"]) || start.is_cut_off);
    let is_error = start.has(&["error", "message"])
        && (start.json("status").starts_with(b"\"error\"")
            || (start.has(&["code"]) && start.has_only(&["error", "message", "code"])));
    let is_response = start.has(&["status", "node_id"])
        && (start.json("status").starts_with(b"\"success\"") || start.has(&["role", "version"]));
    let has_only_kvs =
        start.has_only(&["kvs", "count", "more"]) && matches!(start.json("kvs"), [b'[' | b'n', ..]);
    // An empty response of etcd has nothing but its header.
    let is_etcd = start.has(&["header", "kvs"])
        || start.inner("header").has(&["cluster_id", "revision"])
        || (has_only_kvs && start.inner("kvs").is_etcd_row());
    match () {
        () if start.has(&[HEADER]) => Ok(Format::Export),
        () if start.has(&["backup", "node_id", "created_unix_ms"]) => Ok(Format::Backup),
        () if start.has(&["status", "node_id", "role", "data"]) => Ok(Format::Data),
        // As jq leaves it when it picks or sorts the fields.
        () if start.has_only(&["count", "data"]) && start.inner("data").is_listed() => Err(format!("it may be a listing, which needs --format data. {ADVICE}")),
        () if is_etcd || start.is_etcd_row() => Ok(Format::Etcd),
        () if has_only_kvs => Err(format!("it may be a dump of etcd, which is empty or needs --format etcd. {ADVICE}")),
() if start.is_consul_row() => match base64_in(start.json("value")) {
Some(bytes) if shows_base64(&bytes) => Ok(Format::Consul),
_ => Err(format!("its values may be base64: {BASE64_ADVICE}")),
},
        () if is_error => Err(format!(
            "it is an error response: {:?}. {ADVICE}",
            next::<String>(&mut start.json("message")).unwrap_or_default()
        )),
        () if is_record && (start.is_followed || start.has_only_record_fields()) => Ok(Format::Jsonl),
        () if is_record && start.has(&["key"]) => Err(
            "its object has \"key\", \"value\" and other fields: add --format jsonl if it is one key, or --format json if every field is a key"
                .into(),
        ),
        () if is_response => {
            Err(format!("it is a node's response, but no listing. {ADVICE}"))
        }
        () if start.is_listed() => {
            Err(format!("it looks like the \"data\" of a listing: import the whole listing, with its values. {ADVICE}"))
        }
        () => Ok(Format::Json),
    }
}

fn of_array(first: &Start<'_>) -> Result<Format, String> {
    match () {
        () if first.is_etcd_row() => Ok(Format::Etcd),
        () if first.has(&["key", "flags"]) => Ok(Format::Consul),
        () if base64_in(first.json("value")).is_some() => {
            Err(format!("its values may be base64: {BASE64_ADVICE}"))
        }
        () => Ok(Format::Jsonl),
    }
}

fn of_text(text: &str, name: &str) -> Result<Format, String> {
    match text.lines().enumerate().find(|(_, line)| !env::is_blank(line)) {
        None => Ok(Format::Env),
        Some((index, line))
            if ["//", "/*", "```"].iter().any(|start| line.trim_start().starts_with(start)) =>
        {
            Err(format!("line {} is a comment or a Markdown fence: remove it", index + 1))
        }
        _ if env::begins(text) => Ok(Format::Env),
        _ if terminal::has_export(text.as_bytes()) => Ok(Format::Export),
        _ if name.ends_with(".env") => Ok(Format::Env),
        // The line is not shown: such files hold secrets.
        Some((index, _)) => Err(format!(
            "its format is unknown: line {} begins neither a JSON object, nor an array of objects, nor NAME=VALUE. Convert YAML, TOML or \
             CSV to JSON first, give etcdctl -w json, or add --format env for lines of NAME: VALUE",
            index + 1
        )),
    }
}

/// The first object of some JSON, as far as the head has it.
#[derive(Default)]
struct Start<'a> {
    /// Each name in lower case, and the head from its value on.
    fields: Vec<(String, &'a [u8])>,
    /// Or it has a fault, which the reader of the format reports.
    is_cut_off: bool,
    /// Another text comes after it.
    is_followed: bool,
}

impl<'a> Start<'a> {
    fn of(mut rest: &'a [u8]) -> Start<'a> {
        let mut start = Start::default();
        while skip(&mut rest, if start.fields.is_empty() { b"{" } else { b"," })
            && let Some(name) = next::<String>(&mut rest)
            && skip(&mut rest, b":")
        {
            start.fields.push((name.to_ascii_lowercase(), rest));
            next::<IgnoredAny>(&mut rest);
        }
        start.is_cut_off = !skip(&mut rest, b"}");
        start.is_followed = !start.is_cut_off && !rest.is_empty();
        start
    }

    /// Empty if there is no such field.
    fn json(&self, name: &str) -> &'a [u8] {
        self.fields.iter().find(|(own, _)| own == name).map_or(&[], |(_, json)| json)
    }

    /// The object in a field, or the first one of its array.
    fn inner(&self, name: &str) -> Start<'a> {
        let json = self.json(name);
        Start::of(json.strip_prefix(b"[").unwrap_or(json))
    }

    fn has(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.has_any(&[name]))
    }

    fn has_any(&self, names: &[&str]) -> bool {
        self.fields.iter().any(|(name, _)| names.contains(&name.as_str()))
    }

    fn has_only(&self, names: &[&str]) -> bool {
        self.fields.iter().all(|(name, _)| names.contains(&name.as_str()))
    }

    fn has_only_record_fields(&self) -> bool {
        self.has_only(&[&VALUE_FIELDS[..], &OTHER_FIELDS].concat())
    }

    fn is_etcd_row(&self) -> bool {
        self.has_any(&ETCD_FIELDS) && base64_in(self.json("key")).is_some()
    }

    fn is_consul_row(&self) -> bool {
        let value = self.json("value");
        self.has(&["key"])
            && self.has_only(&CONSUL_FIELDS)
            && next::<u64>(&mut self.json("flags")).is_some()
            && (self.is_cut_off || value.starts_with(b"null") || base64_in(value).is_some())
    }

    /// Whether each field is a row of a listing, which has no value after `--keys-only`. The first must be whole.
    fn is_listed(&self) -> bool {
        let is_row = |(index, (_, json)): (usize, &(String, &[u8]))| {
            let (row, is_partial) = (Start::of(json), self.is_cut_off && index + 1 == self.fields.len());
            row.has_only_record_fields()
                && if is_partial { index > 0 } else { next::<u64>(&mut row.json("version")).is_some() }
        };
        !self.fields.is_empty() && self.fields.iter().enumerate().all(is_row)
    }
}

/// Passes over `token` and the white space around it, if it comes next.
fn skip(rest: &mut &[u8], token: &[u8]) -> bool {
    rest.trim_ascii_start().strip_prefix(token).map(|after| *rest = after.trim_ascii_start()).is_some()
}

/// Takes a JSON value from the start of `rest`.
fn next<T: DeserializeOwned>(rest: &mut &[u8]) -> Option<T> {
    let mut values = serde_json::Deserializer::from_slice(rest).into_iter();
    let value = values.next()?.ok()?;
    *rest = &rest[values.byte_offset()..];
    Some(value)
}
