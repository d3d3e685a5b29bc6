//! `/v1/session`: the holders of locks. A token with prefixes sees and uses only its own.
//!
//! Sessions and lock delays are records below `_quorate/lease/`. They count towards `LEASES_MAX`, and only beyond 2 KiB towards
//! `MAX_STORE_BYTES`, so a full store still renews and ends sessions.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::response::Response;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use super::call::{Call, Early};
use crate::http::codec::error::{ApiError, Code};
use crate::http::extract::Path;
use crate::http::routes::data::large::is_large;
use crate::http::routes::data::lease::check_room;
use crate::machine::watch::Filter;
use crate::replication::intents::end_session;
use crate::replication::outcome::Reads;
use crate::store::consul::{Behavior, SESSION_BYTES_MAX, SESSION_PREFIX, Session, SessionEnd, SessionId};
use crate::store::{Entry, Intent, Version, Versioned};
use crate::units::parse_go_duration;

const TTLS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);
const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// The only check that a session may name. It never fails.
const NODE_CHECK: &str = "serfHealth";

#[derive(Default, Deserialize)]
struct SessionFields {
    name: Option<String>,
    node: Option<String>,
    ttl: Option<String>,
    behavior: Option<String>,
    #[serde(default)]
    lockdelay: Value,
    #[serde(default, deserialize_with = "given")]
    checks: Given<Vec<String>>,
    #[serde(default, deserialize_with = "given")]
    nodechecks: Given<Vec<String>>,
    servicechecks: Option<Vec<Value>>,
}

/// A field that may be missing, and may be `null`.
type Given<T> = Option<Option<T>>;

fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Given<Vec<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

/// A session as Consul shows it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionView {
    #[serde(rename = "ID")]
    id: SessionId,
    name: String,
    node: String,
    lock_delay: u64,
    behavior: Behavior,
    #[serde(rename = "TTL")]
    ttl: String,
    node_checks: Option<Vec<String>>,
    service_checks: Option<Vec<String>>,
    create_index: Version,
    modify_index: Version,
}

fn view(id: SessionId, session: Session) -> SessionView {
    let Session { name, node, ttl, lock_delay_ns, behavior, node_checks, service_checks, created, .. } =
        session;
    let (lock_delay, create_index, modify_index) = (lock_delay_ns, created, created);
    SessionView {
        id,
        name,
        node,
        lock_delay,
        behavior,
        ttl,
        node_checks,
        service_checks,
        create_index,
        modify_index,
    }
}

pub(super) async fn create(call: Call) -> Result<Response, Early> {
    // Only the leader knows the names of all nodes.
    call.or_at_leader().await?;
    let fields = if call.body.trim_ascii().is_empty() { SessionFields::default() } else { call.fields()? };
    let session = session_of(&call, fields)?;
    check_room(&call.api, None)?;
    let id =
        SessionId { random: fastrand::u64(..), number: call.api.caller().lease_number(fastrand::u64(..)) };
    let create = session.create(id);
    if create.size_bytes() > SESSION_BYTES_MAX {
        let message = format!("a session's fields may have {SESSION_BYTES_MAX} bytes");
        return Err(ApiError::new(Code::TooLarge, message).into());
    }
    if !call.submit(create).await?.written.transaction.is_some_and(|outcome| outcome.succeeded) {
        return Err(rejected("another session has the same ID: try again".into()).into());
    }
    Ok(call.json(&json!({"ID": id})))
}

/// Consul responds to these with 500, and clients look for the beginning of some.
fn rejected(message: String) -> ApiError {
    ApiError::new(Code::Internal, message)
}

fn session_of(call: &Call, fields: SessionFields) -> Result<Session, ApiError> {
    let SessionFields { name, node, ttl, behavior, lockdelay, checks, nodechecks, servicechecks } = fields;
    let mut session = Session::default();
    let lock_delay = match lockdelay {
        Value::Null => Ok(LOCK_DELAY_DEFAULT),
        Value::String(text) => parse_go_duration(&text),
        other => match other
            .as_f64()
            .filter(|number| (0.0..i64::MAX as f64).contains(number))
            .map(|number| number as u64)
        {
            Some(seconds @ ..1_000) => Ok(Duration::from_secs(seconds)),
            Some(nanos) => Ok(Duration::from_nanos(nanos)),
            None => Err("it is neither a duration nor a number that Go takes for one".into()),
        },
    };
    session.lock_delay_ns = lock_delay.map_err(|problem| format!("LockDelay: {problem}"))?.as_nanos() as u64;
    session.behavior = match behavior.as_deref() {
        None | Some("" | "release") => Behavior::Release,
        Some("delete") => Behavior::Delete,
        Some(other) => return Err(rejected(format!("Invalid Behavior {other:?}: send release or delete"))),
    };
    (session.name, session.ttl) = (name.unwrap_or_default(), ttl.unwrap_or_default());
    if !session.ttl.is_empty()
        && !parse_go_duration(&session.ttl).is_ok_and(|ttl| ttl.is_zero() || TTLS.contains(&ttl))
    {
        return Err(rejected(format!("Invalid Session TTL {:?}: it must be from 1s to 24h", session.ttl)));
    }
    let asked = call.relayed_by().unwrap_or(&call.api.node_id);
    session.node = node.unwrap_or_else(|| asked.to_owned());
    let is_member = || call.api.replication.status().nodes.iter().any(|node| node.name() == session.node);
    if session.node != asked && !is_member() {
        return Err(rejected(format!("Missing node registration: no node is named {:?}", session.node)));
    }
    let names_another =
        [&checks, &nodechecks].into_iter().flatten().flatten().flatten().any(|check| check != NODE_CHECK);
    if names_another || servicechecks.iter().flatten().count() > 0 {
        return Err(rejected(format!(
            "Missing check registration: there is no health check but {NODE_CHECK}"
        )));
    }
    session.node_checks = match checks.map(Option::unwrap_or_default) {
        Some(none) if none.is_empty() => Some(none),
        _ => nodechecks.unwrap_or_else(|| Some(vec![NODE_CHECK.to_owned()])),
    };
    session.service_checks = servicechecks.map(|_| Vec::new());
    Ok(session)
}

/// Consul also looks for an ID whose hyphens are missing or misplaced. That becomes the nil UUID, which no session has.
pub(super) fn parse_id(text: &str) -> Result<SessionId, String> {
    let is_similar = text.len() == 36 && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    SessionId::parse(text)
        .or_else(|problem| is_similar.then_some(SessionId { random: 0, number: 0 }).ok_or(problem))
}

fn own_session(call: &Call, id: &str) -> Result<SessionId, ApiError> {
    let id = parse_id(id)?;
    call.api.caller().check_owner(id.number, "sessions").map(|()| id)
}

pub(super) async fn renew(Path(text): Path<String>, call: Call) -> Result<Response, Early> {
    let id = own_session(&call, &text)?;
    let outcome = call.submit(Intent::RenewSession(id)).await?.written.transaction;
    let unknown = || ApiError::new(Code::NotFound, format!("Session id '{text}' not found"));
    let session = outcome.as_deref().and_then(Session::renewed).ok_or_else(unknown)?;
    Ok(call.json(&[view(id, session)]))
}

pub(super) async fn destroy(Path(id): Path<String>, call: Call) -> Result<Response, Early> {
    let end = SessionEnd { id: own_session(&call, &id)?, expired: None };
    call.or_relayed(end_session(end, |request| call.api.submit(request)).await).await?;
    Ok(call.json(&true))
}

pub(super) async fn info(Path(id): Path<String>, call: Call) -> Result<Response, Early> {
    let id = own_session(&call, &id)?;
    let open = async {
        let version = call.api.replication.version();
        let record = call.api.own_store()?.get(&id.key()).filter(|held| !held.change.is_delete());
        let found = record.as_ref().and_then(Session::of).map(|session| view(id, session));
        Ok((record.map_or(version, |record| record.version), call.json(&found.as_slice())))
    };
    call.read(Filter::Key(id.key()), |_| true, open).await
}

pub(super) async fn list(call: Call) -> Result<Response, Early> {
    sessions(&call, None).await
}

pub(super) async fn of_node(Path(name): Path<String>, call: Call) -> Result<Response, Early> {
    sessions(&call, Some(&name)).await
}

async fn sessions(call: &Call, node: Option<&str>) -> Result<Response, Early> {
    let caller = call.api.caller();
    let own_id =
        |key: &str| SessionId::of_key(key).filter(|id| caller.check_owner(id.number, "sessions").is_ok());
    let open = async {
        if is_large(&call.api, [Reads::Prefix(SESSION_PREFIX)]) {
            call.api.turns.admit_whole().await?;
        }
        let version = call.api.replication.version();
        let records = call.api.own_store()?.page(SESSION_PREFIX, None, usize::MAX);
        let views = records.into_iter().filter_map(|Entry { key, version, change }| {
            Some(view(own_id(&key)?, Session::of(&Versioned { version, change })?))
        });
        let views = views.filter(|view| node.is_none_or(|node| view.node.eq_ignore_ascii_case(node)));
        Ok((version, call.json(&Vec::from_iter(views))))
    };
    call.read(Filter::Prefix(SESSION_PREFIX.into()), |entry| own_id(&entry.key).is_some(), open).await
}
