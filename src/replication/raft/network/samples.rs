//! Rows of sampled writes in raft mode: when which member had an entry on disk, and when it could be read there.
//!
//! openraft replicates entries, and this leader learns of each acknowledgement from its links, before it knows which writes
//! an entry had. So the last answers of every member are remembered, and looked through once the entry is committed; later
//! answers are looked at as they come.
//!
//! A member applies an entry when a message tells it that the entry is committed. So the entry can be read there from when that message
//! left, and at the latest about when its answer came back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::observe::{Ack, NewRow, Observer, RowRecorder, Sampler};
use crate::replication::raft::types::StorageId;

/// Answers remembered of each member. An entry is committed after few more messages than it took to acknowledge it.
const ANSWERS_KEPT: usize = 256;

/// A message that a member has answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendAck {
    /// Entries up to this index are on the member's disk.
    pub through: u64,
    /// The message said that entries up to this index are committed.
    pub committed: u64,
    /// The time at which it left.
    pub sent_at: Instant,
    /// The time at which the answer arrived.
    pub answered_at: Instant,
}

/// A member that follows this leader.
#[derive(Clone, Debug)]
pub(crate) struct RowFollower {
    /// Its data folder.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: Arc<str>,
    /// Its acknowledgements are to be expected.
    pub is_up: bool,
}

/// The rows of a leader, which belong to the node's [`Observer`].
pub(crate) struct EntryRows {
    observer: Observer,
    state: Mutex<State>,
}

struct State {
    sampler: Sampler,
    answers: BTreeMap<StorageId, VecDeque<(u64, AppendAck)>>,
    /// Numbers the answers.
    count: u64,
    /// The writes whose rows are open: index, version, and the followers in the order of the row.
    open: VecDeque<(u64, u64, Arc<[RowFollower]>)>,
    /// The followers as they were a moment ago: asking openraft for them costs more than a row.
    followers: Option<(Instant, Arc<[RowFollower]>)>,
}

/// For how long the list of followers is used.
const FOLLOWERS_FRESH: Duration = Duration::from_millis(50);

impl State {
    fn forget_settled(&mut self, rows: &RowRecorder) {
        self.open.retain(|(_, version, _)| rows.is_open(*version));
    }
}

impl EntryRows {
    pub(crate) fn new(observer: Observer) -> EntryRows {
        let state = State {
            sampler: observer.sampler(),
            answers: BTreeMap::new(),
            count: 0,
            open: VecDeque::new(),
            followers: None,
        };
        EntryRows { observer, state: Mutex::new(state) }
    }

    /// Returns true if the write of this version gets a row.
    pub(crate) fn takes(&self, version: u64, now: Instant) -> bool {
        self.state.lock().sampler.takes(version, now)
    }

    /// One write in that many gets a row now; 0: none.
    pub(crate) fn every(&self) -> u64 {
        self.state.lock().sampler.every()
    }

    /// The followers, asked for with `ask` unless they were a moment ago.
    pub(crate) fn followers(
        &self,
        now: Instant,
        ask: impl FnOnce() -> Vec<RowFollower>,
    ) -> Arc<[RowFollower]> {
        let known = self.state.lock().followers.clone();
        if let Some((_, followers)) =
            known.filter(|(at, _)| now.saturating_duration_since(*at) < FOLLOWERS_FRESH)
        {
            return followers;
        }
        // Not under the lock: `ask` reads openraft's metrics, which has locks of its own.
        let followers: Arc<[RowFollower]> = ask().into();
        self.state.lock().followers = Some((now, followers.clone()));
        followers
    }

    /// Records a message that a member has answered.
    pub(crate) fn answered(&self, member: StorageId, answered: AppendAck) {
        let mut state = self.state.lock();
        if state.sampler.every() == 0 {
            return;
        }
        state.count += 1;
        let number = state.count;
        let answers = state.answers.entry(member).or_default();
        answers.truncate(ANSWERS_KEPT - 1);
        answers.push_front((number, answered));
        if state.open.is_empty() {
            return;
        }
        let mut rows = self.observer.recorder();
        for (index, version, followers) in &state.open {
            let Some(follower) = followers.iter().position(|follower| follower.storage_id == member) else {
                continue;
            };
            record(&mut rows, *index, *version, follower, number, answered);
        }
        let up = up_bits(state.followers.as_ref().map_or(&[], |(_, followers)| followers));
        rows.settle(up, answered.answered_at);
        state.forget_settled(&rows);
    }

    /// Begins the row of a write that was committed with the entry at `index`.
    pub(crate) fn committed(&self, index: u64, begun: NewRow, followers: Arc<[RowFollower]>) {
        let (version, arrived_at) = (begun.version, begun.arrived_at);
        let mut state = self.state.lock();
        let mut rows = self.observer.recorder();
        if !rows.begin(begun, up_bits(&followers)) {
            return;
        }
        for (nth, follower) in followers.iter().enumerate() {
            let Some(answers) = state.answers.get(&follower.storage_id) else { continue };
            // An answer from before the write is about entries of an earlier term, which were replaced. Two tasks report answers, so their order
            // is not strict. A row that misses one has the time of the next.
            let is_later = |(_, answered): &&(u64, AppendAck)| answered.answered_at >= arrived_at;
            let later = answers.iter().take_while(is_later).count();
            for (number, answered) in answers.range(..later).rev() {
                record(&mut rows, index, version, nth, *number, *answered);
            }
        }
        state.open.push_back((index, version, followers));
        state.forget_settled(&rows);
    }

    /// Settles what waits for members that are down.
    pub(crate) fn settle(&self, followers: &[RowFollower]) {
        self.observer.recorder().settle(up_bits(followers), Instant::now());
    }

    /// The observer that keeps the rows.
    pub(crate) fn observer(&self) -> &Observer {
        &self.observer
    }
}

/// Takes from an answer what it says about an entry.
fn record(
    rows: &mut RowRecorder,
    index: u64,
    version: u64,
    follower: usize,
    number: u64,
    answered: AppendAck,
) {
    let AppendAck { through, committed, sent_at, answered_at } = answered;
    if through >= index {
        let ack = Ack { follower, batch: number, sent_at, acked_at: answered_at };
        rows.acked(version, &ack, Duration::ZERO);
    }
    if committed >= index {
        rows.visible(version, follower, sent_at, answered_at);
    }
}

fn up_bits(followers: &[RowFollower]) -> u64 {
    // A row has a place for 64 followers, which is more than a raft cluster can use.
    let up = followers.iter().take(64).enumerate().filter(|(_, follower)| follower.is_up);
    up.fold(0, |bits, (nth, _)| bits | 1 << nth)
}
