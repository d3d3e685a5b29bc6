//! `/v1/txn`: operations on keys that happen together or not at all.

use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::call::{Call, Early};
use super::kv::KeyView;
use super::not_supported;
use super::read::tell_contact;
use crate::http::codec::error::{ApiError, Code};
use crate::http::turns::bulk_turn;
use crate::store::Key;
use crate::store::consul::{Item, Op, OpError, Report, Verb};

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

pub(super) async fn transact(call: Call) -> Result<Response, Early> {
    let (fields, ops_max): (Vec<OpFields>, _) = (call.fields()?, call.api.limits.txn_ops_max);
    if fields.len() > ops_max {
        let message = format!("the transaction has too many operations: TXN_OPS_MAX is {ops_max}");
        return Err(ApiError::new(Code::TooLarge, message).into());
    }
    let ops =
        fields.into_iter().filter_map(|fields| op_of(fields).transpose()).collect::<Result<Vec<_>, _>>()?;
    let only_reads = !ops.iter().any(|op| op.verb.writes());
    let lost = "the transaction has succeeded, but its results were lost with the leader's response";
    let Report { results, errors } =
        call.run(ops).await?.ok_or_else(|| ApiError::new(Code::Internal, lost))?;
    bulk_turn(results.iter().map(|(_, item)| item.bytes.len()).sum()).await;
    let result = |(key, item): &(Key, Item)| json!({"KV": KeyView::new(key, item)});
    let error = |(at, OpError::Unmet(what) | OpError::Invalid(what) | OpError::TooLarge(what)): &(
        usize,
        _,
    )| { json!({"OpIndex": at, "What": what}) };
    let (status, mut body) = match errors.is_empty() {
        true => {
            (StatusCode::OK, json!({"Results": Vec::from_iter(results.iter().map(result)), "Errors": null}))
        }
        false => (
            StatusCode::CONFLICT,
            json!({"Results": null, "Errors": Vec::from_iter(errors.iter().map(error))}),
        ),
    };
    if only_reads {
        for (name, value) in [
            ("Index", json!(0)),
            ("LastContact", json!(0)),
            ("KnownLeader", json!(true)),
            ("ConsistencyLevel", json!("")),
        ] {
            body[name] = value;
        }
    }
    let mut response = call.json(&body);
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
