//! Runs a command that changes many keys, and says what it has done, also after an error or a signal.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::timeout;

use super::signals::{StopSignals, die_of, ignored};
use crate::cli::{CliError, print_error};

/// The time that the writes in flight get after Ctrl-C.
const SETTLE_MAX: Duration = Duration::from_secs(2);

/// What such a command has done so far.
pub(in crate::cli) trait Progress {
    /// Lets it send no more changes. Returns whether any is in flight.
    fn interrupt(&mut self) -> bool;
    /// Says on standard error what has changed, and how to undo that.
    fn report(&mut self, has_succeeded: bool);
    /// How far it has come, for a command that ends early.
    fn state(&self) -> String;
}

/// `finish` prints the result of `work`.
pub(in crate::cli) async fn run<T>(
    progress: &RefCell<impl Progress>,
    work: impl Future<Output = Result<T, CliError>>,
    finish: impl FnOnce(T) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let ignored = ignored();
    let mut signals = StopSignals::catch()?;
    let mut work = Box::pin(work);

    let conclude = |result: Result<T, CliError>| {
        progress.borrow_mut().report(result.is_ok());
        finish(result?)
    };
    let (signal_name, signal) = loop {
        tokio::select! {
            biased;
            kind = signals.next_kind() => if !ignored.contains(&kind.1) { break kind },
            result = &mut work => return conclude(result),
        }
    };

    let is_in_flight = progress.borrow_mut().interrupt();
    if is_in_flight && let Ok(Ok(done)) = timeout(SETTLE_MAX, &mut work).await {
        // The work is complete, but the script that runs this command must still see the signal.
        if let Err(error) = conclude(Ok(done)) {
            print_error(error.message());
        }
        return Err(die_of(signal));
    }

    drop(work);
    progress.borrow_mut().report(false);
    print_error(&format!("interrupted by {signal_name}. {}", progress.borrow().state()));
    Err(die_of(signal))
}
