//! What the cluster and the token allow, so that a key which a node would reject is found before the first write.

use quorate_client::api::{Health, Store};
use serde::Deserialize;

use super::spool::BatchLimits;
use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::formats::Record;
use crate::cli::target::{Effect, NodeRequest, parse};
use crate::config::{SETTINGS, format_size, parse_size};
use crate::http::{Bounds, check_key, parse_value};
use crate::store::{is_reserved, json_len};

/// Larger transactions are no faster, and keep other clients' writes waiting.
const BATCH_MAX: BatchLimits = BatchLimits { keys: 1024, bytes: 1 << 20 };

/// A transaction without its comparisons and operations.
const TRANSACTION: &str = r#"{"if":[],"then":[]}"#;
/// A write in a transaction without its key and value, with the longest TTL.
const OPERATION: &str = r#"{"op":"write","key":"","value":,"ttl":"2591999999ms"},"#;
/// The comparison that keeps an existing key.
const COMPARISON: &str = r#"{"key":"","exists":false},"#;
/// The body of `/write`.
const WRITE: &str = r#"{"key":"","value":}"#;

/// Characters of a key that an error shows.
const SHOWN_CHARS_MAX: usize = 80;

pub(super) struct Limits {
    pub batch: BatchLimits,
    /// `None` if the node does not say.
    pub store: Option<Store>,
    key_bytes: usize,
    body_bytes: usize,
    json: Bounds,
    /// Of the token; empty for all keys.
    prefixes: Vec<String>,
    keeps_existing: bool,
}

impl Limits {
    pub(super) async fn of(session: &Session, keeps_existing: bool) -> Result<Limits, CliError> {
        #[derive(Default, Deserialize)]
        struct Token {
            role: Option<String>,
            prefixes: Vec<String>,
        }
        let Health { shared_settings, store, .. } = session.call(&NodeRequest::get("/health")).await?;
        let shared_settings = shared_settings.unwrap_or_default();
        let token: Token = match session.send(&NodeRequest::get("/api/whoami")).await? {
            // A release without tokens.
            response if response.status == 404 => Token::default(),
            response => parse(&response, Effect::Read)?,
        };
        if token.role.as_deref() == Some("read") {
            return Err(CliError::Failed("the token has the role read, and an import needs write".into()));
        }
        // An older release names only some of them.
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
            prefixes: token.prefixes,
            keeps_existing,
        })
    }

    /// Returns the bytes that the record takes in a batch. One that no transaction can carry takes all of them.
    pub(super) fn check(&self, record: &Record) -> Result<usize, String> {
        self.batch_bytes(&record.key, record.value.get()).map_err(|problem| {
            format!("key {:?}: {problem}", String::from_iter(record.key.chars().take(SHOWN_CHARS_MAX)))
        })
    }

    fn batch_bytes(&self, key: &str, value: &str) -> Result<usize, String> {
        check_key(key, self.key_bytes)?;
        if is_reserved(key) {
            return Err("the name is reserved for the store's own records".into());
        }
        if !self.prefixes.is_empty() && !self.prefixes.iter().any(|prefix| key.starts_with(prefix)) {
            return Err(format!("the token may use only keys that begin with one of {:?}", self.prefixes));
        }
        let key_bytes = json_len(key);
        let alone_bytes = WRITE.len() + key_bytes + value.len();
        if alone_bytes > self.body_bytes {
            let limit = format_size(self.body_bytes);
            return Err(format!("its write has {alone_bytes} bytes, and MAX_BODY_BYTES is {limit}"));
        }
        // The body of a transaction has three levels around a value, and that of `/write` has one.
        let bounds = Bounds { depth_max: self.json.depth_max.saturating_sub(3), ..self.json };
        if self.json.depth_max < 3 || parse_value(value.as_bytes(), bounds).is_err() {
            // Without the position in this text, which is none in the file.
            let without_place = |problem: String| problem.split(", at ").take(1).collect::<String>();
            parse_value(format!("[{value}]").as_bytes(), self.json).map_err(without_place)?;
            return Ok(self.batch.bytes);
        }
        let comparison = if self.keeps_existing { COMPARISON.len() + key_bytes } else { 0 };
        Ok(OPERATION.len() + key_bytes + value.len() + comparison)
    }
}
