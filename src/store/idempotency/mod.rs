//! What a store remembers of requests with an `Idempotency-Key`.

pub(crate) mod key;
pub(crate) mod record;
pub(crate) mod table;
