//! What a caller may conclude from a failure.

use std::fmt;

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a request failed. The variant says whether anything may have been stored.
///
/// ```
/// use quorate_client::{Cause, Error};
///
/// fn describe(error: &Error) -> &str {
///     match error {
///         Error::OutcomeUnknown { .. } => "read the key before you write it again",
///         _ if error.is(Cause::Conflict) => "somebody else was faster",
///         _ => "nothing was stored",
///     }
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// Nothing was stored, by any attempt. A read can only fail like this.
    Rejected(Rejection),
    /// The change may have been made, or may still be made. No node could tell before the deadline.
    #[non_exhaustive]
    OutcomeUnknown {
        /// For people.
        message: String,
        /// The same change [with this key](crate::Write::idempotency_key) finds out, and is applied at most once.
        idempotency_key: Option<String>,
    },
}

/// A failure that has stored nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejection {
    /// The class of the failure.
    pub cause: Cause,
    /// The node's error code, such as `too_large`. `None` if no node responded.
    pub code: Option<String>,
    /// For people.
    pub message: String,
    /// After a failed compare-and-swap, the version of the key: 0 if it does not exist.
    pub version: Option<u64>,
    #[doc(hidden)]
    pub hint: Option<Hint>,
}

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The request or the client's configuration is wrong, or a value does not have the expected type.
    Invalid,
    /// The token is missing, wrong, or has too few rights.
    Denied,
    /// There is no such key.
    KeyNotFound,
    /// The lease has ended, or never existed.
    LeaseNotFound,
    /// A compare-and-swap failed, or a lock was not free in time.
    Conflict,
    /// The write would grow a store that is full.
    StoreFull,
    /// No node keeps the changes after the version that a watch began with.
    HistoryGone,
    /// The cluster cannot do it now, for example because it has no leader.
    Unavailable,
    /// No node could be reached, or none responded to a read.
    NoConnection,
    /// See [`Rejection::code`].
    Other,
}

/// Which part of the configuration to check. The commands turn it into advice that names their options.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint {
    Address,
    Certificate,
    Scheme,
    Token,
}

impl Error {
    /// Why it was rejected; `None` if the outcome is unknown.
    pub fn cause(&self) -> Option<Cause> {
        self.rejection().map(|rejection| rejection.cause)
    }

    /// Whether it was rejected for this cause.
    pub fn is(&self, cause: Cause) -> bool {
        self.cause() == Some(cause)
    }

    /// The text for people.
    pub fn message(&self) -> &str {
        match self {
            Error::Rejected(Rejection { message, .. }) | Error::OutcomeUnknown { message, .. } => message,
        }
    }

    pub(crate) fn new(cause: Cause, message: impl Into<String>) -> Error {
        Error::Rejected(Rejection { cause, code: None, message: message.into(), version: None, hint: None })
    }

    pub(crate) fn unknown(message: String) -> Error {
        Error::OutcomeUnknown { message, idempotency_key: None }
    }

    pub(crate) fn rejection(&self) -> Option<&Rejection> {
        match self {
            Error::Rejected(rejection) => Some(rejection),
            Error::OutcomeUnknown { .. } => None,
        }
    }

    pub(crate) fn code(&self) -> Option<&str> {
        self.rejection()?.code.as_deref()
    }

    /// The message without its advice.
    #[doc(hidden)]
    pub fn first_line(&self) -> &str {
        self.message().lines().next().unwrap_or_default()
    }

    /// Whether it may go away by itself, as an outage does, so that a loop which supervises calls should go on.
    /// An unknown outcome is transient too: repeat such a change only with its idempotency key, or if a second
    /// one does no harm.
    pub fn is_transient(&self) -> bool {
        matches!(self.cause(), None | Some(Cause::Unavailable | Cause::NoConnection))
    }

    /// Whether no connection was made. A node that is only silent is at least there.
    #[doc(hidden)]
    pub fn is_unconnected(&self) -> bool {
        self.is(Cause::NoConnection)
            && self.rejection().is_some_and(|rejection| rejection.hint.is_some() || rejection.code.is_some())
    }

    /// Changes a rejection. An unknown outcome stays as it is.
    pub(crate) fn with(mut self, change: impl FnOnce(&mut Rejection)) -> Error {
        if let Error::Rejected(rejection) = &mut self {
            change(rejection);
        }
        self
    }

    #[doc(hidden)]
    pub fn into_unavailable(self) -> Error {
        self.with(|rejection| rejection.cause = Cause::Unavailable)
    }

    pub(crate) fn map(mut self, change: impl FnOnce(&str) -> String) -> Error {
        let (Error::Rejected(Rejection { message, .. }) | Error::OutcomeUnknown { message, .. }) = &mut self;
        *message = change(message);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}

pub(crate) fn invalid(problem: impl fmt::Display) -> Error {
    Error::new(Cause::Invalid, problem.to_string())
}
