//! `/predict`, `/predict/recommend` and `/predict/rows`: what every quorum would cost and buy, worked out from sampled writes.
//!
//! Only a leader has rows. A follower asks its leader, with the same query, and passes the answer on. The computation takes some
//! milliseconds, so it runs on a thread that delays no other request.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use futures::stream;
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::query::Query;
use crate::http::codec::relay::relay;
use crate::http::codec::response::{SuccessStatus, serialized, typed};
use crate::http::extract::NoBody;
use crate::http::openapi::errors::PredictErrors;
use crate::http::turns::whole_turn;
use crate::mode::Durability;
use crate::observe;
use crate::observe::predict::{Needs, Outlook, Question, Recommendation, WhatIf, advise, outlook};
use crate::observe::rows::encode_with_cycle;
use crate::reason::Reason;
use crate::replication::quorum::DurabilityStatus;
use crate::replication::rows::{NotLeading, RecordedRows};
use crate::security::Role;
use crate::wire::RELAYED;

/// Times that may be asked for at once.
const TIMES_MAX: usize = 64;

/// The time that a leader has to answer a follower that asks it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Rows that are written at a time.
const ROWS_PER_CHUNK: usize = 256;

/// The cost and the guarantees of every quorum. docs/predict.md explains them.
#[derive(Serialize, ToSchema)]
#[schema(as = PredictResponse)]
pub(crate) struct PredictionResponse {
    #[serde(flatten)]
    #[schema(inline)]
    source: Source,
    #[serde(flatten)]
    #[schema(inline)]
    content: Outlook,
    /// Quorum mode: `memory` or `disk`, what a write gets unless it asks for the other.
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<&'static str>,
}

impl PredictionResponse {
    /// Without what the node has added.
    pub(crate) fn into_content(self) -> Outlook {
        self.content
    }
}

/// The smallest quorum that meets the request.
#[derive(Serialize, ToSchema)]
struct RecommendResponse {
    #[serde(flatten)]
    #[schema(inline)]
    source: Source,
    #[serde(flatten)]
    #[schema(inline)]
    content: Recommendation,
    /// The quorums that meet `survive` and `tolerate`, whatever the limits. Absent unless one of the two is given.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<u64>>)]
    eligible: Option<Vec<usize>>,
}

/// The fields that only the node knows.
#[derive(Serialize, ToSchema)]
struct Source {
    status: SuccessStatus,
    node_id: String,
    /// `quorum` or `raft`
    mode: &'static str,
    /// The followers that a write waits for unless it asks for another number.
    write_quorum: u64,
    /// The share of the writes that is recorded: `1 of 4`
    sampled: String,
}

impl Source {
    fn new(api: &Api, recorded: &RecordedRows) -> Source {
        let sampled = match recorded.every {
            0 => "none: PREDICT_ROWS is 0".to_owned(),
            every => format!("1 of {every}"),
        };
        let (mode, write_quorum) = (recorded.mode.as_str(), recorded.write_quorum as u64);
        Source { status: SuccessStatus::Success, node_id: api.node_id.clone(), mode, write_quorum, sampled }
    }
}

/// Predict the costs and benefits of every quorum, from the newest writes.
#[utoipa::path(get, path = "/predict", tag = "predict",
    params(
        ("r" = Option<u64>, Query, minimum = 1, description = "Followers that a read asks; 1 if it is not given"),
        ("t_ms" = Option<String>, Query, description = "Times after the response, in milliseconds, separated by commas"),
        ("follower" = Option<String>, Query, description = "The follower that reads go to"),
        ("prefix" = Option<String>, Query, description = "Only writes of keys that begin with this"),
        ("if" = Option<String>, Query, description =
            "Suppose another link: `follower3:delay=5ms..9ms`, `follower2:down`. May be repeated"),
    ),
    responses(
        (status = 200, description = "A prediction for each quorum; none, and a message, if there are too few rows", body = PredictionResponse),
        PredictErrors,
    ))]
pub(crate) async fn predict(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    let known = &["r", "t_ms", "follower", "prefix", "if"];
    let query = Query::parse_repeating(head.uri.query(), known, Some("if"))?;
    let question = parse_question(&query)?;
    // The number of rows would say whether such keys are written.
    question.prefix.iter().try_for_each(|prefix| api.caller().check(Role::Read, prefix))?;
    let recorded = match api.replication.rows() {
        Ok(recorded) => recorded,
        Err(not_leading) => return forward_to_leader(&api, not_leading, &head).await,
    };
    if question.r > recorded.followers.max(1) {
        let message = format!("r={}: there are {} followers to read", question.r, recorded.followers);
        return Err(ApiError::invalid(message));
    }
    Ok(serialized(&prediction(&api, recorded, question).await?, 4096))
}

/// The prediction that the dashboard shows. `None` if this node does not lead.
pub(crate) async fn for_page(api: &Arc<Api>) -> Option<PredictionResponse> {
    prediction(api, api.replication.rows().ok()?, Question::default()).await.ok()
}

async fn prediction(
    api: &Api,
    recorded: RecordedRows,
    question: Question,
) -> Result<PredictionResponse, ApiError> {
    let source = Source::new(api, &recorded);
    let durability = default_durability(api).map(Durability::as_str);
    aside(move || {
        let content = outlook(&recorded.rows, Some(&recorded.cycles_us), &question);
        PredictionResponse { source, durability, content }
    })
    .await
}

/// The leader's `DURABILITY`. `None` in raft mode, where the rows include the fsync.
fn default_durability(api: &Api) -> Option<Durability> {
    match api.replication.durability()? {
        DurabilityStatus::Leader(leader) => Some(leader.default),
        DurabilityStatus::Follower { .. } => None,
    }
}

/// Computes on a thread of its own.
async fn aside<T: Send + 'static>(compute: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    let computed = tokio::task::spawn_blocking(compute).await;
    computed.map_err(|error| ApiError::new(Code::Internal, error.to_string()))
}

fn parse_question(query: &Query<'_>) -> Result<Question, String> {
    let r = query.number("r", 1)?.unwrap_or(1);
    let usual = Question::default();
    let times_ms = match query.text("t_ms") {
        None => usual.times_ms,
        Some(text) => text.split(',').map(|time| parse_ms("t_ms", time)).collect::<Result<_, _>>()?,
    };
    if times_ms.len() > TIMES_MAX {
        return Err(format!(
            "t_ms has {} times, at most {TIMES_MAX} may be asked for at once",
            times_ms.len()
        ));
    }
    Ok(Question {
        r: usize::try_from(r).unwrap_or(usize::MAX),
        times_ms,
        follower: query.text("follower").map(str::to_owned),
        prefix: query.text("prefix").map(str::to_owned),
        what_if: query.texts("if").map(str::parse::<WhatIf>).collect::<Result<_, _>>()?,
    })
}

fn parse_ms(name: &str, text: &str) -> Result<f64, String> {
    let number = text.trim().parse::<f64>().ok().filter(|ms| (0.0..=3.6e6).contains(ms));
    number.ok_or_else(|| format!("{name}: {text:?} is no time in milliseconds, such as 0.5"))
}

/// The smallest quorum that withstands the given failures, and is fast and fresh enough.
///
/// With `survive` or `tolerate`, the limits are optional, only they need recorded writes, and reads count only at running followers.
/// With neither, `max_stale`, `t_ms` and `p99_ms` are required.
#[utoipa::path(get, path = "/predict/recommend", operation_id = "recommend_quorum", tag = "predict",
    params(
        ("survive" = Option<u64>, Query, description = "How many failures an acknowledged write must survive; 0 if only `tolerate` is given"),
        ("tolerate" = Option<u64>, Query, description = "How many failures must not stop writes: of followers, or in raft mode of any members; 0 if only `survive` is given"),
        ("max_stale" = Option<f64>, Query, description = "The share of reads that may be stale, from 0 to 1"),
        ("t_ms" = Option<f64>, Query, description = "The time from a write's response to the read, in milliseconds; 0 if it is not given"),
        ("p99_ms" = Option<f64>, Query, description = "What 99 % of the writes must not exceed at the leader, in milliseconds. If the default durability is disk, that includes the fsync once such writes are recorded"),
        ("r" = Option<u64>, Query, minimum = 1, description = "Followers that a read asks; 1 if it is not given"),
        ("below" = Option<bool>, Query, description = "Consider quorums below WRITE_QUORUM too, which survive fewer failures. `survive` and `tolerate` always do"),
    ),
    responses(
        (status = 200, description = "The quorum and the reason; null if none meets the request", body = RecommendResponse),
        PredictErrors,
    ))]
pub(crate) async fn recommend(
    State(api): State<Arc<Api>>,
    NoBody(head): NoBody,
) -> Result<Response, ApiError> {
    let known = &["survive", "tolerate", "max_stale", "t_ms", "p99_ms", "r", "below"];
    let query = Query::parse(head.uri.query(), known)?;
    let needs = parse_needs(&query)?;
    let is_by_failures = query.text("survive").or(query.text("tolerate")).is_some();
    let missing = ["max_stale", "t_ms", "p99_ms"].into_iter().find(|name| query.text(name).is_none());
    if let Some(name) = missing.filter(|_| !is_by_failures) {
        let message = format!(
            "missing query parameter {name}: give survive and tolerate, or max_stale, t_ms and p99_ms"
        );
        return Err(ApiError::invalid(message));
    }
    let below = query.flag("below")?;
    let recorded = match api.replication.rows() {
        Ok(recorded) => recorded,
        Err(not_leading) => return forward_to_leader(&api, not_leading, &head).await,
    };
    let source = Source::new(&api, &recorded);
    let RecordedRows { rows, mode, followers, write_quorum, .. } = recorded;
    let durability = default_durability(&api);
    let (content, eligible) = aside(move || {
        if !is_by_failures {
            return (observe::predict::recommend(&rows, durability, &needs.slo(), write_quorum, below), None);
        }
        let advice = advise(&rows, durability, &needs, mode, followers);
        (advice.choice, Some(advice.eligible))
    })
    .await?;
    Ok(serialized(&RecommendResponse { source, content, eligible }, 4096))
}

fn parse_needs(query: &Query<'_>) -> Result<Needs, String> {
    let time = |name| query.text(name).map(|text| parse_ms(name, text)).transpose();
    let share = |text: &str| {
        let share = text.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share));
        share.ok_or("max_stale is the share of reads that may be stale, from 0 to 1")
    };
    Ok(Needs {
        survive: query.number("survive", 0)?.unwrap_or(0),
        tolerate: query.number("tolerate", 0)?.unwrap_or(0),
        max_stale: query.text("max_stale").map(share).transpose()?,
        t_ms: time("t_ms")?.unwrap_or(0.0),
        p99_ms: time("p99_ms")?,
        r: usize::try_from(query.number("r", 1)?.unwrap_or(1)).unwrap_or(usize::MAX),
    })
}

/// The rows that predictions are made from, for whoever wants to check them.
///
/// Each row is one write; above 1,000 writes per second, only the share `sampled` is recorded. Times are microseconds since its arrival, on the leader's clock.
/// `GET /predict/rows?version=N` returns one write's row, once every follower has acknowledged it, and synced a `disk` write, or timed out. `?trace=true` exempts a write from sampling.
///
/// | field | meaning |
/// |---|---|
/// | `version`, `key`, `bytes`, `mode` | the write |
/// | `durability` | quorum mode: `memory` or `disk` |
/// | `arrived_us` | its arrival, since the first recorded write |
/// | `quorum`, `timeout_us`, `answered_us` | what the client waited for, how long at most, and when it got its response (`null`: not in time). In quorum mode that is without the wait for an fsync |
/// | `commit_us` | raft mode: when a majority had it on disk |
/// | `followers[].delay_us`, `sent_us`, `ack_us` | the injected delay, the departure and the acknowledgement (`null`: not within `WRITE_TIMEOUT`) |
/// | `followers[].synced_us` | a `disk` write in quorum mode: the report of its fsync (absent: none in time) |
/// | `followers[].visible_us` | the earliest and the latest instant from which a read there sees it |
/// | `followers[].batch` | the number of the message |
/// | `probes` | reads that tested its visibility |
/// | `format`, `cycle_us` | 3, and the cycle of the connection that wrote last (`null`: it was new, or another row has it). Rows without them give no `client_p50_ms` |
#[utoipa::path(get, path = "/predict/rows", operation_id = "predict_rows", tag = "predict",
    params(("version" = Option<u64>, Query, description = "Only the row of this write, once it is complete")),
    responses(
        (status = 200, description = "A row a line, oldest first", content_type = "application/x-ndjson", body = String),
        PredictErrors,
    ))]
pub(crate) async fn rows(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    let version = Query::parse(head.uri.query(), &["version"])?.number("version", 0)?;
    if version.is_none() {
        whole_turn().await;
    }
    let mut rows: Vec<_> = match api.replication.rows() {
        Ok(recorded) => recorded.rows.into_iter().zip(recorded.cycles_us).collect(),
        Err(not_leading) => return forward_to_leader(&api, not_leading, &head).await,
    };
    let caller = api.caller();
    rows.retain(|(row, _)| version.is_none_or(|version| row.version == version) && caller.sees(&row.key));
    let chunks = stream::unfold(rows, |mut rows| async move {
        if rows.is_empty() {
            return None;
        }
        let rest = rows.split_off(rows.len().min(ROWS_PER_CHUNK));
        let lines: Result<String, _> =
            rows.iter().map(|(row, cycle_us)| encode_with_cycle(row, *cycle_us)).collect();
        Some((lines.map(Bytes::from), rest))
    });
    Ok(typed(Body::from_stream(chunks), "application/x-ndjson"))
}

/// The refusal while nobody is known to lead, or the leader cannot be reached.
pub(crate) fn no_leader(why: &str) -> ApiError {
    let message = format!("only the leader has recorded writes, and {why}: try again, or ask another node");
    ApiError::unavailable(Reason::NoLeader, message)
}

/// Passes a request on to the leader, and its answer back.
async fn forward_to_leader(
    api: &Api,
    NotLeading { leader }: NotLeading,
    request: &Parts,
) -> Result<Response, ApiError> {
    if request.headers.contains_key(RELAYED) {
        return Err(no_leader("this node does not lead"));
    }
    let leader = leader.ok_or_else(|| no_leader("this node knows none"))?;
    let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
    let kind =
        if request.uri.path() == "/predict/rows" { "application/x-ndjson" } else { "application/json" };
    let answered = relay(&api.relay, (&leader, path), &request.headers, kind, LEADER_TIMEOUT).await;
    answered.map_err(|error| no_leader(&format!("{leader} does not respond ({error})")))
}
