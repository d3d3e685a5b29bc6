//! A JSON object of keys and values, bare or as `/data` returns it.

use std::io::Read;

use serde::Deserializer;
use serde::de::Error;

use super::lines::{Source, record_of};
use super::stream::{Entries, Fields, Within, each_text};
use super::{Record, Sink};

/// Several objects in a row are more likely the rows of a table than keys, so they need `--format`.
pub(super) fn read_object(input: impl Read, is_chosen: bool, sink: &mut Sink<'_>) -> Result<(), String> {
    let mut is_first = true;
    each_text(input, |parser| {
        let is_allowed = std::mem::take(&mut is_first) || is_chosen;
        parser.deserialize_map(Entries(&mut |key, value| match is_allowed {
            true => sink.push(Record { key, value, ttl: None }),
            false => Err(
                "JSON Lines need \"key\" and \"value\" in each object. If every field is a key, add --format json. A second object is"
                    .into(),
            ),
        }))
    })
}

pub(super) fn read_listing(input: impl Read, sink: &mut Sink<'_>) -> Result<(), String> {
    each_text(input, |parser| {
        let mut take = |key, fields| {
            record_of(key, Fields(fields), Source::Listing, sink)?
                .map_or(Ok(()), |record| sink.push_own(record))
        };
        let others = parser.deserialize_map(Within("data", Entries(&mut take)))?;
        if !others.contains_key("data") {
            return Err(Error::missing_field("data"));
        }
        if let Some(next) = others.get("next").and_then(|next| next.as_str()) {
            sink.note("the listing was limited, and ends there", next);
        }
        Ok(())
    })
}
