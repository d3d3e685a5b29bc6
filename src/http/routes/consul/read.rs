//! Reads: linearizable unless they are `stale`, and with `index` after a wait for a change.
//!
//! The index of an existing key is its version, and any other is the store's version before the read. A blocking query is a watch from
//! its index at this node, and then a read.
//!
//! A blocking query without a change returns its own index after `wait`, and up to a sixteenth more. A node that is not ready or
//! does not hear its leader, and a leader without a quorum, say `X-Consul-Knownleader: false` and return an empty
//! `/v1/status/leader`.

use std::time::Duration;

use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use tokio::time::{Instant, sleep};

use super::agent::contact;
use super::call::{Call, Early};
use super::headers::{INDEX, KNOWN_LEADER, LAST_CONTACT};
use crate::http::codec::error::ApiError;
use crate::http::routes::stopping::is_cut_off;
use crate::http::server::departure::Departure;
use crate::machine::watch::{Filter, Watched};
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{ReadOptions, Reads, Write};
use crate::store::{Change, Entry, PROBE_PREFIX, Value, Version};
use crate::units::parse_go_duration;

const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);
/// The share by which a wait may be longer, so that clients which began together do not return together.
const WAIT_JITTER: f64 = 1.0 / 16.0;
/// The time that a blocking query takes at a node that cannot watch, so that its client does not spin.
const UNWATCHED_PAUSE: Duration = Duration::from_secs(1);

impl Call {
    /// Responds with `open`, which reads this node's store and returns its index. A blocking query first waits for a change that `filter`
    /// matches and that `is_relevant`.
    pub(super) async fn read(
        &self,
        filter: Filter,
        is_relevant: impl Fn(&Entry) -> bool,
        open: impl Future<Output = Result<(Version, Response), ApiError>>,
    ) -> Result<Response, Early> {
        let is_stale = self.parameters.one_of(&["stale", "consistent"])? == Some("stale");
        let wait = self.parameters.text("wait").map(parse_go_duration).transpose();
        let wait = wait.map_err(|problem| format!("wait: {problem}"))?.filter(|wait| !wait.is_zero());
        let index = self.parameters.text("index").map_or(Ok(None), |_| self.parameters.number("index"))?;
        let is_of_key = matches!(filter, Filter::Key(_));
        let mut unchanged = index.filter(|index| *index > 0);
        if let Some(index) = unchanged {
            let wait =
                wait.unwrap_or(WAIT_DEFAULT).min(WAIT_MAX).mul_f64(1.0 + fastrand::f64() * WAIT_JITTER);
            let departure = Departure::of(&self.head);
            tokio::select! {
                biased;
                changed = Box::pin(self.changed(filter.clone(), is_relevant, index)) => unchanged = changed.map(|()| None)?,
                () = sleep(wait) => {}
                () = self.api.tasks.stopping() => {}
                () = departure.wait() => {}
            }
        }
        let reads = if is_of_key { Reads::Key(filter.prefix()) } else { Reads::Prefix(filter.prefix()) };
        let mut response = self.read_now(reads, is_stale, open).await?;
        // Some programs reload at every new index. If a change has come since the wait, the next query returns at once.
        let has_own_index = is_of_key && response.status() == StatusCode::OK;
        if let Some((asked, header)) =
            unchanged.filter(|_| !has_own_index).zip(response.headers_mut().get_mut(INDEX))
        {
            let current = header.to_str().ok().and_then(|index| index.parse().ok());
            *header = asked.min(current.unwrap_or(asked)).into();
        }
        Ok(response)
    }

    async fn read_now(
        &self,
        reads: Reads<'_>,
        is_stale: bool,
        open: impl Future<Output = Result<(Version, Response), ApiError>>,
    ) -> Result<Response, ApiError> {
        let replication = &self.api.replication;
        let is_local = is_stale && replication.version() > 0;
        if !is_local && replication.is_quorum_follower() {
            return self.relay().await;
        }
        self.spend_first_index().await?;
        let options = if is_local { ReadOptions::default() } else { replication.linearizable() };
        let (index, mut response) = match replication.list_with(reads, options.into(), open).await {
            Err(failure) if is_cut_off(&self.api, &failure) => {
                // A stop ends all blocking queries at once, and each would take a connection of the leader.
                let Ok(_permit) = self.api.relays.try_acquire() else { return Err(failure) };
                return self.relay().await.or(Err(failure));
            }
            read => read?,
        };
        let (has_leader, silent_ms) =
            is_local.then(|| contact(&self.api)).map_or((true, 0), |(leader, ms)| (leader.is_some(), ms));
        response.headers_mut().insert(INDEX, index.into());
        tell_contact(&mut response, has_leader, silent_ms);
        Ok(response)
    }

    /// Gives version 1 of an empty store to a hidden key. Consul's clients know 1 as the index of an empty store, older than any key.
    pub(super) async fn spend_first_index(&self) -> Result<(), ApiError> {
        let replication = &self.api.replication;
        if replication.version() == 0 && !replication.is_quorum_follower() {
            let (key, change) =
                (format!("{PROBE_PREFIX}consul").into(), Change::put(Value::from_json_text("null")));
            let write = Write { key, change, quorum: None, if_version: None, is_traced: false };
            Box::pin(replication.submit(write.into_request(None))).await?;
        }
        Ok(())
    }

    /// Completes when something has changed after `index`, or when this node cannot tell.
    async fn changed(
        &self,
        filter: Filter,
        is_relevant: impl Fn(&Entry) -> bool,
        index: Version,
    ) -> Result<(), ApiError> {
        let replication = &self.api.replication;
        let watchable = async {
            let place = self.api.enter_watch()?;
            if index > replication.version() {
                replication.catch_up(Instant::now() + self.api.limits.read_timeout).await?;
            }
            Ok::<_, Unavailable>((place, replication.version(), self.api.own_store()?))
        };
        match watchable.await {
            Ok((place, version, store)) => {
                let held = if let Filter::Key(key) = &filter { store.get(key) } else { None };
                drop(store);
                let after = match held.filter(|held| !held.change.is_delete()) {
                    // It is of another history.
                    _ if index > version => return Ok(()),
                    Some(held) if held.version > index => return Ok(()),
                    // The history need not reach back to the key's last change.
                    Some(_) => version,
                    None => index,
                };
                let Ok(mut watch) = place.open(filter, Some(after)) else { return Ok(()) };
                while let Watched::Changes(batch) = watch.next().await {
                    if batch.changes.iter().any(|change| is_relevant(&change.entry)) {
                        return Ok(());
                    }
                }
                if watch.interruption().is_none() {
                    return Ok(());
                }
            }
            Err(unavailable) if unavailable.reason == Reason::Overloaded => return Err(unavailable.into()),
            Err(_) => {}
        }
        sleep(UNWATCHED_PAUSE).await;
        Ok(())
    }
}

/// Says whether the node that has read is in touch with a leader.
pub(super) fn tell_contact(response: &mut Response, has_leader: bool, silent_ms: u64) {
    let headers = response.headers_mut();
    headers.insert(KNOWN_LEADER, HeaderValue::from_static(if has_leader { "true" } else { "false" }));
    headers.insert(LAST_CONTACT, silent_ms.into());
}
