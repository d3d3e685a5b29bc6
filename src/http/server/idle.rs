//! All open connections, and which of them are closed to make room when there is none left: the ones that have been
//! idle longest. So clients that keep unused connections lock out neither other clients nor other nodes.
//!
//! A connection that another node has used is kept. A connection that has been idle for less than [`IDLE_MIN`] is not
//! closed, because a client that sends at that moment would get no answer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::timeouts::ConnectionWatch;

/// A connection that has been idle for less is not closed to make room.
pub(crate) const IDLE_MIN: Duration = Duration::from_secs(1);
/// Connections that are closed at a time to make room, because finding them takes a scan of all connections.
const CLOSED_AT_A_TIME: usize = 16;

/// The open connections. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Crowd(Arc<CrowdState>);

#[derive(Default)]
struct CrowdState {
    open: Mutex<OpenConnections>,
    left: Notify,
}

#[derive(Default)]
struct OpenConnections {
    last: u64,
    watches: HashMap<u64, Arc<ConnectionWatch>>,
}

/// A connection's entry, which is removed when this is dropped.
pub(crate) struct ConnectionGuard {
    crowd: Crowd,
    number: u64,
}

impl Crowd {
    /// Adds a connection.
    pub(crate) fn enter(&self, watch: Arc<ConnectionWatch>) -> ConnectionGuard {
        let mut open = self.0.open.lock();
        open.last += 1;
        let number = open.last;
        open.watches.insert(number, watch);
        ConnectionGuard { crowd: self.clone(), number }
    }

    /// Asks some of the connections that idle to close. Returns how many.
    pub(crate) fn make_room(&self) -> usize {
        let now = Instant::now();
        let open = self.0.open.lock();
        let mut idle: Vec<(Instant, &Arc<ConnectionWatch>)> = open
            .watches
            .values()
            .filter_map(|watch| Some((watch.idle_since()?, watch)))
            .filter(|(since, _)| now.duration_since(*since) >= IDLE_MIN)
            .collect();
        if idle.len() > CLOSED_AT_A_TIME {
            idle.select_nth_unstable_by_key(CLOSED_AT_A_TIME, |(since, _)| *since);
            idle.truncate(CLOSED_AT_A_TIME);
        }
        idle.iter().for_each(|(_, watch)| watch.ask_to_close());
        idle.len()
    }

    /// Ends the wait for a connection that is gone: there is another place.
    pub(crate) fn notify_left(&self) {
        self.0.left.notify_one();
    }

    /// Waits until a connection is gone.
    pub(crate) async fn left(&self) {
        self.0.left.notified().await;
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.crowd.0.open.lock().watches.remove(&self.number);
        self.crowd.0.left.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_clients_are_closed_first() {
        let crowd = Crowd::default();
        let (mut watches, mut places) = (Vec::new(), Vec::new());
        for _ in 0..40 {
            let watch = Arc::new(ConnectionWatch::new(Duration::from_secs(9)));
            places.push(crowd.enter(watch.clone()));
            watches.push(watch);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        watches[0].work(false);
        watches[1].received(b"G");
        watches[2].pin();
        assert_eq!(crowd.make_room(), 0, "nobody has idled for long");
        tokio::time::advance(IDLE_MIN).await;
        let closing = || -> Vec<usize> { (0..40).filter(|nth| watches[*nth].is_asked_to_close()).collect() };
        assert_eq!((crowd.make_room(), closing()), (16, (3..19).collect()));
        places.drain(3..19);
        assert_eq!((crowd.make_room(), closing()), (16, (3..35).collect()));
        assert_eq!(crowd.make_room(), 5, "those who were asked already are not asked again");
        crowd.left().await;
    }
}
