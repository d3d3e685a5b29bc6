//! `/v1/kv`: keys, and listings of them.
//!
//! A value is stored as an envelope of bytes, with the attributes that are not at their defaults:
//! `{"$text" :"pg0","$flags":"42","$locks":1,"$created":7,"$session":"…"}`. `ModifyIndex` is the key's version, and only a native write can
//! get version 1. A native write of an envelope with `$session` gets 400, unless it compares the version and keeps the holder.

use std::io;

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, stream};
use serde::Serialize;

use super::call::{Call, Early, write_styled};
use super::session::parse_id;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::query::decode_path;
use crate::http::codec::response::{json, typed};
use crate::http::routes::data::large::admit_trees;
use crate::http::routes::data::list::{CHUNK_BYTES, Scan, cut_off};
use crate::http::state::listing::ListingCut;
use crate::machine::watch::Filter;
use crate::security::Role;
use crate::store::consul::{Item, Op, OpError, SessionId, Verb};
use crate::store::{Entry, Intent, Key, Version, is_shown};

/// A key as Consul shows it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct KeyView<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<SessionId>,
    create_index: Version,
    modify_index: Version,
}

impl<'a> KeyView<'a> {
    pub(super) fn new(key: &'a str, item: &Item) -> KeyView<'a> {
        let &Item { ref bytes, flags, session, locks, created, modified } = item;
        let value = (!bytes.is_empty()).then(|| STANDARD.encode(bytes));
        KeyView {
            lock_index: locks,
            key,
            flags,
            value,
            session,
            create_index: created,
            modify_index: modified,
        }
    }
}

pub(super) async fn get(call: Call) -> Result<Response, Early> {
    if call.parameters.has("keys") || call.parameters.has("recurse") {
        return Box::pin(list(&call)).await;
    }
    let key = key_of(&call)?;
    call.check_key(Role::Read, &key, false)?;
    let open = async {
        let version = call.api.replication.version();
        let held = call.api.own_store()?.get(&key);
        let value = held.as_ref().and_then(|held| held.change.value());
        call.api.turns.admit(value.map_or(0, |value| value.as_str().len())).await?;
        let Some(item) = held.as_ref().and_then(Item::of) else {
            return Ok((version, StatusCode::NOT_FOUND.into_response()));
        };
        if !call.parameters.has("raw") {
            return Ok((item.modified, call.json(&[KeyView::new(&key, &item)])));
        }
        // The dashboard shares its origin, so no browser may run it.
        let mut response = typed(item.bytes.into(), "text/plain");
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        Ok((item.modified, response))
    };
    call.read(Filter::Key(key.clone()), |_| true, open).await
}

pub(super) async fn put(call: Call) -> Result<Response, Early> {
    let parameters = &call.parameters;
    let (key, flags) = (key_of(&call)?, parameters.number("flags")?.unwrap_or_default());
    let (verb, session) = match parameters.one_of(&["cas", "acquire", "release"])? {
        None => (Verb::Set, None),
        Some("cas") => (Verb::Cas, None),
        Some("acquire") => (
            Verb::Lock,
            parameters.text("acquire").map(|id| parse_id(id).map(|_| id.to_owned())).transpose()?,
        ),
        Some(_) => (Verb::Unlock, parameters.get("release").map(String::from)),
    };
    let (index, session) = (parameters.number("cas")?.unwrap_or_default(), session.unwrap_or_default());
    run_one(&call, Op { verb, key, bytes: call.body.to_vec(), flags, index, session }).await
}

pub(super) async fn delete(call: Call) -> Result<Response, Early> {
    if call.parameters.one_of(&["recurse", "cas"])? == Some("recurse") {
        let prefix = prefix_of(&call.head.uri)?;
        call.check_key(Role::Write, &prefix, true)?;
        let _share = admit_trees(&call.api, &call.head.uri, &[&prefix]).await;
        call.submit(Intent::DeletePrefix { prefix, retry: None }).await?;
        return Ok(call.json(&true));
    }
    let cas = call.parameters.number("cas")?;
    let verb = if cas.is_some() { Verb::DeleteCas } else { Verb::Delete };
    run_one(&call, Op { verb, key: key_of(&call)?, index: cas.unwrap_or_default(), ..Op::default() }).await
}

async fn run_one(call: &Call, op: Op) -> Result<Response, Early> {
    match call.run(vec![op]).await?.unwrap_or_default().errors.pop() {
        Some((_, OpError::Invalid(problem))) => Err(ApiError::new(Code::Internal, problem).into()),
        unmet => Ok(call.json(&unmet.is_none())),
    }
}

pub(super) fn prefix_of(uri: &Uri) -> Result<String, String> {
    let prefix = decode_path(uri.path().strip_prefix("/v1/kv/").unwrap_or_default())?;
    // On the way to the leader, it would become another path.
    match prefix.split('/').any(|segment| matches!(segment, "." | "..")) {
        true => Err("a key in a URL cannot have . or .. between its slashes".into()),
        false => Ok(prefix),
    }
}

fn key_of(call: &Call) -> Result<Key, String> {
    let key = Some(prefix_of(&call.head.uri)?).filter(|key| !key.is_empty());
    key.map(Key::from).ok_or_else(|| "the key is missing: write /v1/kv/KEY".into())
}

async fn list(call: &Call) -> Result<Response, Early> {
    let (asked, caller, parameters) = (prefix_of(&call.head.uri)?, call.api.caller(), &call.parameters);
    let prefix = caller.narrow(&asked)?;
    let open = async {
        let scan = Scan::open(&call.api, prefix.clone(), None, u64::MAX, false).await?;
        // Consul also takes it misspelt.
        let separator = parameters.get("separator").or(parameters.get("seperator")).unwrap_or_default();
        let names = parameters.has("keys").then(|| (asked.len(), separator.to_owned()));
        let is_pretty = parameters.has("pretty");
        let may_be_empty = names.is_some() && asked.is_empty();
        let (version, mut listing) =
            (scan.version, KeyListing { scan, names, is_pretty, last: None, is_done: false });
        let first = listing.chunk().await.map_err(cut_off)?;
        let response = match listing.is_done {
            true if listing.last.is_none() && !may_be_empty => StatusCode::NOT_FOUND.into_response(),
            true => json(first.into()),
            false => {
                // An error cuts the connection, so that nobody takes a part for the whole.
                let rest = stream::unfold(listing, |mut listing| async {
                    if listing.is_done {
                        return None;
                    }
                    Some((listing.chunk().await.map_err(io::Error::other), listing))
                });
                json(Body::from_stream(stream::iter([Ok(first)]).chain(rest)))
            }
        };
        Ok((version, response))
    };
    let is_relevant = |entry: &Entry| is_shown(entry, "") && caller.sees(&entry.key);
    call.read(Filter::Prefix(prefix.as_str().into()), is_relevant, open).await
}

/// The JSON array of a listing, chunk by chunk.
struct KeyListing {
    scan: Scan,
    /// With `keys`: the length of the prefix, and the separator after which a name is cut.
    names: Option<(usize, String)>,
    is_pretty: bool,
    /// The last key or name that was written.
    last: Option<Key>,
    is_done: bool,
}

impl KeyListing {
    async fn chunk(&mut self) -> Result<Bytes, ListingCut> {
        let mut json = Vec::from_iter(self.last.is_none().then_some(b'['));
        let closing: &[u8] = if self.is_pretty { b"\n]\n" } else { b"]" };
        while json.len() < CHUNK_BYTES {
            let Some(entry) = self.scan.next().await? else {
                self.is_done = true;
                json.extend(closing);
                break;
            };
            let Some(value) = entry.change.value().filter(|_| is_shown(&entry, "")) else { continue };
            let cut = self.names.as_ref().filter(|(_, separator)| !separator.is_empty());
            let end = cut.and_then(|(from, separator)| {
                Some(from + entry.key[*from..].find(separator)? + separator.len())
            });
            let name = &entry.key[..end.unwrap_or(entry.key.len())];
            match self.last.replace(name.into()) {
                Some(last) if last == name => continue,
                last => json.extend(last.map(|_| b',')),
            }
            // An array of one has the indentation of an element.
            let start = json.len();
            match self.names {
                Some(_) => write_styled(&mut json, &[name], self.is_pretty),
                None => {
                    let view = KeyView::new(name, &Item::parse(value.as_str(), entry.version));
                    write_styled(&mut json, &[view], self.is_pretty);
                }
            }
            json.truncate(json.len() - closing.len());
            json.remove(start);
        }
        Ok(json.into())
    }
}
