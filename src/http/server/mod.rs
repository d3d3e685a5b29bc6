//! The accept loop: from a listener to one task per connection, within `MAX_CONNECTIONS`, until the node stops.
//!
//! At the limit the loop accepts nothing until a connection closes, and asks idle ones to close (`idle.rs`). New
//! clients wait meanwhile, and some places are kept for other nodes (`slots.rs`). When the system runs out of file descriptors or memory, the loop
//! pauses until a connection closes or some time has passed, and tries again: a node that stopped accepting for good
//! would be dead without showing it. Both are logged once and then counted.

pub(crate) mod connection;
pub(crate) mod departure;
mod idle;
mod slots;
mod socket;
pub(crate) mod timeouts;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::turns::{Turns, Work};
use crate::config::Limits;
use crate::net::Listener;
use crate::security::Security;
use crate::tasks::Tasks;
use connection::{Connection, Respond};
use idle::{Crowd, IDLE_MIN};
use slots::{Place, Places};

/// The pause after the first failed accept, which doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The time in which a connection that was asked to close usually does.
const LEAVING_MAX: Duration = Duration::from_millis(100);

/// The time for which the same line is counted before it is logged again.
const REPEAT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Serves `gate` on `listener` until `tasks` are told to stop: no more connections then, open requests are
/// answered, and whoever joins the tasks decides how long that may take.
pub(crate) async fn serve(
    listener: Listener,
    gate: impl Respond + AsRef<Turns>,
    limits: Limits,
    security: Security,
    tasks: Tasks,
) {
    let (gate, crowd, mut pause) = (Arc::new(gate), Crowd::default(), PAUSE_MIN);
    let places = Places::new(limits.max_connections, crowd.clone());
    let (mut full, mut failed) = (Repeated::default(), Repeated::default());
    let accept = async {
        loop {
            match listener.accept().await {
                Ok(accepted) => {
                    pause = PAUSE_MIN;
                    let place = take(&places, &crowd, &mut full).await;
                    let connection = Connection::new(place, &crowd, limits.header_timeout);
                    let (security, gate, stopping) = (security.clone(), gate.clone(), tasks.stopping());
                    tasks.spawn("connection", async move {
                        let work = if security.serves_https() { Work::Handshake } else { Work::Small };
                        let served = pin!(connection.accept(accepted, security, gate.clone(), stopping));
                        (*gate).as_ref().pace(served, work).await;
                    });
                }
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
