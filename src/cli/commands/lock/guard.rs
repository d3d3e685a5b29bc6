//! The command of a lock, and the guard that keeps it from outliving the holder.
//!
//! ```text
//!  quorate lock ──▶ guard ──▶ command ──▶ what it starts
//! ```
//!
//! A holder that gets SIGKILL can stop nothing, and the kernel's parent-death signal reaches only a direct child, and only until
//! that changes its user. So a second process stands between the two. When one of holder and guard dies, the other kills the rest.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;

use rustix::process::{Signal, setpgid};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{self, SignalKind};

use super::tree::ProcessTree;
use crate::cli::CliError;
use crate::cli::output::remark;
use crate::cli::process::child::{ExecArgs, is_parent, signal_at_end_of, tied_command};
use crate::cli::process::signals::{StopSignals, ignored};

/// The signals of Ctrl-C and Ctrl-\, which a terminal sends to the command itself.
const KEYBOARD_SIGNALS: [Signal; 2] = [Signal::INT, Signal::QUIT];

/// The holder's signals. They are caught from before it waits, so that none leaves a place in the queue or the lock behind.
pub(super) struct HolderSignals {
    signals: StopSignals,
    origins: SignalsInfo<WithRawSiginfo>,
    /// Such as SIGINT in a background job of a script.
    ignored: Vec<Signal>,
}

impl HolderSignals {
    pub(super) fn catch() -> Result<HolderSignals, CliError> {
        let ignored = ignored();
        // Handlers run in the order of their registration, so the origin is known when `signals` wakes.
        let origins = SignalsInfo::new(KEYBOARD_SIGNALS.map(Signal::as_raw)).map_err(not_started)?;
        Ok(HolderSignals { signals: StopSignals::catch()?, origins, ignored })
    }

    /// Waits for one that would have ended the process.
    pub(super) async fn next_fatal(&mut self) -> Signal {
        loop {
            let signal = self.signals.next_signal().await;
            if !self.ignored.contains(&signal) {
                return signal;
            }
            self.origins.pending().for_each(drop);
        }
    }
}

/// A command under its guard, as the holder sees it.
pub(super) struct GuardedCommand {
    tree: ProcessTree,
    signals: StopSignals,
    /// Who has sent the [`KEYBOARD_SIGNALS`].
    origins: SignalsInfo<WithRawSiginfo>,
    /// It has got a signal, so what it leaves behind may be unfinished work.
    is_interrupted: bool,
}

impl GuardedCommand {
    pub(super) fn start(
        words: &[OsString],
        variables: [(&str, String); 3],
        HolderSignals { signals, origins, .. }: HolderSignals,
    ) -> Result<GuardedCommand, CliError> {
        let mut guard = tied_command("guard", words);
        let tree = ProcessTree::spawn(guard.envs(variables));
        Ok(GuardedCommand { tree: tree.map_err(not_started)?, signals, origins, is_interrupted: false })
    }

    /// Forwards signals until the command has ended, and returns its exit code. Cancel safe.
    pub(super) async fn wait(&mut self) -> u8 {
        loop {
            let (tree, is_interrupted) = (&mut self.tree, self.is_interrupted);
            let ended = async move {
                let status = tree.wait().await;
                if status.signal().is_some() {
                    // The guard was killed.
                    kill(tree).await;
                } else if is_interrupted {
                    // The guard knows nothing of Ctrl-C, and may have left.
                    tree.drain().await;
                }
                exit_code(status)
            };
            let signal = tokio::select! {
                biased;
                signal = self.signals.next_signal() => signal,
                code = ended => return code,
            };
            self.is_interrupted = true;
            if !KEYBOARD_SIGNALS.contains(&signal) {
                self.signal(signal);
                continue;
            }
            // A code above 0 is the kernel's: the terminal has sent it.
            let sent: Vec<_> = self.origins.pending().filter(|origin| origin.si_code <= 0).collect();
            for signal in sent.iter().filter_map(|origin| Signal::from_named_raw(origin.si_signo)) {
                self.signal(signal);
            }
        }
    }

    /// Sends a signal through the guard, as long as that is there.
    pub(super) fn signal(&mut self, signal: Signal) {
        self.is_interrupted = true;
        if !self.tree.signal_child(signal) {
            forward(&mut self.tree, signal);
        }
    }

    /// Kills the command and all that it has started, and returns its exit code.
    pub(super) async fn kill(&mut self) -> u8 {
        kill(&mut self.tree).await;
        exit_code(self.tree.wait().await)
    }
}

/// The guard's process. It ends with the exit code of the command.
pub(crate) async fn guard(args: ExecArgs) -> Result<(), CliError> {
    let holder = args.die_with_parent;
    // So that `killall quorate` does not take holder and guard at once.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(c"lock-guard");
    let mut signals = StopSignals::catch()?;
    let mut exits = unix::signal(SignalKind::child()).map_err(not_started)?;
    signal_at_end_of(holder, Signal::CHILD)?;
    let mut command = tied_command("exec", &args.command);
    // Only the foreground group may use a terminal, and Ctrl-Z must stop holder and command. So there they share a group.
    if File::open("/dev/tty").is_err() {
        command.process_group(0);
    }
    let mut tree = ProcessTree::spawn(&mut command).map_err(not_started)?;
    // A signal to the holder's group, SIGKILL too, must not reach the guard.
    let _ = setpgid(None, None);
    let mut is_interrupted = false;
    loop {
        let ended = async {
            let status = tree.wait().await;
            // What a command leaves behind on purpose does not need the lock. What it could not finish may.
            if is_interrupted || status.signal().is_some() {
                tree.drain().await;
            }
            exit_code(status)
        };
        let orphaned = async {
            while is_parent(holder) {
                exits.recv().await;
            }
        };
        let signal = tokio::select! {
            biased;
            () = orphaned => None,
            signal = signals.next_signal() => Some(signal),
            code = ended => return Err(CliError::CommandEnded(code, String::new())),
        };
        let Some(signal) = signal else {
            kill(&mut tree).await;
            return Err(CliError::Failed(String::new()));
        };
        is_interrupted = true;
        forward(&mut tree, signal);
    }
}

/// A request to stop goes to all, because a shell does not pass it on. Other signals often mean "reload", and would end helpers
/// that do not expect them.
fn forward(tree: &mut ProcessTree, signal: Signal) {
    if signal == Signal::TERM || KEYBOARD_SIGNALS.contains(&signal) {
        tree.signal_all(signal);
    } else {
        tree.signal_child(signal);
    }
}

async fn kill(tree: &mut ProcessTree) {
    for pid in tree.kill().await {
        let pid = pid.as_raw_nonzero();
        remark(&format!("process {pid} runs on without the lock: this user may not kill it"));
    }
}

/// As a shell has it.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

fn not_started(error: io::Error) -> CliError {
    CliError::Failed(format!("cannot start the command: {error}"))
}
