//! Whether the nodes respond, and whether writes survive one more failure.

use quorate_client::api::{Health, Member, Writes};

use super::no_leader;
use crate::cli::commands::doctor::report::{Check, Finding, Level, SEE_NODES};
use crate::cli::commands::doctor::survey::Survey;
use crate::cli::output::without;
use crate::replication::status::advice::MERGE_CLUSTERS;

const SEE_WRITES: &str = "See the writes check.";

pub(super) fn nodes(survey: &Survey) -> Check {
    let mut findings = Vec::new();
    if !survey.status.is_leaders() {
        let advice = match survey.is_raft() {
            true if !survey.status.nodes.iter().any(Member::is_voter) => SEE_WRITES,
            true => "Start or reconnect a majority of the voters.",
            false => "If it runs, add it to --url. Otherwise start it, or replace it with quorate promote.",
        };
        findings.push(Finding::new(Level::Bad, "no leader is found", advice));
    }
    if survey.clusters.len() > 1 {
        let clusters = survey.clusters.iter().map(|(id, names)| {
            format!("{} in {id}", Vec::from_iter(names.iter().map(String::as_str)).join(", "))
        });
        let detail =
            format!("the nodes belong to different clusters: {}", Vec::from_iter(clusters).join("; "));
        let advice = match survey.is_raft() {
            true => MERGE_CLUSTERS,
            false => "Check --url, FOLLOWERS and each follower's DATA_DIR.",
        };
        findings.push(Finding::new(Level::Bad, detail, advice));
    }
    // Those that do not respond first: they are the cause of what the others complain about.
    let (responding, missing): (Vec<_>, Vec<_>) = survey.nodes.iter().partition(|node| node.own.is_ok());
    for node in missing.into_iter().chain(responding) {
        let (detail, advice) = match &node.own {
            Ok(own) if own.health.status == "healthy" => continue,
            Ok(own) => {
                findings.push(unhealthy(survey, &own.health).at(node.name()));
                continue;
            }
            Err(why) if survey.status.is_leaders() && node.member.state != "down" => (
                format!("in contact with the cluster, but not from here ({why})"),
                "Set its ADVERTISE_CLIENT, or add its address to --url; all nodes need the same tokens and CA.",
            ),
            // Without the address, so that nodes with the same failure are listed together.
            Err(why) => (
                format!("no response ({})", why.replace(&format!(" to {}", node.member.url), "")),
                "Start or reconnect the nodes that do not respond.",
            ),
        };
        findings.push(Finding::new(Level::Warn, detail, advice).at(node.name()));
    }
    let mode = match survey.leader().filter(|_| survey.is_raft()) {
        Some(leader) => format!("raft mode, led by {}", leader.health.node_id),
        None => "quorum mode".to_owned(),
    };
    let summary = Some(format!("{0} of {0} are healthy ({mode})", survey.nodes.len()));
    Check::new("nodes", summary, findings)
}

/// What a node that is not healthy says, without what the check `writes` or the advice repeats.
fn unhealthy(survey: &Survey, health: &Health) -> Finding {
    let message = health.message.as_ref().unwrap_or(&health.status);
    if let Some(other) = &health.foreign_cluster {
        // A worse problem takes its place in the message.
        let detail = without(message, [MERGE_CLUSTERS]).filter(|detail| detail.contains(other));
        let detail =
            detail.unwrap_or_else(|| format!("it has contact with another cluster, {other}; {message}"));
        return Finding::new(Level::Bad, detail, MERGE_CLUSTERS);
    }
    let stopped = std::iter::once(&survey.status.writes).filter(|writes| writes.state == "stopped");
    match without(message, stopped.flat_map(|writes| writes.advice.iter().chain([&writes.detail]))) {
        Some(detail) => Finding::new(Level::Warn, detail, "See the log of a node that is not healthy."),
        None => Finding::new(Level::Warn, &health.status, SEE_WRITES),
    }
}

/// The leader's own verdict, and its advice on restarts: a voter that may not be restarted may not fail either.
pub(super) fn writes(survey: &Survey) -> Check {
    let status = &survey.status;
    let Writes { state, headline, detail, advice } = &status.writes;
    // While writes work, the advice may be only the leader's message, which the check `nodes` shows.
    let shown =
        survey.leader().and_then(|leader| leader.health.message.as_ref()).filter(|_| state != "stopped");
    let advice = advice.clone().filter(|advice| without(advice, shown).is_some());
    let advice_or = |other: &str| advice.clone().unwrap_or_else(|| other.to_owned());
    // The leader of quorum mode is never replaced, whatever is done, so it would make every such cluster bad.
    let counts = |member: &&Member| member.is_voter() && (survey.is_raft() || member.role != "leader");
    let is_needed = |member: &Member| member.restart.as_ref().is_some_and(|restart| !restart.safe);
    let verdict = format!("{headline} {detail}");
    let finding = match state.as_str() {
        "working" | "at_risk" if !status.is_leaders() => no_leader(),
        _ if state == "stopped" || !status.is_leaders() => {
            Finding::new(Level::Bad, verdict, advice_or(SEE_NODES))
        }
        "working" | "at_risk" if status.nodes.iter().filter(counts).any(is_needed) => {
            let grow = match survey.is_raft() {
                // The voters that it lacks may have formed that other cluster.
                true if survey.responses().any(|(_, own)| own.health.foreign_cluster.is_some()) => SEE_NODES,
                true => "Run at least three voters, and more followers than WRITE_QUORUM.",
                false => {
                    "Run more followers than WRITE_QUORUM. Under DURABILITY=disk, only those with a disk count."
                }
            };
            let is_whole = status.nodes.iter().filter(counts).all(|member| member.state == "up");
            Finding::new(Level::Bad, detail, if is_whole { grow.to_owned() } else { advice_or(SEE_NODES) })
        }
        "working" => Finding::new(Level::Ok, "", ""),
        _ => Finding::new(Level::Warn, verdict, advice_or(SEE_NODES)),
    };
    let mut findings = vec![finding];
    for node in survey.nodes.iter().filter(|node| node.member.replica) {
        let (detail, advice) = match node.member.state.as_str() {
            "down" => ("this read replica is down", "Start it, or remove it with quorate members remove."),
            "catching_up" => {
                ("this read replica waits for a snapshot", "If that lasts, check its link and its disk.")
            }
            _ => continue,
        };
        findings.push(Finding::new(Level::Warn, detail, advice).at(node.name()));
    }
    let leader = if survey.is_raft() { "" } else { " Writes stop while the leader is down." };
    Check::new(
        "writes",
        (state == "working" && status.is_leaders()).then(|| format!("{detail}{leader}")),
        findings,
    )
}
