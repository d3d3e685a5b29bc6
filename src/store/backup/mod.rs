//! A backup: one state of a store, at one version, as lines of JSON. Bytes in, bytes out; [`verify`] and [`load`] open files. Pure.
//!
//! ```text
//! {"backup":1,"mode":"raft","cluster_id":"…","version":7,"node_id":"n1","created_unix_ms":…,"program":"0.1.0"}   the head
//! {"key":"a","version":3,"value":{"b": 1.0}}                                                         a key, in key order
//! {"key":"c","version":7,"value_text":"[\n1]"}                                   a key whose value has line breaks in it
//! {"count":2,"sha256":"…"}                                                                                      the tail
//! ```
//!
//! A key with a time to live has `"ttl_ms"`, too; it begins again when the backup is restored.
//!
//! Every line ends with a line break, the last one too. The SHA-256 is over every byte before the tail's line, in
//! lower-case hex; it also names the backup. A value's text is kept byte for byte: in `value` as it is, or as a JSON
//! text in `value_text` where it has line breaks, which would end the line. A reader also takes a copy that an editor or a
//! transfer has given CRLF, a byte order mark, UTF-16, or more or fewer line breaks after the tail.
//!
//! The backup holds every write up to `version` and nothing above. Deleted keys are not in it. Readers ignore members of
//! the head that they do not know, and refuse every line of a kind that they do not know: a later program may add kinds
//! of records, and a reader that passed over one would restore less than was saved.
//!
//! [`Stream`] writes one from a [`PointInTimeView`](super::PointInTimeView), chunk by chunk; [`BackupReader`] checks everything it
//! reads. Nothing that a `BackupReader` gave counts until it has given `None`: only then were count and checksum compared.

mod read;
#[cfg(test)]
mod tests;
mod write;

use std::time::Duration;

use memchr::memchr2;
use serde::{Deserialize, Serialize};

use super::{Entry, Version};
use crate::mode::Mode;
use crate::store::Ttl;

pub(crate) use read::{BackupContents, BackupReader, Verified, load, verify, verify_stream};
#[cfg(test)]
pub(crate) use write::written;
pub(crate) use write::{Stream, StreamError};

/// The format that this program writes and reads.
const FORMAT: u32 = 1;
/// Bytes of one line: longer than any value that a node takes, even where every byte of it is escaped.
const LINE_BYTES_MAX: u64 = 8 << 30;

/// The first line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    /// The format: 1.
    pub backup: u32,
    /// The mode of the cluster that was saved.
    pub mode: Mode,
    /// Raft mode: the cluster that was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Quorum mode: the epoch of what was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<String>,
    /// Every write up to this version is in the backup, and none above.
    pub version: Version,
    /// The node that wrote it.
    pub node_id: String,
    /// The time at which it was begun, in milliseconds since 1970.
    pub created_unix_ms: u64,
    /// The version of the program that wrote it.
    pub program: String,
}

impl BackupHead {
    /// The head of a backup that is made now.
    pub(crate) fn new(mode: Mode, version: Version, node_id: &str, created_unix_ms: u64) -> BackupHead {
        BackupHead {
            backup: FORMAT,
            mode,
            cluster_id: None,
            epoch: None,
            version,
            node_id: node_id.to_owned(),
            created_unix_ms,
            program: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// The id of the history that was saved, in either mode.
    pub(crate) fn history(&self) -> &str {
        self.cluster_id.as_deref().or(self.epoch.as_deref()).unwrap_or_default()
    }
}

/// The last line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Tail {
    count: u64,
    sha256: String,
}

/// The description of a backup that was read to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Its head.
    pub head: BackupHead,
    /// Keys in it.
    pub count: u64,
    /// Its checksum, which is also its name.
    pub sha256: String,
    /// Bytes of the longest key.
    pub longest_key_bytes: usize,
    /// Bytes of the longest value.
    pub longest_value_bytes: usize,
}

/// Why a backup cannot be used. Line numbers begin at 1.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// It cannot be read.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// It does not begin as a backup does.
    #[error(
        "it is no backup: its first line is not a header like {{\"backup\":1,…}}; check the path, or use another backup"
    )]
    NotABackup,
    /// It is compressed, or an archive.
    #[error("it is {0}: unpack it first")]
    Packed(&'static str),
    /// A newer program wrote it.
    #[error("{0}: a newer quorate wrote it; use that one to read it")]
    Newer(String),
    /// It is not what was written.
    #[error("it is damaged: line {line}: {what}; use another backup")]
    Damaged {
        /// The line.
        line: u64,
        /// The fault.
        what: String,
    },
}

/// Returns true if the value's text can be written into a line as it is: it has to come back from a JSON parser unchanged.
fn is_plain(text: &str) -> bool {
    let is_space = |byte: u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
    let bytes = text.as_bytes();
    memchr2(b'\n', b'\r', bytes).is_none()
        && !bytes.first().copied().is_some_and(is_space)
        && !bytes.last().copied().is_some_and(is_space)
}

/// The order of a backup, and what a reader checks of each entry beside it.
fn check_entry(entry: &Entry, version_max: Version) -> Result<(), String> {
    if entry.key.is_empty() {
        return Err("the key is empty".into());
    }
    if entry.version == 0 || entry.version > version_max {
        return Err(format!(
            "key {:?} has version {}, the backup is of version {version_max}",
            entry.key, entry.version
        ));
    }
    Ok(())
}

/// Returns true if a key with this TTL is not to be restored from a file that was made at `created_unix_ms`. The
/// file does not say which keys have expired since, but those whose TTL is shorter than its age have, unless they
/// were written again.
pub(crate) fn has_run_out(ttl: Option<Ttl>, created_unix_ms: u64, now_unix_ms: u64) -> bool {
    let age = Duration::from_millis(now_unix_ms.saturating_sub(created_unix_ms));
    ttl.is_some_and(|ttl| ttl.duration() <= age)
}
