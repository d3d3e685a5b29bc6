//! The thread that owns the connection: it collects requests into groups, and the writer carries out a group at a time.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::disk::SimulatedDisk;
use super::request::Request;
use super::writer::{DIRECTORY_CHECK_EVERY, Writer};

/// Requests that share a transaction, at most.
const GROUP_MAX: usize = 1024;

/// The time for which the thread waits for requests before it goes on with work that can wait.
const IDLE: Duration = Duration::from_millis(20);
/// After this time without a request, the mark is synced, and the thread wakes only to check the directory.
const QUIET: Duration = Duration::from_secs(2);

/// The state of the thread.
pub(super) struct Work {
    pub(super) writer: Writer,
    pub(super) requests: Receiver<Request>,
    pub(super) failed: watch::Sender<Option<String>>,
    pub(super) group: Vec<Request>,
}

impl Drop for Work {
    /// Reports a panic of the thread as a failure: nothing else would show it to the node.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.failed.send_replace(Some("the database's thread has panicked".to_owned()));
        }
    }
}

impl Work {
    /// The thread.
    pub(super) fn run(&mut self) {
        let mut asked_at = Instant::now();
        loop {
            let is_quiet = asked_at.elapsed() > QUIET && !self.writer.has_purged_rows();
            let request = self.requests.recv_timeout(if is_quiet { DIRECTORY_CHECK_EVERY } else { IDLE });
            let begun = Instant::now();
            match request {
                Ok(first) => {
                    asked_at = begun;
                    self.group.push(first);
                    // What came during the last commit shares the next one. Waiting for more would only delay a lone write.
                    self.group.extend(self.requests.try_iter().take(GROUP_MAX - 1));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => self.group.push(Request::Stop),
            }
            if self.carry_out(begun) {
                return;
            }
        }
    }

    /// The same under tokio's clock. A group is complete when its transaction begins, and on disk at its end; a crash
    /// before that takes it.
    pub(super) async fn run_simulated(mut self, disk: SimulatedDisk, waker: Arc<Notify>) {
        loop {
            // Woken, or with time for what can wait.
            let _ = timeout(IDLE, waker.notified()).await;
            while self.group.len() < GROUP_MAX {
                match self.requests.try_recv() {
                    Ok(request) => self.group.push(request),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        self.group.push(Request::Stop);
                        break;
                    }
                }
            }
            let begun = Instant::now();
            if !self.group.is_empty() {
                sleep((disk.latency)()).await;
            }
            if self.carry_out(begun) {
                return;
            }
        }
    }

    /// Carries out the group that was complete at `begun`. Returns whether that was the last.
    fn carry_out(&mut self, begun: Instant) -> bool {
        let is_last = self.group.iter().any(|request| matches!(request, Request::Stop));
        self.writer.carry_out(&mut self.group, begun, is_last);
        if let Some(reason) = self.writer.failure()
            && self.failed.borrow().is_none()
        {
            self.failed.send_replace(Some(reason.to_owned()));
        }
        is_last
    }
}
