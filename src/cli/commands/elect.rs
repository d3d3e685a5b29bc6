//! `quorate elect`: becomes the leader of several programs, and stays it until it is stopped.
//!
//! Whoever leads holds a [lock](super::lock), with the same promises: the leadership is given up before anybody else can have it, and
//! the token tells a resource which leader is the newer one.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::Instant;

use super::lock::{contender, reason};
use crate::cli::CliError;
use crate::cli::output::{print, shown_key};
use crate::cli::process::signals::StopSignals;
use crate::cli::remote::Target;
use crate::units::parse_duration;

#[derive(Args)]
pub(crate) struct ElectArgs {
    /// The name of the election: a key that has no other use. `quorate get NAME` prints who leads
    name: String,
    /// The value that others see for the leader, such as its address [default: the host and the process]
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    /// How long leadership outlives a leader that has failed; at least 1s
    ///
    /// If no node responds for two thirds of that time, this command ends with exit code 5, before there is another leader.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    ttl: Duration,
    /// Wait this long for the election, 0 for one try [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    target: Target,
}

/// The output of `--json`.
#[derive(Serialize)]
struct Elected<'a> {
    name: &'a str,
    value: &'a str,
    token: u64,
}

pub(crate) async fn elect(args: ElectArgs) -> Result<(), CliError> {
    let ElectArgs { name, value, ttl, wait, target } = args;
    let (deadline, is_json) = (wait.map(|wait| Instant::now() + wait), target.json);
    // Caught first: a signal right after the election would leave the others without a leader until `ttl` is over.
    let mut signals = StopSignals::catch()?;
    let mut lock = contender(name.clone(), ttl, value, target)?;
    let elected = tokio::select! {
        biased;
        elected = lock.acquire(deadline, Duration::ZERO) => Some(elected),
        _ = signals.next() => None,
    };
    let Some(elected) = elected else {
        // It may have a place in the queue, or even the lock.
        let _ = lock.release(Duration::ZERO).await;
        return Err(CliError::ConditionFailed("stopped before it was elected".into()));
    };
    let elected = Elected { name: &name, value: lock.holder(), token: elected? };
    print(&match is_json {
        // Texts and a number always serialize.
        true => serde_json::to_string(&elected).unwrap_or_default() + "\n",
        false => {
            format!("{} leads {} with token {}\n", shown_key(elected.value), shown_key(&name), elected.token)
        }
    })?;
    let lost = tokio::select! {
        biased;
        _ = signals.next() => None,
        lost = lock.keep() => Some(lost),
    };
    match lost {
        Some(lost) => {
            Err(CliError::Unavailable(format!("the leadership of {name} is lost: {}", reason(&lost))))
        }
        None => {
            let _ = lock.release(Duration::ZERO).await;
            Ok(())
        }
    }
}
