//! The clients' keys in a backup.

use std::io::{self, BufReader, Read, Seek};

use super::{Record, Sink, json_value, temporary_file, temporary_file_failed};
use crate::store::backup::BackupReader;
use crate::store::{Change, Entry, Ties, is_shown};

/// Reads it twice, because a key may sort before the record that ties it to its lease.
pub(super) fn read(mut input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut copy = temporary_file()?;
    io::copy(&mut input, &mut copy).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => temporary_file_failed(&error),
        _ => error.to_string(),
    })?;
    let mut each_entry = |take: &mut dyn FnMut(Entry) -> Result<(), String>| {
        copy.rewind().map_err(|error| temporary_file_failed(&error))?;
        let mut reader = BackupReader::open(BufReader::new(&copy)).map_err(|error| error.to_string())?;
        while let Some(entry) = reader.next_entry().map_err(|error| error.to_string())? {
            take(entry)?;
        }
        Ok::<_, String>(())
    };
    let mut ties = Ties::default();
    each_entry(&mut |entry| {
        ties.note(&entry);
        Ok(())
    })?;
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
}
