//! Changes the write quorum of a leader that runs, without losing what was promised.
//!
//! A later start of the leader goes by the W that its followers have recorded ([`crate::replication::quorum::recovery`]):
//!
//! - At least F + 1 - W of them must answer. So each acknowledged write needs W copies, for every W that such a start may go by.
//! - W of them must be complete before the new epoch serves. So the start after that one, which may go by the record of
//!   another follower, meets one of them.
//!
//! Not all followers record a change at the same time, so both numbers are recorded first, and count for the worse of the
//! two. Joint consensus changes members in the same way (Ongaro, 2014, 4.3).
//!
//! ```text
//!   writes need     max(old, new) ───────────────────────────────────────▶ new
//!   is recorded     both ──▶ by max(old, new) followers, which also hold ─▶ new ──▶ by W followers: answered
//!                            everything written before
//! ```
//!
//! If that does not succeed in time, the old W holds again. A start goes by the newest record that it finds. A record of both
//! asks for more than necessary, never for less.
//!
//! After a start or a failed change, followers keep the previous record until the next heartbeat. Suppose
//! that a leader of five has just started with W = 3 instead of 2, and fails in that moment with two of them.
//! The writes survive, but the next leader still wants data from four, and waits for a forced recovery.
//! Likewise, a change from W = F can leave its majority in effect for that long.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::wait::Waited;
use super::{Core, Shared};
use crate::replication::outcome::Unavailable;
use crate::replication::reason::Reason;
use crate::wire::Feature;

/// The record of W that followers keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordedQuorum {
    /// W, or the smaller of the two while it changes.
    pub write_quorum: usize,
    /// The larger of the two while it changes.
    pub larger_quorum: Option<usize>,
    /// Counts the records of an epoch, so that a late heartbeat does not bring an older one back.
    pub revision: u64,
}

impl RecordedQuorum {
    /// Only this W.
    pub(super) fn only(write_quorum: usize, revision: u64) -> RecordedQuorum {
        RecordedQuorum { write_quorum, larger_quorum: None, revision }
    }

    /// Both, while W changes from one to the other.
    fn both(one: usize, other: usize, revision: u64) -> RecordedQuorum {
        RecordedQuorum { write_quorum: one.min(other), larger_quorum: Some(one.max(other)), revision }
    }
}

impl Shared {
    /// Changes W. The change goes on if the caller is cancelled.
    pub(crate) async fn set_write_quorum(self: &Arc<Self>, quorum: usize) -> Result<(), Unavailable> {
        let shared = self.clone();
        let (done, end) = oneshot::channel();
        self.env.tasks.spawn_until_stopped("quorum change", async move {
            // One at a time: each begins with what the one before has left.
            let _turn = shared.quorum_turn.lock().await;
            let _ = done.send(shared.change_quorum(quorum).await);
        });
        end.await.unwrap_or_else(|_| Err(Unavailable::new(Reason::NoLeader, "this node stops")))
    }

    async fn change_quorum(&self, quorum: usize) -> Result<(), Unavailable> {
        let before = self.write_quorum();
        if quorum == before {
            return Ok(());
        }
        self.enable(&[Feature::QuorumChange])?;
        let deadline = Instant::now() + self.settings.limits.write_timeout;
        let larger = before.max(quorum);
        let (round, version) = {
            let mut core = self.core.lock();
            self.check_serving(&core)?;
            // Otherwise the next write would be refused.
            self.check_followers(&core, larger)?;
            self.check_disks(&core, larger, self.default_durability())?;
            self.write_quorum.store(larger, Ordering::Relaxed);
            core.recorded = RecordedQuorum::both(before, quorum, core.recorded.revision + 1);
            let version = core.version;
            self.want_sync(&mut core, version);
            // Heartbeats from now on have the new record.
            (self.ask_confirmation(&mut core), version)
        };
        let is_ready = |core: &Core| {
            self.check_serving(core).map_err(Waited::NotServing)?;
            let acks = self.confirmers(core, round);
            // Everything up to this version may have been acknowledged with fewer copies, or on fewer disks.
            if acks >= larger && self.stable(core) >= version && self.kept(core) >= version {
                Ok(())
            } else {
                Err(Waited::Deadline { acks })
            }
        };
        let waited = self.wait_until(is_ready, deadline).await;
        let round = {
            let mut core = self.core.lock();
            let now = if waited.is_ok() { quorum } else { before };
            self.write_quorum.store(now, Ordering::Relaxed);
            core.recorded = RecordedQuorum::only(now, core.recorded.revision + 1);
            self.ask_confirmation(&mut core)
        };
        match waited {
            Ok(()) => tracing::info!(before, now = quorum, "the write quorum was changed"),
            Err(Waited::Deadline { .. }) => return Err(too_few(larger)),
            Err(Waited::Overloaded(unavailable) | Waited::NotServing(unavailable)) => {
                return Err(unavailable);
            }
        }
        // Once W followers have recorded it, a start after the loss of any W nodes meets one of them. If fewer answer in time, the
        // cluster has lost some already.
        match self.wait_held(&[], round, quorum, deadline).await {
            Err(Waited::NotServing(unavailable)) => Err(unavailable),
            Ok(()) | Err(Waited::Deadline { .. } | Waited::Overloaded(_)) => Ok(()),
        }
    }
}

fn too_few(needed: usize) -> Unavailable {
    let message = format!(
        "the write quorum stays as it is: fewer than {needed} followers have recorded the change and hold all writes within \
         WRITE_TIMEOUT; try again when more are up"
    );
    Unavailable::new(Reason::FollowersDown, message)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::address::PeerUrl;
    use crate::replication::quorum::recovery::decide::Adoption;
    use crate::replication::quorum::recovery::recovery_quorum;
    use crate::replication::quorum::recovery::tests::{PromiseResponse, decide_all};
    use crate::wire::{CompleteState, Epoch, Incarnation, Membership};

    /// The followers of an epoch whose W changes: what each has recorded, and who holds which write.
    struct Cluster {
        rng: fastrand::Rng,
        recorded: Vec<RecordedQuorum>,
        /// The holders of each acknowledged write.
        writes: Vec<BTreeSet<usize>>,
    }

    impl Cluster {
        fn some(&mut self, count: usize) -> BTreeSet<usize> {
            self.rng.choose_multiple(0..self.recorded.len(), count).into_iter().collect()
        }

        /// A heartbeat reaches some of the followers.
        fn record(&mut self, record: RecordedQuorum) -> BTreeSet<usize> {
            let count = self.rng.usize(..=self.recorded.len());
            let reached = self.some(count);
            reached.iter().for_each(|follower| self.recorded[*follower] = record);
            reached
        }

        fn write(&mut self, quorum: usize) {
            let holders = self.some(quorum);
            self.writes.push(holders);
        }

        /// Changes W step by step as the leader does. Returns what holds then.
        fn change(&mut self, before: usize, after: usize, revision: u64) -> usize {
            let larger = before.max(after);
            let reached = self.record(RecordedQuorum::both(before, after, revision));
            self.write(larger);
            let now = if reached.len() >= larger {
                // As many hold everything written before, though not necessarily the same ones.
                let complete = self.some(larger);
                self.writes.iter_mut().for_each(|holders| holders.extend(&complete));
                after
            } else {
                before
            };
            self.write(now);
            let recorded = self.record(RecordedQuorum::only(now, revision + 1));
            self.write(now);
            if now == after && recorded.len() >= now {
                self.check_losses(now);
            }
            now
        }

        /// After the answer, a recovery quorum of the new W is enough. While a follower has W = F on record, it is a majority too.
        fn check_losses(&self, write_quorum: usize) {
            let followers = self.recorded.len();
            let largest = |record: &RecordedQuorum| record.larger_quorum.unwrap_or(record.write_quorum);
            let largest = self.recorded.iter().map(largest).fold(write_quorum, usize::max);
            let needed = recovery_quorum(followers, write_quorum).max(recovery_quorum(followers, largest));
            for left in subsets(followers).filter(|left| left.len() >= needed) {
                assert!(
                    self.start(&left, write_quorum).is_some(),
                    "{left:?} are enough: {:?}",
                    self.recorded
                );
            }
        }

        /// Decides as a start with this W would if only these followers had data.
        fn start(&self, answering: &BTreeSet<usize>, write_quorum: usize) -> Option<Adoption> {
            let url = |n: usize| PeerUrl::parse(&format!("f{n}:1")).unwrap();
            let followers: Vec<PeerUrl> = (0..self.recorded.len()).map(url).collect();
            let membership = |recorded: RecordedQuorum| Membership {
                followers: followers.clone(),
                write_quorum: recorded.write_quorum,
                larger_quorum: recorded.larger_quorum,
                max_tail: 10,
                revision: recorded.revision,
                ..Membership::default()
            };
            let answer = |n: usize| PromiseResponse {
                withholds: false,
                directory: None,
                incarnation: Incarnation(n as u64),
                complete: answering.contains(&n).then(|| CompleteState {
                    is_stale: false,
                    data_epoch: Epoch { number: 1, leader: Incarnation(9) },
                    memberships: vec![membership(self.recorded[n])],
                    applied_through: 0,
                    forgotten_through: Some(0),
                }),
            };
            let answers = (0..followers.len()).map(|n| (url(n), answer(n))).collect();
            let new = membership(RecordedQuorum::only(write_quorum, 0));
            decide_all(&new, answers, true).ok().filter(|adoption| adoption.base.is_some())
        }
    }

    fn subsets(followers: usize) -> impl Iterator<Item = BTreeSet<usize>> {
        (0_u32..1 << followers).map(move |bits| (0..followers).filter(|n| bits & (1 << n) != 0).collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        /// Wherever the leader ends, and whoever answers the next two starts. Keeps out a raised W that does not allow the loss of more
        /// nodes yet when the change is answered.
        /// Shows Q18.
        #[test]
        fn changes_of_w_lose_no_write_whoever_answers_later(
            followers in 1usize..=5, quorums in prop::collection::vec(0usize..5, 2..6), seed: u64,
        ) {
            let mut quorums = quorums.into_iter().map(|quorum| 1 + quorum % followers);
            let (mut now, next) = (quorums.next().unwrap(), quorums.next_back().unwrap());
            let recorded = vec![RecordedQuorum::only(now, 0); followers];
            let mut cluster = Cluster { rng: fastrand::Rng::with_seed(seed), recorded, writes: Vec::new() };
            cluster.write(now);
            for (nth, quorum) in (0..).zip(quorums) {
                now = cluster.change(now, quorum, 1 + 2 * nth);
            }
            // The fewest followers with which the next epoch may serve.
            let mut fewest = followers;
            for answering in subsets(followers) {
                let Some(adoption) = cluster.start(&answering, next) else { continue };
                for holders in &cluster.writes {
                    prop_assert!(!holders.is_disjoint(&answering), "{answering:?} hold no copy: {:?}", cluster.recorded);
                }
                let needed = adoption.requirements.iter().map(|old| old.largest_quorum().max(next)).max();
                fewest = fewest.min(needed.unwrap_or(next));
            }
            // The start after that one: without an answer of that epoch, it must not go on from the old state.
            for answering in subsets(followers).filter(|answering| answering.len() <= followers - fewest) {
                prop_assert!(
                    cluster.start(&answering, next).is_none(),
                    "{answering:?} do not know of an epoch that {fewest} followers serve: {:?}", cluster.recorded
                );
            }
        }
    }
}
