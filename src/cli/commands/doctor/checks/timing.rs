//! The round trips against the timeouts, and the time of a sync.

use super::{duration, gather, no_leader, no_response_to};
use crate::cli::commands::doctor::report::{Check, Finding, Level};
use crate::cli::commands::doctor::survey::Survey;

/// The median sync from which a disk is a warning, and bad.
const SYNC_MS: (f64, f64) = (50.0, 250.0);

pub(super) fn network(survey: &Survey) -> Check {
    let unchecked = |finding| Check::new("network", None, vec![finding]);
    let Some(leader) = survey.leader() else { return unchecked(no_leader()) };
    let timing = &leader.details.timing;
    let Some(max_ms) = timing.round_trip_max_ms else { return unchecked(no_leader()) };
    let followers = || survey.nodes.iter().filter(|node| node.member.role != "leader");
    let (mut measured, mut findings) = (Vec::new(), Vec::new());
    for node in followers() {
        match timing.round_trips_ms.get(&node.member.url) {
            // What was measured before it went down says nothing about now.
            _ if node.member.state == "down" => {
                findings.push(Finding::node_missing("down").at(node.name()));
            }
            Some(ms) => measured.push((node, *ms)),
            None => findings.push(Finding::unchecked("not measured yet", "Run this again.").at(node.name())),
        }
    }
    let voters = followers().filter(|node| node.member.is_voter()).count();
    let too_far = measured.iter().filter(|(node, ms)| node.member.is_voter() && *ms >= max_ms).count();
    let lacks_quorum =
        timing.advice.is_some() || voters - too_far < survey.status.write_quorum.unwrap_or_default();
    let advice = match (&timing.advice, survey.is_raft()) {
        (Some(advice), _) => format!("The leader says: {advice}."),
        (None, true) => "Raise the timeouts on all members: docs/limits.md#timeouts.".to_owned(),
        (None, false) => "Raise HEARTBEAT_INTERVAL or MAX_MISSED_HEARTBEATS, and WRITE_TIMEOUT.".to_owned(),
    };
    let allowed = format!("the timeouts allow {}", duration(max_ms));
    findings.extend(measured.iter().map(|(node, ms)| {
        let worst = if lacks_quorum && node.member.is_voter() { Level::Bad } else { Level::Warn };
        let detail = format!("a round trip takes {}, and {allowed}", duration(*ms));
        Finding::new(Level::of(*ms, (max_ms / 2.0, max_ms)).min(worst), detail, &advice).at(node.name())
    }));
    let summary = match measured.iter().max_by(|one, other| one.1.total_cmp(&other.1)) {
        Some((node, ms)) => {
            Some(format!("the longest round trip takes {} ({}), and {allowed}", duration(*ms), node.name()))
        }
        None => findings.is_empty().then(|| "a single node has no round trips".to_owned()),
    };
    Check::new("network", summary, findings)
}

pub(super) fn sync(survey: &Survey) -> Check {
    let (times, mut findings) = gather(survey, |own| {
        if !own.health.has_disk() {
            let advice = "Give the followers a directory as DATA_DIR, or a stop of all nodes loses all data.";
            let finding = Finding::new(Level::Warn, "in memory only", advice);
            return if own.health.role == "leader" { Ok(None) } else { Err(finding) };
        }
        let timing = &own.details.timing;
        if let Some(problem) = &timing.disk_problem {
            return Err(Finding::new(Level::Bad, problem, "Repair that disk, or move the node."));
        }
        let synchronous = &own.status.as_ref().ok_or_else(|| no_response_to("/api/status"))?.synchronous;
        let ms = timing
            .sync_ms
            .ok_or_else(|| Finding::unchecked("no sync yet", "Run this again after a write."))?;
        Ok(Some((ms, synchronous.as_deref().filter(|value| *value != "full"))))
    });
    for (node, (ms, synchronous)) in &times {
        let advice = "Move other programs off that disk, or the node to a faster one.";
        let detail = format!("a sync takes {}", duration(*ms));
        findings.push(Finding::new(Level::of(*ms, SYNC_MS), detail, advice).at(node.name()));
        findings.extend(synchronous.map(|value| {
            let detail = format!("with SYNCHRONOUS={value} a power cut may lose acknowledged writes");
            Finding::new(Level::Warn, detail, "Set SYNCHRONOUS=full.").at(node.name())
        }));
    }
    let slowest =
        times.iter().map(|(node, (ms, _))| (node, *ms)).max_by(|one, other| one.1.total_cmp(&other.1));
    let summary =
        slowest.map(|(node, ms)| format!("the slowest disk syncs in {} ({})", duration(ms), node.name()));
    Check::new("sync", summary, findings)
}
