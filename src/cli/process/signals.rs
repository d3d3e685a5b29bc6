//! The signals that ask a command to stop. It knows nothing of what stopping means.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::cli::CliError;

/// Ctrl-C, a terminal that is gone, and all others that end a process unless it catches them and that people or tools send.
const KINDS: [(&str, Signal); 7] = [
    ("SIGINT", Signal::INT),
    ("SIGTERM", Signal::TERM),
    ("SIGQUIT", Signal::QUIT),
    ("SIGHUP", Signal::HUP),
    ("SIGUSR1", Signal::USR1),
    ("SIGUSR2", Signal::USR2),
    ("SIGALRM", Signal::ALARM),
];

/// True until the command catches [`StopSignals`].
static IS_UNCAUGHT: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Lets these signals end process 1 like any other, with exit code 128 + N. The kernel drops those for which it has no handler,
/// so `docker stop` would have to wait and kill it.
pub(crate) fn stay_stoppable_as_process_1() -> Result<(), CliError> {
    if std::process::id() != 1 {
        return Ok(());
    }
    for signal in
        KINDS.into_iter().filter(|(_, signal)| !is_ignored(*signal)).map(|(_, signal)| signal.as_raw())
    {
        signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, IS_UNCAUGHT.clone())
            .map_err(not_caught)?;
    }
    Ok(())
}

fn not_caught(error: std::io::Error) -> CliError {
    CliError::Failed(format!("cannot catch signals: {error}"))
}

/// Lets a write to a file that has reached the limit of its size (`ulimit -f`) fail, as one to a full disk does. The signal that comes with it
/// would end the process, and a log that cannot grow must not end a node.
pub(crate) fn survive_full_files() -> Result<(), CliError> {
    let caught = signal_hook::flag::register(signal_hook::consts::SIGXFSZ, Arc::default());
    caught.map(drop).map_err(|error| CliError::Failed(format!("cannot catch SIGXFSZ: {error}")))
}

/// The signals of [`KINDS`], caught from the moment this is made.
///
/// A SIGHUP that whoever started this process ignores stays ignored, so that `nohup` does what it says.
pub(crate) struct StopSignals(Vec<((&'static str, Signal), unix::Signal)>);

impl StopSignals {
    pub(crate) fn catch() -> Result<StopSignals, CliError> {
        // To catch a signal is to ignore it no longer.
        let wanted = KINDS.into_iter().filter(|(_, signal)| *signal != Signal::HUP || !is_ignored(*signal));
        let caught = wanted
            .map(|kind| unix::signal(SignalKind::from_raw(kind.1.as_raw())).map(|stream| (kind, stream)));
        let caught = caught.collect::<Result<_, _>>().map_err(not_caught)?;
        IS_UNCAUGHT.store(false, Ordering::SeqCst);
        Ok(StopSignals(caught))
    }

    /// Waits for the next one and names it.
    pub(crate) async fn next(&mut self) -> &'static str {
        self.next_kind().await.0
    }

    /// Waits for the next one, to forward it.
    pub(crate) async fn next_signal(&mut self) -> Signal {
        self.next_kind().await.1
    }

    pub(crate) async fn next_kind(&mut self) -> (&'static str, Signal) {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let arrived =
                all.find_map(|(kind, stream)| stream.poll_recv(context).is_ready().then_some(*kind));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// The signals of [`KINDS`] that are ignored until they are caught.
pub(crate) fn ignored() -> Vec<Signal> {
    KINDS.into_iter().map(|(_, signal)| signal).filter(|signal| is_ignored(*signal)).collect()
}

/// Ends the process as if it had not caught the signal: only then does a shell stop its script at Ctrl-C. Process 1 cannot end so, and
/// gets the error with the same exit code.
pub(crate) fn die_of(signal: Signal) -> CliError {
    if std::process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
    }
    CliError::CommandEnded(128 + signal.as_raw() as u8, String::new())
}

/// Returns true if this process ignores the signal, as far as the system reports it.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    mask >> (signal.as_raw() - 1) & 1 == 1
}
