//! The part of `--sync` that judges the cluster. Nodes that have caught up say nothing of those that were not
//! listed, or of the leader's way to them.

use std::time::Duration;

use futures::future::{select_ok, try_join_all};
use quorate_client::api::{Health, Member, Status};
use tokio::time::{Instant, sleep};

use crate::cli::CliError;
use crate::cli::commands::status::first_health;
use crate::cli::output::printable;
use crate::cli::remote::{Effect, QueryParams, Target, parse, refused};
use crate::replication::status::UNNOTICED_MAX;

/// The pause before the leader is asked again for its next heartbeats.
const PAUSE: Duration = Duration::from_millis(20);

/// Fails unless `nodes` are of one cluster and history, whose leader counts every voter or follower as up,
/// and lacks no spare one for want of a disk.
///
/// The leader must also have heard each after `begun`, which may take until `deadline`: it needs several
/// heartbeats to count a node as down, and one may have been stopped right before this command.
pub(super) async fn judge(nodes: &[Target], begun: Instant, deadline: Instant) -> Result<(), CliError> {
    let reached = try_join_all(nodes.iter().map(first_health)).await.map_err(|error| {
        error.map(|message| format!("the nodes are ready, but the cluster cannot be judged: {message}"))
    })?;
    let (first_url, _, first) = &reached[0];
    if let Some((url, _, other)) = reached.iter().find(|(.., other)| origin(other) != origin(first)) {
        return Err(CliError::Failed(printable(&format!(
            "{first_url} has {}, but {url} has {}: check the URLs",
            origin(first),
            origin(other)
        ))));
    }

    // Through a node, because the leader's own addresses may lead nowhere from here. Any will do: while a cluster
    // is being secured, the leader accepts what only some of them relay.
    let ways = match reached.iter().position(|(.., health)| health.is_leader()) {
        Some(leader) => vec![(&nodes[leader], "/api/status")],
        None => Vec::from_iter(nodes.iter().map(|node| (node, "/api/nodes/leader/api/status"))),
    };
    loop {
        let waited_ms = begun.elapsed().saturating_sub(UNNOTICED_MAX).as_millis();
        let (status, _) =
            select_ok(ways.iter().map(|(node, path)| Box::pin(leaders_status(node, path)))).await?;
        let counted = || status.nodes.iter().filter(|node| node.is_voter() && node.role != "leader");

        if let Some(node) = counted().find(|node| node.state != "up") {
            let advice = status.writes.advice.as_deref().unwrap_or_default();
            let state = node.state.replace('_', " ");
            return Err(not_ready(node, &format!("as {state}. {advice}")));
        }
        let with_disk = counted().filter(|node| !node.without_disk).count();
        if let Some(node) = counted().find(|node| node.without_disk)
            && status.write_quorum >= Some(with_disk)
        {
            let detail = &status.writes.detail;
            return Err(not_ready(node, &format!("as no spare follower, because it has no disk. {detail}")));
        }

        let is_unheard = |node: &&Member| node.last_contact_ms.is_none_or(|ms| u128::from(ms) >= waited_ms);
        match counted().find(is_unheard) {
            None => return Ok(()),
            Some(node) if Instant::now() >= deadline + UNNOTICED_MAX => {
                return Err(not_ready(node, "as up, but has not heard from it since this command began"));
            }
            Some(_) => sleep(PAUSE).await,
        }
    }
}

fn origin(health: &Health) -> String {
    let [cluster, history] =
        [&health.cluster_id, &health.history_id].map(|id| id.as_deref().unwrap_or("none"));
    format!("cluster {cluster} with history {history}")
}

async fn leaders_status(node: &Target, path: &str) -> Result<Status, CliError> {
    let response = node.get(path, QueryParams::default()).await?;
    if !response.is_success() {
        return Err(refused(&response, Effect::Read));
    }
    match parse::<Status>(&response, Effect::Read)? {
        status if status.is_leaders() => Ok(status),
        _ => Err(CliError::Unavailable("the leader has just changed".into())),
    }
}

fn not_ready(node: &Member, how: &str) -> CliError {
    let name = node.node_id.as_deref().unwrap_or(&node.url);
    CliError::Unavailable(printable(&format!("the leader counts {name} {}", how.trim_end())))
}
