//! Runs a command that changes many keys, and says what it has done, also after an error or a signal.

use std::cell::RefCell;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::signals::{StopSignals, die_of, ignored};
use crate::cli::undo::{self, Undo};
use crate::cli::{CliError, print_error};

/// The time that the writes in flight get after Ctrl-C.
const SETTLE_MAX: Duration = Duration::from_secs(2);

/// The time after a signal at which the command ends, even if it could not say what it has done.
const END_MAX: Duration = SETTLE_MAX.saturating_add(undo::LOOK_MAX).saturating_add(Duration::from_secs(2));

/// What such a command has done so far.
pub(in crate::cli) trait Progress {
    /// Lets it send no more changes. Returns whether any is in flight.
    fn interrupt(&mut self) -> bool;
    fn undo(&mut self) -> &mut Undo;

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
    end_if_stuck(ignored.clone())?;
    let mut work = Box::pin(work);
    let conclude = async |result: Result<T, CliError>| {
        report(progress, result.is_ok()).await;
        finish(result?)
    };

    let (signal_name, signal) = loop {
        tokio::select! {
            biased;
            kind = signals.next_kind() => if !ignored.contains(&kind.1) { break kind },
            result = &mut work => return conclude(result).await,
        }
    };

    let is_in_flight = progress.borrow_mut().interrupt();
    if is_in_flight && let Ok(Ok(done)) = timeout(SETTLE_MAX, &mut work).await {
        // The work is complete, but the script that runs this command must still see the signal.
        if let Err(error) = conclude(Ok(done)).await {
            print_error(error.message());
        }
        return Err(die_of(signal));
    }

    drop(work);
    report(progress, false).await;
    print_error(&format!("interrupted by {signal_name}. {}", progress.borrow().state()));
    Err(die_of(signal))
}

async fn report(progress: &RefCell<impl Progress>, has_succeeded: bool) {
    let target = progress.borrow_mut().undo().changed_target();
    if let Some(target) = target
        && let Some(page) = undo::look(&target).await
    {
        progress.borrow_mut().undo().note(&page);
    }
    progress.borrow_mut().report(has_succeeded);
}

/// Watches for signals on a thread of its own, because a write to a full pipe blocks the command's.
fn end_if_stuck(ignored: Vec<Signal>) -> Result<(), CliError> {
    let failed = |error| CliError::Failed(format!("cannot watch for signals: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let mut signals = {
        let _context = runtime.enter();
        StopSignals::catch()?
    };

    let watch = async move {
        loop {
            let (_, signal) = signals.next_kind().await;
            if !ignored.contains(&signal) {
                sleep(END_MAX).await;
                let _ = die_of(signal);
                #[expect(
                    clippy::disallowed_methods,
                    reason = "process 1 does not die of a signal, and main is stuck"
                )]
                std::process::exit(128 + signal.as_raw());
            }
        }
    };
    std::thread::Builder::new().spawn(move || runtime.block_on(watch)).map(drop).map_err(failed)
}
