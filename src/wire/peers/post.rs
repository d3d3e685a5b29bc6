//! A message as a POST, by reqwest.

use std::io;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use quorate_client::raw::{is_unsent, root_cause};
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE};
use reqwest::{Body, RequestBuilder, Response};
use tokio::time::Instant;

use super::{Broken, RawResponse, TransportSettings};
use crate::wire::client::Unresolved;
use crate::wire::{BUILD_HEADER, Build, Cause, CauseKind, MARK_HEADER, Versions};

/// The states of a message.
const WAITING: u8 = 0;
const SENT: u8 = 1;
const WITHDRAWN: u8 = 2;

/// How far a message has got, over all its attempts.
#[derive(Default)]
pub(super) struct Progress {
    state: AtomicU8,
    /// When it first had a connection for a POST.
    pub(super) posted_at: OnceLock<Instant>,
    /// Bytes of the response.
    pub(super) received: AtomicUsize,
}

impl Progress {
    /// Records that the message is about to leave. Returns false if it must not.
    pub(super) fn send(&self) -> bool {
        self.state.compare_exchange(WAITING, SENT, Ordering::AcqRel, Ordering::Acquire) != Err(WITHDRAWN)
    }

    /// Returns true if nothing has left, and makes sure that nothing will. reqwest writes in a task of its own, which could otherwise
    /// send a message that its caller was told is not sent.
    pub(super) fn withdraw(&self) -> bool {
        self.state.swap(WITHDRAWN, Ordering::AcqRel) == WAITING
    }
}

/// Sends a request with this body, and waits for the headers of the response.
pub(super) async fn send(
    request: RequestBuilder,
    content_type: &'static str,
    body: Bytes,
    progress: &Arc<Progress>,
) -> Result<Response, Broken> {
    let request = request.header(CONTENT_TYPE, content_type).header(CONTENT_LENGTH, body.len());
    let progress = progress.clone();
    let body = futures::stream::once(async move {
        progress.posted_at.get_or_init(Instant::now);
        progress.send().then_some(body).ok_or("withdrawn")
    });
    Ok(request.body(Body::wrap_stream(body)).send().await?)
}

/// Reads a response whose body has at most `reply_bytes_max`.
pub(super) async fn read(
    mut response: Response,
    settings: &TransportSettings,
    progress: &Progress,
) -> Result<RawResponse, Broken> {
    let bytes_max = settings.reply_bytes_max;
    let announced = response.content_length().and_then(|bytes| usize::try_from(bytes).ok());
    let mut body = BytesMut::with_capacity(announced.unwrap_or(0).min(bytes_max));
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(Broken::Invalid(format!("the response has more than {bytes_max} bytes")));
        }
        progress.received.fetch_add(chunk.len(), Ordering::Relaxed);
        body.extend_from_slice(&chunk);
    }
    let mark = response.headers().get(MARK_HEADER).and_then(|mark| mark.to_str().ok()).map(str::to_owned);
    Ok(RawResponse {
        status: response.status().as_u16(),
        mark,
        build: build_of(&response, &settings.versions)?,
        body: body.freeze(),
    })
}

/// The build that a response names. Nearly always it is this node's own, which is then shared, and compared by its address.
pub(super) fn build_of(response: &Response, versions: &Versions) -> Result<Option<Arc<Build>>, Broken> {
    let parse = |header: &[u8]| match versions.header() == header {
        true => Ok(versions.own().clone()),
        false => Build::from_header(header).map(Arc::new).map_err(Broken::Invalid),
    };
    response.headers().get(BUILD_HEADER).map(|header| parse(header.as_bytes())).transpose()
}

impl From<reqwest::Error> for Broken {
    fn from(error: reqwest::Error) -> Broken {
        let cause = root_cause(&error);
        let of_kind = |kind| Cause { kind: Some(kind), text: cause.to_string() };
        match (cause.downcast_ref(), cause.downcast_ref().map(io::Error::kind)) {
            _ if !is_unsent(&error) => Broken::Lost(cause.to_string()),
            (Some(Unresolved(lookup)), _) if lookup.kind() == io::ErrorKind::NotFound => {
                Broken::Refused(of_kind(CauseKind::Unresolved))
            }
            (Some(_), _) => Broken::Unreachable(of_kind(CauseKind::Unresolved)),
            (_, Some(io::ErrorKind::ConnectionRefused)) => {
                Broken::Refused(of_kind(CauseKind::ConnectionRefused))
            }
            _ => Broken::Unreachable(cause.to_string().into()),
        }
    }
}
