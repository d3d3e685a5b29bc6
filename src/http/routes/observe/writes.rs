//! `writes` in the status and in `/health`.

use serde::Serialize;
use utoipa::ToSchema;

use crate::replication::{Writes, WritesState};

/// Whether writes work, for people and for programs. A follower repeats what its leader says.
#[derive(Serialize, ToSchema)]
pub(crate) struct WritesResponse {
    /// `working`; `at_risk`: they work, but the cluster is degraded; `stopped`: they are rejected; `unknown`: this node cannot tell.
    ///
    /// `at_risk` includes a node that is down or 10,000 entries behind, and a store that is 80 % full. `stopped` includes a store
    /// with less than 1 KiB free, and a raft member that is cut off, although the others may go on. A follower waits 300 ms for
    /// its leader's verdict, so in quorum mode `unknown` most likely means that the leader is down.
    #[schema(value_type = String)]
    state: WritesState,
    headline: String,
    /// The reason for the state, and which further failures are tolerated.
    detail: String,
    /// What to do.
    advice: Option<String>,
}

impl From<Writes> for WritesResponse {
    fn from(Writes { state, headline, detail, advice }: Writes) -> WritesResponse {
        WritesResponse { state, headline, detail, advice }
    }
}
