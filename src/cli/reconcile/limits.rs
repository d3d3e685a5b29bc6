//! What the cluster and the token allow, so that a key which a node would reject is found before the first write.

use quorate_client::api::{Health, Store};

use super::edit::Edit;
use super::spool::BatchLimits;
use crate::cli::CliError;
use crate::cli::bulk::{Session, Token};
use crate::cli::remote::NodeRequest;
use crate::config::{SETTINGS, format_size, parse_size};
use crate::http::{Bounds, check_key, parse_value};
use crate::store::{is_reserved, json_len};

/// Larger transactions are no faster, keep other clients' writes waiting, and exceed nginx's default limit.
const BATCH_MAX: BatchLimits = BatchLimits { keys: 1024, bytes: 1 << 20 };

/// A transaction without its comparisons and operations.
const TRANSACTION: &str = r#"{"if":[],"then":[]}"#;
/// A write in a transaction without its key and value, with the longest TTL.
const OPERATION: &str = r#"{"op":"write","key":"","value":,"ttl":"2591999999ms"},"#;
/// The comparison that goes with each write, with the longest version.
const COMPARISON: &str = r#"{"key":"","version":18446744073709551615},"#;
/// The body of `/write`.
const WRITE: &str = r#"{"key":"","value":}"#;

/// Characters of a key that an error shows.
const SHOWN_CHARS_MAX: usize = 80;

#[derive(Clone)]
pub(in crate::cli) struct Limits {
    pub batch: BatchLimits,
    /// `None` if the node does not say.
    pub store: Option<Store>,
    key_bytes: usize,
    body_bytes: usize,
    json: Bounds,
    pub token: Token,
    pub history_id: Option<String>,
}

impl Limits {
    pub(super) async fn of(session: &Session) -> Result<Limits, CliError> {
        let Health { shared_settings, store, history_id, .. } =
            session.call(&NodeRequest::get("/health")).await?;
        let shared_settings = shared_settings.unwrap_or_default();
        let token = session.token().await?;
        // A raft member does not list MAX_TAIL.
        let limit = |name: &str| {
            let default = SETTINGS.iter().find(|setting| setting.name == name).map(|setting| setting.default);
            let text = shared_settings.get(name).map(String::as_str).or(default).unwrap_or_default();
            parse_size(text).map_err(|problem| CliError::Failed(format!("the node's {name}: {problem}")))
        };
        let body_bytes = limit("MAX_BODY_BYTES")?;
        // An idempotency record takes a version, and so may the floor that makes room for it.
        let keys = limit("TXN_OPS_MAX")?.min(limit("MAX_TAIL")?.saturating_sub(2));
        let bytes = body_bytes.min(BATCH_MAX.bytes).saturating_sub(TRANSACTION.len());
        Ok(Limits {
            batch: BatchLimits { keys: keys.clamp(1, BATCH_MAX.keys), bytes },
            store,
            key_bytes: limit("MAX_KEY_BYTES")?,
            body_bytes,
            json: Bounds {
                depth_max: limit("MAX_JSON_DEPTH")?,
                number_chars_max: limit("MAX_NUMBER_CHARS")?,
            },
            token,
            history_id,
        })
    }

    /// The bytes that one record of a file may have. Escapes can make a value three times as long there.
    pub(in crate::cli) fn record_bytes(&self) -> usize {
        self.body_bytes.saturating_add(self.key_bytes).saturating_mul(3)
    }

    /// Returns the bytes that the edit takes in a batch. One that no transaction can carry takes all of them.
    pub(in crate::cli) fn check(&self, edit: &Edit) -> Result<usize, String> {
        let value = if let Edit::Write { value, .. } = edit { value.as_str() } else { "null" };
        self.batch_bytes(edit.key(), value).map_err(|problem| {
            format!("key {:?}: {problem}", String::from_iter(edit.key().chars().take(SHOWN_CHARS_MAX)))
        })
    }

    fn batch_bytes(&self, key: &str, value: &str) -> Result<usize, String> {
        check_key(key, self.key_bytes)?;
        if is_reserved(key) {
            return Err("the name is reserved for the store's own records".into());
        }
        if !self.token.covers(key) {
            return Err(format!(
                "the token may use only keys that begin with one of {:?}",
                self.token.prefixes
            ));
        }
        if value.len() > self.body_bytes {
            let limit = format_size(self.body_bytes);
            return Err(format!(
                "as JSON its value has {} bytes, and MAX_BODY_BYTES is {limit}",
                value.len()
            ));
        }
        if matches!(key, "." | "..") && !self.fits_write(key, value) {
            return Err("its value does not fit into /write, and its name not into a URL".into());
        }
        if !self.fits_below(3, value) {
            // Without the position in this text, which is none in the file.
            let without_place = |problem: String| problem.split(", at ").take(1).collect::<String>();
            parse_value(value.as_bytes(), self.json).map_err(without_place)?;
            return Ok(self.batch.bytes);
        }
        Ok(OPERATION.len() + COMPARISON.len() + 2 * json_len(key) + value.len())
    }

    /// Whether `/write` takes it. Only `PUT /kv` takes the largest and the deepest values.
    pub(super) fn fits_write(&self, key: &str, value: &str) -> bool {
        WRITE.len() + json_len(key) + value.len() <= self.body_bytes && self.fits_below(1, value)
    }

    /// The body of a transaction has three levels around a value, and that of `/write` has one.
    fn fits_below(&self, levels: usize, value: &str) -> bool {
        let fits = |depth_max| parse_value(value.as_bytes(), Bounds { depth_max, ..self.json }).is_ok();
        self.json.depth_max.checked_sub(levels).is_some_and(fits)
    }
}
