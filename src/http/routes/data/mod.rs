//! Routes that read and write keys.

pub(crate) mod conditions;
pub(crate) mod delete_prefix;
pub(crate) mod history;
pub(crate) mod idempotency;
pub(crate) mod increment;
pub(crate) mod kv;
pub(crate) mod large;
pub(crate) mod lease;
pub(crate) mod lease_list;
pub(crate) mod list;
pub(crate) mod read_write;
pub(crate) mod reserved;
pub(crate) mod transaction;
pub(crate) mod watch;
