//! JSON Lines with a key in each, and the export: the same between a header and a trailer.
//!
//! ```text
//! {"quorate_export":1,"prefix":""}
//! {"key":"a","value":{"b": 1.0}}
//! {"key":"c","value_text":"[\n1]"}
//! {"key":"d","value_base64":"MIIA/w==","ttl_ms":29500}
//! {"count":3}
//! ```
//!
//! The trailer shows that nothing is missing. Unlike a backup, an export has no checksum, versions or time, so that people can edit it
//! and compare two. Bytes are not written as their envelope, because a tool such as jq would change its spelling.

use std::io::{self, Read, Write};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_client::envelope;
use serde::{Deserializer, Serialize};
use serde_json::value::RawValue;

use super::stream::{Fields, Objects, base64_in, each_text, shows_base64};
use super::values::respelled_envelope;
use super::{Record, Sink, json_value};
use crate::migration::migrate_value;
use crate::store::Ttl;
use crate::store::consul::bytes_of;

/// The format of exports that this program writes and reads.
const FORMAT: u64 = 1;
/// The field of the header that has it.
pub(super) const HEADER: &str = "quorate_export";
/// A record has one of these.
pub(super) const VALUE_FIELDS: [&str; 3] = ["value", "value_text", "value_base64"];
/// What else it may have. A version means nothing in another cluster.
pub(super) const OTHER_FIELDS: [&str; 7] =
    ["key", "ttl", "ttl_ms", "version", "binary", "expires_in_ms", "leased"];

const BASE64_ADVICE: &str =
    "--format consul decodes the values, --format etcd the keys too, and --format jsonl neither";

/// Different names of ignored fields that are reported: a file may have any number.
const IGNORED_NAMES_MAX: usize = 16;

/// What a header says about the keys that its export lacks. An export from before 0.10.0 says nothing.
#[derive(Debug, Default, Serialize)]
pub(in crate::cli) struct Extent {
    /// The prefix that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// It may lack keys below that prefix.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// The prefixes below which a partial export lacks no key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub covers: Vec<String>,
}

impl Extent {
    fn of(header: &mut Fields) -> Result<Extent, String> {
        Ok(Extent {
            prefix: header.take("prefix", "a string")?,
            partial: header.is_true("partial"),
            covers: header.take("covers", "a list of strings")?.unwrap_or_default(),
        })
    }

    /// The prefixes below which the export lacks no key, if its header says.
    pub(in crate::cli) fn complete_prefixes(&self) -> Option<&[String]> {
        if self.partial { Some(&self.covers) } else { self.prefix.as_ref().map(std::slice::from_ref) }
    }
}

pub(in crate::cli) struct ExportWriter<W> {
    output: W,
    count: u64,
}

impl<W: Write> ExportWriter<W> {
    pub(in crate::cli) fn begin(mut output: W, extent: &Extent) -> io::Result<ExportWriter<W>> {
        #[derive(Serialize)]
        struct Header<'a> {
            quorate_export: u64,
            #[serde(flatten)]
            extent: &'a Extent,
        }
        writeln!(output, "{}", serde_json::to_string(&Header { quorate_export: FORMAT, extent })?)?;
        Ok(ExportWriter { output, count: 0 })
    }

    pub(in crate::cli) fn write(&mut self, Record { key, value, ttl }: &Record) -> io::Result<()> {
        let (output, json) = (&mut self.output, value.get());
        write!(output, "{{\"key\":{}", serde_json::to_string(key)?)?;
        // An envelope with further fields would lose them.
        match envelope::unwrap(json).filter(|bytes| envelope::wrap(bytes) == json) {
            Some(bytes) => write!(output, ",\"value_base64\":\"{}\"", STANDARD.encode(bytes))?,
            None if json.contains(['\n', '\r']) || envelope::is_envelope(json) => {
                write!(output, ",\"value_text\":{}", serde_json::to_string(json)?)?;
            }
            None => write!(output, ",\"value\":{json}")?,
        }
        if let Some(ttl) = ttl {
            write!(output, ",\"ttl_ms\":{}", ttl.duration().as_millis())?;
        }
        self.count += 1;
        output.write_all(b"}\n")
    }

    /// Returns the number of keys.
    pub(in crate::cli) fn finish(mut self) -> io::Result<u64> {
        writeln!(self.output, "{{\"count\":{}}}", self.count)?;
        self.output.flush().map(|()| self.count)
    }
}

/// Reads one export, or several in a row.
pub(super) fn read_export(input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    const ADVICE: &str = "--format jsonl imports what is there";
    // The records since the header, until the trailer.
    let mut open = None;
    let mut take = |mut fields: Fields| match (Line::of(&mut fields)?, &mut open) {
        (Line::Header, None) => {
            open = Some(0);
            sink.notes.extents.push(Extent::of(&mut fields)?);
            Ok(())
        }
        (Line::Header, Some(_)) => Err(format!("an export is cut off ({ADVICE}), and another one begins")),
        (Line::Record, Some(count)) => {
            *count += 1;
            read_record(fields, sink)
        }
        (Line::Trailer(counted), Some(count)) if counted == *count => {
            open = None;
            Ok(())
        }
        (Line::Trailer(counted), Some(count)) => {
            Err(format!("the export has {count} keys ({ADVICE}), but its trailer counts {counted}"))
        }
        (_, None) => Err(format!("a line is outside of the export's header and trailer ({ADVICE})")),
    };
    each_text(input, |parser| parser.deserialize_map(Objects(&mut take)))?;
    open.map_or(Ok(()), |count| Err(format!("it is cut off: no trailer follows its {count} keys ({ADVICE})")))
}

/// Passes over the header and the trailer of an export, so that one can be filtered.
pub(super) fn read(input: impl Read, is_chosen: bool, sink: &mut Sink<'_>) -> Result<(), String> {
    let (mut may_be_base64, mut has_evidence) = (!is_chosen, false);
    let mut take = |mut fields: Fields| {
        let Line::Record = Line::of(&mut fields)? else { return Ok(()) };
        let value = fields.0.get("value").filter(|_| may_be_base64);
        match value.and_then(|value| base64_in(value.get().as_bytes())) {
            Some(bytes) => has_evidence |= shows_base64(&bytes),
            None => may_be_base64 &= value.is_some_and(|value| value.get() == "null"),
        }
        read_record(fields, sink)
    };
    each_text(input, |parser| parser.deserialize_any(Objects(&mut take)))?;
    if may_be_base64 && has_evidence {
        sink.notes.of_file.push(format!("the values look like base64, and are not decoded: {BASE64_ADVICE}"));
    }
    Ok(())
}

enum Line {
    Header,
    Record,
    Trailer(u64),
}

impl Line {
    fn of(fields: &mut Fields) -> Result<Line, String> {
        match fields.take::<u64>(HEADER, "a number")? {
            Some(FORMAT) => Ok(Line::Header),
            Some(format) => Err(format!(
                "this program knows exports of format {FORMAT}: use a newer quorate to read format {format}"
            )),
            None if fields.0.len() > 1 => Ok(Line::Record),
            None => Ok(fields.take("count", "a number")?.map_or(Line::Record, Line::Trailer)),
        }
    }
}

fn read_record(mut fields: Fields, sink: &mut Sink<'_>) -> Result<(), String> {
    let key = match fields.0.get("key").map(|key| key.get()) {
        // The ID of a row.
        Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => digits.to_owned(),
        _ => fields.take("key", "a string")?.ok_or("an object has no \"key\"")?,
    };
    record_of(key, fields, Source::Lines, sink)?.map_or(Ok(()), |record| sink.push(record))
}

/// Each takes the fields of the other too, but there they may mean something else.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Lines,
    Listing,
}

/// Reads a row of an export or of a listing. `None` if it is left out.
pub(super) fn record_of(
    key: String,
    mut fields: Fields,
    source: Source,
    sink: &mut Sink<'_>,
) -> Result<Option<Record>, String> {
    if fields.is_true("leased") {
        let is_listed = ["version", "expires_in_ms"].iter().any(|name| fields.0.contains_key(*name));
        if source == Source::Listing || is_listed {
            sink.skip_leased(&key);
            return Ok(None);
        }
        sink.note("copied without a lease, although its row has \"leased\"", &key);
    }
    let of_key = |problem: String| format!("key {key:?}: {problem}");
    let value = read_value(&key, &mut fields, sink).map_err(of_key)?;
    let ttl = read_expiry(&key, &mut fields, source, sink).map_err(of_key)?;
    if fields.is_true("binary") && !envelope::is_envelope(value.get()) {
        sink.note("the field \"binary\" is ignored: bytes belong into \"value_base64\"", &key);
    }
    for name in fields.0.keys().filter(|name| !OTHER_FIELDS.contains(&name.as_str())) {
        match sink.notes.of_keys.len() < IGNORED_NAMES_MAX {
            true => sink.note(&format!("the field {name:?} is ignored"), &key),
            false => sink.note("more fields are ignored", &key),
        }
    }
    Ok(Some(Record { key, value, ttl }))
}

fn read_value(key: &str, fields: &mut Fields, sink: &mut Sink<'_>) -> Result<Box<RawValue>, String> {
    let (bytes, text) =
        (fields.take_base64("value_base64")?, fields.take::<String>("value_text", "a string")?);
    // `jq '{value, value_base64}'` gives null for the one that is missing.
    let mut value = fields.0.remove("value").filter(|value| bytes.is_none() || value.get() != "null");
    if (fields.is_true("binary") || bytes.is_some())
        && let Some(envelope) = value.as_ref().and_then(|value| respelled_envelope(value.get()))
    {
        sink.note("read as bytes instead of a JSON object, because its row marks it as binary", key);
        value = Some(json_value(envelope)?);
    }
    match (value, text, bytes) {
        (Some(value), None, None) => Ok(value),
        // Only `value` has Consul's attributes.
        (Some(value), None, Some(bytes)) if bytes_of(value.get()) == bytes => Ok(value),
        (None, Some(json), None) => json_value(migrate_value(key, &json)),
        (None, None, Some(bytes)) => json_value(envelope::wrap(&bytes)),
        (None, None, None) => Err("it has no \"value\"".into()),
        _ => Err("it has more than one value".into()),
    }
}

fn read_expiry(
    key: &str,
    fields: &mut Fields,
    source: Source,
    sink: &mut Sink<'_>,
) -> Result<Option<Ttl>, String> {
    let mut lenient = |name: &str, ttl: Result<Option<Ttl>, String>| {
        match &ttl {
            Ok(None) => {}
            Ok(Some(_)) => sink.note(&format!("the field {name} is read as its TTL"), key),
            Err(_) => sink.note(&format!("the field {name} is ignored, because it is no valid TTL"), key),
        }
        ttl.unwrap_or_default()
    };
    let (ttl, left) = (read_ttl(fields), read_time_left(fields));
    Ok(match source {
        Source::Lines => ttl?.or_else(|| lenient("\"expires_in_ms\"", left)),
        Source::Listing => lenient("\"ttl\" or \"ttl_ms\"", ttl).or(left?),
    })
}

fn read_time_left(fields: &mut Fields) -> Result<Option<Ttl>, String> {
    fields.take::<u64>("expires_in_ms", "a whole number")?.map(|left_ms| ttl_of(left_ms.max(1))).transpose()
}

fn read_ttl(fields: &mut Fields) -> Result<Option<Ttl>, String> {
    let text = fields.take::<String>("ttl", "a string with a unit, such as \"30s\"")?;
    match (text, fields.take("ttl_ms", "a whole number")?) {
        (Some(_), Some(_)) => Err("it has both \"ttl\" and \"ttl_ms\"".into()),
        (Some(text), None) => Ttl::parse(&text).map(Some),
        (None, ttl_ms) => ttl_ms.map(ttl_of).transpose(),
    }
}

/// A key that has less than the shortest TTL left gets that.
fn ttl_of(ttl_ms: u64) -> Result<Ttl, String> {
    let ttl = Ttl::new(Duration::from_millis(ttl_ms).max(Ttl::MIN)).filter(|_| ttl_ms > 0);
    ttl.ok_or_else(|| "\"ttl_ms\" must be above 0, and at most 30 days".into())
}
