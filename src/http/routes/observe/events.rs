//! `/api/events`: what happens in the cluster, as it happens, for the dashboard and for programs.
//!
//! ```text
//!   leader:    one task polls the node five times a second ──▶ broadcast ──▶ every reader
//!   follower:  reads its leader's stream ──▶ passes it on, a stream for each reader
//! ```
//!
//! The task runs only while somebody reads. It finds out what has changed by comparing states, so nothing on the way of a write
//! waits for it or knows of it. A reader that is too slow is told how many events it has missed, and its stream ends.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use futures::stream::{self, StreamExt};
use serde::Serialize;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, broadcast};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::status_diff::Observed;
use super::{predict, status};
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::http::middleware::caller::Caller;
use crate::http::openapi::errors::InputErrors;
use crate::http::routes::data::watch::event_source;
use crate::http::state::counters::Totals;
use crate::http::state::{Published, Restriction, STREAMS_MAX};
use crate::observe::rows::Row;
use crate::reason::Reason;
use crate::replication::history::LogRange;
use crate::replication::status::{ClusterView, Role};
use crate::wire::{Download, Downloaded, RELAYED};

/// The interval at which the state of the node is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Polls between two full reports.
const POLLS_PER_REPORT: u64 = 5;

/// Recorded writes that are shown after each poll, at most.
const FLIGHTS_PER_POLL: usize = 2;

/// Lines of the log in a report.
const LOG_LINES: usize = 64;

/// The timeout for the leader's stream, which sends an event at least every second.
const LEADER_EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The time that the leader has to begin its stream. Meanwhile the reader gets nothing.
const LEADER_OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before a follower asks for a leader's stream again.
const RELAY_RETRY: Duration = Duration::from_millis(250);

/// The events of the cluster, as server-sent events.
///
/// `status`, `rates`, `predict` and `log` are sent every second, and `flight` for a sampled write. `event` reports a change, with
/// the `kind` `up`, `down`, `resync`, `leader`, `config`, `fault`, `healed`, `refusing` or `accepting` (writes). A reader that is
/// 256 events behind gets `lagged`, and its stream ends. A follower relays the events of its leader.
#[utoipa::path(get, path = "/api/events", tag = "cluster",
    responses(
        (status = 200, description = "Events without end: status, rates, predict, flight, log, event, lagged, unavailable",
            content_type = "text/event-stream", body = String),
        InputErrors,
        (status = 503, description = "`unavailable`: 32 streams are open already"),
    ))]
pub(crate) async fn events(
    State(api): State<Arc<Api>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Query::parse(uri.query(), &[])?;
    let permit = api.live.permits.clone().try_acquire_owned();
    let permit = permit.map_err(|_| {
        let message =
            format!("{STREAMS_MAX} streams of events are open already: close one, or ask another node");
        ApiError::unavailable(Reason::Overloaded, message)
    })?;
    let retry = stream::iter([Bytes::from(event_source::preamble(None))]);
    let events = match api.status() {
        status if status.role == Role::Leader => {
            stream::iter([status_event(&api, &status)]).chain(own_events(api.clone(), permit)).boxed()
        }
        _ if headers.contains_key(RELAYED) => return Err(predict::no_leader("this node does not lead")),
        _ => relayed_events(api.clone(), permit, headers).boxed(),
    };
    // Otherwise a page that is open would hold up the end of the node.
    Ok(event_source::response(retry.chain(events).take_until(api.tasks.stopping())))
}

/// The events of this node, which leads.
fn own_events(api: Arc<Api>, permit: OwnedSemaphorePermit) -> impl stream::Stream<Item = Bytes> {
    let events = api.live.events.subscribe();
    {
        let mut is_publishing = api.live.is_publishing.lock();
        if !*is_publishing {
            *is_publishing = true;
            api.tasks.spawn_until_stopped("live events", publish_events(api.clone()));
        }
    }
    let caller = api.caller();
    until_lagged(events, permit).filter_map(move |event| std::future::ready(event.shown_to(&caller)))
}

/// What is published, until the reader has missed something. `kept` is dropped with the stream.
fn until_lagged<T>(
    events: broadcast::Receiver<Option<Published>>,
    kept: T,
) -> impl stream::Stream<Item = Published> {
    stream::unfold(Some((events, kept)), |reader| async {
        let (mut events, kept) = reader?;
        match events.recv().await {
            Ok(event) => Some((event?, Some((events, kept)))),
            Err(RecvError::Lagged(lost)) => {
                Some((Published { whole: event(0, "lagged", &Lagged { lost }), restricted: None }, None))
            }
            Err(RecvError::Closed) => None,
        }
    })
}

#[derive(Serialize)]
struct Lagged {
    lost: u64,
}

/// The events of this node's leader. While there is none, what this node knows itself. That another node leads is always told by this
/// one: the new leader does not know what the reader has heard.
fn relayed_events(
    api: Arc<Api>,
    permit: OwnedSemaphorePermit,
    asked: HeaderMap,
) -> impl stream::Stream<Item = Bytes> {
    let known = Observed::now(&api);
    // The leader gets the reader's token, and leaves out what that may not see.
    stream::unfold((api, (permit, asked), known, None), |(api, reader, mut known, mut download)| async {
        loop {
            // A leader that was cut off still sends events, and they say that writes have stopped.
            let leader = api.replication.status().leader;
            if let Some((open, begun)) = download.as_mut().filter(|_| leader == known.status.leader) {
                let (open, begun): (&mut Download, &mut Vec<u8>) = (open, begun);
                let Ok(chunk) = timeout(RELAY_RETRY, open.chunk()).await else { continue };
                if let Ok(Some(bytes)) = chunk {
                    begun.extend_from_slice(&bytes);
                    // Whole events only: a reader would take one that is cut off for a short one.
                    let Some(end) = begun.windows(2).rposition(|pair| pair == b"\n\n") else { continue };
                    let rest = begun.split_off(end + 2);
                    let events = std::mem::replace(begun, rest);
                    return Some((events.into(), (api, reader, known, download)));
                }
            }
            let now = Observed::now(&api);
            if now.status.role == Role::Leader {
                // It was elected meanwhile. The reader comes back, and gets this node's own events.
                return None;
            }
            download = None;
            if let Some(leader) = &now.status.leader {
                let opening = api.relay.get((leader, "/api/events"), &reader.1, LEADER_EVENT_TIMEOUT);
                let opening = timeout(LEADER_OPEN_TIMEOUT + api.relay.handshake_time(), opening);
                if let Ok(Ok(Downloaded::Begun(begun))) = opening.await {
                    download = Some((begun, Vec::new()));
                }
            }
            let mut events = Vec::new();
            if download.is_none() {
                sleep(RELAY_RETRY).await;
                events.extend(status_event(&api, &api.informed_status().await));
            }
            for happening in now.since(&known) {
                events.extend(event(0, "event", &happening));
            }
            known = now;
            if !events.is_empty() {
                return Some((events.into(), (api, reader, known, download)));
            }
        }
    })
}

/// An event in the form of the standard. JSON has no line breaks outside of values, and no value of a client is in it.
fn event<T: Serialize>(id: u64, name: &str, data: &T) -> Bytes {
    let mut text = format!("id: {id}\nevent: {name}\ndata: ").into_bytes();
    crate::http::codec::response::write_json(&mut text, data);
    text.extend_from_slice(b"\n\n");
    text.into()
}

fn status_event(api: &Api, status: &ClusterView) -> Bytes {
    event(0, "status", &status::StatusResponse::new(status.clone(), api))
}

/// Publishes events until nobody reads them, or this node does not lead any more.
async fn publish_events(api: Arc<Api>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut publisher = Publisher { api, id: 0, last: None, totals: None, seen: Vec::new() };
    for poll in 0_u64.. {
        ticks.tick().await;
        {
            // Under this lock no reader can subscribe between the question and the end of the task.
            let live = &publisher.api.live;
            let mut is_publishing = live.is_publishing.lock();
            let is_leader = publisher.api.replication.status().role == Role::Leader;
            if !is_leader {
                // Each reader comes back, and is passed on to the new leader.
                let _ = live.events.send(None);
            }
            if !is_leader || live.events.receiver_count() == 0 {
                *is_publishing = false;
                return;
            }
        }
        publisher.poll(poll % POLLS_PER_REPORT == 0).await;
    }
}

/// The state of the task that publishes events.
struct Publisher {
    api: Arc<Api>,
    id: u64,
    last: Option<Observed>,
    totals: Option<(Instant, Totals)>,
    /// The versions of the rows at the last poll, in order. A row may settle after later ones.
    seen: Vec<u64>,
}

impl Publisher {
    fn send<T: Serialize>(&mut self, name: &str, data: &T) {
        self.id += 1;
        self.publish(event(self.id, name, data), None);
    }

    fn publish(&self, whole: Bytes, restricted: Option<Restriction>) {
        // Fails if the last reader has just left.
        let _ = self.api.live.events.send(Some(Published { whole, restricted }));
    }

    fn send_flight(&mut self, row: &Row, of: usize) {
        self.id += 1;
        let (whole, key) = (event(self.id, "flight", &Flight::new(row, of)), row.key.clone());
        let restricted = move |whole: Bytes| move |caller: &Caller| caller.sees(&key).then(|| whole.clone());
        self.publish(whole.clone(), Some(Arc::new(restricted(whole))));
    }

    async fn poll(&mut self, is_report: bool) {
        let now = Observed::now(&self.api);
        let version = now.status.version;
        let happened = self.last.as_ref().map_or(Vec::new(), |last| now.since(last));
        if is_report || !happened.is_empty() {
            let api = self.api.clone();
            self.send("status", &status::StatusResponse::new(now.status.clone(), &api));
        }
        for happening in happened {
            self.send("event", &happening);
        }
        self.last = Some(now);
        self.show_flights();
        if is_report {
            self.report_rates(version);
            self.report_log().await;
            if let Some(prediction) = predict::for_page(&self.api).await {
                self.send("predict", &prediction);
            }
        }
    }

    fn report_rates(&mut self, version: u64) {
        // Other members pass writes on to a raft leader, so the versions count them, and not this node's requests.
        let (now, mut totals) = (Instant::now(), Totals { writes: version, ..self.api.traffic.totals() });
        // The leader's own load passes no route.
        let load = self.api.load.state();
        totals.refused += load.rejected_total;
        totals.unknown += load.unknown_total;
        if let Some((at, before)) = self.totals.replace((now, totals)) {
            let seconds = (now - at).as_secs_f64();
            let rate = |now: u64, before: u64| ((now - before) as f64 / seconds * 10.0).round() / 10.0;
            self.send(
                "rates",
                &Rates {
                    writes_per_s: rate(totals.writes, before.writes),
                    reads_per_s: rate(totals.reads, before.reads),
                    refused_per_s: rate(totals.refused, before.refused),
                    unknown_per_s: rate(totals.unknown, before.unknown),
                },
            );
        }
    }

    async fn report_log(&mut self) {
        let range = LogRange { from: None, lines_max: LOG_LINES };
        if let Ok(page) = self.api.replication.log(range).await {
            self.id += 1;
            let (id, last, lines) = (self.id, page.end - 1, page.lines);
            // A waiting event must not keep large values alive.
            let lines = Vec::from_iter(lines.into_iter().map(status::LineResponse::without_value));
            let report = move |caller: &Caller| {
                let entries = lines.iter().filter(|line| line.is_visible(caller)).collect();
                event(id, "log", &LogReport { last, entries })
            };
            self.publish(report(&Caller::Anybody), Some(Arc::new(move |caller| Some(report(caller)))));
        }
    }

    fn show_flights(&mut self) {
        let Ok(recorded) = self.api.replication.rows() else { return };
        let seen = std::mem::replace(&mut self.seen, recorded.rows.iter().map(|row| row.version).collect());
        let new =
            Vec::from_iter(recorded.rows.iter().filter(|row| seen.binary_search(&row.version).is_err()));
        let Some(newest) = new.last() else { return };
        if seen.is_empty() && new.len() > 1 {
            // Of what was recorded before anybody looked, the newest is enough.
            return self.send_flight(newest, new.len());
        }
        // Spread over the new ones: the newest alone would always be the last of a batch.
        let step = new.len().div_ceil(FLIGHTS_PER_POLL);
        for row in new.iter().step_by(step) {
            self.send_flight(row, step.max(1) * usize::try_from(recorded.every).unwrap_or(1));
        }
    }
}

#[derive(Serialize)]
struct Rates {
    writes_per_s: f64,
    reads_per_s: f64,
    refused_per_s: f64,
    unknown_per_s: f64,
}

#[derive(Serialize)]
struct LogReport<'a> {
    last: u64,
    entries: Vec<&'a status::LineResponse>,
}

/// A recorded write, for the dashboard to replay.
#[derive(Serialize)]
struct Flight<'a> {
    #[serde(flatten)]
    row: &'a Row,
    /// The answer that the client got: `success`, or the code of the error.
    outcome: &'static str,
    /// The share of the writes that is shown.
    sampled: String,
}

impl Flight<'_> {
    fn new(row: &Row, of: usize) -> Flight<'_> {
        let is_synced = row.on_disk_us(row.quorum).is_none_or(|synced_us| synced_us <= row.timeout_us);
        let outcome = if row.answered_us.is_some() && is_synced { "success" } else { "quorum_timeout" };
        Flight { row, outcome, sampled: format!("1 of {of}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_reader_is_told_how_much_it_has_missed_and_ends() {
        let sender = broadcast::Sender::new(2);
        let reader = until_lagged(sender.subscribe(), ());
        for number in 0..5 {
            assert!(
                sender
                    .send(Some(Published { whole: event(number, "status", &number), restricted: None }))
                    .is_ok()
            );
        }
        let told: Vec<Bytes> = reader.map(|event| event.whole).collect().await;
        assert_eq!(told, ["id: 0\nevent: lagged\ndata: {\"lost\":3}\n\n"]);
        // Nobody reads any more: the next poll ends the task that publishes.
        assert_eq!(sender.receiver_count(), 0);
    }
}
