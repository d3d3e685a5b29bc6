//! `quorate health`: the state of a node as an exit code.
//!
//! Of several URLs, any node that passes will do, as for every other request. `--sync` is different: it is the
//! gate before the next node of a rolling restart is stopped, so no node may stand in for another, and
//! the cluster must be whole (`gate`). With one URL it is a statement about that node, because it is also
//! Kubernetes' readiness probe, and one dead pod must not make all unready.

mod gate;

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate_client::api::Health;
use tokio::time::{Instant, sleep};

use crate::cli::CliError;
use crate::cli::output::remark;
use crate::cli::remote::{Effect, QueryParams, TIMEOUT_DEFAULT, Target, parse_timeout, refused};
use crate::wire::Response;

/// The pause between the attempts of `--wait`.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Args)]
pub(crate) struct HealthArgs {
    /// Check whether the node can do its job now, not only whether it works
    #[arg(long)]
    ready: bool,
    /// As --ready, but every node of --url must also catch up with its leader within this time, such as 2s (1m at most). Several nodes must also be of one cluster, whose leader counts every voter or follower as up
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    sync: Option<Duration>,
    /// Repeat the check for this long while a node is unreachable or unavailable
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    wait: Option<Duration>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn health(args: HealthArgs) -> Result<(), CliError> {
    let HealthArgs { ready, sync, wait, mut target } = args;
    let asks_ready = ready || sync.is_some();
    let path = if asks_ready { "/ready" } else { "/health" };
    let query = || QueryParams::default().with("sync", sync.map(|sync| format!("{}ms", sync.as_millis())));
    target.timeout.get_or_insert(sync.unwrap_or_default() + TIMEOUT_DEFAULT);
    let nodes = if sync.is_some() { target.each_node() } else { vec![target.clone()] };

    let begun = Instant::now();
    let deadline = begun + wait.unwrap_or_default();
    let mut is_first = true;
    let (node, outcome) = loop {
        let outcomes = join_all(nodes.iter().map(|node| node.get(path, query()))).await;
        // The first node that fails, or else the first.
        let decisive = nodes.iter().zip(outcomes).min_by_key(|(_, outcome)| failure(outcome).is_none());
        let (node, outcome) = decisive.ok_or_else(|| CliError::Usage("no node is named".into()))?;
        let of_cluster = match sync {
            Some(sync) if nodes.len() > 1 && failure(&outcome).is_none() => {
                gate::judge(&nodes, begun, Instant::now() + sync).await
            }
            _ => Ok(()),
        };

        match failure(&outcome).or(of_cluster.clone().err()) {
            Some(CliError::Unavailable(reason) | CliError::NoConnection(reason))
                if Instant::now() < deadline =>
            {
                // At once, because waiting does not mend a wrong address or certificate.
                if std::mem::take(&mut is_first) {
                    remark(&format!("waiting: {}", reason.lines().next().unwrap_or_default()));
                }
                sleep(PAUSE).await;
            }
            _ => break of_cluster.map(|()| (node, outcome))?,
        }
    };
    let finished = target.finish(&outcome?, Effect::Read, |response| {
        let health: Health = serde_json::from_slice(&response.body)?;
        let state = match &*health.status {
            _ if asks_ready => "ready",
            "" => "healthy",
            status => status,
        };
        Ok(format!("{state}\n"))
    });
    finished.map_err(|error| match node.urls.first() {
        Some(url) if nodes.len() > 1 && !error.message().is_empty() => {
            error.map(|message| format!("{url}: {message}"))
        }
        _ => error,
    })
}

fn failure(outcome: &Result<Response, CliError>) -> Option<CliError> {
    match outcome {
        Ok(response) => (!response.is_success()).then(|| refused(response, Effect::Read)),
        Err(error) => Some(error.clone()),
    }
}
