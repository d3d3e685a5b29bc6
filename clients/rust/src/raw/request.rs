//! A request to any of the nodes, and whether it may be repeated.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use serde::Serialize;

use super::{BaseUrl, Failure, Response, Transport, subject};
use crate::error::{Result, invalid};

/// The start of a generated idempotency key, `qgen:UNIX_MS:RANDOM`. The Python client has the same format.
const GENERATED: &str = "qgen:";

/// The effect that a request may have: without a response to a change, nobody knows if it was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    Read,
    Change,
}

/// Query parameters, those that were given.
#[derive(Clone, Debug, Default)]
pub struct QueryParams(Vec<(&'static str, String)>);

impl QueryParams {
    /// A value replaces an earlier one of this name.
    pub fn with(mut self, name: &'static str, value: Option<impl ToString>) -> QueryParams {
        if let Some(value) = value {
            self.0.retain(|(other, _)| *other != name);
            self.0.push((name, value.to_string()));
        }
        self
    }

    /// Adds a parameter that may be repeated.
    pub fn with_each(mut self, name: &'static str, values: &[impl ToString]) -> QueryParams {
        self.0.extend(values.iter().map(|value| (name, value.to_string())));
        self
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| *other == name).map(|(_, value)| value.as_str())
    }

    /// Whether `key` and `prefix` ask for this key.
    fn selects(&self, key: &str) -> bool {
        self.get("key").is_none_or(|asked| asked == key)
            && key.starts_with(self.get("prefix").unwrap_or_default())
    }

    pub fn pairs(&self) -> Vec<(&str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str())).collect()
    }
}

/// A duration as nodes take it. Rounded up, because a TTL must not end early.
pub(crate) fn millis(duration: Duration) -> String {
    format!("{}ms", duration.as_nanos().div_ceil(1_000_000))
}

/// For idempotency keys and lock holders. From the system, because a generator in the process would repeat itself in a fork, a cloned VM,
/// or a program that seeds it.
pub fn random_id() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system gives random numbers");
    format!("{:032x}", u128::from_le_bytes(bytes))
}

/// Whether a `POST` may be sent again after an unknown outcome.
#[derive(Clone)]
pub enum Retry {
    Never,
    /// It has this value as its `Idempotency-Key`, which an earlier call may have sent too.
    Named(String),
    /// The same with a key that was made for this call.
    Generated(String),
    /// The same for a repeat that does no harm. It sends no age, which could keep its outcome unknown for ever.
    Ageless(String),
    /// A repeat does no harm.
    Conditional,
    /// It changes nothing.
    ReadOnly,
}

impl Retry {
    /// With the caller's idempotency key.
    pub fn named(name: String) -> Retry {
        Retry::Named(header_value(name))
    }

    /// With a new idempotency key. That has the time, so that a later call with it knows its age.
    pub fn generated() -> Retry {
        Retry::Generated(format!("{GENERATED}{}:{}", wall_time().as_millis(), random_id()))
    }
}

fn wall_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[derive(Clone)]
pub enum NodeRequest<'a> {
    Get {
        path: &'a str,
        query: QueryParams,
    },
    Post {
        path: &'a str,
        query: QueryParams,
        body: Bytes,
        retry: Retry,
    },
    /// `PUT /kv/{key}` with an idempotency key. It takes a larger and a deeper value than a body that has the key too.
    Put {
        key: &'a str,
        query: QueryParams,
        body: Bytes,
        retry_key: String,
    },
    /// The segments of the path are escaped when it is sent.
    Delete {
        path: &'a [&'a str],
    },
}

impl<'a> NodeRequest<'a> {
    pub fn get(path: &'a str) -> NodeRequest<'a> {
        NodeRequest::Get { path, query: QueryParams::default() }
    }

    pub fn post(path: &'a str, query: QueryParams, body: &impl Serialize) -> Result<NodeRequest<'a>> {
        let body = serde_json::to_vec(body).map_err(invalid)?;
        Ok(NodeRequest::Post { path, query, body: body.into(), retry: Retry::Never })
    }

    /// The same request with this idempotency key.
    pub fn named(self, name: Option<String>) -> NodeRequest<'a> {
        self.retried(name.map_or(Retry::Never, Retry::named))
    }

    pub fn retried(mut self, how: Retry) -> NodeRequest<'a> {
        if let NodeRequest::Post { retry, .. } = &mut self {
            *retry = how;
        }
        self
    }

    /// Whether it is done once, however often it is sent.
    pub(crate) fn may_be_repeated(&self) -> bool {
        !matches!(self, NodeRequest::Post { retry: Retry::Never, .. } | NodeRequest::Delete { .. })
    }

    /// Its query, if it reads data that a node serves from its own copy.
    pub(super) fn local_read(&self) -> Option<&QueryParams> {
        let NodeRequest::Get { path: "/read" | "/data" | "/lease" | "/leases", query } = self else {
            return None;
        };
        let asks_leader =
            query.get("consistency").is_some_and(|name| name != "local") || query.get("min_acks").is_some();
        (!asks_leader && query.get("quorum") != Some("all")).then_some(query)
    }

    /// Raises its `min_version`, if its route has one.
    pub(super) fn at_least(mut self, version: Option<u64>) -> NodeRequest<'a> {
        if let NodeRequest::Get { path: "/read" | "/data", query } = &mut self {
            let own = query.get("min_version").and_then(|own| own.parse::<u64>().ok());
            *query = std::mem::take(query).with("min_version", own.max(version));
        }
        self
    }

    pub(super) fn body_len(&self) -> usize {
        if let NodeRequest::Post { body, .. } | NodeRequest::Put { body, .. } = self { body.len() } else { 0 }
    }

    pub fn retry_key(&self) -> Option<&str> {
        match self {
            NodeRequest::Post {
                retry: Retry::Named(name) | Retry::Generated(name) | Retry::Ageless(name),
                ..
            }
            | NodeRequest::Put { retry_key: name, .. } => Some(name),
            _ => None,
        }
    }

    /// The age of its idempotency key, if an earlier call has generated that.
    pub(super) fn key_age(&self) -> Option<Duration> {
        let NodeRequest::Post { retry: Retry::Named(name), .. } = self else { return None };
        let (made_at_ms, _) = name.trim_start_matches([' ', '"']).strip_prefix(GENERATED)?.split_once(':')?;
        Some(wall_time().saturating_sub(Duration::from_millis(made_at_ms.parse().ok()?)))
    }

    pub fn effect(&self) -> Effect {
        match self {
            NodeRequest::Get { .. } | NodeRequest::Post { retry: Retry::ReadOnly, .. } => Effect::Read,
            NodeRequest::Post { .. } | NodeRequest::Put { .. } | NodeRequest::Delete { .. } => Effect::Change,
        }
    }

    /// Sends it to one URL. Returns the node's own response, whatever that says.
    pub async fn send(&self, transport: &Transport, url: &BaseUrl) -> Result<Response> {
        let sent = match self {
            NodeRequest::Get { path, query } => transport.get(&format!("{url}{path}"), &query.pairs()).await,
            NodeRequest::Post { path, query, body, .. } => {
                transport.post(&format!("{url}{path}"), &query.pairs(), body.clone(), self.retry_key()).await
            }
            NodeRequest::Put { key, query, body, retry_key } => {
                let path: String = key.bytes().map(|byte| format!("%{byte:02X}")).collect();
                transport.put(&format!("{url}/kv/{path}"), &query.pairs(), body.clone(), retry_key).await
            }
            NodeRequest::Delete { path } => transport.delete(url.as_str(), path).await,
        };
        let response = sent.map_err(|failure| failure.error(url, self.effect()))?;
        if response.is_success() && self.is_for_other_key(&response) {
            return Err(
                Failure::NoResponse("the response is for another key".into()).error(url, self.effect())
            );
        }
        response.check_origin(url, self.effect())
    }

    /// As from a cache that ignores the query, or a proxy that mixes up its connections.
    fn is_for_other_key(&self, response: &Response) -> bool {
        match self {
            NodeRequest::Get { path: "/read", query } => {
                subject::key(&response.body).is_some_and(|key| !query.selects(&key))
            }
            NodeRequest::Get { path: "/data" | "/watch", query } => {
                subject::listed_keys(&response.body).any(|key| !query.selects(&key))
            }
            NodeRequest::Post { path: "/write" | "/delete" | "/increment", body, .. } => {
                subject::key(&response.body).is_some_and(|key| Some(key) != subject::key(body))
            }
            _ => false,
        }
    }
}

/// An idempotency key as the value of the header. Only a name with a space inside needs quotes; any other one is sent as it is, because
/// escapes would make it another key.
fn header_value(name: String) -> String {
    let text = name.trim();
    let is_quoted = text.starts_with('"') && text.ends_with('"');
    if is_quoted || !text.contains(' ') {
        return name;
    }
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', r#"\""#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generated_key_that_is_handed_back_has_an_age() {
        let age = |retry| crate::raw::barrier().retried(retry).key_age();
        let Retry::Generated(fresh) = Retry::generated() else { panic!() };
        assert_eq!(age(Retry::Generated(fresh.clone())), None);
        assert!(age(Retry::named(fresh)).unwrap() < Duration::from_hours(1));

        for old in ["qgen:1000:a", r#""qgen:1000:a""#] {
            assert!(age(Retry::named(old.into())).unwrap() > Duration::from_hours(24), "{old}");
        }
        assert_eq!(age(Retry::named(format!("qgen:{}:a", u64::MAX))), Some(Duration::ZERO));
        for own in ["order-7", "qgen:", "qgen:soon:a", "qgen:1000", "a:qgen:1000:a"] {
            assert_eq!(age(Retry::named(own.into())), None, "{own}");
        }
    }

    #[test]
    fn a_retry_key_is_quoted_only_if_it_has_a_space() {
        for name in ["order-7", " order-7 ", r#"a"b\c"#, r#""a\"b""#, r#""order 7""#, "\""] {
            assert_eq!(header_value(name.into()), name);
        }
        assert_eq!(header_value("order 7".into()), r#""order 7""#);
        assert_eq!(header_value(r#"a "b" \"#.into()), r#""a \"b\" \\""#);
    }
}
