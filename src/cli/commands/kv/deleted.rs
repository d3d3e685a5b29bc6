//! What a delete of a prefix has done so far.

use std::cell::RefCell;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::cli::CliError;
use crate::cli::bulk::keys;
use crate::cli::process::interrupt::Progress;
use crate::cli::remote::{Effect, parse};
use crate::cli::undo::Undo;
use crate::wire::Response;

/// The response of `/delete_prefix`.
#[derive(Deserialize)]
pub(super) struct Done {
    pub deleted: u64,
    pub version: u64,
}

pub(super) struct Deleted {
    pub count: u64,
    pub undo: Undo,
    /// Requests that were sent, and have no known outcome.
    unconfirmed: usize,
    is_interrupted: bool,
}

impl Deleted {
    pub(super) fn new(undo: Undo) -> Deleted {
        Deleted { count: 0, undo, unconfirmed: 0, is_interrupted: false }
    }
}

/// Sends a delete unless the command was interrupted, and counts it as unconfirmed until its outcome is known.
pub(super) async fn track(
    deleted: &RefCell<Deleted>,
    send: impl Future<Output = Result<Response, CliError>>,
) -> Result<Response, CliError> {
    if deleted.borrow().is_interrupted {
        return Err(CliError::Failed("interrupted".into()));
    }

    deleted.borrow_mut().unconfirmed += 1;
    let sent = send.await;

    let outcome =
        sent.as_ref().map_err(CliError::clone).and_then(|sent| parse::<IgnoredAny>(sent, Effect::Change));
    if !matches!(outcome, Err(CliError::UnknownOutcome(_))) {
        deleted.borrow_mut().unconfirmed -= 1;
    }
    sent
}

impl Progress for Deleted {
    fn interrupt(&mut self) -> bool {
        self.is_interrupted = true;
        self.unconfirmed > 0
    }

    fn undo(&mut self) -> &mut Undo {
        &mut self.undo
    }

    fn report(&mut self, has_succeeded: bool) {
        self.undo.print(has_succeeded && !self.is_interrupted, self.unconfirmed > 0);
    }

    fn state(&self) -> String {
        let open = if self.unconfirmed > 0 { ", and perhaps more" } else { "" };
        format!("The delete stopped after {}{open}. It can be run again.", keys(self.count))
    }
}
