//! The oldest release to which the cluster can be rolled back, node by node and with its directories.

use crate::cli::commands::doctor::report::{Check, Finding, Level, SEE_NODES};
use crate::cli::commands::doctor::survey::Survey;

/// Oldest first.
pub(in super::super) const RELEASES: [&str; 10] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0"];

/// Orders releases. One that this program does not know is newer than all that it does.
fn rank(release: &str) -> usize {
    RELEASES.iter().position(|known| *known == release).unwrap_or(RELEASES.len())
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
    let newest = env!("CARGO_PKG_VERSION");
    let mut all = vec![Obstacle {
        needs: "0.2.0",
        node: None,
        reason: "0.1.0 cannot open newer data directories, and does not check which features are in use",
        advice: "Follow docs/upgrading.md#rollback.",
    }];
    for node in &survey.nodes {
        let mut add =
            |needs, reason, advice| all.push(Obstacle { needs, node: Some(node.name()), reason, advice });
        let Ok(health) = node.own.as_ref().map(|own| &own.health) else {
            add(newest, "it does not respond, so what it uses is not known", SEE_NODES);
            continue;
        };
        match &health.rollback_obstacles {
            Some(reported) => reported.iter().for_each(|one| add(&one.needs, &one.reason, &one.advice)),
            None => add(
                health.release(),
                "its release does not report what it uses",
                "Check that yourself: docs/upgrading.md#rollback.",
            ),
        }
        if !survey.is_raft() && health.has_disk() && rank(health.release()) >= rank("0.3.0") {
            add(
                "0.3.0",
                "its DATA_DIR has format 2",
                "Start each follower of 0.2.0 with an empty directory.",
            );
        }
    }
    if survey.leader().is_none_or(|leader| leader.health.status == "recovering") {
        let reason = "no leader serves, so what the data needs is not known";
        all.push(Obstacle { needs: newest, node: None, reason, advice: SEE_NODES });
    }
    all
}

/// Without a `target` it only informs: using a feature is no risk.
pub(super) fn rollback(survey: &Survey, target: Option<&str>) -> Check {
    let obstacles = obstacles(survey);
    let Some(target) = target else {
        let summary = obstacles.iter().max_by_key(|obstacle| rank(obstacle.needs)).map(|worst| {
            let node = worst.node.map(|node| format!("{node}: ")).unwrap_or_default();
            format!("safe to {}, but to no older release ({node}{})", worst.needs, worst.reason)
        });
        return Check::new("rollback", summary, Vec::new());
    };
    let findings = obstacles.iter().filter(|obstacle| rank(obstacle.needs) > rank(target)).map(|obstacle| {
        let detail = format!("not safe to {target}: {}", obstacle.reason);
        obstacle.node.into_iter().fold(Finding::new(Level::Bad, detail, obstacle.advice), Finding::at)
    });
    Check::new("rollback", Some(format!("safe to {target}")), findings.collect())
}

#[cfg(test)]
mod tests {
    /// Keeps out a release that nobody can name in `--rollback-to`.
    #[test]
    fn this_release_is_listed() {
        assert!(super::RELEASES.contains(&env!("CARGO_PKG_VERSION")));
    }
}
