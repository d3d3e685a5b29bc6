//! Tells a file of a newer format from a damaged one.
//!
//! The number is read before anything else, because nothing else in a newer file need make sense here. `docs/architecture/9-formats.md` lists the
//! formats.

use std::io;

use serde::Deserialize;

/// A file whose format this version does not know yet.
#[derive(Debug, thiserror::Error)]
#[error(
    "{what} has format {found}, which is newer than this version reads (quorate {} reads up to {known}); nothing was changed: use the \
     version that wrote it, or a later one",
    env!("CARGO_PKG_VERSION")
)]
pub(crate) struct NewerFormat {
    what: &'static str,
    found: u64,
    known: u32,
}

impl NewerFormat {
    /// Fails if the number `found` is above `known`.
    pub(crate) fn check(what: &'static str, found: u64, known: u32) -> Result<(), NewerFormat> {
        if found > known.into() { Err(NewerFormat { what, found, known }) } else { Ok(()) }
    }

    /// The same for a JSON object with the field `format`, which format 1 leaves out.
    pub(crate) fn check_json(what: &'static str, json: &[u8], known: u32) -> Result<(), NewerFormat> {
        #[derive(Deserialize)]
        struct Numbered {
            format: u64,
        }
        serde_json::from_slice(json)
            .map_or(Ok(()), |Numbered { format }| NewerFormat::check(what, format, known))
    }
}

/// The parts of a release's version such as 0.2.0, in a form that orders versions.
pub(crate) fn release_order(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
}

impl From<NewerFormat> for io::Error {
    fn from(newer: NewerFormat) -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, newer)
    }
}
