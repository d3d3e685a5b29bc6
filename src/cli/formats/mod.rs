//! The files that `import` reads, and the one that `export` writes.
//!
//! Every reader streams: it holds one record at a time, and hands it to a [`Sink`]. A reader that has returned `Ok` has seen the whole
//! input. Its error names the place and the fault, but not the file.

mod backup;
mod detect;
mod env;
mod foreign;
mod json;
mod lines;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use clap::ValueEnum;
use flate2::bufread::MultiGzDecoder;
use serde::Serialize;
use serde_json::value::RawValue;

use super::output::remark;
use crate::input;
use crate::store::consul::Item;
use crate::store::{PROBE_PREFIX, Ttl, is_reserved};
pub(super) use lines::ExportWriter;

/// Bytes at the start of the input that decide its format.
const HEAD_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    /// The output of `quorate export`
    Export,
    /// A file of `quorate backup`
    Backup,
    /// The output of `quorate data --json`
    Data,
    /// A JSON object of keys and values
    Json,
    /// JSON Lines, or a JSON array, of objects with "key" and "value"
    #[value(alias = "ndjson")]
    Jsonl,
    /// Lines of NAME=VALUE
    #[value(alias = "dotenv")]
    Env,
    /// The output of `consul kv export`
    Consul,
    /// The output of `etcdctl get -w json`
    Etcd,
}

/// A key as a file has it.
pub(super) struct Record {
    pub key: String,
    pub value: Box<RawValue>,
    pub ttl: Option<Ttl>,
}

/// Takes the records of a file, and counts what it had that no record carries.
pub(super) struct Sink<'a> {
    take: &'a mut dyn FnMut(Record) -> Result<(), String>,
    notes: Notes,
}

impl Sink<'_> {
    fn push(&mut self, record: Record) -> Result<(), String> {
        let json = record.value.get();
        if json.contains("$session") && Item::parse(json, 0).session.is_some() {
            self.skip_leased(&record.key);
            return Ok(());
        }
        (self.take)(record)
    }

    /// For a key of a quorate cluster, which may be one that no client can write.
    fn push_own(&mut self, record: Record) -> Result<(), String> {
        if is_reserved(&record.key) || record.key.starts_with(PROBE_PREFIX) {
            self.note("left out, because the name is reserved", &record.key);
            return Ok(());
        }
        self.push(record)
    }

    /// Without its lease, the lock or the registration of a dead program would stay for ever.
    fn skip_leased(&mut self, key: &str) {
        self.note("left out, because a lease cannot be copied", key);
    }

    fn note(&mut self, what: &str, key: &str) {
        match self.notes.0.get_mut(what) {
            Some((count, _)) => *count += 1,
            None => _ = self.notes.0.insert(what.to_owned(), (1, key.to_owned())),
        }
    }
}

/// What happened to some keys, to how many, and the first of them.
#[derive(Debug, Default)]
pub(super) struct Notes(BTreeMap<String, (u64, String)>);

impl Notes {
    pub(super) fn print(&self) {
        for (what, (count, first)) in &self.0 {
            remark(&match count {
                1 => format!("the key {first:?}: {what}"),
                _ => format!("{count} keys, the first {first:?}: {what}"),
            });
        }
    }
}

/// Reads all of `input`, which may be gzipped and in any encoding of [`input`]. Without a `format`, its start decides.
pub(super) fn read(
    input: impl Read,
    format: Option<Format>,
    take: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<(Format, Notes), String> {
    let (head, rest) = decoded(input).map_err(|error| error.to_string())?;
    // An empty input is most likely the output of a command that has failed.
    if head.trim_ascii().is_empty() && (head.len() as u64) < HEAD_BYTES {
        return Err("it is empty".into());
    }
    let is_chosen = format.is_some();
    let format = format.map_or_else(|| detect::format_of(&head), Ok)?;
    let input = BufReader::new(Cursor::new(head).chain(rest));
    let mut sink = Sink { take, notes: Notes::default() };
    match format {
        Format::Export => lines::read_export(input, &mut sink),
        Format::Backup => backup::read(input, &mut sink),
        Format::Data => json::read_listing(input, &mut sink),
        Format::Json => json::read_object(input, is_chosen, &mut sink),
        Format::Jsonl => lines::read(input, &mut sink),
        Format::Env => env::read(input, &mut sink),
        Format::Consul => foreign::read_consul(input, &mut sink),
        Format::Etcd => foreign::read_etcd(input, is_chosen, &mut sink),
    }?;
    Ok((format, sink.notes))
}

/// The head of the input as UTF-8, and the rest.
fn decoded<'a>(input: impl Read + 'a) -> io::Result<(Vec<u8>, impl Read + 'a)> {
    let (magic, rest) = split(BufReader::new(input), 2)?;
    let is_gzip = magic == [0x1f, 0x8b];
    let input = Cursor::new(magic).chain(rest);
    let input: Box<dyn BufRead> = match is_gzip {
        true => Box::new(BufReader::new(Gzip(MultiGzDecoder::new(input)))),
        false => Box::new(input),
    };
    split(input::reader(input)?, HEAD_BYTES)
}

fn split<R: Read>(mut input: R, bytes: u64) -> io::Result<(Vec<u8>, R)> {
    let mut head = Vec::new();
    input.by_ref().take(bytes).read_to_end(&mut head)?;
    Ok((head, input))
}

/// Says that its errors are those of gzip.
struct Gzip<R>(MultiGzDecoder<R>);

impl<R: BufRead> Read for Gzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("its gzip stream is cut off or damaged ({error})"))
        };
        self.0.read(buffer).map_err(named)
    }
}

fn string_value(text: &str) -> Result<Box<RawValue>, String> {
    serde_json::value::to_raw_value(text).map_err(|error| error.to_string())
}

fn json_value(json: String) -> Result<Box<RawValue>, String> {
    RawValue::from_string(json).map_err(|error| format!("the value is not JSON ({error})"))
}

/// A temporary file without a name, so that it is gone however the command ends.
pub(super) fn temporary_file() -> Result<std::fs::File, String> {
    tempfile::tempfile().map_err(|error| temporary_file_failed(&error))
}

pub(super) fn temporary_file_failed(error: &io::Error) -> String {
    format!(
        "cannot use a temporary file ({error}): set TMPDIR to a writable directory with room for the data"
    )
}
