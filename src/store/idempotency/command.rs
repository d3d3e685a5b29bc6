//! The idempotency keys by which the steps of one command, such as a large import, belong together. PURE.
//!
//! Such a key is `quorate:START:ID:` and then anything, with both numbers in decimal. It is stored like any other.

use std::fmt;

use crate::store::Version;

const MARKER: &str = "quorate:";

/// A run of a command that changes keys in several requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Command {
    /// The store's version before its first step.
    pub start: Version,
    /// A random number.
    pub id: u64,
}

impl Command {
    /// The command that an idempotency key names.
    pub(crate) fn of_name(name: &str) -> Option<Command> {
        let (start, rest) = name.strip_prefix(MARKER)?.split_once(':')?;
        let (id, _) = rest.split_once(':')?;
        Some(Command { start: start.parse().ok()?, id: id.parse().ok()? })
    }
}

/// The beginning of the idempotency key of each step.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARKER}{}:{}:", self.start, self.id)
    }
}
