//! The clients' keys in a backup.

use std::io::{self, BufReader, Read, Seek};

use super::{Record, Sink, json_value};
use crate::cli::scratch::Scratch;
use crate::store::backup::BackupReader;
use crate::store::{Change, Entry, Ties, is_shown};

/// Reads it twice, because a key may sort before the record that ties it to its lease.
pub(super) fn read(mut input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut copy = Scratch::new().map_err(|error| error.to_string())?;
    io::copy(&mut input, &mut copy).map_err(|error| error.to_string())?;
    let bound = sink.bound.clone();
    let each_entry = |take: &mut dyn FnMut(Entry) -> Result<(), String>| {
        copy.file().rewind().map_err(|error| error.to_string())?;
        let mut reader = BackupReader::open(BufReader::new(bound.apply(copy.file())))
            .map_err(|error| error.to_string())?;
        while let Some(entry) = reader.next_entry().map_err(|error| error.to_string())? {
            bound.end_record();
            take(entry)?;
        }
        Ok::<_, String>(reader.head().created_unix_ms)
    };
    let mut ties = Ties::default();
    let taken_unix_ms = each_entry(&mut |entry| {
        ties.note(&entry);
        Ok(())
    })?;
    sink.notes.taken_unix_ms = Some(taken_unix_ms);

    each_entry(&mut |entry| match &entry.change {
        _ if ties.holds(&entry) => {
            sink.skip_leased(&entry.key);
            Ok(())
        }
        Change::Put { value, ttl } if is_shown(&entry, "") => {
            let value = json_value(value.as_str().to_owned())?;
            sink.push_own(Record { key: entry.key.to_string(), value, ttl: *ttl })
        }
        _ => Ok(()),
    })
    .map(drop)
}
