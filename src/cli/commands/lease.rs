//! `quorate lease`: grants, renews, revokes, shows and lists leases.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::Cause;
use quorate_client::raw::{RENEWALS_PER_TTL, renew_until_ended, renewal};
use serde::Deserialize;
use tokio::time::{Instant, sleep_until};

use crate::cli::CliError;
use crate::cli::output::shown_key;
use crate::cli::process::signals::StopSignals;
use crate::cli::remote::{Effect, NodeRequest, QueryParams, TIMEOUT_DEFAULT, Target};
use crate::store::LeaseId;
use crate::units::format_duration;
use crate::wire::Response;

#[derive(Args)]
pub(crate) struct LeaseArgs {
    #[command(subcommand)]
    command: LeaseCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
enum LeaseCommand {
    /// Create a lease and print its id, for `quorate put --lease`
    Grant {
        /// Its time to live without a renewal, such as 10s
        ttl: String,
        /// An idempotency key: a retry with the same one creates no second lease
        #[arg(long, value_name = "NAME")]
        retry_key: Option<String>,
    },
    /// Renew a lease three times per TTL until stopped, which does not revoke it. Exits with 3 if the lease has ended
    KeepAlive {
        /// The id that `grant` printed
        #[arg(value_parser = parse_lease)]
        lease: LeaseId,
        /// Renew it once, and exit
        #[arg(long)]
        once: bool,
    },
    /// End a lease now, and delete its keys atomically
    Revoke {
        /// The id that `grant` printed
        #[arg(value_parser = parse_lease)]
        lease: LeaseId,
        /// An idempotency key: a retry with the same one gets the same response
        #[arg(long, value_name = "NAME")]
        retry_key: Option<String>,
    },
    /// Print the TTL of a lease, its remaining time and its keys, as the node knows them
    Show {
        /// The id that `grant` printed
        #[arg(value_parser = parse_lease)]
        lease: LeaseId,
    },
    /// Print the id, the TTL and the remaining time of each lease, as the node knows them
    List,
}

fn parse_lease(text: &str) -> Result<LeaseId, &'static str> {
    LeaseId::parse(text).ok_or("a lease is what `quorate lease grant` prints, such as 10000-00000000000000ff")
}

#[derive(Deserialize)]
struct LeaseFields {
    lease: String,
    ttl_ms: u64,
    #[serde(default)]
    expires_in_ms: u64,
    #[serde(default)]
    keys: Vec<String>,
}

#[derive(Deserialize)]
struct Leases {
    leases: Vec<LeaseFields>,
}

pub(crate) async fn lease(args: LeaseArgs) -> Result<(), CliError> {
    let LeaseArgs { command, target } = args;
    let time = |ms| format_duration(Duration::from_millis(ms));
    match command {
        LeaseCommand::Grant { ttl, retry_key } => {
            let request = post("/lease", ("ttl", ttl))?.named(retry_key);
            let (_, response) = target.send_to_leader(&request).await?;
            finish(&target, &response, Effect::Change, |granted| format!("{}\n", shown_key(&granted.lease)))
        }
        LeaseCommand::KeepAlive { lease, once } => keep_alive(target, lease, once).await,
        LeaseCommand::Revoke { lease, retry_key } => {
            let request = post("/lease/revoke", ("lease", lease.to_string()))?.named(retry_key);
            let (_, response) = target.send_to_leader(&request).await?;
            finish(&target, &response, Effect::Change, |_| format!("revoked {lease} and deleted its keys\n"))
        }
        LeaseCommand::Show { lease } => {
            let response = target.get("/lease", QueryParams::default().with("lease", Some(lease))).await?;
            finish(&target, &response, Effect::Read, |shown| {
                let keys: String =
                    shown.keys.iter().map(|key| format!("key\t{}\n", shown_key(key))).collect();
                format!("ttl\t{}\nleft\t{}\n{keys}", time(shown.ttl_ms), time(shown.expires_in_ms))
            })
        }
        LeaseCommand::List => {
            let response = target.get("/leases", QueryParams::default()).await?;
            let line = |listed: &LeaseFields| {
                format!(
                    "{}\t{}\t{}\n",
                    shown_key(&listed.lease),
                    time(listed.ttl_ms),
                    time(listed.expires_in_ms)
                )
            };
            target.finish(&response, Effect::Read, |response| {
                serde_json::from_slice(&response.body)
                    .map(|all: Leases| all.leases.iter().map(line).collect())
            })
        }
    }
}

fn post<'a>(path: &'a str, field: (&str, String)) -> Result<NodeRequest<'a>, CliError> {
    Ok(NodeRequest::post(path, QueryParams::default(), &BTreeMap::from([field]))?)
}

fn finish(
    target: &Target,
    response: &Response,
    effect: Effect,
    show: impl FnOnce(LeaseFields) -> String,
) -> Result<(), CliError> {
    let printed =
        target.finish(response, effect, |response| serde_json::from_slice(&response.body).map(show));
    printed.map_err(|error| classify(error, response))
}

/// A lease that has ended has the exit code of a missing key.
fn classify(error: CliError, response: &Response) -> CliError {
    match response.code().as_str() {
        "lease_not_found" => CliError::NoSuchKey(error.message().to_owned()),
        _ => error,
    }
}

async fn keep_alive(mut target: Target, lease: LeaseId, is_once: bool) -> Result<(), CliError> {
    let (ttl, started) = (lease.ttl().duration(), Instant::now());
    let period = ttl / RENEWALS_PER_TTL;
    let request = renewal(&lease.to_string())?;
    let show = |_| format!("renewed {lease} for {}\n", format_duration(ttl));
    if is_once {
        let (_, response) = target.send_to_leader(&request).await?;
        return finish(&target, &response, Effect::Change, show);
    }
    target.timeout = Some(target.timeout.unwrap_or(TIMEOUT_DEFAULT.min(period)));
    let mut signals = StopSignals::catch()?;
    let renewing = async {
        // The first failure ends the command: it is more likely a mistake than an outage. Only this renewal is printed, because a
        // reader that stalls must not cost the lease.
        let (url, response) = target.send_to_leader(&request).await?;
        finish(&target, &response, Effect::Change, show)?;
        target.prefer(&url);
        sleep_until(started + period).await;
        match renew_until_ended(&target.nodes()?, &request, period).await {
            ended if ended.is(Cause::LeaseNotFound) => Err(CliError::NoSuchKey(ended.to_string())),
            failure => Err(failure.into()),
        }
    };
    tokio::select! {
        ended = renewing => ended,
        _ = signals.next() => Ok(()),
    }
}
