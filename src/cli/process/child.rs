//! Child processes, which never outlive this one: the nodes of `cluster`, and the command of `lock`.
//!
//! The kernel sends the signal when the thread ends that started the process, even if it was killed with SIGKILL. A process
//! can only ask for it by itself. A foreign program does not, so `lock` starts this binary, which asks and then becomes that
//! program: the request survives `exec`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::process::Child;

use crate::cli::CliError;

#[derive(Args)]
pub(crate) struct ExecArgs {
    /// Exit when this process, which must be the parent, exits
    #[arg(long, value_name = "PID")]
    pub(crate) die_with_parent: i32,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// The binary that is running, even if its file has been replaced or deleted.
pub(crate) fn own_program() -> PathBuf {
    // Its path is preferred, because that names the process in `ps`.
    std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into())
}

/// A hidden command of this binary that takes [`ExecArgs`].
pub(crate) fn tied_command(name: &str, words: &[OsString]) -> Command {
    let mut command = Command::new(own_program());
    command.args([name, "--die-with-parent", &std::process::id().to_string(), "--"]).args(words);
    command
}

/// Asks a child to end (SIGTERM).
pub(crate) fn terminate(child: &Child) {
    // Its id is certainly its own only until it is reaped.
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Becomes another program. Returns only if that fails, with the exit code that shells have for it.
pub(crate) fn exec(args: ExecArgs) -> Result<(), CliError> {
    die_with_parent(args.die_with_parent)?;
    let mut words = args.command.into_iter();
    let program = words.next().unwrap_or_default();
    let error = Command::new(&program).args(words).exec();
    let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
    Err(CliError::CommandEnded(code, format!("cannot run {}: {error}", program.display())))
}

/// The kernel kills this process when the thread that started it ends. With SIGKILL, because a process that is stopped
/// (SIGSTOP) heeds nothing else.
pub(crate) fn die_with_parent(parent: i32) -> Result<(), CliError> {
    signal_at_end_of(parent, Signal::KILL)
}

/// Asks the kernel for a signal when the thread ends that started this process.
#[cfg(target_os = "linux")]
pub(crate) fn signal_at_end_of(parent: i32, signal: Signal) -> Result<(), CliError> {
    rustix::process::set_parent_process_death_signal(Some(signal))
        .map_err(|error| CliError::Failed(format!("cannot tie this process to its parent: {error}")))?;
    // It may have ended before the line above: then no signal comes any more.
    if !is_parent(parent) {
        return Err(CliError::Failed(format!("process {parent} is not, or no longer, the parent")));
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn signal_at_end_of(_parent: i32, _signal: Signal) -> Result<(), CliError> {
    Ok(())
}

/// Returns true if that process has started this one, and has not ended.
pub(crate) fn is_parent(id: i32) -> bool {
    getppid().map(|pid| pid.as_raw_nonzero().get()) == Some(id)
}
