//! The checks: each is a function of the survey. `../help.txt` lists their thresholds, which are those of the Prometheus alerts
//! where there is one.

mod availability;
mod capacity;
mod config;
mod data;
mod rollback;
mod security;
mod timing;

use super::report::{Check, Finding};
use super::survey::{Node, Responses, Survey};
pub(super) use rollback::parse_target;

pub(super) fn all(survey: &Survey, rollback_to: Option<&str>) -> Vec<Check> {
    vec![
        availability::nodes(survey),
        availability::writes(survey),
        timing::network(survey),
        timing::sync(survey),
        capacity::disk(survey),
        capacity::store(survey),
        config::config(survey),
        data::hashes(survey),
        data::backup(survey),
        security::certificates(survey),
        security::access(survey),
        rollback::rollback(survey, rollback_to),
        data::history(survey),
    ]
}

fn no_leader() -> Finding {
    Finding::node_missing("the leader does not respond")
}

fn no_response_to(path: &str) -> Finding {
    Finding::unchecked(
        &format!("no response to {path}"),
        "Run this again, and check that a proxy passes that path on.",
    )
}

/// Reads a fact of every node. Returns the facts, and a finding for each node that did not tell its own. `Ok(None)` is for a node to
/// which the fact does not apply.
fn gather<'a, Fact>(
    survey: &'a Survey,
    read: impl Fn(&'a Responses) -> Result<Option<Fact>, Finding>,
) -> (Vec<(&'a Node, Fact)>, Vec<Finding>) {
    let (mut facts, mut findings) = (Vec::new(), Vec::new());
    for node in &survey.nodes {
        match node.own.as_ref().map_err(|_| Finding::node_missing("no response")).and_then(&read) {
            Ok(fact) => facts.extend(fact.map(|fact| (node, fact))),
            Err(finding) => findings.push(finding.at(node.name())),
        }
    }
    (facts, findings)
}

fn duration(ms: f64) -> String {
    match ms {
        ..10.0 => format!("{ms:.2} ms"),
        ..2e3 => format!("{ms:.0} ms"),
        ..120e3 => format!("{:.0} s", ms / 1e3),
        ..7_200e3 => format!("{:.0} min", ms / 60e3),
        _ => format!("{:.0} h", ms / 3_600e3),
    }
}

fn size(bytes: f64) -> String {
    let units =
        [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)].map(|(unit, size)| (unit, f64::from(size)));
    let unit = units.into_iter().find(|(_, size)| bytes >= *size);
    unit.map_or_else(|| format!("{bytes} bytes"), |(unit, size)| format!("{:.1} {unit}", bytes / size))
}
