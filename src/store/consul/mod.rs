//! The rules of Consul's KV and session API (docs/consul.md). PURE.
//!
//! Replication knows nothing of them, so they are no log format. A key's attributes live in its value (`item`), and a session is a key
//! with a TTL (`session`). A request is *planned* on a node's own copy (`overlay`, `verbs`), which gives an ordinary transaction that
//! compares the version of every key that the plan has read. If a comparison fails, the request is planned again.
//!
//! A write that changes nothing is submitted too. That makes it a linearizable read, so no `false` rests on a stale copy.

mod item;
mod names;
mod overlay;
mod session;
#[cfg(test)]
mod tests;
mod verbs;

pub(crate) use item::{Item, bytes_of};
pub(super) use names::is_record_name;
pub(crate) use names::{SESSION_BYTES_MAX, SESSION_PREFIX, SessionId};
pub(crate) use session::{Behavior, Session, SessionEnd};
pub(crate) use verbs::{Op, OpError, Plan, Verb};
