//! `/api/whoami`, and what `/health` says about certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::Api;
use crate::http::codec::response::{SuccessStatus, serialized};
use crate::security::SecurityStatus;

/// The token of this request.
#[derive(Serialize, ToSchema)]
struct WhoAmIResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// The token's name; `null` if this node asks for none.
    #[schema(required = true)]
    name: Option<&'a str>,
    /// `read`, `write` or `admin`
    #[schema(required = true)]
    role: Option<String>,
    /// The keys that it may use begin with one of these; empty for all keys, and for none.
    prefixes: Vec<String>,
    /// Whether it may use all keys.
    all_keys: bool,
}

/// The name, role and prefixes of the token that is sent.
#[utoipa::path(get, path = "/api/whoami", tag = "cluster",
    responses((status = 200, description = "What the token may do", body = WhoAmIResponse)))]
pub(crate) async fn whoami(State(api): State<Arc<Api>>) -> Response {
    let caller = api.caller();
    let record = caller.grant().map(|grant| &grant.record);
    let response = WhoAmIResponse {
        status: SuccessStatus::Success,
        node_id: &api.node_id,
        name: record.map(|record| &*record.name),
        role: record.map(|record| record.role.to_string()),
        prefixes: record.and_then(|record| record.prefixes.clone()).unwrap_or_default(),
        all_keys: !caller.is_restricted(),
    };
    serialized(&response, 0)
}

/// The files of TLS and tokens.
#[derive(Serialize, ToSchema)]
pub(super) struct SecurityResponse {
    /// Whole days until the certificates of each setting expire; negative once they have.
    expires_in_days: BTreeMap<&'static str, i64>,
    /// Whether clients need a token.
    tokens: bool,
    /// The digests of the tokens and CAs in effect, by setting. They should be equal on all nodes.
    digests: BTreeMap<&'static str, String>,
    /// The number of cluster tokens that it accepts: more than one during a rotation.
    cluster_tokens: usize,
    /// Why certificates in force do not work, why files that have changed are not in force, and which
    /// tokens may grant more than was meant.
    problems: Vec<String>,
    /// Under `PEER_TLS=prefer`: the peers to which this node sends without TLS.
    plain_peers: Vec<String>,
}

impl From<SecurityStatus> for SecurityResponse {
    fn from(status: SecurityStatus) -> SecurityResponse {
        let SecurityStatus {
            expiries,
            digests,
            cluster_tokens,
            has_tokens,
            rejected,
            defects,
            warnings,
            plain_peers,
        } = status;
        let days = expiries.iter().map(|expiry| (expiry.setting, expiry.days_left().floor() as i64));
        SecurityResponse {
            expires_in_days: days.collect(),
            tokens: has_tokens,
            digests,
            cluster_tokens,
            problems: [defects, rejected, warnings].concat(),
            plain_peers,
        }
    }
}
