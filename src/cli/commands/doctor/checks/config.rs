//! Versions and settings that differ between the nodes.

use std::collections::BTreeSet;

use super::{gather, size};
use crate::cli::commands::doctor::report::{Check, Finding, Level, grouped};
use crate::cli::commands::doctor::survey::Survey;

/// A write that only the leader's limits allow blocks all later ones.
const MUST_BE_EQUAL: [&str; 4] =
    ["MAX_KEY_BYTES", "MAX_BODY_BYTES", "MAX_PEER_BODY_BYTES", "BATCH_MAX_BYTES"];
/// The default of `MAX_STORE_BYTES` follows the memory, which differs a little between like machines.
const STORE_LIMIT_RATIO_MAX: f64 = 1.1;

pub(super) fn config(survey: &Survey) -> Check {
    let (settings, mut findings) = gather(survey, |own| Ok(Some(&own.details.shared_settings)));

    let versions = survey.responses().map(|(node, own)| (own.details.build.version.as_str(), node.name()));
    let versions: Vec<(&str, &str)> = versions.collect();
    findings.extend(
        difference("the version", versions.iter().copied())
            .map(|detail| Finding::new(Level::Warn, detail, "Finish the upgrade: docs/upgrading.md.")),
    );

    let advice = "Give all nodes the same value, with a rolling restart.";
    let names: BTreeSet<&String> = settings.iter().flat_map(|(_, settings)| settings.keys()).collect();
    for name in names {
        let must_be_equal = MUST_BE_EQUAL.contains(&name.as_str());
        // A read replica never leads, so its timeouts and backups are its own.
        let concerned = settings.iter().filter(|(node, _)| must_be_equal || !node.member.replica);
        let values =
            concerned.filter_map(|(node, settings)| Some((settings.get(name)?.as_str(), node.name())));
        findings.extend(difference(name, values).map(|detail| match must_be_equal {
            true => Finding::new(
                Level::Bad,
                detail,
                "Raise it to the highest value on all nodes: one large write can block all others.",
            ),
            false => Finding::new(Level::Warn, detail, advice),
        }));
    }

    let limits = survey.responses().map(|(node, own)| (own.details.store.max_bytes as f64, node.name()));
    let limits: Vec<(f64, &str)> = limits.collect();
    if limits.iter().any(|(one, _)| limits.iter().any(|(other, _)| *one > other * STORE_LIMIT_RATIO_MAX)) {
        let sizes: Vec<(String, &str)> = limits.iter().map(|(limit, node)| (size(*limit), *node)).collect();
        let detail = difference("MAX_STORE_BYTES", sizes.iter().map(|(limit, node)| (limit.as_str(), *node)));
        let advice = "Set MAX_STORE_BYTES for the smallest node on all: only the leader's is enforced.";
        findings.extend(detail.map(|detail| Finding::new(Level::Warn, detail, advice)));
    }

    let summary = versions.first().map(|(version, _)| {
        format!("all run {version}, with the same limits, and the voters with the same timeouts")
    });
    Check::new("config", summary, findings)
}

/// Which nodes have which value, unless all have the same.
pub(super) fn difference<'a>(what: &str, values: impl Iterator<Item = (&'a str, &'a str)>) -> Option<String> {
    let groups = grouped(values.map(|(value, node)| (value, Some(node))));
    let parts =
        Vec::from_iter(groups.iter().map(|(value, nodes)| format!("{value} on {}", nodes.join(", "))));
    (parts.len() > 1).then(|| format!("{what} is {}", parts.join(" but ")))
}
