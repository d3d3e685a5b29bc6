//! `/backup`: one state of this node's store, streamed chunk by chunk while writes go on.
//!
//! It is read on a thread of its own, so that it does not delay the runtime's threads, which answer writes, and only one chunk
//! ahead of the connection. If the client disconnects, the thread ends with its next chunk.

use std::io;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::Response;
use futures::stream;
use tokio::sync::mpsc;

use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::query::Query;
use crate::http::extract::NoBody;
use crate::http::openapi::errors::TokenErrors;
use crate::http::turns::Work;
use crate::replication::Replication;
use crate::replication::backup::Backup;
use crate::replication::outcome::Reads;
use crate::tasks::spawn_background_thread;

/// The time for which a node counts as busy after a read or a write.
const BUSY_TIME: Duration = Duration::from_secs(1);

/// One state of this node's store, as a file: see docs/backup.md.
#[utoipa::path(get, path = "/backup", tag = "cluster", security((), ("cluster_token" = [])),
    params(("fresh" = Option<bool>, Query, description =
        "`true`: it has every write that was acknowledged before the request, or is rejected. Otherwise it is this node's own copy, which may be stale"),
        ("gaps" = Option<bool>, Query, description =
        "`true`: a follower without a leader returns its copy even if writes below its version are missing. Not with `fresh`")),
    responses(
        (status = 200, description = "Lines of JSON: a header, a line for each key, and a trailer with count and SHA-256. Without the trailer it is incomplete",
            content_type = "application/x-ndjson", body = String),
        TokenErrors,
        (status = 503, description = "`unavailable`, with `reason`: `overloaded` (BACKUPS_MAX), `incomplete`, `recovering`, `not_caught_up` (also if `fresh` is not confirmed)"),
    ))]
pub(crate) async fn backup(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    let query = Query::parse(head.uri.query(), &["fresh", "gaps"])?;
    let (is_fresh, allows_gaps) = (query.flag("fresh")?, query.flag("gaps")?);
    if is_fresh && allows_gaps {
        return Err("a backup with gaps is never fresh: leave out fresh or gaps".to_owned().into());
    }
    let backup = api.backups.enter()?;
    Work::Slotted.begin();
    api.replication.apply_own_writes(Reads::All).await;
    if is_fresh {
        api.replication.confirm_fresh(api.limits.read_timeout).await?;
    }
    let preserved_bytes_max = api.backups.limits().preserved_bytes_max();
    let salvaged = match &api.replication {
        Replication::Follower(follower) if !is_fresh => follower.salvage(allows_gaps, preserved_bytes_max)?,
        _ => None,
    };
    let viewed = match salvaged {
        Some(viewed) => viewed,
        None => api.replication.view("", preserved_bytes_max).await?,
    };
    let backup = backup.begin(viewed, &api.node_id);
    let name = format!("attachment; filename=\"quorate-{}.backup\"", backup.version());
    let (chunks, sent) = mpsc::channel(1);
    spawn_background_thread("backup", move || send(backup, &api, &chunks))
        .map_err(|error| ApiError::new(Code::Internal, format!("cannot start a thread: {error}")))?;
    let chunks = stream::unfold(sent, |mut sent| async { sent.recv().await.map(|chunk| (chunk, sent)) });
    let mut response = Response::new(Body::from_stream(chunks));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    if let Ok(name) = HeaderValue::try_from(name) {
        headers.insert(CONTENT_DISPOSITION, name);
    }
    Ok(response)
}

/// Sends the backup until its tail is sent, or the client is gone.
fn send(backup: Backup, api: &Api, chunks: &mpsc::Sender<io::Result<Bytes>>) {
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    if let Err(cut) = backup.read(watch_activity(api), |chunk| chunks.blocking_send(Ok(chunk)).map_err(gone))
    {
        let message = cut.to_string();
        // The connection is cut off, and the client sees that the tail is missing. If it is gone, there is nobody to warn of.
        if chunks.blocking_send(Err(io::Error::other(cut))).is_ok() {
            tracing::warn!("{message}");
        }
    }
}

/// Returns a function that tells whether keys have lately been read or changed at this node.
fn watch_activity(api: &Api) -> impl FnMut() -> bool {
    let activity = || (api.replication.version(), api.traffic.totals());
    let (mut seen, mut busy_until) = (activity(), Instant::now());
    move || {
        let now = Instant::now();
        if now >= busy_until && mem::replace(&mut seen, activity()) != seen {
            busy_until = now + BUSY_TIME;
        }
        now < busy_until
    }
}
