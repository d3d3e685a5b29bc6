//! The task of a mirror: it applies the changes of one watch, and proves how current they are.
//!
//! A node that lags or is cut off still responds to polls, so those prove nothing. A *sync* reads the cluster's
//! version with the empty transaction. It is complete once a later poll of that history has reached that version.

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::{Held, State, SyncWaiter};
use crate::client::{Backoff, barrier};
use crate::raw::{Attempts, Effect, Moment, Nodes};
use crate::{Cause, Client, Error, Event, Result, Watch};

const SYNC_PERIOD: Duration = Duration::from_secs(2);
/// How long a sync waits for the cluster's version before it polls again meanwhile. It would have to interrupt
/// that poll, which costs a connection.
const POLL_DELAY: Duration = Duration::from_millis(50);

/// The response to the empty transaction.
#[derive(Deserialize)]
struct Present {
    version: u64,
    history_id: Option<String>,
}

pub(super) struct Keeper {
    nodes: Nodes,
    prefix: String,
    watch: Watch,
    state: watch::Sender<State>,
    /// A failure was reported since the last complete sync.
    is_failing: bool,
}

impl Keeper {
    /// Lists the keys, and starts the task. That ends when the last receiver of the state is dropped. Also
    /// returns whether the listing is current, and so has completed the first sync.
    pub(super) async fn start(
        client: &Client,
        prefix: &str,
        requests: mpsc::UnboundedReceiver<SyncWaiter>,
    ) -> Result<(watch::Receiver<State>, bool)> {
        let synced_at = Moment::now();
        let present: Present = client.call(client.deadline(), barrier).await?.parse(Effect::Read)?;

        let mut watch = client.watch_prefix(prefix).initial().await?;
        watch.changes.is_quiet = true;
        let listing = watch.poll().await?;
        let is_current = watch.changes.has_reached(present.version, present.history_id.as_deref());

        let entries = HashMap::with_capacity(listing.len());
        let mut loaded = State { entries, changes: 1, synced_at };
        loaded.apply(listing);
        let (state, receiver) = watch::channel(loaded);

        let nodes = client.nodes.clone();
        let keeper =
            Keeper { nodes, prefix: prefix.to_owned(), watch, state: state.clone(), is_failing: false };
        #[expect(clippy::disallowed_methods, reason = "the mirror owns the task, which ends with it")]
        tokio::spawn(async move {
            tokio::select! {
                () = state.closed() => {}
                () = keeper.run(requests) => {}
            }
        });
        Ok((receiver, is_current))
    }

    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<SyncWaiter>) {
        let mut waiters = Vec::new();
        let mut due_at = Instant::now() + SYNC_PERIOD.saturating_sub(self.state.borrow().synced_at.elapsed());
        loop {
            // The last poll ends by itself when the next sync is due.
            while waiters.is_empty() && Instant::now() < due_at {
                tokio::select! {
                    biased;
                    1.. = requests.recv_many(&mut waiters, usize::MAX) => {}
                    () = self.follow(due_at - Instant::now()) => {}
                }
            }

            waiters.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            due_at = Instant::now() + SYNC_PERIOD;
            let outcome = self.sync().await;
            match &outcome {
                Ok(()) => self.is_failing = false,
                Err(failure) => self.report(failure),
            }
            for waiter in waiters.drain(..) {
                let _ = waiter.send(outcome.clone());
            }
        }
    }

    /// Applies one poll. It is cancel safe.
    async fn follow(&mut self, wait: Duration) {
        match self.watch.changes.paced_round(wait).await {
            Ok(changes) => self.publish(self.watch.events(changes)),
            Err(failure) => self.report(&failure),
        }
    }

    async fn sync(&mut self) -> Result<()> {
        let began_at = Moment::now();
        let nodes = self.nodes.quiet(true);
        let read_version = async { nodes.send_to_leader(&barrier(), &mut Attempts::default()).await };
        // A follower may deliver changes while the leader is out of reach.
        let follow_meanwhile = async {
            sleep(POLL_DELAY).await;
            loop {
                self.follow(SYNC_PERIOD).await;
            }
        };
        let (_, response) = tokio::select! {
            biased;
            read = read_version => read?,
            never = follow_meanwhile => never,
        };

        let present: Present = response.parse(Effect::Read)?;
        self.catch_up(present.version, present.history_id.as_deref()).await?;
        self.state.send_modify(|state| state.synced_at = began_at);
        Ok(())
    }

    /// Nothing interrupts these polls, so frequent syncs cannot keep a new listing from ever ending.
    async fn catch_up(&mut self, version: u64, history_id: Option<&str>) -> Result<()> {
        self.watch.changes.interrupt(history_id);
        let give_up_at = Instant::now() + SYNC_PERIOD;
        let mut backoff = Backoff::new();

        // Short waits, because a change outside the prefix ends no poll.
        let mut wait = Duration::ZERO;
        while Instant::now() < give_up_at {
            let changes = self.watch.changes.round(wait).await?;
            self.publish(self.watch.events(changes));
            if self.watch.changes.has_reached(version, history_id) {
                return Ok(());
            }
            wait = backoff.next();
        }
        Err(Error::new(
            Cause::Unavailable,
            format!("the watch has not reached the cluster's version {version}"),
        ))
    }

    /// Atomically, because a poll never splits a transaction.
    fn publish(&self, events: Vec<Event>) {
        if !events.is_empty() {
            self.state.send_modify(|state| {
                state.changes += 1;
                state.apply(events);
            });
        }
    }

    fn report(&mut self, failure: &Error) {
        if !std::mem::replace(&mut self.is_failing, true) {
            let (prefix, cause) = (&self.prefix, failure.first_line());
            self.nodes
                .notify(&format!("the mirror of {prefix:?} serves what it has, and keeps trying: {cause}"));
        }
    }
}

impl State {
    fn apply(&mut self, events: Vec<Event>) {
        for Event { key, value, version, .. } in events {
            match value {
                Some(value) => self.entries.insert(key, Held { value, version }),
                None => self.entries.remove(&key),
            };
        }
    }
}
