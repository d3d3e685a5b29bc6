//! Tasks that run beside a member for as long as it lives.
//!
//! - `ages` saves the ages of expiring keys, and exchanges them with the other members.
//! - `compaction` takes snapshots and purges the log.
//! - `disk_watch` transfers the leadership when the leader's disk stalls.
//! - `event_log` logs who leads and who is down.
//! - `failover` starts an election as soon as a silent leader's lease has ended.
//! - `slow_elections` starts elections in place of openraft where votes take too long.
//! - `snapshot_repair` writes a snapshot again that was deleted or modified.

pub(crate) mod ages;
pub(crate) mod compaction;
pub(crate) mod disk_watch;
pub(crate) mod event_log;
pub(crate) mod failover;
pub(crate) mod slow_elections;
pub(crate) mod snapshot_repair;
