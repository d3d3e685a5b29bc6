//! Fields and operations that this version does not know.
//!
//! A member that skipped a part of a log entry, a forwarded write or a snapshot record would apply something other than its peers, and
//! nothing would show it. So these are rejected. The envelopes of messages (header, hello, append, vote) ignore unknown fields, so
//! that a later release can add to them.

use serde::{Deserialize, Deserializer, Serialize, de};

use crate::wire::Refusal;

/// Returns true if a parse error is about an unknown field or operation. serde_json has one category for all errors of content, so
/// only the text distinguishes them.
pub(crate) fn names_unknown(error: &str) -> bool {
    error.contains("unknown field `") || error.contains("unknown variant `")
}

/// Adds the likely cause to a parse error that names an unknown field or operation.
pub(crate) fn explain(error: String) -> String {
    if !names_unknown(&error) {
        return error;
    }
    // The advice comes first, because `/health` shortens long errors.
    format!("a newer version of quorate probably wrote it, and is needed to read it: {error}")
}

/// [`explain`] for a rejected message.
pub(crate) fn explain_refusal(refusal: Refusal) -> Refusal {
    Refusal { message: explain(refusal.message), ..refusal }
}

/// Rejects unknown fields at any depth, for types that tolerate them elsewhere. It allocates for each field, so the types on the
/// write path have `deny_unknown_fields` instead.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct Strict<T>(pub T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Strict<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Strict<T>, D::Error> {
        let mut unknown: Option<String> = None;
        let value = serde_ignored::deserialize(deserializer, |path| {
            unknown.get_or_insert_with(|| path.to_string());
        })?;
        match unknown {
            Some(path) => Err(de::Error::custom(format!("unknown field `{path}`"))),
            None => Ok(Strict(value)),
        }
    }
}

/// Parses a text that may have no unknown field.
pub(crate) fn parse_strictly<'de, T: Deserialize<'de>>(json: &'de str) -> Result<T, String> {
    serde_json::from_str(json).map(|Strict(value)| value).map_err(|error| error.to_string())
}
