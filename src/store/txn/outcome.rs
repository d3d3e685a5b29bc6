//! The outcome of a transaction.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::store::{Value, Version};

/// Bytes of read values that are remembered with an outcome, at most.
pub(crate) const REMEMBERED_BYTES_MAX: usize = 4 << 10;

/// The outcome of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionOutcome {
    /// All comparisons held.
    pub succeeded: bool,
    /// The last version given to a write; the store's, if nothing was written.
    pub version: Version,
    /// The result of each operation of the branch, in order.
    pub results: Vec<TransactionResult>,
    /// It was carried out before: this is the outcome of then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replayed: bool,
}

impl TransactionOutcome {
    /// The outcome of a write of one key, or of a delete.
    pub(crate) fn of_write(version: Version) -> TransactionOutcome {
        let result = TransactionResult { version, value: None };
        TransactionOutcome { succeeded: true, version, results: vec![result], is_replayed: false }
    }

    /// Bytes of the values that were read.
    pub(crate) fn read_bytes(&self) -> usize {
        self.results.iter().filter_map(|result| result.value.as_ref()).map(|value| value.as_str().len()).sum()
    }

    /// The same to be remembered: without the values that were read, if they are large.
    pub(crate) fn remembered(self: &Arc<Self>) -> Arc<TransactionOutcome> {
        if self.read_bytes() <= REMEMBERED_BYTES_MAX {
            return self.clone();
        }
        let results =
            self.results.iter().map(|result| TransactionResult { version: result.version, value: None });
        Arc::new(TransactionOutcome { results: results.collect(), ..**self })
    }
}

/// The result of one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionResult {
    /// The version that was given or read; 0 if there was nothing to delete or to read.
    pub version: Version,
    /// The value that was read.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::store::present")]
    pub value: Option<Value>,
}

/// Why a transaction is not carried out. Nothing is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum TransactionError {
    /// It reads too much.
    #[error(
        "the values that the transaction reads have more than 1 MiB, or 16 KiB with an Idempotency-Key: nothing was stored; read \
         large values with /read"
    )]
    ReadTooLarge,
    /// Another request had the same `Idempotency-Key`.
    #[error(
        "another request was sent with this Idempotency-Key: nothing was stored; each request needs a key of its own"
    )]
    RetryKeyReused,
}
