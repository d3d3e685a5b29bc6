//! What a node knows to stand in the way of a rollback, as `/health` shows it.

use serde::Serialize;
use utoipa::ToSchema;

use crate::http::Api;
use crate::wire::Feature;

/// Something in use that older releases lack.
#[derive(Serialize, ToSchema)]
pub(super) struct RollbackObstacle {
    /// The oldest release that works with it.
    needs: &'static str,
    reason: String,
    /// How to remove the obstacle.
    advice: &'static str,
}

pub(super) fn rollback_obstacles(api: &Api) -> Vec<RollbackObstacle> {
    let stored = api.replication.session_features();
    let mut features = api.replication.versions().in_use();
    features.extend(stored);
    let of_feature = |feature: Feature| {
        let (reason, advice) = match feature {
            Feature::Sessions if stored.contains(&feature) => {
                ("there are Consul sessions".to_owned(), "End all Consul sessions, and check again.")
            }
            Feature::UnlistedSessions if stored.contains(&feature) => (
                "a Consul session has held more than 16 locks".to_owned(),
                "End the sessions that have held more than 16 locks, and check again.",
            ),
            _ => (
                format!("it has used the feature `{}` since its start", feature.name()),
                "Restart that node with its present release, and check again.",
            ),
        };
        RollbackObstacle { needs: feature.release(), reason, advice }
    };
    let comments = api.security.has_token_comments().then(|| RollbackObstacle {
        needs: "0.5.0",
        reason: "CLUSTER_TOKEN_FILE has comments, which older releases take for tokens".to_owned(),
        advice: "Delete the comments.",
    });
    // A rollback to 0.1.0 takes steps of its own in any case (docs/upgrading.md).
    let features = features.into_iter().filter(|feature| !matches!(feature.release(), "0.1.0" | "0.2.0"));
    features.map(of_feature).chain(comments).collect()
}
