//! All tasks are started here: every task has a name and an owner, and ends with its node.
//!
//! A node's tasks stop in two steps: [`Tasks::cancel`] notifies all of them, [`Tasks::join`] waits until they have ended,
//! and aborts those that have not by the deadline. A task that panics stops its node: half a node is worse than none.
//!
//! | connection task | works on |
//! |---|---|
//! | `accept` | the listener, and the slots of `MAX_CONNECTIONS` |
//! | `connection`, one each | its socket and its requests; at a stop it finishes the open one |
//! | `peer stream`, one each | an upgraded connection of another node, one message at a time |
//! | `live events` | the status, sampled writes and log, while `/api/events` has readers |
//! | `leader's status` | one request of a follower for its leader's verdict |
//! | `load switch`, `load` | waits for `PUT /api/load`; the writes of one run |
//! | `security files` | the files of TLS and tokens, four times a second |
//! | `store warnings` | the size of the store, once a second |
//! | `backups` | a view of the store, and the files in `BACKUP_DIR` |
//!
//! | replication task | mode | works on |
//! |---|---|---|
//! | `watches`, `watch contact` | both | the feed of changes and the mailboxes of watches; the second ends them on an isolated node |
//! | `hash check` | both | the store, page by page; the file `outvoted`; at the leader, the other nodes |
//! | `expiry`, `probe reads` | both | the deadlines of keys, and reads at followers, while the node leads |
//! | `recovery` | quorum | the leader's state before any other task; it ends when it has started the links |
//! | `link`, `link heartbeat`, `link snapshot`, `link sync` | quorum | one follower each, until the leader is deposed |
//! | `quorum change`, `probe writes` | quorum | a change of W by `PUT /config`; the writes of `PROBE_WRITES` |
//! | `raft` | raft | ends last, shuts openraft down and closes the database; stops the node if either fails |
//! | `write batches`, `read rounds` | raft | their queues, openraft and the leader |
//! | `arrivals` | raft | notices a pause of the process, during which writes have waited |
//! | `join`, `joins` | raft | this node's request to join, until it is removed; the leader's queue of such requests, and the removal of replaced members |
//! | `introductions`, `addresses` | raft | the address book, from greetings and from the membership |
//! | `roles` | raft | openraft's role, vote and members, for the tasks that wait for them |
//! | `restart` | raft | the read barrier after a start |
//! | `mute`, `takeover` | raft | partial partitions |
//! | `snapshot installation` | raft | a snapshot whose last part has arrived |
//! | `timing` | raft | compares round trips and syncs with the settings, until it has warned |
//! | `ages`, `compaction`, `disk watch`, `event log`, `failover`, `slow elections`, `snapshot repair` | raft | see `src/replication/raft/background/mod.rs` |
//!
//! openraft starts its own tasks: its core, the state machine's worker, timers, and for each member one for replication and one
//! for heartbeats. reqwest starts one for each of its connections.
//!
//! A quorum-mode follower has only `watches`, `watch contact` and `hash check`, with a disk also `disk` for its journal,
//! checkpoints and ages, and otherwise acts in the requests that it receives.
//!
//! Blocking work has threads: `database` owns the SQLite connection and the high-water mark, `log` writes the log, `storage`
//! inspects the data directory for `/metrics`, `resolver` looks a name up, `old store` drops a follower's replaced store, and
//! each backup has a thread `backup`. The commands `cluster` and `bench` stop their child processes themselves, and the load
//! generator has its own thread and no runtime.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::process::setpriority_process;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The niceness of a background thread: it gets about a tenth of the time of one that competes with it.
const BACKGROUND_NICENESS: i32 = 10;

/// Starts a thread for long work that must not delay the answers to clients.
pub(crate) fn spawn_background_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        // On Linux this is the calling thread alone. If it is not allowed, the work is done all the same.
        let _ = setpriority_process(None, BACKGROUND_NICENESS);
        work();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// A group of tasks with one end. Cheap to clone; clones share the group.
#[derive(Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: Arc<Signal>,
    abort: Arc<Signal>,
}

/// A cancellation that a busy task can poll at each wake-up. The token alone would take two locks every time.
#[derive(Default)]
struct Signal {
    is_set: AtomicBool,
    token: CancellationToken,
}

impl Signal {
    fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.token.cancel();
    }

    async fn wait(self: Arc<Self>) {
        let (mut cancelled, mut registered) = (pin!(self.token.cancelled()), None::<Waker>);
        poll_fn(|context| {
            if self.is_set.load(Ordering::SeqCst) {
                return Poll::Ready(());
            }
            if registered.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                return Poll::Pending;
            }
            registered = Some(context.waker().clone());
            cancelled.as_mut().poll(context)
        })
        .await;
    }
}

impl Tasks {
    /// A group without tasks.
    pub fn new() -> Tasks {
        Tasks::default()
    }

    /// Starts a task. It should end soon after [`Tasks::stopping`]; if it panics, the whole group is told to stop.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(self.abort.clone(), name, Box::pin(task));
    }

    /// The box lets all tasks share one copy of tokio's code. Without it, a task would also hold room for its future twice.
    fn spawn_until(&self, end: Arc<Signal>, name: &'static str, work: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.tracker.spawn(async move {
            let fuse = PanicFuse { name, stop };
            futures::future::select(pin!(end.wait()), work).await;
            drop(fuse);
        });
    }

    /// Starts a task that is dropped as soon as the group is told to stop, wherever it waits at that moment.
    pub(crate) fn spawn_until_stopped(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_until(self.stop.clone(), name, Box::pin(work));
    }

    /// Returns true if the group has been told to stop.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_set.load(Ordering::SeqCst)
    }

    /// Completes when the group is told to stop.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static {
        self.stop.clone().wait()
    }

    /// Asks all tasks to stop.
    pub fn cancel(&self) {
        self.stop.set();
    }

    /// Waits until all tasks have ended, at most `deadline`; aborts the rest. Returns whether none had to be.
    pub async fn join(&self, deadline: Duration) -> bool {
        self.tracker.close();
        let in_time = tokio::time::timeout(deadline, self.tracker.wait()).await.is_ok();
        if !in_time {
            // Some tasks wait only for this one.
            self.stop.set();
        }
        self.abort.set();
        self.tracker.wait().await;
        in_time
    }
}

/// Dropped by a panic's unwinding only.
struct PanicFuse {
    name: &'static str,
    stop: Arc<Signal>,
}

impl Drop for PanicFuse {
    fn drop(&mut self) {
        // A runtime that shuts down drops its tasks as well: that is no panic.
        if thread::panicking() {
            tracing::error!(task = self.name, "a task panicked: the node stops");
            self.stop.set();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows G3.
    #[tokio::test(start_paused = true)]
    async fn tasks_end_when_told_and_stragglers_are_aborted() {
        let tasks = Tasks::new();
        tasks.spawn("polite", tasks.stopping());
        tasks.cancel();
        assert!(tasks.join(Duration::from_secs(1)).await);

        let tasks = Tasks::new();
        tasks.spawn("deaf", std::future::pending());
        tasks.cancel();
        assert!(!tasks.join(Duration::from_secs(1)).await);
    }

    /// Shows G3.
    #[tokio::test]
    async fn a_panic_stops_the_group() {
        let tasks = Tasks::new();
        tasks.spawn("broken", async { panic!("on purpose") });
        tasks.stopping().await;
    }
}
