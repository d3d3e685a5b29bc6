//! Tasks that run beside a member for as long as it lives.

pub(crate) mod ages;
pub(crate) mod compaction;
pub(crate) mod disk_watch;
pub(crate) mod event_log;
pub(crate) mod slow_elections;
