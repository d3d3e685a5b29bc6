//! The format of a file, from its first bytes. JSON that only resembles a response or a dump is data, and
//! gets a warning.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::foreign::ETCD_FIELDS;
use super::lines::{HEADER, OTHER_FIELDS, VALUE_FIELDS};
use super::stream::{base64_in, shows_base64};
use super::{Format, env, export_lines};
use crate::input::packing;

/// What a row of Consul may have.
const CONSUL_FIELDS: [&str; 9] =
    ["key", "flags", "value", "session", "lockindex", "createindex", "modifyindex", "namespace", "partition"];

const AS_JSON: &str = "If every field is a key, add --format json";
const DECODED: &str = "its rows look like those of Consul or etcd, so their base64 is decoded. To keep it, \
                       add --format jsonl, or --format json if every field is a key";

pub(super) fn format_of(head: &[u8], name: &str, warnings: &mut Vec<String>) -> Result<Format, String> {
    if let Some(what) = packing(head) {
        return Err(format!("it is {what}: unpack it first"));
    }
    match head.trim_ascii_start() {
        object @ [b'{', ..] => of_object(object, warnings),
        [b'[', elements @ ..] if matches!(elements.trim_ascii_start(), [] | [b'{' | b']', ..]) => {
            Ok(of_array(elements, warnings))
        }
        _ if head.contains(&0) => Err(
            "it is not text. Instead of a snapshot of etcd or Consul, use the output of `etcdctl get --prefix '' -w json` or `consul kv \
             export`; unpack an archive first"
                .into(),
        ),
        _ => of_text(&String::from_utf8_lossy(head), name),
    }
}

/// Rejects for `--tree` what is unmistakably a dump or a response, whose fields are not the user's keys.
pub(super) fn check_tree(json: &[u8]) -> Result<(), String> {
    let start = Start::of(json);
    let is_own = start.has(&[HEADER]) || start.is_node_state() || start.is_error();
    if is_own || start.inner("header").has(&["cluster_id", "revision"]) {
        return Err(format!("it is a dump or a response: import a dump without --tree. {AS_JSON}"));
    }
    Ok(())
}

/// Whether it begins with the rows of a dump, without the response around them.
pub(super) fn has_rows(head: &[u8]) -> bool {
    head.trim_ascii_start().starts_with(b"[") || Start::of(head).has(&["key"])
}

fn of_object(head: &[u8], warnings: &mut Vec<String>) -> Result<Format, String> {
    let start = Start::of(head);
    let is_record = start.has_any(&VALUE_FIELDS) && (start.has(&["key"]) || start.is_cut_off);
    // An empty response of etcd has nothing but its header.
    let is_etcd = start.has(&["header", "kvs"]) || start.inner("header").has(&["cluster_id", "revision"]);
    let etcd_rows = if start.has_only_kvs() { start.json("kvs") } else { head };
    match () {
        () if start.has(&[HEADER]) => Ok(Format::Export),
        () if start.has(&["backup", "node_id", "created_unix_ms"]) => Ok(Format::Backup),
        () if start.has(&["status", "node_id", "role", "data"]) => Ok(Format::Data),
        () if is_etcd => Ok(Format::Etcd),
        () if are_etcd_rows(etcd_rows) => {
            warnings.push(DECODED.into());
            Ok(Format::Etcd)
        }
        () if are_consul_rows(head) => {
            warnings.push(DECODED.into());
            Ok(Format::Consul)
        }
        () if is_record && (start.is_followed() || start.has_only_record_fields()) => Ok(Format::Jsonl),
        () if start.is_error() => {
            Err(format!("it is an error response: {:?}. {AS_JSON}", start.string("message")))
        }
        () if is_record && start.has(&["key"]) => Err(format!(
            "its object has \"key\", \"value\" and other fields: add --format jsonl if it is one key, or \
             --format consul if its value is in base64. {AS_JSON}"
        )),
        () if start.is_node_state() => Err(format!("it is a node's response, but no listing. {AS_JSON}")),
        () => {
            let warning = |what: &str| format!("each field is read as a key, although it may be {what}");
            warnings.extend(resemblance(&start).map(warning));
            Ok(Format::Json)
        }
    }
}

/// What else an object of keys and values may be.
fn resemblance(start: &Start<'_>) -> Option<&'static str> {
    match () {
        // As jq leaves it when it picks or sorts the fields.
        () if start.has_only(&["count", "data"]) && start.inner("data").is_listed() => {
            Some("a listing, which needs --format data")
        }
        () if start.is_listed() => Some("the \"data\" of a listing, which must be imported whole"),
        () if start.has_only_kvs() => Some("a dump of etcd, which is empty or needs --format etcd"),
        () if start.has(&["error", "message"]) && start.has_any(&["status", "code"]) => {
            Some("an error response")
        }
        () if start.has(&["status", "node_id"]) => Some("a node's response"),
        () => None,
    }
}

fn of_array(elements: &[u8], warnings: &mut Vec<String>) -> Format {
    match () {
        () if are_etcd_rows(elements) => {
            warnings.push(DECODED.into());
            Format::Etcd
        }
        () if Start::of(elements).has(&["key", "flags"]) => Format::Consul,
        () => Format::Jsonl,
    }
}

/// The objects at the start of `json`, in an array or one after another.
fn rows(mut json: &[u8]) -> impl Iterator<Item = Start<'_>> {
    std::iter::from_fn(move || {
        while skip(&mut json, b"[") || skip(&mut json, b",") || skip(&mut json, b"]") {}
        let row = Start::of(json);
        json = row.after;
        (!row.fields.is_empty()).then_some(row)
    })
}

/// All rows of the head must fit, because a word may be valid base64 by chance.
fn are_etcd_rows(json: &[u8]) -> bool {
    rows(json).next().is_some_and(|row| row.has_any(&ETCD_FIELDS) && base64_in(row.json("key")).is_some())
        && rows(json).any(|row| row.shows_base64("key"))
        && rows(json).all(|row| row.is_cut_off || (row.may_be_base64("key") && row.may_be_base64("value")))
}

fn are_consul_rows(json: &[u8]) -> bool {
    let first = Start::of(json);
    first.has(&["key"])
        && first.has_only(&CONSUL_FIELDS)
        && first.number("flags").is_some()
        && first.shows_base64("value")
        && rows(json).all(|row| row.is_cut_off || (row.has(&["value"]) && row.may_be_base64("value")))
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
        _ if export_lines::has_export(text.as_bytes()) => Ok(Format::Export),
        _ if name.ends_with(".env") => Ok(Format::Env),
        // The line is not shown: such files hold secrets.
        Some((index, _)) => Err(format!(
            "its format is unknown: line {} begins neither a JSON object, nor an array of objects, nor NAME=VALUE. Add --tree for YAML \
             or TOML, convert CSV to JSON, give etcdctl -w json, or add --format env for lines of NAME: VALUE",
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
    /// The head after its end.
    after: &'a [u8],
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
        if !start.is_cut_off {
            start.after = rest;
        }
        start
    }

    fn is_followed(&self) -> bool {
        !self.after.is_empty()
    }

    /// Empty if there is no such field.
    fn json(&self, name: &str) -> &'a [u8] {
        self.fields.iter().find(|(own, _)| own == name).map_or(&[], |(_, json)| json)
    }

    fn inner(&self, name: &str) -> Start<'a> {
        Start::of(self.json(name))
    }

    /// Empty if the field is no string.
    fn string(&self, name: &str) -> String {
        next(&mut self.json(name)).unwrap_or_default()
    }

    fn number(&self, name: &str) -> Option<u64> {
        next(&mut self.json(name))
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

    fn has_only_kvs(&self) -> bool {
        self.has_only(&["kvs", "count", "more"]) && matches!(self.json("kvs"), [b'[' | b'n', ..])
    }

    fn shows_base64(&self, name: &str) -> bool {
        base64_in(self.json(name)).is_some_and(|bytes| shows_base64(&bytes))
    }

    /// A dump leaves an empty value out, or has `null` for it.
    fn may_be_base64(&self, name: &str) -> bool {
        matches!(self.json(name), [] | [b'"' | b'n', ..])
            && STANDARD_PAD_INDIFFERENT.decode(self.string(name)).is_ok()
    }

    /// Of a node, or of etcd's gateway, which has the message twice and a status code of gRPC.
    fn is_error(&self) -> bool {
        let of_node = self.string("status") == "error" && self.has(&["error", "node_id"]);
        let of_etcd = self.has_only(&["error", "message", "code"])
            && self.string("error") == self.string("message")
            && matches!(self.number("code"), Some(1..=16));
        !self.string("message").is_empty() && (of_node || of_etcd)
    }

    /// The response of `/health`, or a listing that only counts.
    fn is_node_state(&self) -> bool {
        self.has(&["node_id"])
            && matches!(self.string("status").as_str(), "success" | "healthy")
            && matches!(self.string("role").as_str(), "leader" | "follower")
            && self.number("version").is_some()
    }

    /// Whether each field is a row of a listing, which has no value after `--keys-only`. The first must be whole.
    fn is_listed(&self) -> bool {
        let is_row = |(index, (_, json)): (usize, &(String, &[u8]))| {
            let (row, is_partial) = (Start::of(json), self.is_cut_off && index + 1 == self.fields.len());
            row.has_only_record_fields()
                && if is_partial { index > 0 } else { row.number("version").is_some() }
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
