//! Whether the replicas hold the same data, whether it is backed up, and how far it can be undone.

use super::{duration, no_leader, no_response_to, size};
use crate::cli::commands::doctor::report::{Check, Finding, Level};
use crate::cli::commands::doctor::survey::{Metrics, Survey};

/// The age from which a comparison is overdue: three times the longest pause between two.
const AGREEMENT_AGE_MAX_MS: f64 = 15.0 * 60e3;
/// The intervals after which a backup is overdue.
const BACKUP_INTERVALS_MAX: f64 = 2.0;

pub(super) fn hashes(survey: &Survey) -> Check {
    // Of all nodes: a new leader knows of no mismatch yet.
    let known = survey.responses().map(|(_, own)| &own.details.state_hash);
    let mut findings = Vec::new();
    for mismatch in known.flat_map(|hash| &hash.mismatches) {
        let (detail, advice) = match (mismatch.outvoted, survey.is_raft()) {
            (true, true) => ("its data differs from the majority's", "Replace it"),
            (true, false) => ("its data differs from the majority's", "Restart it"),
            (false, _) => ("the data differs, and no majority decides", "Compare their /data"),
        };
        let advice = format!("{advice}: docs/operations.md#state-mismatch.");
        let finding = Finding::new(Level::Bad, detail, advice).at(&mismatch.node_id);
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    let summary = match findings.is_empty() {
        true => agreement(survey, &mut findings).map_err(|finding| findings.push(finding)).ok(),
        false => None,
    };
    Check::new("hashes", summary, findings)
}

/// Describes the leader's last comparison, and adds a finding for each node that it left out.
fn agreement(survey: &Survey, findings: &mut Vec<Finding>) -> Result<String, Finding> {
    let hash = &survey.leader().ok_or_else(no_leader)?.details.state_hash;
    if survey.nodes.len() == 1 {
        return Ok("a single node has nothing to compare with".into());
    }
    let advice = "A node is compared while it is up and not behind: run this again then.";
    let agreed = hash.agreed.as_ref().ok_or_else(|| Finding::unchecked("no comparison yet", advice))?;
    let age = duration(agreed.age_ms);
    if agreed.age_ms >= AGREEMENT_AGE_MAX_MS {
        return Err(Finding::unchecked(&format!("the last comparison was {age} ago"), advice));
    }
    // Each name is used up, because names may repeat.
    let mut compared: Vec<&str> = agreed.nodes.iter().map(String::as_str).collect();
    for node in &survey.nodes {
        match compared.iter().position(|name| *name == node.name()) {
            _ if node.member.state == "down" => findings.push(Finding::node_missing("down").at(node.name())),
            Some(place) => _ = compared.swap_remove(place),
            None => findings.push(Finding::unchecked("not in the last comparison", advice).at(node.name())),
        }
    }
    Ok(format!("{} nodes had the same data at version {}, {age} ago", agreed.nodes.len(), agreed.version))
}

pub(super) fn backup(survey: &Survey) -> Check {
    let lost = survey.responses().filter_map(|(node, own)| {
        let file = own.health.backup.as_ref()?.lost_writes_in.last()?;
        let advice =
            "Restore it, or move it away to accept the loss: docs/backup.md#when-a-backup-has-writes-that-the-cluster-lacks.";
        Some(
            Finding::new(Level::Bad, format!("{file} has writes that the cluster lacks"), advice)
                .at(node.name()),
        )
    });
    let mut findings: Vec<Finding> = lost.collect();
    for (node, own) in survey.responses().filter(|(_, own)| !own.health.given_up_files.is_empty()) {
        let detail = format!("data was set aside in {}", own.health.given_up_files.join(", "));
        let advice =
            "Look there for lost writes, then move it away: docs/operations.md#lost-followers-quorum-mode.";
        findings.push(Finding::new(Level::Warn, detail, advice).at(node.name()));
    }
    let summary = newest_backup(survey).map_err(|finding| findings.push(finding)).ok();
    Check::new("backup", summary, findings)
}

/// Describes the newest backup, if it is recent. Only the leader writes them.
fn newest_backup(survey: &Survey) -> Result<String, Finding> {
    let leader = survey.leader().ok_or_else(no_leader)?;
    let metrics = leader.metrics.as_ref().ok_or_else(|| no_response_to("/metrics"))?;
    let schedule =
        metrics.gauge("quorate_backup_interval_seconds").zip(metrics.gauge("quorate_backup_age_seconds"));
    let (interval_s, age_s) = schedule.ok_or_else(|| {
        let advice = "Set BACKUP_DIR, unless you run quorate backup on a schedule of your own.";
        Finding::new(Level::Warn, "no backups are scheduled", advice)
    })?;
    let backup = leader.health.backup.clone().unwrap_or_default();
    let (age, interval) = (duration(age_s * 1e3), duration(interval_s * 1e3));
    let detail = match &backup.file {
        Some(_) => format!("everything was backed up {age} ago, and BACKUP_EVERY is {interval}"),
        None => format!("there is no backup after {age}, and BACKUP_EVERY is {interval}"),
    };
    let level = if age_s > interval_s * BACKUP_INTERVALS_MAX { Level::Bad } else { Level::Warn };
    match backup.problem {
        Some(problem) => Err(Finding::new(
            level,
            format!("{detail}: {problem}"),
            "Repair that; meanwhile run quorate backup.",
        )),
        None if level == Level::Bad || backup.file.is_none() => Err(Finding::new(
            level,
            detail,
            "If this lasts, see the leader's log; meanwhile run quorate backup.",
        )),
        None => Ok(detail),
    }
}

/// Only informs: a short history is no fault of the cluster.
pub(super) fn history(survey: &Survey) -> Check {
    let reach = |metrics: &Metrics| {
        let bytes = metrics.gauge("quorate_key_history_bytes")?;
        let age = duration(metrics.gauge("quorate_key_history_age_seconds")? * 1e3);
        Some(if bytes > 0.0 { format!("reaches back {age}, in {}", size(bytes)) } else { "is empty".into() })
    };

    let known = survey.leader().and_then(|leader| reach(leader.metrics.as_ref()?));
    let summary = format!("the leader's key history {}", known.as_deref().unwrap_or("is not reported"));
    Check::new("history", Some(summary), Vec::new())
}
