//! The errors in `/openapi.json`: their body, and the groups of statuses that routes share.
//!
//! A route lists its groups, then its own errors as `(status = 404, description = "…")`. Of two entries with one status the later one
//! counts. [`add_common_errors`](super::add_common_errors) gives every error its body.

use std::collections::BTreeMap;

use utoipa::openapi::schema::{Object, ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Response, ResponsesBuilder};
use utoipa::{IntoResponses, ToSchema};

use crate::http::codec::error::Code;
use crate::reason::Reason;

/// `Group: IncludedGroup { status => description }`. The derive macro cannot include one group in another.
macro_rules! groups {
    ($($(#[$doc:meta])* $name:ident $(: $base:ident)? { $($status:literal => $text:literal),* $(,)? })*) => {$(
        $(#[$doc])*
        pub(crate) struct $name;

        impl IntoResponses for $name {
            fn responses() -> BTreeMap<String, RefOr<Response>> {
                let responses = ResponsesBuilder::new()$(.responses_from_into_responses::<$base>())?;
                responses$(.response(stringify!($status), Response::new($text)))*.build().into()
            }
        }
    )*};
}

groups! {
    /// Of a route that checks its input.
    InputErrors { 400 => "`invalid_request`" }
    /// Of a route that needs `CLUSTER_TOKEN`.
    TokenErrors: InputErrors { 401 => "`unauthorized`: CLUSTER_TOKEN is set and was not sent" }
    /// Of a route that a node cannot always serve.
    ServiceErrors: InputErrors { 503 => "`unavailable`, with `reason`" }
    /// Of a read of one key.
    ReadErrors: ServiceErrors {
        404 => "`key_not_found`",
        421 => "`not_leader`, with `leader`: only the leader serves min_acks",
        504 => "`not_enough_acks` or `not_caught_up`",
    }
    /// Of a route that takes a body.
    BodyErrors {
        400 => "`invalid_request`: nothing was stored or changed",
        408 => "`request_timeout`: the body did not arrive; nothing was stored or changed",
        413 => "`too_large`: nothing was stored or changed",
        415 => "`unsupported_media_type`: nothing was stored or changed",
    }
    /// Of every request that is replicated and takes an idempotency key.
    CommitErrors: BodyErrors {
        422 => "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored",
        503 => "`unavailable`, with `reason`: nothing was stored, anywhere",
        504 => "`quorum_timeout`, with `version`, `acks`, `quorum` if they are known: it may be stored",
    }
    /// Of a route that only the leader serves.
    LeaderErrors { 421 => "`not_leader`, with `leader`: nothing was stored or changed" }
    /// Of a request that may add data.
    GrowthErrors { 507 => "`store_full`: it would grow the store beyond MAX_STORE_BYTES; nothing was stored" }
    /// Of a request that names a lease.
    LeaseErrors { 404 => "`lease_not_found`: it has ended; nothing was stored" }
    /// Of a delete of one key.
    DeleteErrors: CommitErrors {
        404 => "`key_not_found`: nothing was stored",
        412 => "`version_mismatch`, with `version`: nothing was stored",
        421 => "`not_leader`, with `leader`: nothing was stored",
    }
    /// Of a write of one key.
    WriteErrors: DeleteErrors {
        404 => "`lease_not_found`: nothing was stored",
        507 => "`store_full`: it would grow the store beyond MAX_STORE_BYTES; nothing was stored",
    }
    /// Of a change that names a member of a raft cluster.
    MemberErrors: LeaderErrors {
        404 => "`not_found`: no member has this name",
        503 => "`unavailable`: this node runs in quorum mode",
        504 => "`quorum_timeout`: it is not known whether it was done",
    }
    /// Of a route that needs the leader's recorded writes.
    PredictErrors: InputErrors { 503 => "`unavailable`: `no_leader`" }
}

/// The status of every error.
#[derive(ToSchema)]
#[schema(rename_all = "snake_case")]
#[expect(dead_code, reason = "a schema only")]
enum ErrorStatus {
    Error,
}

/// An error. What is optional comes with some codes only.
#[derive(ToSchema)]
#[expect(dead_code, reason = "`ApiError` writes the body; a test below compares their fields")]
pub(super) struct ErrorResponse {
    status: ErrorStatus,
    #[schema(schema_with = error_codes)]
    error: String,
    /// The cause, and what to do.
    message: String,
    node_id: String,
    #[schema(schema_with = reasons)]
    reason: Option<String>,
    /// The version of the key, the one that the write was given, or the one up to which the node holds everything.
    version: Option<u64>,
    /// In the `key_not_found` of `/read`: a version that covers the key's delete. A read with it as `min_version`
    /// shows no earlier value.
    store_version: Option<u64>,
    /// The number of followers that acknowledged the write in time.
    acks: Option<usize>,
    /// The number of followers that the write required, in `quorum_timeout`.
    quorum: Option<usize>,
    /// The number of followers that the read required, in `not_enough_acks`.
    min_acks: Option<usize>,
    /// The version that the read waited for, in `not_caught_up`.
    min_version: Option<u64>,
    /// The leader's URL for clients, in `not_leader`, if it is known.
    leader: Option<String>,
    /// The leader's URL among the nodes, in `not_leader`, if it differs from `leader`.
    leader_peer: Option<String>,
    /// The oldest version or index that is kept, in `purged`.
    first: Option<u64>,
    /// The version from which a watch can resume after `purged`: none of its keys has changed between its
    /// position and this version.
    resume_from: Option<u64>,
    /// This node's cluster, in `not_leader` and `wrong_cluster`. Send it to the leader in the header
    /// `quorate-cluster-id`.
    cluster_id: Option<String>,
    /// This node's history id, in `purged`, if the request had another one.
    history_id: Option<String>,
    /// Between nodes: tells apart rejections that have the same `error`.
    kind: Option<String>,
    /// Between nodes: the newest epoch that the node has promised to follow.
    promised: Option<String>,
    /// Between nodes: the start of the node.
    incarnation: Option<String>,
}

fn error_codes() -> Object {
    one_of("The error code, for programs.", Code::WORDS.iter().copied())
}

fn reasons() -> Object {
    one_of(
        "The code that says why the node is `unavailable`.",
        Reason::ALL.iter().map(|reason| reason.code()),
    )
}

/// A text that is one of these words.
fn one_of(description: &str, words: impl Iterator<Item = &'static str>) -> Object {
    let text = ObjectBuilder::new().schema_type(Type::String).description(Some(description));
    text.enum_values(Some(words)).build()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use axum::http::HeaderMap;
    use serde_json::Value;
    use utoipa::PartialSchema;

    use super::*;
    use crate::http::codec::error::ApiError;
    use crate::http::codec::query::Query;
    use crate::http::ids::check_history;
    use crate::reason::Unavailable;
    use crate::replication::outcome::{ReadError, WriteFailure};
    use crate::store::Purged;
    use crate::wire::{Epoch, Incarnation, Refusal, RefusalKind, RefusalReason};

    fn members(object: &Value) -> BTreeSet<String> {
        object.as_object().unwrap().keys().cloned().collect()
    }

    /// Keeps out a member of an error that a client generated from the document cannot read, and one that no error has.
    #[tokio::test]
    async fn errors_have_the_members_that_the_document_names() {
        let refusal = Refusal {
            reason: RefusalReason::StaleEpoch,
            kind: Some(RefusalKind::WrongMode),
            message: String::new(),
            promised: Some(Epoch { number: 5, leader: Incarnation(6) }),
            incarnation: Some(Incarnation(7)),
        };
        let leader = crate::address::PeerUrl::parse("a:1").unwrap();
        let client_urls = crate::wire::ClientUrls::new(&leader, crate::address::ClientUrl::parse("b:1").ok());
        let of_old_history = Query::parse(Some("history_id=old"), &["history_id"]).unwrap();
        let errors: [ApiError; 9] = [
            ApiError::from(ReadError::KeyNotFound).with("store_version", 9_u64),
            Unavailable::new(Reason::Recovering, "").into(),
            ApiError::from(WriteFailure::NotLeader { leader: Some(leader.to_string()) })
                .for_clients(&client_urls)
                .in_cluster(|| Some("c".into())),
            WriteFailure::Unknown { version: 9, acks: 1, quorum: 3 }.into(),
            ReadError::NotEnoughAcks { version: 9, acks: 1, min_acks: 3 }.into(),
            ReadError::NotCaughtUp { version: 9, min_version: 10 }.into(),
            ApiError::from(Purged { first: 9 }).with("resume_from", 8_u64),
            refusal.into(),
            check_history(Some("new"), &HeaderMap::new(), &of_old_history).unwrap_err(),
        ];
        let mut sent = BTreeSet::new();
        for error in errors {
            let body = axum::body::to_bytes(error.render("n").into_body(), usize::MAX).await.unwrap();
            sent.extend(members(&serde_json::from_slice(&body).unwrap()));
        }
        let schema = serde_json::to_value(ErrorResponse::schema()).unwrap();
        assert_eq!(members(&schema["properties"]), sent);
        assert_eq!(schema["required"], serde_json::json!(["status", "error", "message", "node_id"]));
    }
}
