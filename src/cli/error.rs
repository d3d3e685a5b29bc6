//! Why a command failed, classified by what its caller may conclude.
//!
//! A kind says what is known about the cluster, not which line of code failed: after "unavailable" a script may send
//! the same write again, after "unknown outcome" it must check first. `main` gives each kind its exit code.

/// The exit codes as `--help` and docs/cli.md have them.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  failure: the node rejected the request, or the output cannot be written
  2  usage: the arguments, the settings or the request are invalid
  3  no such key, member or token; for `lease`, no such lease
  4  condition failed: --if-version, a comparison, or a lock held past --wait
  5  unavailable, store full, or not the leader: nothing was stored
  6  unknown outcome: the change may be made now or later, or a lock was lost
  7  no connection, or no response to a request that changes nothing";

/// The same on one line, for each command that talks to a node.
pub(super) const EXIT_CODES_SHORT: &str = "\
Exit codes: 0 success, 1 failure, 2 usage, 3 no such key or member, 4 condition failed, 5 unavailable or not the leader, \
6 unknown outcome, 7 no connection (see `quorate --help`)";

/// Why a command failed. The message is for a person; it is empty if all has been said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CliError {
    /// Arguments, settings or the request itself are wrong, or a port is in use.
    Usage(String),
    /// A failure of no other kind.
    Failed(String),
    /// There is no such key, or no such member.
    NoSuchKey(String),
    /// The key is at another version than the condition names. Nothing was stored.
    ConditionFailed(String),
    /// The cluster cannot do it now, its store is full, or this node is not the leader. Nothing was stored.
    Unavailable(String),
    /// A change whose outcome is not known.
    UnknownOutcome(String),
    /// No connection to a node, or no answer to a request that changes nothing.
    NoConnection(String),
    /// The command that `lock` ran has ended with this code.
    CommandEnded(u8, String),
}

impl CliError {
    /// The text for people.
    pub fn message(&self) -> &str {
        match self {
            CliError::Usage(message)
            | CliError::Failed(message)
            | CliError::NoSuchKey(message)
            | CliError::ConditionFailed(message)
            | CliError::Unavailable(message)
            | CliError::UnknownOutcome(message)
            | CliError::NoConnection(message)
            | CliError::CommandEnded(_, message) => message,
        }
    }

    /// Returns an error of the same kind with another message.
    #[must_use]
    pub(super) fn map(mut self, change: impl FnOnce(&str) -> String) -> CliError {
        let message = match &mut self {
            CliError::Usage(message)
            | CliError::Failed(message)
            | CliError::NoSuchKey(message)
            | CliError::ConditionFailed(message)
            | CliError::Unavailable(message)
            | CliError::UnknownOutcome(message)
            | CliError::NoConnection(message)
            | CliError::CommandEnded(_, message) => message,
        };
        *message = change(message);
        self
    }

    /// The same kind without a message: the node's answer was printed already.
    #[must_use]
    pub(super) fn without_message(self) -> CliError {
        self.map(|_| String::new())
    }
}
