//! The lock protocol, which `docs/clients.md` describes for other clients.
//!
//! The lock is a key with a TTL, which is written only if there is none. Its holder writes it again, each time for the whole TTL:
//!
//! ```text
//!  written          written again until a node responds            lost               may expire
//!  ├──────────────────────┼────────────────────────────────────────┼──────────────────────┤
//!  0                   1/3 ttl                                  2/3 ttl                  ttl
//! ```
//!
//! No node lets a key expire early, and the holder counts from before it sent the write. So it has a third of the TTL to stop before
//! another one may begin. This does not hold for a holder that was frozen, or whose machine was. Therefore each holder gets a
//! *fencing token*, the version with which it got the lock: it is above all earlier ones, and a resource that rejects a
//! lower token than it has seen excludes late holders (M. Kleppmann, "How to do distributed locking", 2016).
//!
//! That key alone gives mutual exclusion. The `queue` only decides who tries next.
//!
//! Every request may be repeated, and may arrive late from a node that was frozen. So what creates a key has an idempotency key, and
//! every other change is conditional on the key being ours.

mod acquire;
mod clock;
mod contender;
mod poll;
mod queue;
mod requests;

pub(crate) use clock::Moment;
pub use contender::Contender;
pub(crate) use contender::LockValue;
pub use queue::QUEUE_PREFIX;
