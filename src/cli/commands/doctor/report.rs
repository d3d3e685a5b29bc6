//! The result of the checks, for a terminal, as lines for a pipe, and as JSON.

use serde::Serialize;

use crate::cli::CliError;
use crate::cli::output::{table, wrap};

/// The different findings that a line shows. JSON has all of them.
const FINDINGS_SHOWN_MAX: usize = 3;
/// The column in which the text of a check begins on a terminal.
const INDENT: usize = 20;
/// The length of a line on a terminal that is wider, or that reports no usable width.
const COLUMNS_MAX: usize = 100;

pub(super) const SEE_NODES: &str = "See the nodes check.";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Level {
    Ok,
    Warn,
    Bad,
}

impl Level {
    /// The level of a value that is the worse the higher it is.
    pub(super) fn of(value: f64, (warn_from, bad_from): (f64, f64)) -> Level {
        match value {
            _ if value >= bad_from => Level::Bad,
            _ if value >= warn_from => Level::Warn,
            _ => Level::Ok,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Warn => "warn",
            Level::Bad => "bad",
        }
    }
}

/// Something that is wrong, or that could not be checked.
#[derive(PartialEq, Serialize)]
pub(super) struct Finding {
    status: Level,
    /// `None` if it concerns the whole cluster.
    node: Option<String>,
    detail: String,
    advice: String,
    /// False if the check could not be made.
    checked: bool,
    /// It follows from a missing node, which the check `nodes` reports.
    #[serde(skip)]
    is_consequence: bool,
}

impl Finding {
    pub(super) fn new(status: Level, detail: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding {
            status,
            node: None,
            detail: detail.into(),
            advice: advice.into(),
            checked: true,
            is_consequence: false,
        }
    }

    pub(super) fn unchecked(why: &str, advice: &str) -> Finding {
        Finding { checked: false, ..Finding::new(Level::Warn, format!("not checked ({why})"), advice) }
    }

    /// The check needs a node that is down or does not respond.
    pub(super) fn node_missing(why: &str) -> Finding {
        Finding { is_consequence: true, ..Finding::unchecked(why, SEE_NODES) }
    }

    pub(super) fn at(self, node: &str) -> Finding {
        Finding { node: Some(node.to_owned()), ..self }
    }
}

/// One line.
#[derive(Serialize)]
pub(super) struct Check {
    name: &'static str,
    status: Level,
    detail: String,
    advice: Option<String>,
    findings: Vec<Finding>,
}

impl Check {
    /// `summary` describes the nodes that were checked, and is shown if nothing is wrong with those. Findings that are `Ok` are dropped.
    pub(super) fn new(name: &'static str, summary: Option<String>, mut findings: Vec<Finding>) -> Check {
        findings.retain(|finding| finding.status != Level::Ok);
        findings.sort_by_key(|finding| (std::cmp::Reverse(finding.status), !finding.checked));
        let mut parts = grouped(findings.iter().map(|finding| (&finding.detail, finding.node.as_deref())))
            .into_iter()
            .map(|(detail, nodes)| match nodes[..] {
                [] => detail.clone(),
                [first, second, _, _, ..] => {
                    format!("{first}, {second} and {} more: {detail}", nodes.len() - 2)
                }
                _ => format!("{}: {detail}", nodes.join(", ")),
            })
            .collect::<Vec<_>>();
        if parts.len() > FINDINGS_SHOWN_MAX {
            let more = parts.split_off(FINDINGS_SHOWN_MAX).len();
            parts.push(format!("and {more} more (see --json)"));
        }
        let summary = summary.filter(|_| findings.iter().all(|finding| !finding.checked));
        parts
            .extend(summary.map(|text| if findings.is_empty() { text } else { format!("otherwise {text}") }));
        let worst = findings.first().map(|worst| (worst.status, worst.checked));
        let urgent = findings.iter().filter(|finding| Some((finding.status, finding.checked)) == worst);
        let advice = grouped(urgent.map(|finding| (&finding.advice, None)));
        let advice: Vec<&str> = advice.iter().map(|(advice, _)| advice.as_str()).collect();
        Check {
            name,
            status: worst.map_or(Level::Ok, |(status, _)| status),
            detail: parts.join("; "),
            advice: worst.map(|_| advice.join(" ")),
            findings,
        }
    }

    /// Returns true if it has found nothing but missing nodes.
    fn is_consequence(&self) -> bool {
        self.status != Level::Ok && self.findings.iter().all(|finding| finding.is_consequence)
    }
}

/// Each different key once, in the order of its first appearance, with the nodes that it came with.
pub(super) fn grouped<'a, Key: PartialEq>(
    items: impl Iterator<Item = (Key, Option<&'a str>)>,
) -> Vec<(Key, Vec<&'a str>)> {
    let mut groups: Vec<(Key, Vec<&str>)> = Vec::new();
    for (key, node) in items {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, nodes)) => nodes.extend(node),
            None => groups.push((key, Vec::from_iter(node))),
        }
    }
    groups
}

/// All checks, and the worst of their levels.
#[derive(Serialize)]
pub(super) struct Report {
    status: Level,
    checks: Vec<Check>,
}

impl Report {
    pub(super) fn new(checks: Vec<Check>) -> Report {
        Report { status: checks.iter().map(|check| check.status).max().unwrap_or(Level::Ok), checks }
    }

    /// The checks of this level or a worse one.
    pub(super) fn names_from(&self, level: Level) -> Vec<&'static str> {
        self.checks.iter().filter(|check| check.status >= level).map(|check| check.name).collect()
    }

    fn worst_first(&self) -> Vec<&Check> {
        let mut checks = Vec::from_iter(&self.checks);
        checks.sort_by_key(|check| (std::cmp::Reverse(check.status), check.is_consequence()));
        checks
    }

    /// Wrapped, and with one entry for all checks that only repeat that nodes are missing.
    pub(super) fn for_terminal(&self, columns: usize) -> String {
        let width = if columns < 2 * INDENT { COLUMNS_MAX } else { columns.min(COLUMNS_MAX) } - INDENT;
        let entry = |status: Level, name: &str, detail: &str, advice: Option<&str>| {
            let advice = advice.map(|advice| format!("-> {advice}"));
            let texts = std::iter::once(detail).chain(advice.as_deref());
            let lines = Vec::from_iter(texts.flat_map(|text| wrap(text, width)));
            let label = format!("{:<6}{name}", status.as_str());
            format!("{label:<INDENT$}{}\n", lines.join(&format!("\n{:INDENT$}", "")))
        };
        let checks = self.worst_first();
        let groups = checks.chunk_by(|one, other| one.is_consequence() && other.is_consequence());
        let entries = groups.map(|group| match group {
            [check] => entry(check.status, check.name, &check.detail, check.advice.as_deref()),
            _ => {
                let names = Vec::from_iter(group.iter().map(|check| check.name)).join(", ");
                let detail = format!("incomplete while nodes are missing: {names}");
                entry(Level::Warn, &format!("{} checks", group.len()), &detail, None)
            }
        });
        entries.collect()
    }

    /// A line for each check, for `grep`.
    pub(super) fn lines(&self) -> String {
        let row = |check: &Check| {
            let advice = check.advice.as_ref().map(|advice| format!(" -> {advice}")).unwrap_or_default();
            let text = format!("{}{advice}", check.detail).replace('\n', " ");
            [check.status.as_str().to_owned(), check.name.to_owned(), text]
        };
        table(&Vec::from_iter(self.worst_first().into_iter().map(row)))
    }

    pub(super) fn json(&self) -> Result<String, CliError> {
        serde_json::to_string(self)
            .map(|json| json + "\n")
            .map_err(|error| CliError::Failed(error.to_string()))
    }
}
