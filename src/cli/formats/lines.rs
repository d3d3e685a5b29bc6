//! JSON Lines with a key in each, and the export: the same between a header and a trailer.
//!
//! ```text
//! {"quorate_export":1}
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
use serde::Deserializer;

use super::stream::{Fields, Objects, each_text};
use super::{Record, Sink, json_value};
use crate::store::Ttl;

/// The format of exports that this program writes and reads.
const FORMAT: u64 = 1;
/// The field of the header that has it.
pub(super) const HEADER: &str = "quorate_export";
/// A record has one of these.
pub(super) const VALUE_FIELDS: [&str; 3] = ["value", "value_text", "value_base64"];
/// What else it may have. A version means nothing in another cluster.
pub(super) const OTHER_FIELDS: [&str; 4] = ["key", "ttl", "ttl_ms", "version"];

/// Different names of ignored fields that are reported: a file may have any number.
const IGNORED_NAMES_MAX: usize = 16;

pub(in crate::cli) struct ExportWriter<W> {
    output: W,
    count: u64,
}

impl<W: Write> ExportWriter<W> {
    pub(in crate::cli) fn begin(mut output: W) -> io::Result<ExportWriter<W>> {
        writeln!(output, "{{\"{HEADER}\":{FORMAT}}}")?;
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

    pub(in crate::cli) fn finish(mut self) -> io::Result<()> {
        writeln!(self.output, "{{\"count\":{}}}", self.count)?;
        self.output.flush()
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
pub(super) fn read(input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut take = |mut fields: Fields| match Line::of(&mut fields)? {
        Line::Record => read_record(fields, sink),
        Line::Header | Line::Trailer(_) => Ok(()),
    };
    each_text(input, |parser| parser.deserialize_any(Objects(&mut take)))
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
    let of_key = |problem: &str| format!("key {key:?}: {problem}");
    let bytes = fields.take_base64("value_base64").map_err(|problem| of_key(&problem))?;
    let text = fields.take("value_text", "a string").map_err(|problem| of_key(&problem))?;
    let value = match (fields.0.remove("value"), text, bytes) {
        (Some(value), None, None) => value,
        (None, Some(json), None) => json_value(json).map_err(|problem| of_key(&problem))?,
        (None, None, Some(bytes)) => json_value(envelope::wrap(&bytes))?,
        (None, None, None) => return Err(of_key("it has no \"value\"")),
        _ => return Err(of_key("it has more than one value")),
    };
    let ttl = read_ttl(&mut fields).map_err(|problem| of_key(&problem))?;
    for name in fields.0.keys().filter(|name| !OTHER_FIELDS.contains(&name.as_str())) {
        match sink.notes.0.len() < IGNORED_NAMES_MAX {
            true => sink.note(&format!("the field {name:?} is ignored"), &key),
            false => sink.note("more fields are ignored", &key),
        }
    }
    sink.push(Record { key, value, ttl })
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
pub(super) fn ttl_of(ttl_ms: u64) -> Result<Ttl, String> {
    let ttl = Ttl::new(Duration::from_millis(ttl_ms).max(Ttl::MIN)).filter(|_| ttl_ms > 0);
    ttl.ok_or_else(|| "\"ttl_ms\" must be above 0, and at most 30 days".into())
}
