//! The rules of Consul's KV and session API (docs/consul.md). PURE.
//!
//! Replication knows nothing of them, so they are no log format. A key's attributes live in its value (`item`), and a session is a key
//! with a TTL (`session`). The leader *plans* a request (`overlay`, `verbs`) on the state that it will be applied to, which gives an ordinary
//! transaction.
//!
//! A write that changes nothing is committed too. That makes it a linearizable read, so no `false` rests on a deposed leader's copy.

mod holders;
mod item;
mod names;
mod overlay;
mod session;
#[cfg(test)]
mod tests;
mod verbs;

pub(super) use holders::Holders;
pub use item::Item;
pub(crate) use item::{bytes_of, named_holder};
pub use names::SessionId;
pub(super) use names::is_record_name;
pub(crate) use names::{SESSION_BYTES_MAX, SESSION_PREFIX};
pub use session::{Behavior, Session, SessionEnd};
pub(crate) use verbs::plan;
pub use verbs::{Op, OpError, Report, Verb};
