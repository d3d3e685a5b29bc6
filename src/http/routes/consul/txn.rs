//! `/v1/txn`: operations on keys that happen together or not at all.

use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{Call, Early};
use super::kv::KeyView;
use super::not_supported;
use super::read::tell_contact;
use crate::http::codec::error::{ApiError, Code};
use crate::http::routes::data::large::{admit_trees, is_large};
use crate::http::state::counters::count_as_read;
use crate::http::turns::bulk_turn;
use crate::replication::outcome::Reads;
use crate::store::consul::{Op, OpError, Report, Verb};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OpFields {
    kv: Option<KeyFields>,
    node: Option<IgnoredAny>,
    service: Option<IgnoredAny>,
    check: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyFields {
    verb: Option<Verb>,
    key: Option<String>,
    value: Option<String>,
    flags: Option<u64>,
    index: Option<u64>,
    session: Option<String>,
    /// [`Call::fields`] has checked these two.
    #[serde(rename = "namespace")]
    _namespace: Option<String>,
    #[serde(rename = "partition")]
    _partition: Option<String>,
}

#[derive(Serialize)]
struct ResultView<'a> {
    #[serde(rename = "KV")]
    kv: KeyView<'a>,
}

/// As a `Value`, a large tree would take several times as long.
#[derive(Serialize)]
struct ReportView<'a> {
    #[serde(rename = "Results")]
    results: Option<Vec<ResultView<'a>>>,
    #[serde(flatten)]
    rest: Value,
}

pub(super) async fn transact(call: Call) -> Result<Response, Early> {
    let (fields, ops_max): (Vec<OpFields>, _) = (call.fields()?, call.api.limits.txn_ops_max);
    if fields.len() > ops_max {
        let message = format!("the transaction has too many operations: TXN_OPS_MAX is {ops_max}");
        return Err(ApiError::new(Code::TooLarge, message).into());
    }
    let ops =
        fields.into_iter().filter_map(|fields| op_of(fields).transpose()).collect::<Result<Vec<_>, _>>()?;
    let only_reads = !ops.iter().any(|op| op.verb.writes());
    let response = respond(&call, ops, only_reads).await;
    if only_reads { Ok(count_as_read(response)) } else { response }
}

async fn respond(call: &Call, ops: Vec<Op>, only_reads: bool) -> Result<Response, Early> {
    let trees =
        Vec::from_iter(ops.iter().filter(|op| !only_reads && op.verb.is_of_tree()).map(|op| &*op.key));
    let _share = admit_trees(&call.api, &call.head.uri, &trees).await;
    let is_large_read = only_reads && is_large(&call.api, ops.iter().map(Reads::from));
    if is_large_read {
        call.api.turns.admit_whole().await?;
    }
    let lost = "the transaction has succeeded, but its results were lost with the leader's response";
    let Report { results, errors } =
        call.run(ops).await?.ok_or_else(|| ApiError::new(Code::Internal, lost))?;
    // With a second turn, a crowd would hold all its copies of a tree before it got the first response.
    if !is_large_read {
        bulk_turn(results.iter().map(|(_, item)| item.bytes.len()).sum()).await;
    }
    let results =
        Vec::from_iter(results.iter().map(|(key, item)| ResultView { kv: KeyView::new(key, item) }));
    let error = |(at, OpError::Unmet(what) | OpError::Invalid(what) | OpError::TooLarge(what)): &(
        usize,
        _,
    )| { json!({"OpIndex": at, "What": what}) };
    let (status, results, mut rest) = match errors.is_empty() {
        true => (StatusCode::OK, Some(results), json!({"Errors": null})),
        false => (StatusCode::CONFLICT, None, json!({"Errors": Vec::from_iter(errors.iter().map(error))})),
    };
    if only_reads {
        for (name, value) in [
            ("Index", json!(0)),
            ("LastContact", json!(0)),
            ("KnownLeader", json!(true)),
            ("ConsistencyLevel", json!("")),
        ] {
            rest[name] = value;
        }
    }
    let mut response = call.json(&ReportView { results, rest });
    *response.status_mut() = status;
    if only_reads {
        tell_contact(&mut response, true, 0);
    }
    Ok(response)
}

/// `None` for an empty object, which Consul skips.
fn op_of(OpFields { kv, node, service, check }: OpFields) -> Result<Option<Op>, ApiError> {
    if node.or(service).or(check).is_some() {
        return Err(not_supported("an operation on the catalog"));
    }
    let Some(KeyFields { verb, key, value, flags, index, session, .. }) = kv else {
        return Ok(None);
    };
    // The program base64 wraps its lines.
    let bytes = STANDARD.decode(value.unwrap_or_default().replace(['\r', '\n'], ""));
    Ok(Some(Op {
        verb: verb.unwrap_or_default(),
        key: key.unwrap_or_default().into(),
        bytes: bytes.map_err(|error| format!("a Value is not base64: {error}"))?,
        flags: flags.unwrap_or_default(),
        index: index.unwrap_or_default(),
        session: session.unwrap_or_default(),
    }))
}
