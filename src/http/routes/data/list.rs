//! `/data`: this node's entries as they are at one moment, streamed page by page, so that a large store is never in memory twice.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::vec;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use futures::{TryFutureExt, stream};
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use utoipa::ToSchema;

use super::read_write::parse_read_options;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::http::codec::response::{
    BytesAs, Raw, RawBase64, Shown, SuccessStatus, json, serialized, write_json,
};
use crate::http::ids::{check_history, with_history};
use crate::http::middleware::caller::Caller;
use crate::http::openapi::errors::InputErrors;
use crate::http::openapi::parameters::{
    Base64, Consistency, HistoryId, HistoryIdHeader, MinAcks, MinVersion,
};
use crate::http::routes::stopping::read_at_leader;
use crate::http::state::listing::{Listing, ListingCut, PAGE_BYTES};
use crate::http::turns::{SMALL_BYTES_MAX, bulk_turn};
use crate::machine::Machine;
use crate::reason::Reason;
use crate::replication::outcome::{Guarantees, Reads, millis};
use crate::store::{Entry, Key, Ties, Version, is_shown};

/// Pages of a listing that are read in one go: their texts are shared with the store, not copied.
const PAGES_AT_ONCE: usize = 16;

/// Pages of a listing that needs no turn. They hold the queue of a lock with a hundred waiters.
const SMALL_PAGES: usize = 5;

/// Bytes that are collected before they are sent (one more entry may be added).
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// `quorum` is known only to be rejected with advice.
const PARAMETERS: &[&str] = &[
    "prefix",
    "limit",
    "after",
    "keys_only",
    "count_only",
    "expiry",
    "base64",
    "min_acks",
    "min_version",
    "consistency",
    "history_id",
    "quorum",
];

/// A node's entries, or a page of them.
// Serialized for a count. With `data` it may be as large as the store, so `DataStream` writes the same fields piece by piece.
#[derive(Serialize, ToSchema)]
struct DataResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// `leader` or `follower`; in raft mode `candidate` and `learner` too
    role: &'static str,
    /// The node's version when the answer began.
    version: u64,
    /// The history that the versions belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<&'a str>,
    /// Keys in order; not with `count_only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<BTreeMap<String, DataEntry<'a>>>,
    /// Entries in `data`, or all there are with `count_only`.
    count: u64,
    /// The `after` of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
}

/// An entry of `/data`.
#[derive(Serialize, ToSchema)]
struct DataEntry<'a> {
    /// The key's value. Absent with `keys_only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<Raw<'a>>,
    /// With `base64`: bytes, in place of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    value_base64: Option<RawBase64<'a>>,
    /// `true` if `value` is an envelope of bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    binary: Option<bool>,
    version: u64,
    /// The time that a key with a TTL has left on this node. Only with `expiry`.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    /// With `expiry`, `true` for a key with a lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    leased: Option<bool>,
}

/// This node's own entries in key order, or a page of them.
///
/// To follow a listing with a watch, read all pages from one node, and watch at any node from the `version` of the first page.
/// The watch may repeat changes that the listing has, so apply its events in order. Do not resume from the highest version of an
/// entry: a quorum-mode follower may lack changes below it.
///
/// A node serves 8 long listings at a time, including those of watches. The next one waits, and one that was not read for 30 s is
/// cut off for it. A quarter of MAX_CONNECTIONS or MAX_WATCHES, whichever is less, may wait longer than READ_TIMEOUT; more get
/// 503.
#[utoipa::path(get, path = "/data", tag = "store",
    params(
        ("prefix" = Option<String>, Query, description = "Only keys that begin with this"),
        ("limit" = Option<u64>, Query, minimum = 1, description = "The maximum number of entries"),
        ("after" = Option<String>, Query, description = "Only keys after this one: `next` of the page before"),
        ("keys_only" = Option<bool>, Query, description = "Leave out the values"),
        ("count_only" = Option<bool>, Query, description = "Return only the number of keys, without `data`"),
        ("expiry" = Option<bool>, Query, description = "Add `expires_in_ms` and `leased` to the keys that have them"),
        MinAcks, MinVersion, Consistency, HistoryId, HistoryIdHeader, Base64,
    ),
    responses(
        (status = 200, description = "The entries as they were at one moment", body = DataResponse,
            headers(("quorate-history-id" = String, description = "The history of the versions in this response"))),
        InputErrors,
        (status = 410, description = "`purged`, with `history_id`: this node has another history"),
        (status = 421, description = "`not_leader`, with `leader`: only the leader serves min_acks"),
        (status = 503, description = "`unavailable`, with `reason`: for example, this node has not been in sync since its start"),
        (status = 504, description = "`not_enough_acks` or `not_caught_up`"),
    ))]
pub(crate) async fn data(State(api): State<Arc<Api>>, head: Parts) -> Result<Response, ApiError> {
    let query = Query::parse(head.uri.query(), PARAMETERS)?;
    let options = listing_options(&api, &query)?;
    // Before any wait too: a `min_version` of another history may never be reached.
    check_history(api.replication.history_id().as_deref(), &head.headers, &query)?;
    let (has_values, is_count) = (!query.flag("keys_only")?, query.flag("count_only")?);
    let bytes_as = BytesAs::of(&query)?;
    if is_count {
        return count(&api, &head.headers, &query, options)
            .or_else(|failure| read_at_leader(&api, &head, failure))
            .await;
    }
    let limit = query.number("limit", 1)?.unwrap_or(u64::MAX);
    let prefix = api.caller().narrow(query.text("prefix").unwrap_or_default())?;
    let after: Option<Key> = query.text("after").map(Key::from);
    // Opened before the answer begins, because its HTTP status cannot change afterwards.
    let open = Scan::open(&api, prefix.clone(), after.as_deref(), limit, query.flag("expiry")?);
    let scan = match api.replication.list_with(Reads::Prefix(&prefix), options, open).await {
        Ok(scan) => scan,
        Err(failure) => return read_at_leader(&api, &head, failure).await,
    };
    let (role, version, history_id) = (api.replication.role(), scan.version, scan.history_id.clone());
    check_history(history_id.as_deref(), &head.headers, &query)?;

    let mut buffer = Vec::with_capacity(1024);
    buffer.extend_from_slice(br#"{"status":"success","node_id":"#);
    write_json(&mut buffer, &*api.node_id);
    buffer.extend_from_slice(br#","role":"#);
    write_json(&mut buffer, role.as_str());
    buffer.extend_from_slice(br#","version":"#);
    write_json(&mut buffer, &version);
    if let Some(history_id) = &history_id {
        buffer.extend_from_slice(br#","history_id":"#);
        write_json(&mut buffer, history_id);
    }
    buffer.extend_from_slice(br#","data":{"#);
    let answer = DataStream { scan, last: None, left: limit, has_values, bytes_as, count: 0, buffer };
    let body = Body::from_stream(stream::unfold(Some(answer), |answer| async {
        let mut answer = answer?;
        match answer.fill().await {
            Ok(Filled::More) => Some((Ok(Bytes::from(std::mem::take(&mut answer.buffer))), Some(answer))),
            Ok(Filled::Done) => Some((Ok(Bytes::from(answer.buffer)), None)),
            // The connection is cut off, and the client sees that the answer is incomplete.
            Err(error) => Some((Err(io::Error::other(error)), None)),
        }
    }));
    Ok(with_history(json(body), history_id.as_deref()))
}

fn listing_options(api: &Api, query: &Query<'_>) -> Result<Guarantees, ApiError> {
    if query.text("quorum").is_some() {
        return Err(ApiError::invalid(
            "a listing shows one node, so it takes no quorum. To see every acknowledged write, use consistency=linearizable; to see your own, use min_version",
        ));
    }
    parse_read_options(api, query)
}

/// Counts the keys with a prefix.
async fn count(
    api: &Api,
    headers: &HeaderMap,
    query: &Query<'_>,
    options: Guarantees,
) -> Result<Response, ApiError> {
    if let Some(other) =
        ["limit", "after", "keys_only", "expiry"].into_iter().find(|name| query.text(name).is_some())
    {
        return Err(ApiError::invalid(format!(
            "count_only counts all keys with the prefix: leave {other} out"
        )));
    }
    let prefix = api.caller().narrow(query.text("prefix").unwrap_or_default())?;
    let open = Scan::open(api, prefix.clone(), None, u64::MAX, false);
    let mut scan = api.replication.list_with(Reads::Prefix(&prefix), options, open).await?;
    check_history(scan.history_id.as_deref(), headers, query)?;
    let mut count = 0_u64;
    while scan.next().await.map_err(cut_off)?.is_some() {
        count += 1;
    }
    let (status, node_id, role) = (SuccessStatus::Success, &*api.node_id, api.replication.role().as_str());
    let (version, history_id) = (scan.version, scan.history_id.as_deref());
    let response = DataResponse { status, node_id, role, version, history_id, data: None, count, next: None };
    Ok(with_history(serialized(&response, 0), history_id))
}

pub(crate) fn cut_off(error: ListingCut) -> ApiError {
    ApiError::unavailable(Reason::Overloaded, format!("{error}: try again"))
}

fn is_listed(entry: &Entry, prefix: &str, caller: &Caller) -> bool {
    !entry.change.is_delete() && is_shown(entry, prefix) && caller.sees(&entry.key)
}

/// Reads entries as they were at one moment, so that no transaction is listed in part.
pub(crate) struct Scan {
    /// The node's version just before that moment. Every change up to it is in the listing, so a watch resumes from it.
    pub version: Version,
    history_id: Option<String>,
    prefix: String,
    caller: Caller,
    page: vec::IntoIter<Entry>,
    /// The rest of the listing behind the page, if there is one.
    rest: Option<Listing>,
    expiry: Option<Expiry>,
    _slot: Option<OwnedSemaphorePermit>,
}

/// Tells when the keys of a listing end.
struct Expiry {
    ties: Ties,
    machine: Machine,
}

impl Expiry {
    /// A version without a deadline shows its whole TTL. It was replaced since the listing began, or another
    /// thread has only just stored it.
    fn time_left(&self, entry: &Entry) -> Option<u64> {
        let ttl = entry.change.ttl()?;
        let left = self.machine.expirations.left_of(&entry.key, entry.version..=entry.version);
        Some(millis(left.unwrap_or(ttl.duration())))
    }
}

impl Scan {
    /// Begins after the key `after`. Of more than `limit` entries, not all need to be there.
    pub(crate) async fn open(
        api: &Api,
        prefix: String,
        after: Option<&str>,
        limit: u64,
        has_expiry: bool,
    ) -> Result<Scan, ApiError> {
        loop {
            let scan = Scan::open_once(api, prefix.clone(), after, limit, has_expiry).await?;
            // A follower's store may have been replaced by one of another history meanwhile.
            if scan.history_id == api.replication.history_id() {
                return Ok(scan);
            }
        }
    }

    async fn open_once(
        api: &Api,
        prefix: String,
        after: Option<&str>,
        limit: u64,
        has_expiry: bool,
    ) -> Result<Scan, ApiError> {
        let history_id = api.replication.history_id();
        let open_view = |preserved_bytes_max| -> Result<_, ApiError> {
            let store = api.own_store()?;
            if !has_expiry {
                return Ok((store.open_listing(&prefix, after, preserved_bytes_max), None));
            }
            let (view, ties) = store.open_listing_with_ties(&prefix, after, preserved_bytes_max);
            Ok((view, Some(Expiry { ties, machine: api.machine.clone() })))
        };
        let caller = api.caller();
        // Most listings are short: a few pages are all of them, or more than was asked for. Nothing can be preserved for long here.
        for (pages, page_bytes) in [(SMALL_PAGES, SMALL_BYTES_MAX / 2), (PAGES_AT_ONCE, PAGE_BYTES)] {
            api.turns.admit(page_bytes).await?;
            let version = api.replication.version();
            let (view, expiry) = open_view(PAGE_BYTES)?;
            let is_listed = |entry: &&Entry| is_listed(entry, &prefix, &caller);
            let (mut entries, mut count) = (Vec::new(), 0);
            for _ in 0..pages {
                let Ok(page) = view.next_page(page_bytes) else { break };
                let is_last = page.is_empty();
                count += page.iter().filter(is_listed).count() as u64;
                entries.extend(page);
                if is_last || count > limit {
                    drop(view);
                    let slot = (page_bytes == PAGE_BYTES).then(|| api.listings.slot_if_free()).flatten();
                    let values = entries.iter().take(limit as usize).filter_map(|entry| entry.change.value());
                    bulk_turn(values.map(|value| value.as_str().len()).sum()).await;
                    return Ok(Scan {
                        version,
                        history_id,
                        prefix,
                        caller,
                        page: entries.into_iter(),
                        rest: None,
                        expiry,
                        _slot: slot,
                    });
                }
            }
        }
        let turn = api.listings.wait(&api.tasks).await?;
        let version = api.replication.version();
        let (view, expiry) = open_view(turn.preserved_bytes_max())?;
        Ok(Scan {
            version,
            history_id,
            prefix,
            caller,
            page: Vec::new().into_iter(),
            rest: Some(turn.read(view)),
            expiry,
            _slot: None,
        })
    }

    /// The next live entry in key order. Each page waits for a turn, because a response may show little of what is read.
    pub(crate) async fn next(&mut self) -> Result<Option<Entry>, ListingCut> {
        loop {
            for entry in self.page.by_ref() {
                if is_listed(&entry, &self.prefix, &self.caller) {
                    return Ok(Some(entry));
                }
            }
            let Some(rest) = &self.rest else { return Ok(None) };
            bulk_turn(PAGE_BYTES).await;
            let page = rest.next_page()?;
            if page.is_empty() {
                self.rest = None;
            }
            self.page = page.into_iter();
        }
    }
}

/// An answer that is being sent.
struct DataStream {
    scan: Scan,
    /// The last key written.
    last: Option<Key>,
    /// Entries that may still come.
    left: u64,
    /// Values are sent too.
    has_values: bool,
    bytes_as: BytesAs,
    /// Entries written.
    count: u64,
    buffer: Vec<u8>,
}

enum Filled {
    More,
    Done,
}

impl DataStream {
    /// Fills the buffer with the next chunk of the answer.
    async fn fill(&mut self) -> Result<Filled, ListingCut> {
        while self.buffer.len() < CHUNK_BYTES {
            match self.scan.next().await? {
                Some(entry) if self.left > 0 => self.put(entry),
                beyond => {
                    self.finish(beyond.is_some());
                    return Ok(Filled::Done);
                }
            }
        }
        Ok(Filled::More)
    }

    fn put(&mut self, entry: Entry) {
        // Pages hold live entries only.
        let Some(value) = entry.change.value() else { return };
        if self.count > 0 {
            self.buffer.push(b',');
        }
        write_json(&mut self.buffer, &*entry.key);
        self.buffer.push(b':');
        let Shown { value, value_base64, binary } = self.bytes_as.show(self.has_values.then_some(value));
        let (version, expiry) = (entry.version, self.scan.expiry.as_ref());
        let expires_in_ms = expiry.and_then(|expiry| expiry.time_left(&entry));
        let leased = expiry.is_some_and(|expiry| expiry.ties.holds(&entry)).then_some(true);
        let listed = DataEntry { value, value_base64, binary, version, expires_in_ms, leased };
        write_json(&mut self.buffer, &listed);
        self.count += 1;
        self.left -= 1;
        self.last = Some(entry.key);
    }

    fn finish(&mut self, is_cut: bool) {
        self.buffer.extend_from_slice(br#"},"count":"#);
        write_json(&mut self.buffer, &self.count);
        if let Some(last) = self.last.as_ref().filter(|_| is_cut) {
            self.buffer.extend_from_slice(br#","next":"#);
            write_json(&mut self.buffer, &**last);
        }
        self.buffer.push(b'}');
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use super::*;
    use crate::config::Limits;
    use crate::http::state::listing::Listings;
    use crate::http::turns::{Turns, Work};
    use crate::store::{Change, Store, Value};
    use crate::tasks::Tasks;

    /// Keeps out a listing of a few directories that reads a million keys in one step, and costs its leader the lease.
    /// Shows G29.
    #[tokio::test]
    async fn a_scan_takes_turns_although_it_sends_nothing() {
        const PAGES: u64 = 20;
        let (store, listings) = (Arc::new(Store::new()), Listings::new(&Limits::default()));
        for version in 1..=PAGES {
            let change = Change::put(Value::from_json_text(&"1".repeat(PAGE_BYTES)));
            store.apply(&Entry { key: format!("k{version}").into(), version, change });
        }
        let listing = listings.wait(&Tasks::new()).await.unwrap().read(store.open_listing("", None, 0));
        let mut scan = Scan {
            version: PAGES,
            history_id: None,
            prefix: String::new(),
            caller: Caller::Anybody,
            page: Vec::new().into_iter(),
            rest: Some(listing),
            expiry: None,
            _slot: None,
        };
        let mut read = pin!(async {
            while scan.next().await.unwrap().is_some() {
                // Work that uses a turn up.
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let mut turns = 0;
        let counted = std::future::poll_fn(|context| {
            turns += 1;
            read.as_mut().poll(context)
        });
        Turns::default().pace(pin!(counted), Work::Small).await;
        assert!(turns > PAGES, "{PAGES} pages in {turns} turns");
    }
}
