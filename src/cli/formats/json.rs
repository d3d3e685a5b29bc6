//! A JSON object of keys and values, bare or as `/data` returns it.

use std::io::Read;

use quorate_client::envelope::is_envelope;
use serde::Deserializer;
use serde::de::Error;
use serde_json::value::RawValue;

use super::lines::{Source, record_of};
use super::stream::{Entries, Fields, Within, each_text};
use super::values::{is_lock, is_nested};
use super::{Record, Sink};

/// Several objects in a row are more likely the rows of a table than keys, so they need `--format`.
pub(super) fn read_object(input: impl Read, is_chosen: bool, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut is_first = true;
    let mut has_nested = false;
    each_text(input, |parser| {
        let is_allowed = std::mem::take(&mut is_first) || is_chosen;
        parser.deserialize_map(Entries(&mut |key, value: Box<RawValue>| match is_allowed {
            true => {
                has_nested |= is_nested(value.get()) && !is_envelope(value.get());
                sink.push(Record { key, value, ttl: None })
            }
            false => Err(
                "JSON Lines need \"key\" and \"value\" in each object. If every field is a key, add --format json. A second object is"
                    .into(),
            ),
        }))
    })?;

    if has_nested && !is_chosen {
        sink.notes.of_file.push("a nested object stays one value: --tree makes a key of each leaf".into());
    }
    Ok(())
}

pub(super) fn read_listing(input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    each_text(input, |parser| {
        // Only a row with a TTL or a lease shows that the listing was made with `expiry=true`.
        let (mut shows_expiry, mut possible_locks) = (sink.is_exact, Vec::new());
        let mut take = |key, fields| {
            let fields = Fields(fields);
            shows_expiry |= fields.is_true("leased");
            let Some(record) = record_of(key, fields, Source::Listing, sink)? else { return Ok(()) };
            shows_expiry |= record.ttl.is_some();
            if !shows_expiry && is_lock(record.value.get()) {
                sink.bound.end_record();
                possible_locks.push(record);
                return Ok(());
            }
            sink.push_own(record)
        };
        let mut others = parser.deserialize_map(Within("data", Entries(&mut take)))?;
        if !others.0.contains_key("data") {
            return Err(Error::missing_field("data"));
        }
        for record in possible_locks {
            match shows_expiry {
                true => sink.push_own(record).map_err(serde_json::Error::custom)?,
                false => sink.skip_lock(&record.key),
            }
        }
        if let Ok(Some(next)) = others.take::<String>("next", "a string") {
            sink.note("the listing was limited, and ends there", &next);
        }
        Ok(())
    })
}
