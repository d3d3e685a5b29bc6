//! The results of the comparison of state hashes, as `/health` shows them.

use serde::Serialize;
use utoipa::ToSchema;

use crate::machine::hash_check::{Agreement, Findings, Mismatch};
use crate::replication::outcome::millis;

/// What the comparisons of the nodes' states have found, as far as this node knows.
#[derive(Serialize, ToSchema)]
pub(crate) struct StateHashResponse {
    /// The last comparison in which this node took part and all hashes were equal; null if there was none since its start.
    agreed: Option<AgreementResponse>,
    /// The nodes whose data differs: `message` of the leader and of these nodes says what to do.
    mismatches: Vec<MismatchResponse>,
}

/// A comparison without a difference.
#[derive(Serialize, ToSchema)]
struct AgreementResponse {
    /// The version that was compared.
    version: u64,
    /// Milliseconds since the comparison.
    age_ms: u64,
    /// The nodes that took part.
    nodes: Vec<String>,
}

/// A node whose data differs from that of others.
#[derive(Serialize, ToSchema)]
struct MismatchResponse {
    node_id: String,
    url: String,
    /// The last version at which it was found to differ.
    version: u64,
    /// A majority contradicts it, so it rejects clients. Otherwise it is not known which node is right.
    outvoted: bool,
}

impl From<Findings> for StateHashResponse {
    fn from(Findings { agreement, mismatches, .. }: Findings) -> StateHashResponse {
        let agreed = |Agreement { version, at, nodes }| AgreementResponse {
            version,
            age_ms: millis(at.elapsed()),
            nodes,
        };
        let mismatch = |Mismatch { node_id, url, version, is_outvoted, .. }| MismatchResponse {
            node_id,
            url,
            version,
            outvoted: is_outvoted,
        };
        StateHashResponse {
            agreed: agreement.map(agreed),
            mismatches: mismatches.into_iter().map(mismatch).collect(),
        }
    }
}
