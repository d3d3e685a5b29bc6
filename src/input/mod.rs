//! Input as people type and save it. Requests, files, standard input, options and settings all pass through here, so a spelling that
//! one of them accepts works in all. Durations and sizes are in `units`.

mod encoding;
mod packing;
mod words;

pub(crate) use encoding::{Content, Decoder, is_utf16, reader, to_utf8};
pub(crate) use packing::packing;
pub(crate) use quorate_client::raw::unquote;
pub(crate) use words::{QuorumSize, parse_bool};
