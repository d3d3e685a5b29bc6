//! Sends the commit index with the next entries, in place of a message of its own, while writes follow one another closely.
//!
//! openraft sends a member an append without entries as soon as the commit index advances. The next write of the same client arrives
//! a moment later and has to wait for that exchange, so a lone writer pays for two messages to each member. The append with its entries
//! carries the commit index too.
//!
//! Holding the empty append back delays the moment at which the member applies the write, and so reads and watches there. It is
//! therefore held only after several were overtaken in a row, and briefly. Safety is not involved: Raft tolerates late and lost appends.
//! The last write of such a series is applied up to 2 ms later.

use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use crate::replication::raft::types::Types;

/// The time for which a commit index waits for entries. tokio's timer may add a millisecond.
const COMMIT_HOLD_MAX: Duration = Duration::from_millis(1);
/// Commit indexes in a row that entries must have followed within that time before the next one waits. A client that writes again only
/// once a member has applied its write is delayed at one write in that many.
const COMMIT_HOLD_STREAK: u32 = 16;

type Append = AppendEntriesRequest<Types>;

/// The appends for one member, without the empty ones that their successors make unnecessary.
pub(super) struct Piggyback<S> {
    appends: Fuse<S>,
    streak: u32,
    /// Set from an empty append until the next entries.
    entries_expected_by: Option<Instant>,
}

impl<S: Stream<Item = Append> + Unpin> Piggyback<S> {
    pub(super) fn new(appends: S) -> Piggyback<S> {
        Piggyback { appends: appends.fuse(), streak: 0, entries_expected_by: None }
    }

    /// The next append, whatever it holds. Cancel safe.
    pub(super) async fn next_at_once(&mut self) -> Option<Append> {
        self.appends.next().await
    }

    /// The next append that is needed. Not cancel safe: one that is held back would be lost.
    pub(super) async fn next(&mut self) -> Option<Append> {
        let mut append = self.appends.next().await?;
        while append.entries.is_empty() {
            let deadline = *self.entries_expected_by.get_or_insert_with(|| Instant::now() + COMMIT_HOLD_MAX);
            if self.streak < COMMIT_HOLD_STREAK {
                return Some(append);
            }
            // The successor of an empty append has the same vote and the same previous entry, and no lower commit index.
            let Ok(Some(successor)) = timeout_at(deadline, self.appends.next()).await else {
                self.streak = 0;
                return Some(append);
            };
            append = successor;
        }
        if let Some(deadline) = self.entries_expected_by.take()
            && self.streak < COMMIT_HOLD_STREAK
        {
            self.streak = if Instant::now() <= deadline { self.streak + 1 } else { 0 };
        }
        Some(append)
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::{iter, pending};
    use openraft::EntryPayload;
    use tokio::time::sleep;

    use super::*;
    use crate::replication::raft::types::{LogEntry, LogId, Vote};

    const WRITES: u64 = 100;

    /// Plays a client that pauses before each write. Returns the commit indexes that got a message of their own, and how long the last waited.
    async fn sent_alone(pause: Duration) -> (Vec<u64>, Duration) {
        let log_id = |index| LogId::new_term_index(1, index);
        let append = move |index, entries| {
            let last = Some(log_id(index));
            Append { vote: Vote::new_committed(1, 1), prev_log_id: last, leader_commit: last, entries }
        };
        let write = move |index| async move {
            sleep(pause).await;
            let entry = LogEntry { log_id: log_id(index), payload: EntryPayload::Blank };
            iter([append(index - 1, vec![entry]), append(index, Vec::new())])
        };
        let mut sent = Piggyback::new(iter(1..=WRITES).then(write).flatten().chain(pending()).boxed());
        let (mut alone, mut entries, mut appended_at) = (Vec::new(), 0, Instant::now());
        while alone.last() != Some(&WRITES) {
            let next = timeout_at(Instant::now() + Duration::from_secs(1), sent.next()).await;
            let append = next.expect("the last commit index is sent").unwrap();
            match append.entries.len() {
                0 => alone.push(append.leader_commit.unwrap().index),
                _ => (entries, appended_at) = (entries + 1, Instant::now()),
            }
        }
        assert_eq!(entries, WRITES);
        (alone, appended_at.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn close_writes_carry_all_commits_but_the_last() {
        let expected = (1..=COMMIT_HOLD_STREAK.into()).chain([WRITES]).collect();
        assert_eq!(sent_alone(Duration::ZERO).await, (expected, COMMIT_HOLD_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn commits_of_sparse_writes_are_sent_at_once() {
        assert_eq!(sent_alone(COMMIT_HOLD_MAX * 3).await, ((1..=WRITES).collect(), Duration::ZERO));
    }
}
