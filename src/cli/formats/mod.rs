//! The files that `import` reads, and the one that `export` writes.
//!
//! Every reader but that of a [`tree`] streams: it holds one record at a time, and hands it to a [`Sink`]. A
//! reader that has returned `Ok` has seen the whole input. Its error names the place and the fault, but not
//! the file.
//!
//! Only what is unmistakable is rejected or left out. A guess adds to the [`Notes`].

mod backup;
mod bounded;
mod detect;
mod env;
mod export_lines;
mod foreign;
mod json;
mod lines;
mod notes;
mod stream;
#[cfg(test)]
mod tests;
pub(super) mod tree;
mod values;

use std::io::{self, BufRead, BufReader, Cursor, Read};

use clap::ValueEnum;
use flate2::bufread::MultiGzDecoder;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::input;
use crate::store::{Ttl, is_internal_name};
use bounded::RecordBound;
pub(super) use lines::{ExportWriter, Extent};
pub(super) use notes::Notes;
use values::is_lock;
pub(super) use values::{has_session, is_held_lock, may_be_lock};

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
    /// The output of `consul kv export`, or rows of it
    Consul,
    /// The output of `etcdctl get -w json`, or rows of it
    Etcd,
    /// YAML, with --tree
    #[value(alias = "yml")]
    Yaml,
    /// TOML, with --tree
    Toml,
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
    /// The input has every TTL, and every value as it was stored.
    is_exact: bool,
    notes: Notes,
    bound: RecordBound,
}

impl<'a> Sink<'a> {
    /// For input that is bounded in another way.
    fn new(take: &'a mut dyn FnMut(Record) -> Result<(), String>, is_exact: bool) -> Sink<'a> {
        Sink { take, is_exact, notes: Notes::default(), bound: RecordBound::new(usize::MAX) }
    }

    fn push(&mut self, record: Record) -> Result<(), String> {
        self.bound.end_record();
        let json = record.value.get();
        let envelope = if self.is_exact { None } else { values::respelled_envelope(json) };
        if has_session(envelope.as_deref().unwrap_or(json)) || (record.ttl.is_some() && is_lock(json)) {
            self.skip_lock(&record.key);
            return Ok(());
        }
        if (record.ttl.is_some() || !self.is_exact) && may_be_lock(json) {
            self.note("copied, although it may be a lock. If it is one, delete the copy", &record.key);
        }
        if envelope.is_some() {
            self.note(
                "stored as a JSON object. If it stands for bytes, its row needs \"binary\":true",
                &record.key,
            );
        }
        (self.take)(record)
    }

    /// For a key of a quorate cluster, which may be one that no client can write.
    fn push_own(&mut self, record: Record) -> Result<(), String> {
        if is_internal_name(&record.key) {
            self.leave_out("the name is reserved", &record.key);
            return Ok(());
        }
        self.push(record)
    }

    /// Without its lease, the lock or the registration of a dead program would stay for ever.
    fn skip_leased(&mut self, key: &str) {
        self.leave_out("a lease cannot be copied", key);
    }

    fn skip_lock(&mut self, key: &str) {
        self.leave_out("a lock cannot be copied", key);
    }

    fn leave_out(&mut self, why: &str, key: &str) {
        self.bound.end_record();
        self.notes.leave_out(why, key);
    }

    fn note(&mut self, what: &str, key: &str) {
        self.notes.add(what, key);
    }
}

/// Reads a node's response to `/data?expiry=true`.
pub(super) fn read_listing(
    input: impl Read,
    take: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<Notes, String> {
    let mut sink = Sink::new(take, true);
    json::read_listing(BufReader::new(input), &mut sink).map(|()| sink.notes)
}

/// Reads all of `input`, which may be gzipped and in any encoding of [`input`]. Without a `format`, its start decides, and
/// its `name` only between YAML and `.env`.
pub(super) fn read(
    input: impl Read,
    format: Option<Format>,
    name: &str,
    record_bytes_max: usize,
    take: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<(Format, Notes), String> {
    let (head, rest) = decoded(input).map_err(|error| error.to_string())?;
    // An empty input is most likely the output of a command that has failed.
    if head.trim_ascii().is_empty() && (head.len() as u64) < HEAD_BYTES {
        return Err("it is empty".into());
    }
    let (is_chosen, mut notes) = (format.is_some(), Notes::default());
    let format = format.map_or_else(|| detect::format_of(&head, name, &mut notes.of_file), Ok)?;
    let (whole, mut remarks) = (head.as_slice().chain(rest), 0);
    let bound = RecordBound::new(record_bytes_max);
    let input: Box<dyn Read> = match format {
        // It is copied to a file first.
        Format::Backup => Box::new(whole),
        Format::Export | Format::Jsonl if export_lines::has_export(&head) => {
            Box::new(export_lines::ExportLines::new(BufReader::new(bound.apply(whole)), &mut remarks))
        }
        _ => Box::new(bound.apply(whole)),
    };
    let (input, is_exact) = (BufReader::new(input), matches!(format, Format::Export | Format::Backup));
    let mut sink = Sink { take, is_exact, notes, bound };
    match format {
        Format::Export => lines::read_export(input, &mut sink),
        Format::Backup => backup::read(input, &mut sink),
        Format::Data => json::read_listing(input, &mut sink),
        Format::Json => json::read_object(input, is_chosen, &mut sink),
        Format::Jsonl => lines::read(input, is_chosen, &mut sink),
        Format::Env => env::read(input, name, &mut sink),
        Format::Consul => foreign::read_consul(input, &mut sink),
        Format::Etcd => foreign::read_etcd(input, detect::has_rows(&head), is_chosen, &mut sink),
        Format::Yaml | Format::Toml => return Err("YAML and TOML need --tree".into()),
    }?;
    if remarks > 0 {
        sink.notes.of_file.push(format!("lines of text before or after the export are ignored: {remarks}"));
    }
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
