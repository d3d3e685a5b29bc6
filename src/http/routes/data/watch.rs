//! `/watch`: every change of some keys, as it becomes final: as server-sent events, or one answer at a time.
//!
//! ```text
//!   initial=true:  put … put, in key order  ──▶  synced, with their version  ──▶  every change after it
//!   from=V:                                                                      every change after V
//! ```
//!
//! Keys that are there already are read from a view of the store at one version, and sent once that version is final. So a client that begins, and
//! one that comes back with the last `id` that it has, both know all of it, and nothing that is taken back later. The listing has no
//! `id`, so a client that reconnects in the middle of it gets all of it again. Any other stream begins with one.

pub(crate) mod event_source;
mod visible;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use axum::response::Response;
use futures::future::{Either, pending};
use futures::stream::{self, Stream, StreamExt};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use utoipa::ToSchema;

use crate::config::parse_duration;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json::check_key;
use crate::http::codec::query::Query;
use crate::http::codec::response::{BytesAs, Raw, RawBase64, Shown, SuccessStatus, json, write_json};
use crate::http::ids::{check_history, with_history};
use crate::http::openapi::errors::ServiceErrors;
use crate::http::openapi::parameters::{Base64, HistoryId, HistoryIdHeader};
use crate::http::server::departure::Departure;
use crate::http::state::listing::{Listing, ListingCut};
use crate::http::turns::{Work, bulk_turn};
use crate::machine::watch::{ChangeBatch, Filter, Watched};
use crate::reason::Reason;
use crate::replication::Replication;
use crate::store::{Change, DeleteReason, Entry, Group, Recorded, Version};
use visible::Watch;
pub(super) use visible::narrow;

/// Time between two signs of life on a stream without changes.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The sign of life in an answer that has to wait.
const SIGN_OF_LIFE: &[u8] = b" ";

/// The longest time that a request may wait for a change.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// The longest time for which a request waits to learn whether the cluster has reached its position.
const POSITION_CHECK_MAX: Duration = Duration::from_secs(1);

/// The header in which a browser says how far it is.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Changes, and how far they go.
#[derive(Serialize, ToSchema)]
struct WatchResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// The changes, oldest first; empty if there was none in time.
    events: Vec<WatchEvent<'a>>,
    /// The `from` of the next request.
    version: u64,
    /// The history that the versions belong to: pass it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<&'a str>,
}

/// A change of a key.
#[derive(Serialize, ToSchema)]
struct WatchEvent<'a> {
    /// `put` or `delete`
    event: &'static str,
    #[serde(flatten)]
    #[schema(inline)]
    data: EventData<'a>,
}

/// The `data` of a server-sent event.
#[derive(Serialize, ToSchema)]
struct EventData<'a> {
    key: &'a str,
    /// The value of a `put`, exactly as it was written.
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
    /// The first and the last version of the transaction that it belongs to, if it belongs to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<u64>>)]
    group: Option<Group>,
    /// The reason for a `delete`: `deleted` or `expired`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
}

/// The `data` of the event that ends a listing.
#[derive(Serialize)]
struct SyncedData<'a> {
    version: u64,
    /// The response's header has it too, but a browser cannot read that, and a proxy may drop it.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<&'a str>,
}

impl WatchEvent<'_> {
    fn new(entry: &Entry, group: Option<Group>, bytes_as: BytesAs) -> WatchEvent<'_> {
        let Shown { value, value_base64, binary } = bytes_as.show(entry.change.value());
        let (event, reason) = match &entry.change {
            Change::Put { .. } => ("put", None),
            Change::Delete { reason: DeleteReason::Deleted } => ("delete", Some("deleted")),
            Change::Delete { reason: DeleteReason::Expired } => ("delete", Some("expired")),
        };
        let group = group.filter(|group| !group.is_single());
        WatchEvent {
            event,
            data: EventData {
                key: &entry.key,
                value,
                value_base64,
                binary,
                version: entry.version,
                group,
                reason,
            },
        }
    }
}

/// Every change of a key, or of all keys with a prefix.
///
/// **Events.** A `delete` has the `reason` `deleted` or `expired`. A stream sends its position as an `id` at its start (after a
/// listing, with `synced`), and after every 15 s without a change. `lagged` and `unavailable` end it, and have the version `last`
/// to resume from.
///
/// **History.** A node keeps WATCH_HISTORY_BYTES of changes. It loses them when it restarts or receives a snapshot, and in quorum
/// mode when the leader restarts. A position more than one above the leader's version gets 410. A node that merely lags, or
/// cannot ask a leader yet, waits. The stream ends if the position proves wrong, or if the node's history changes.
/// Unless it is an admin's, a token also gets 410 for a position from before this node knew it.
/// A 410 has `resume_from` if the node knows that none of the keys has changed between the position and that version.
///
/// **Isolated nodes.** A node that cannot stay current ends its watches with `unavailable`, and rejects new ones with 503. A long
/// poll whose response has begun returns no events. The `reason` is `no_leader`; `no_quorum` or `followers_down` if its leader
/// lacks a quorum; or `not_caught_up` or `incomplete` if it gets heartbeats but no entries. So that an election ends no watch, it
/// first waits three times the longest of 1 s, HEARTBEAT_INTERVAL × MAX_MISSED_HEARTBEATS and, in raft mode, 2 ×
/// ELECTION_TIMEOUT_MAX. A node that is `removed` or `deposed` does not wait.
///
/// **Browsers.** An `EventSource` never reconnects after a 503. So here and at `/api/events`, it gets 200 with the event
/// `unavailable` instead, and retries after a second. A 410 does close it. It cannot send headers, so put `history_id` into its
/// URL.
///
/// **Lost clients.** A client that vanishes is disconnected after three times HEADER_TIMEOUT (at least 3 s). One that only stops
/// reading has 120 s from when the connection's buffers are full. The response to a long poll may be padded with spaces, which
/// test the connection.
#[utoipa::path(get, path = "/watch", tag = "store",
    params(
        ("key" = Option<String>, Query, description = "Changes of this key"),
        ("prefix" = Option<String>, Query, description = "Changes of all keys that begin with this; without either, of all keys"),
        ("from" = Option<u64>, Query, description = "Changes above this version; from now on if it is not given"),
        ("initial" = Option<bool>, Query, description =
            "`true`: first what is there, as `put` in key order, then `synced` with its `version` and `history_id`, then every change after it"),
        ("wait" = Option<String>, Query, description =
            "One response instead of a stream: as soon as there is a change, or after this time, such as 30s (at most 10m)"),
        ("last-event-id" = Option<u64>, Header, description = "The position that a browser sends when it reconnects; it overrides `from`"),
        HistoryId, HistoryIdHeader, Base64,
    ),
    responses(
        (status = 200, description =
            "Events without end: put, delete, synced, lagged, unavailable. With `wait` the changes so far, and the version to resume from",
            // Generators of clients take the first.
            content((WatchResponse = "application/json"), (String = "text/event-stream")),
            headers(("quorate-history-id" = String, description = "The history of the versions in this response"))),
        ServiceErrors,
        (status = 410, description = "`purged`, with `first`: the changes after that version are not kept any more, or it is of another history"),
    ))]
pub(crate) async fn watch(State(api): State<Arc<Api>>, head: Parts) -> Result<Response, ApiError> {
    let query = Query::parse(
        head.uri.query(),
        &["key", "prefix", "from", "initial", "wait", "history_id", "base64"],
    )?;
    let bytes_as = BytesAs::of(&query)?;
    let WatchRequest { filter, after, is_initial, wait } =
        WatchRequest::parse(&query, &head.headers, api.limits.max_key_bytes)?;
    let (filter, caller) = narrow(filter, api.caller())?;
    if is_initial {
        api.turns.admit(usize::MAX).await?;
    }
    let place = api.enter_watch()?;
    let floor = api.floor().await?.unwrap_or_default().version;
    let place = place.above(floor);
    let history_id = api.replication.history_id();
    check_history(history_id.as_deref(), &head.headers, &query)
        .map_err(|gone| gone.with("first", place.purged().first))?;
    let ends = wait.map(|wait| Instant::now() + wait);
    let listing = match is_initial {
        true => {
            let turn = api.listings.wait(&api.tasks).await?;
            let deadline = Instant::now() + api.limits.read_timeout;
            let viewed = api.replication.view(filter.prefix(), turn.preserved_bytes_max()).await?;
            let listing = turn.read(viewed.view);
            // What is not final yet may still vanish.
            if !place.wait_until_final(listing.at(), deadline).await {
                return Err(not_final(listing.at()));
            }
            Some(listing)
        }
        false => None,
    };
    let watches = place.watches();
    let opened = place.open(filter.clone(), listing.as_ref().map(Listing::at).or(after)).map_err(
        |purged| match after.and_then(|after| watches.resume_from(&filter, after)) {
            Some(version) if version >= floor => ApiError::from(purged).with("resume_from", version),
            // The store was replaced while the listing waited. A 410 would ask for the very same request.
            _ if is_initial => replaced(),
            _ => purged.into(),
        },
    )?;
    let mut watch = Watch::new(opened, caller, history_id.clone(), bytes_as);
    // From here on, the watch ends with its history.
    if api.replication.history_id() != history_id {
        return Err(replaced());
    }
    let mut doubt = None;
    if let Some(after) = after {
        match is_of_another_history(&api.replication, after).await {
            Some(true) => return Err(another_history(&api, &watch, after)),
            Some(false) => {}
            None => doubt = Some(Box::pin(turns_out_foreign(api.replication.clone(), after))),
        }
    }
    if let Some(ends) = ends {
        return Ok(with_history(poll(&api, watch, ends, Departure::of(&head)).await?, history_id.as_deref()));
    }
    let preamble = event_source::preamble(listing.is_none().then(|| watch.position()));
    let events = events(watch, listing.map(|listing| (listing, filter)), api.turns.queueing());
    // Its client resumes from the same position, and gets the 410.
    let events = events.take_until(doubt.map_or_else(|| Either::Left(pending()), Either::Right));
    let events = stream::iter([Bytes::from(preamble)]).chain(events).take_until(api.tasks.stopping());
    Ok(with_history(event_source::response(events), history_id.as_deref()))
}

fn replaced() -> ApiError {
    ApiError::unavailable(Reason::Incomplete, "this node's data was replaced just now: try again")
}

/// The changes that a request asks for.
struct WatchRequest {
    filter: Filter,
    after: Option<Version>,
    is_initial: bool,
    wait: Option<Duration>,
}

/// The keys that `key` or `prefix` selects; all keys without either.
pub(super) fn parse_filter(query: &Query<'_>, key_bytes_max: usize) -> Result<Filter, ApiError> {
    match (query.text("key"), query.text("prefix")) {
        (Some(key), None) => {
            check_key(key, key_bytes_max)?;
            Ok(Filter::Key(key.into()))
        }
        (None, prefix) => Ok(Filter::Prefix(prefix.unwrap_or_default().into())),
        (Some(_), Some(_)) => Err(ApiError::invalid("key and prefix exclude each other")),
    }
}

impl WatchRequest {
    fn parse(query: &Query<'_>, headers: &HeaderMap, key_bytes_max: usize) -> Result<WatchRequest, ApiError> {
        let filter = parse_filter(query, key_bytes_max)?;
        let (from, is_initial) = (query.number("from", 0)?, query.flag("initial")?);
        if is_initial && from.is_some() {
            return Err(ApiError::invalid(
                "from and initial exclude each other: initial begins with what is there",
            ));
        }
        let last_id = last_event_id(headers)?;
        let wait = query.text("wait").map(parse_duration).transpose();
        let wait = wait.map_err(|problem| ApiError::invalid(format!("wait: {problem}")))?;
        match wait {
            Some(wait) if wait > WAIT_MAX => {
                Err(ApiError::invalid("wait must be at most 10m: ask again then"))
            }
            Some(_) if is_initial => Err(ApiError::invalid("initial belongs to a stream: leave wait out")),
            _ => Ok(WatchRequest {
                filter,
                after: last_id.or(from),
                // A client that comes back has it.
                is_initial: is_initial && last_id.is_none(),
                wait,
            }),
        }
    }
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<Version>, ApiError> {
    let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) else { return Ok(None) };
    let id = id.to_str().ok().and_then(|id| id.parse().ok());
    id.map(Some).ok_or_else(|| ApiError::invalid("last-event-id must be the id of an event: a version"))
}

/// Returns true if the cluster has not reached a position, so that a watch would skip the changes up to it. `None` if this node may merely
/// lag, and cannot catch up to tell.
async fn is_of_another_history(replication: &Replication, after: Version) -> Option<bool> {
    // The next version is accepted, for clients that take `from` to be inclusive.
    let is_ahead = || after > replication.version().saturating_add(1);
    if !is_ahead() {
        return Some(false);
    }
    Box::pin(replication.catch_up(Instant::now() + POSITION_CHECK_MAX)).await.ok()?;
    Some(is_ahead())
}

/// Completes if a position that could not be checked turns out to be of another history.
async fn turns_out_foreign(replication: Replication, after: Version) {
    loop {
        sleep(POSITION_CHECK_MAX / 4).await;
        match is_of_another_history(&replication, after).await {
            Some(true) => return,
            Some(false) => pending().await,
            None => {}
        }
    }
}

fn another_history(api: &Api, watch: &Watch, after: Version) -> ApiError {
    let message = format!(
        "the cluster is at version {}, so {after} is of another history, such as one that was lost: watch with initial=true, \
         which begins with what is there",
        api.replication.version()
    );
    ApiError::new(Code::Purged, message).with("first", watch.purged().first)
}

fn not_final(version: Version) -> ApiError {
    let message = format!(
        "this node holds version {version}, and too few others do to be sure that it stays: try again, or ask another node"
    );
    ApiError::unavailable(Reason::NotCaughtUp, message)
}

/// Waits for the next changes, and answers with them.
async fn poll(
    api: &Arc<Api>,
    mut watch: Watch,
    ends: Instant,
    departure: Departure,
) -> Result<Response, ApiError> {
    let page = tokio::select! {
        biased;
        page = next_page(api, &mut watch, ends) => page?,
        () = departure.wait() => None,
    };
    Ok(match page {
        Some(page) => json(page_text(api, &mut watch, &page.changes).await.into()),
        None => slow_answer(api.clone(), watch, ends).map(|body| departure.probe(body, SIGN_OF_LIFE)),
    })
}

/// The next changes, without any if there are none until `ends`. `None` if it is time for a sign of life.
async fn next_page(
    api: &Api,
    watch: &mut Watch,
    ends: Instant,
) -> Result<Option<Arc<ChangeBatch>>, ApiError> {
    let nothing = || Ok(Some(Arc::new(ChangeBatch::new(Vec::new()))));
    let sign_at = Instant::now() + KEEP_ALIVE;
    let watched = tokio::select! {
        biased;
        watched = timeout_at(ends.min(sign_at), watch.next()) => watched.ok(),
        () = api.tasks.stopping() => return nothing(),
    };
    match watched {
        Some(Watched::Changes(batch)) => Ok(Some(batch)),
        // The client learns how far it has come, and from there where to resume.
        Some(Watched::Lagged) if watch.has_missed_nothing() => nothing(),
        Some(Watched::Lagged) => Err(match watch.interruption() {
            Some(cause) => cause.clone().into(),
            None => watch.purged().into(),
        }),
        None if ends <= sign_at => nothing(),
        None => Ok(None),
    }
}

/// An answer that begins with white space, which JSON allows, until there is a change. That keeps proxies from timing out, and shows
/// whether a client that has stopped sending has left.
fn slow_answer(api: Arc<Api>, watch: Watch, ends: Instant) -> Response {
    let rest = stream::unfold(Some(watch), move |watch| {
        let api = api.clone();
        async move {
            let mut watch = watch?;
            Some(match next_page(&api, &mut watch, ends).await {
                Ok(Some(page)) => (page_text(&api, &mut watch, &page.changes).await, None),
                Ok(None) => (Bytes::from_static(SIGN_OF_LIFE), Some(watch)),
                // The status is sent. The client learns it when it goes on from this version.
                Err(_) => (page_text(&api, &mut watch, &[]).await, None),
            })
        }
    });
    let parts = stream::iter([Bytes::from_static(SIGN_OF_LIFE)]).chain(rest);
    json(Body::from_stream(parts.map(Ok::<_, !>)))
}

async fn page_text(api: &Api, watch: &mut Watch, changes: &[Recorded]) -> Bytes {
    let bytes = changes.iter().map(|change| change.entry.size_bytes()).sum();
    bulk_turn(bytes).await;
    let events = changes
        .iter()
        .map(|change| WatchEvent::new(&change.entry, Some(change.group), watch.bytes_as))
        .collect();
    let (status, version) = (SuccessStatus::Success, watch.position());
    let mut text = Vec::with_capacity(bytes);
    let history_id = watch.history_id.as_deref();
    write_json(&mut text, &WatchResponse { status, node_id: &api.node_id, events, version, history_id });
    text.into()
}

/// The next of the keys that are there. Returns true with the event that ends them.
async fn initial_events(
    listing: &Listing,
    filter: &Filter,
    watch: &Watch,
) -> Result<(Bytes, bool), ListingCut> {
    let mut text = Vec::new();
    loop {
        let page = listing.next_page()?;
        // A key comes before all others that begin with it.
        let is_last = page.is_empty() || matches!(filter, Filter::Key(_));
        for entry in page.iter().filter(|entry| {
            !entry.change.is_delete() && filter.matches(entry) && watch.caller.sees(&entry.key)
        }) {
            write_event(&mut text, entry, None, watch.bytes_as);
        }
        if is_last {
            Work::Bulk.follow(Work::Slotted);
            let version = listing.at();
            text.extend_from_slice(format!("id: {version}\nevent: synced\ndata: ").as_bytes());
            write_json(&mut text, &SyncedData { version, history_id: watch.history_id.as_deref() });
            text.extend_from_slice(b"\n\n");
        }
        if !text.is_empty() {
            return Ok((text.into(), is_last));
        }
        tokio::task::yield_now().await;
    }
}

/// The `initial` keys, then the changes and signs of life between them, until the reader is too slow or this node is out of touch.
/// While clients queue for their turns, a full buffer need not be the reader's fault.
fn events(
    watch: Watch,
    initial: Option<(Listing, Filter)>,
    has_queued: impl FnMut() -> bool,
) -> impl Stream<Item = Bytes> {
    stream::unfold(Some((watch, initial, has_queued)), |state| async {
        let (mut watch, initial, mut has_queued) = state?;
        if let Some((listing, filter)) = &initial {
            return Some(match initial_events(listing, filter, &watch).await {
                Ok((text, is_last)) => (text, Some((watch, initial.filter(|_| !is_last), has_queued))),
                // No change may follow: the reader begins again only as long as it has no id.
                Err(_) => (lagged(0).into(), None),
            });
        }
        let text = loop {
            break match timeout(KEEP_ALIVE, watch.next()).await {
                Ok(Watched::Changes(batch)) => batch
                    .encoded(watch.bytes_as == BytesAs::Base64, |changes| encode(changes, watch.bytes_as)),
                Ok(Watched::Lagged) if has_queued() && watch.resume_if_overflowed() => continue,
                Ok(Watched::Lagged) => return Some((last_event(&mut watch).into(), None)),
                // With an id: a watch of a key that rarely changes would otherwise come back with one that is too old.
                Err(_) => format!("id: {}\n: keep-alive\n\n", watch.position()).into(),
            };
        };
        Some((text, Some((watch, None, has_queued))))
    })
}

/// The event that says why a watch has ended.
fn last_event(watch: &mut Watch) -> String {
    let last = watch.position();
    let Some(cause) = watch.interruption() else { return lagged(last) };
    let data = json!({"last": last, "reason": cause.reason.code(), "message": cause.message});
    event_source::unavailable(&data.to_string())
}

fn lagged(last: Version) -> String {
    format!("event: lagged\ndata: {{\"last\":{last}}}\n\n")
}

fn encode(changes: &[Recorded], bytes_as: BytesAs) -> Bytes {
    let mut text = Vec::with_capacity(changes.iter().map(|change| change.entry.size_bytes()).sum());
    changes.iter().for_each(|change| write_event(&mut text, &change.entry, Some(change.group), bytes_as));
    text.into()
}

/// Appends an event in the form of the standard, which has no line breaks within a line of data. What was there when the stream began
/// has no id and no group.
fn write_event(text: &mut Vec<u8>, change: &Entry, group: Option<Group>, bytes_as: BytesAs) {
    if group.is_some() {
        text.extend_from_slice(format!("id: {}\n", change.version).as_bytes());
    }
    let WatchEvent { event, data } = WatchEvent::new(change, group, bytes_as);
    text.extend_from_slice(b"event: ");
    text.extend_from_slice(event.as_bytes());
    text.extend_from_slice(b"\ndata: ");
    let begin = text.len();
    write_json(text, &data);
    // Between the tokens of a value. A reader puts a line feed where each line ends, which is white space as well.
    if memchr::memchr2(b'\n', b'\r', &text[begin..]).is_some() {
        let members = text.split_off(begin);
        let lines = String::from_utf8_lossy(&members).replace("\r\n", "\n").replace('\r', "\n");
        text.extend_from_slice(lines.replace('\n', "\ndata: ").as_bytes());
    }
    text.extend_from_slice(b"\n\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Value;

    #[test]
    fn line_breaks_in_a_value_become_lines_of_data() {
        let value = Some(Value::from_json_text("[\n1,\r\n2\r]"));
        let put = Entry { key: "a\n".into(), version: 7, change: value.into() };
        let delete = Entry { key: "b".into(), version: 8, change: Change::DELETE };
        let text = encode(
            &[put, delete].map(|entry| Recorded { group: Group::single(entry.version), entry }),
            BytesAs::Envelope,
        );
        let expected = "id: 7\nevent: put\ndata: {\"key\":\"a\\n\",\"value\":[\ndata: 1,\ndata: 2\ndata: ],\"version\":7}\n\n\
                        id: 8\nevent: delete\ndata: {\"key\":\"b\",\"version\":8,\"reason\":\"deleted\"}\n\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn changes_of_one_transaction_name_their_group() {
        let delete = Entry { key: "b".into(), version: 8, change: Change::DELETE };
        let text =
            encode(&[Recorded { entry: delete, group: Group { first: 7, last: 8 } }], BytesAs::Envelope);
        let expected = "id: 8\nevent: delete\ndata: {\"key\":\"b\",\"version\":8,\"group\":[7,8],\"reason\":\"deleted\"}\n\n";
        assert_eq!(text, expected);
    }
}
