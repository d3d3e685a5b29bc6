//! The oldest release to which the cluster can be rolled back, node by node and with its directories.

use crate::cli::commands::doctor::report::{Check, Finding, Level, SEE_NODES};
use crate::cli::commands::doctor::survey::Survey;
use crate::store::release_order;
use crate::wire::OLDEST_PEER as OLDEST;

const NEWEST: &str = env!("CARGO_PKG_VERSION");

/// Checks the value of `--rollback-to`. Nothing stands in the way of a release from the future, so a typo
/// would pass for safe.
pub(in super::super) fn parse_target(text: &str) -> Result<String, String> {
    let is_release =
        text.split('.').count() == 3 && text.split('.').all(|number| number.parse::<u64>().is_ok());
    if !is_release || release_order(text) > release_order(NEWEST) {
        return Err(format!("give a release up to {NEWEST}, such as {OLDEST}"));
    }
    Ok(text.to_owned())
}

/// Something that the releases before `needs` cannot work with.
struct Obstacle<'a> {
    needs: &'a str,
    node: Option<&'a str>,
    reason: &'a str,
    advice: &'a str,
}

/// What is not known counts as an obstacle, so that a script does not take it for safe.
fn obstacles(survey: &Survey) -> Vec<Obstacle<'_>> {
    let mut all = Vec::new();
    for node in &survey.nodes {
        let mut add =
            |needs, reason, advice| all.push(Obstacle { needs, node: Some(node.name()), reason, advice });
        match &node.own {
            Ok(own) => own
                .details
                .rollback_obstacles
                .iter()
                .for_each(|one| add(&one.needs, &one.reason, &one.advice)),
            Err(_) => add(NEWEST, "it does not respond, so what it uses is not known", SEE_NODES),
        }
    }
    if survey.leader().is_none_or(|leader| leader.health.status == "recovering") {
        let reason = "no leader serves, so what the data needs is not known";
        all.push(Obstacle { needs: NEWEST, node: None, reason, advice: SEE_NODES });
    }
    all
}

/// Without a `target` it only informs: using a feature is no risk.
pub(super) fn rollback(survey: &Survey, target: Option<&str>) -> Check {
    let obstacles = obstacles(survey);
    let Some(target) = target else {
        let worst = obstacles.iter().max_by_key(|obstacle| release_order(obstacle.needs));
        let summary = match worst.filter(|worst| release_order(worst.needs) > release_order(OLDEST)) {
            Some(Obstacle { needs, node, reason, .. }) => {
                let node = node.map(|node| format!("{node}: ")).unwrap_or_default();
                format!("safe to {needs}, but to no older release ({node}{reason})")
            }
            None => format!("safe to {OLDEST}, but to no older release"),
        };
        return Check::new("rollback", Some(summary), Vec::new());
    };

    if release_order(target) < release_order(OLDEST) {
        let detail = format!("{NEWEST} cannot roll back to {target}: it works only with {OLDEST} or later");
        let advice = format!(
            "Roll back to {OLDEST} first, then run that release's quorate doctor --rollback-to {target}."
        );
        return Check::new("rollback", None, vec![Finding::new(Level::Bad, detail, advice)]);
    }

    let findings = obstacles
        .iter()
        .filter(|obstacle| release_order(obstacle.needs) > release_order(target))
        .map(|obstacle| {
            let detail = format!("not safe to {target}: {}", obstacle.reason);
            obstacle.node.into_iter().fold(Finding::new(Level::Bad, detail, obstacle.advice), Finding::at)
        });
    Check::new("rollback", Some(format!("safe to {target}")), findings.collect())
}
