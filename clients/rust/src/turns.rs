//! Bounds the calls in flight, and so the connections. Further calls wait in order.
//!
//! A future may keep its turn without being polled, as in a buffered stream whose consumer makes a call of its
//! own. So calls in flight send heartbeats, and a waiter that sees none replaces the semaphore.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{Cause, Error, Result};

/// Each node may be left with as many idle connections, and a process often has only 1,024 descriptors.
const CALLS_MAX: usize = 100;
const HEARTBEAT: Duration = Duration::from_millis(50);
const STALL: Duration = Duration::from_millis(250);

pub(crate) struct Turns(Mutex<State>);

struct State {
    permits: Arc<Semaphore>,
    heartbeats: u64,
}

impl Turns {
    pub(crate) fn new() -> Turns {
        Turns(Mutex::new(State { permits: Arc::new(Semaphore::new(CALLS_MAX)), heartbeats: 0 }))
    }

    /// `call` must not wait for another turn.
    pub(crate) async fn run<T>(
        &self,
        deadline: Instant,
        mut call: impl Future<Output = Result<T>> + Unpin,
    ) -> Result<T> {
        let free = self.permits().try_acquire_owned();
        let _permit = match free {
            Ok(permit) => permit,
            Err(_) => self.wait(deadline).await?,
        };
        loop {
            self.state().heartbeats += 1;
            if let Ok(done) = timeout(HEARTBEAT, &mut call).await {
                return done;
            }
        }
    }

    async fn wait(&self, deadline: Instant) -> Result<OwnedSemaphorePermit> {
        // A start without the time for a response would end in an unknown outcome.
        let last_start = deadline - deadline.saturating_duration_since(Instant::now()) / 10;
        let permit = timeout_at(last_start, self.acquire()).await;
        permit.ok().filter(|_| Instant::now() < last_start).ok_or_else(|| {
            let message = format!(
                "the request was not sent in time, and nothing was stored: {CALLS_MAX} other calls are in \
                 flight; make fewer at once, or raise the timeout"
            );
            Error::new(Cause::Unavailable, message)
        })
    }

    async fn acquire(&self) -> OwnedSemaphorePermit {
        let mut waiting = pin!(self.permits().acquire_owned());
        loop {
            let heartbeats = self.state().heartbeats;
            let waited = timeout(STALL, waiting.as_mut()).await;
            match waited {
                Ok(Ok(permit)) => return permit,
                Ok(Err(_)) => waiting.set(self.permits().acquire_owned()),
                Err(_) => self.replace_if_still_at(heartbeats),
            }
        }
    }

    fn replace_if_still_at(&self, heartbeats: u64) {
        let mut state = self.state();
        if state.heartbeats == heartbeats {
            state.heartbeats += 1;
            std::mem::replace(&mut state.permits, Arc::new(Semaphore::new(CALLS_MAX))).close();
        }
    }

    fn permits(&self) -> Arc<Semaphore> {
        self.state().permits.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
