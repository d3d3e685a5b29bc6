//! The sender's streams to one peer, and when it offers another one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::{Response, Upgraded};
use tokio::time::Instant;

use super::{Broken, IDLE_CONNECTIONS_MAX, IDLE_TIME_MAX, RawResponse, post};
use crate::wire::transport::stream::FRAME_BYTES_MAX;
use crate::wire::{Build, Payload, PeerPath, PeerStream, Versions};

/// The pause after an offer that has not led to a stream, which doubles with each further one. Most proxies just drop an offer, but
/// some reject its message, or pass the 101 on and nothing after it.
const OFFER_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause.
const OFFER_PAUSE_MAX: Duration = Duration::from_secs(60);

/// A stream. The task of a message writes and reads it itself, which saves two hand-overs between tasks.
pub(super) struct Stream {
    path: PeerPath,
    frames: PeerStream<Upgraded>,
    build: Option<Arc<Build>>,
    used_at: Instant,
    generation: u64,
}

/// The streams that no message uses now.
#[derive(Default)]
pub(super) struct Streams {
    #[expect(clippy::vec_box, reason = "each exchange takes one out and puts it back")]
    idle: Mutex<Vec<Box<Stream>>>,
    /// The time and the pause of the last offer, unless a stream has worked since.
    offer: Mutex<Option<(Instant, Duration)>>,
    /// Counts the calls of [`Streams::close`]. A stream of an earlier generation is not kept.
    generation: AtomicU64,
}

impl Streams {
    pub(super) fn take(&self, path: PeerPath) -> Option<Box<Stream>> {
        let mut idle = self.idle.lock();
        loop {
            let nth = idle.iter().rposition(|stream| stream.path == path)?;
            let mut stream = idle.remove(nth);
            if stream.used_at.elapsed() < IDLE_TIME_MAX && !stream.frames.is_over() {
                return Some(stream);
            }
        }
    }

    /// Returns true if a POST may offer a stream now, and counts it as an offer.
    pub(super) fn may_offer(&self) -> bool {
        let mut offer = self.offer.lock();
        if offer.is_some_and(|(at, pause)| at.elapsed() < pause) {
            return false;
        }

        let pause = offer.map_or(OFFER_PAUSE_MIN, |(_, pause)| (pause * 2).min(OFFER_PAUSE_MAX));
        *offer = Some((Instant::now(), pause));
        true
    }

    /// Lets the next POST offer a stream.
    pub(super) fn reset_offers(&self) {
        *self.offer.lock() = None;
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Takes the connection of a 101 over, and reads the reply to the message that made the offer.
    pub(super) async fn open(
        &self,
        path: PeerPath,
        response: Response,
        generation: u64,
        versions: &Versions,
    ) -> Result<RawResponse, Broken> {
        let build = post::build_of(&response, versions)?;
        let frames = PeerStream::new(response.upgrade().await?, FRAME_BYTES_MAX);
        let reply =
            self.reply(Box::new(Stream { path, frames, build, used_at: Instant::now(), generation })).await?;
        self.reset_offers();
        Ok(reply)
    }

    /// Sends a message and reads its reply. If this is dropped, so is the stream: its next reply would belong to this message.
    pub(super) async fn exchange(
        &self,
        mut stream: Box<Stream>,
        message: &Payload,
    ) -> Result<RawResponse, Broken> {
        stream.frames.send(message).await.map_err(|error| Broken::Lost(error.to_string()))?;
        self.reply(stream).await
    }

    async fn reply(&self, mut stream: Box<Stream>) -> Result<RawResponse, Broken> {
        let reply = stream.frames.receive_reply().await;
        let (status, mark, body) = reply.map_err(|error| Broken::Lost(error.to_string()))?;
        let response = RawResponse { status, mark: Some(mark), build: stream.build.clone(), body };
        stream.used_at = Instant::now();
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX && stream.generation == self.generation() {
            idle.push(stream);
        }
        Ok(response)
    }

    /// Closes the idle streams now, and the others after their reply.
    pub(super) fn close(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
        self.idle.lock().clear();
    }
}
