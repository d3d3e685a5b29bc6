//! `quorate lock`: runs a command while it holds a lock, so that of many machines one at a time does a thing.
//!
//! `quorate_client::raw::Contender` has the protocol. A lock counts as lost after two thirds of its TTL without a renewal. The command
//! then gets SIGTERM, and SIGKILL just before the TTL is over, so it has ended by the time another one may begin.

mod guard;
mod tree;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use quorate_client::Lost;
use quorate_client::raw::Contender;
use rustix::process::Signal;
use tokio::time::{Instant, timeout_at};

use crate::cli::CliError;
use crate::cli::output::remark;
use crate::cli::process::signals::die_of;
use crate::cli::remote::{TIMEOUT_DEFAULT, Target, UNDER_LOCK};
use crate::units::parse_duration;
pub(crate) use guard::guard;
use guard::{GuardedCommand, HolderSignals};

/// SIGKILL comes this share of `--ttl` before the lock may expire: finding and killing the processes takes time.
const KILL_AHEAD_SHARE: u32 = 20;

/// The part of `--help` about the exit codes of `lock`.
pub(crate) const LOCK_EXIT_CODES: &str = "\
Exit codes: the command's own; 128 + N if signal N killed it; 126 or 127 if it cannot be run; 6 instead of 0 if the \
lock was lost meanwhile. If the lock was not acquired: 2 usage, 4 timed out, 5 unavailable, 7 no connection";

#[derive(Args)]
pub(crate) struct LockArgs {
    /// The name of the lock: a key that has no other use. While the lock is held, `quorate get NAME` prints the holder
    name: String,
    /// How long the lock outlives a holder that has failed; at least 1s
    ///
    /// If no node responds for two thirds of that time, the command gets SIGTERM, and SIGKILL just before its end.
    /// If the key is deleted, SIGTERM comes within about 0.5s.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    ttl: Duration,
    /// Wait this long for the lock, 0 for one try [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// The value that others see for the holder, such as its address [default: the host and the process]
    #[arg(long, value_name = "TEXT")]
    holder: Option<String>,
    #[command(flatten)]
    target: Target,
    /// The command and its arguments, after --. QUORATE_FENCING_TOKEN is a number that increases with each holder, and
    /// QUORATE_LOCK_HELD a comparison for `quorate txn` that holds as long as the lock does.
    /// While QUORATE_LOCK_FENCES is set, a read of `quorate` that names no guarantee is linearizable
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) async fn lock(args: LockArgs) -> Result<(), CliError> {
    let LockArgs { name, ttl, wait, holder, target, command } = args;
    if target.json {
        return Err(CliError::Usage("--json: what a lock prints is what its command prints".into()));
    }
    let deadline = wait.map(|wait| Instant::now() + wait);
    let mut lock = contender(name.clone(), ttl, holder, target)?;
    let mut signals = HolderSignals::catch()?;
    let token = tokio::select! {
        biased;
        signal = signals.next_fatal() => {
            // A second signal does not wait for silent nodes.
            tokio::select! {
                _ = lock.release(Duration::ZERO) => {}
                _ = signals.next_fatal() => {}
            }
            return Err(die_of(signal));
        }
        token = lock.acquire(deadline, Duration::ZERO) => token?,
    };
    let variables = [
        ("QUORATE_FENCING_TOKEN", token.to_string()),
        ("QUORATE_LOCK_HELD", lock.held_json()),
        (UNDER_LOCK, "1".to_owned()),
    ];
    let mut processes = match GuardedCommand::start(&command, variables, signals) {
        Ok(processes) => processes,
        Err(error) => {
            let _ = lock.release(Duration::ZERO).await;
            return Err(error);
        }
    };
    match run(&mut lock, &name, ttl, &mut processes).await {
        (0, None) => Ok(()),
        (0, Some(lost)) => Err(CliError::UnknownOutcome(format!(
            "the command has exited with 0, but the lock {name} was lost: {}\nIt may have stopped early, or run \
             next to another holder: check its work",
            reason(&lost)
        ))),
        (code, _) => Err(CliError::CommandEnded(code, String::new())),
    }
}

pub(super) fn contender(
    name: String,
    ttl: Duration,
    holder: Option<String>,
    mut target: Target,
) -> Result<Contender, CliError> {
    // Here too, so that a connection that is not made in this time is known as that.
    target.timeout = Some(target.timeout.unwrap_or(TIMEOUT_DEFAULT).min(Contender::timeout_max(ttl)));

    let credentials = target.credentials()?;
    let contender = Contender::new(&target.nodes_with(credentials.clone())?, name, ttl, holder);
    Ok(contender.polling(target.nodes_with(credentials)?))
}

/// Why a lock was lost, in the words of the command line.
pub(super) fn reason(lost: &Lost) -> String {
    lost.reason.replace("longer than the TTL", "longer than --ttl")
}

/// Keeps the lock until the command ends and releases it, or ends the command if that fails. Returns the command's exit code,
/// and how the lock was lost, if it was.
async fn run(
    lock: &mut Contender,
    name: &str,
    ttl: Duration,
    processes: &mut GuardedCommand,
) -> (u8, Option<Lost>) {
    let ended = tokio::select! {
        biased;
        code = processes.wait() => Ok(code),
        lost = lock.keep() => Err(lost),
    };
    let lost = match ended {
        Ok(code) => return (code, lock.release(Duration::ZERO).await.err()),
        Err(lost) => lost,
    };
    processes.signal(Signal::TERM);
    remark(&format!("the lock {name} is lost, and its command gets SIGTERM: {}", reason(&lost)));
    let code = match timeout_at((lost.expires_at - ttl / KILL_AHEAD_SHARE).into(), processes.wait()).await {
        Ok(code) => code,
        Err(_) => {
            remark("the command has not ended in time: it gets SIGKILL");
            processes.kill().await
        }
    };
    (code, Some(lost))
}
