//! The accept loop: from a listener to one task per connection, within `MAX_CONNECTIONS`, until the node stops.
//!
//! At the limit the loop accepts nothing until a connection closes, and asks idle ones to close (`crowd.rs`). New
//! clients wait meanwhile, and some places are kept for other nodes (`places.rs`). When the system runs out of file descriptors or memory, the loop
//! pauses until a connection closes or some time has passed, and tries again: a node that stopped accepting for good
//! would be dead without showing it. Both are logged once and then counted.

pub(crate) mod chunks;
pub(crate) mod connection;
pub(crate) mod endless;
pub(crate) mod guard;
pub(crate) mod head;
pub(crate) mod idle;
pub(crate) mod messages;
pub(crate) mod raw;
pub(crate) mod slots;
pub(crate) mod timeouts;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::Routes;

use crate::config::Limits;
use crate::tasks::Tasks;
use idle::{Crowd, IDLE_MIN};
use slots::{Place, Places};
use timeouts::ConnectionWatch;

/// The pause after the first failed accept, which doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The time in which a connection that was asked to close usually does.
const LEAVING_MAX: Duration = Duration::from_millis(100);

/// The time for which the same line is counted before it is logged again.
const REPEAT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Serves `routes` on `listener` until `tasks` are told to stop: no more connections then, open requests are
/// answered, and whoever joins the tasks decides how long that may take.
pub(crate) async fn serve(listener: TcpListener, routes: Routes, limits: Limits, tasks: Tasks) {
    let (crowd, mut pause) = (Crowd::default(), PAUSE_MIN);
    let places = Places::new(limits.max_connections, crowd.clone());
    let (mut full, mut failed) = (Repeated::default(), Repeated::default());
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    pause = PAUSE_MIN;
                    let place = take(&places, &crowd, &mut full).await;
                    start(stream, place, &routes, &limits, &crowd, &tasks);
                }
                Err(error) if is_client_error(&error) => {}
                Err(error) => {
                    if let Some(repeats) = failed.record(Instant::now()) {
                        tracing::warn!(%error, repeats, "cannot accept a connection: retrying");
                    }
                    crowd.make_room();
                    // Every connection that closes frees a descriptor.
                    let _ = tokio::time::timeout(pause, crowd.left()).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    };
    tokio::select! {
        () = accept => {}
        () = tasks.stopping() => {}
    }
}

/// Takes a place for a connection that was accepted. While clients have all of theirs, connections that idle make room.
async fn take(places: &Arc<Places>, crowd: &Crowd, full: &mut Repeated) -> Place {
    loop {
        let place = places.take();
        if places.are_taken() {
            let closing = crowd.make_room();
            if let Some(repeats) = full.record(Instant::now()) {
                let what = "all connections that clients may have of MAX_CONNECTIONS are in use: idle ones are closed, new ones wait";
                tracing::warn!(repeats, closing, "{what}");
            }
        }
        if let Some(place) = place {
            return place;
        }
        // Most likely one that idles is leaving. If not, clients give up the places that are kept for other nodes.
        if tokio::time::timeout(LEAVING_MAX, crowd.left()).await.is_err() {
            places.need_kept();
            // It may have left before.
            let _ = tokio::time::timeout(IDLE_MIN, crowd.left()).await;
        }
    }
}

fn start(stream: TcpStream, place: Place, routes: &Routes, limits: &Limits, crowd: &Crowd, tasks: &Tasks) {
    // Answers are small and clients wait for them, so they must not be delayed to collect more data.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a connection was closed before it was served");
        return;
    }
    let (routes, own_tasks) = (routes.clone(), tasks.clone());
    let watch = Arc::new(ConnectionWatch::new(limits.header_timeout));
    let entry = crowd.enter(watch.clone());
    tasks.spawn("connection", async move {
        connection::serve(stream, routes, watch, &place, own_tasks).await;
        // Its place is free before anybody hears that it has left.
        drop(place);
        drop(entry);
    });
}

/// A log line that may repeat: logged, then counted, and logged again with the count.
#[derive(Default)]
struct Repeated {
    logged_at: Option<Instant>,
    repeats: u64,
}

impl Repeated {
    /// Records an occurrence. If it is to be logged, returns how many were not logged since the last line.
    fn record(&mut self, now: Instant) -> Option<u64> {
        if self.logged_at.is_some_and(|logged_at| now.duration_since(logged_at) < REPEAT_LOG_INTERVAL) {
            self.repeats += 1;
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.repeats))
    }
}

/// Errors of one connection that was given up before it was accepted.
fn is_client_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_repeats_itself_is_told_once_and_counted() {
        let (mut repeated, start) = (Repeated::default(), Instant::now());
        assert_eq!(repeated.record(start), Some(0));
        assert!((0..9).all(|second| repeated.record(start + Duration::from_secs(second)).is_none()));
        assert_eq!(repeated.record(start + REPEAT_LOG_INTERVAL), Some(9));
    }
}
