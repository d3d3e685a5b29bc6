//! Series of changes of W, longer than the search can try.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::address::PeerUrl;
use crate::mode::recovery_quorum;
use crate::replication::quorum::recovery::decide::Adoption;
use crate::replication::quorum::recovery::tests::{PromiseResponse, decide_all};
use crate::wire::{CompleteState, Incarnation};

impl Record {
    pub(crate) fn requirements(&self) -> &[QuorumRequirement] {
        &self.requirements
    }
}

fn url(n: usize) -> PeerUrl {
    PeerUrl::parse(&format!("f{n}:1")).unwrap()
}

fn settings(followers: usize, write_quorum: usize) -> Membership {
    let followers = (0..followers).map(url).collect();
    Membership { followers, write_quorum, max_tail: 10, ..Membership::default() }
}

/// The followers of an epoch whose W changes: what each has recorded, and who holds which write.
struct Cluster {
    rng: fastrand::Rng,
    leader: Record,
    views: Vec<FollowerView>,
    recorded: Vec<Membership>,
    /// The holders of each acknowledged write.
    writes: Vec<BTreeSet<usize>>,
}

impl Cluster {
    fn new(followers: usize, write_quorum: usize, seed: u64) -> Cluster {
        let own = settings(followers, write_quorum);
        let mut leader = Record::default();
        leader.begin(own.clone(), Vec::new(), Vec::new());
        Cluster {
            rng: fastrand::Rng::with_seed(seed),
            leader,
            views: vec![FollowerView { is_in_sync: true, ..FollowerView::default() }; followers],
            recorded: vec![own; followers],
            writes: Vec::new(),
        }
    }

    fn some(&mut self, count: usize) -> BTreeSet<usize> {
        self.rng.choose_multiple(0..self.recorded.len(), count).into_iter().collect()
    }

    /// A heartbeat reaches some of the followers. Returns how many.
    fn heartbeat(&mut self) -> usize {
        let count = self.rng.usize(..=self.recorded.len());
        for follower in self.some(count) {
            self.recorded[follower] = self.leader.membership().clone();
            self.views[follower].confirmed = self.leader.round();
        }
        count
    }

    fn write(&mut self) {
        let holders = self.some(self.leader.write_quorum());
        self.writes.push(holders);
    }

    /// W followers get every write, or now and then one too few.
    fn catch_up(&mut self) {
        let version = self.writes.len() as Version;
        let count = self.leader.write_quorum() - usize::from(self.rng.u8(..4) == 0);
        for follower in self.some(count) {
            self.writes.iter_mut().for_each(|holders| _ = holders.insert(follower));
            self.views[follower].held = version;
            self.views[follower].kept = version;
        }
    }

    fn change(&mut self, to: usize) {
        assert_eq!(self.leader.begin_change(to, self.writes.len() as Version), Wanted::Heartbeats);
        self.heartbeat();
        self.write();
        self.catch_up();

        let is_ready = self.leader.is_change_ready(&self.views);
        let wanted = if is_ready { self.leader.finish_change() } else { self.leader.abandon_change() };
        assert_eq!(wanted, Wanted::Heartbeats);
        self.write();
        let reached = self.heartbeat();
        self.write();

        if is_ready && reached >= to {
            self.check_losses(to);
        }
    }

    /// After the answer, a recovery quorum of the new W is enough. While a follower has W = F on record, it is a majority too.
    fn check_losses(&self, write_quorum: usize) {
        let followers = self.recorded.len();
        let largest = self.recorded.iter().map(Membership::largest_quorum).fold(write_quorum, usize::max);
        let needed = recovery_quorum(followers, write_quorum).max(recovery_quorum(followers, largest));
        for left in subsets(followers).filter(|left| left.len() >= needed) {
            assert!(self.start(&left, write_quorum).is_some(), "{left:?} are enough: {:?}", self.recorded);
        }
    }

    /// Decides as a start with this W would if only these followers had data.
    fn start(&self, answering: &BTreeSet<usize>, write_quorum: usize) -> Option<Adoption> {
        let answer = |n: usize| PromiseResponse {
            withholds: false,
            directory: None,
            incarnation: Incarnation(n as u64),
            complete: answering.contains(&n).then(|| CompleteState {
                is_stale: false,
                data_epoch: Epoch { number: 1, leader: Incarnation(9) },
                memberships: vec![self.recorded[n].clone()],
                applied_through: 0,
                forgotten_through: Some(0),
            }),
        };
        let answers = (0..self.recorded.len()).map(|n| (url(n), answer(n))).collect();
        let new = settings(self.recorded.len(), write_quorum);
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
        let mut cluster = Cluster::new(followers, quorums.next().unwrap(), seed);
        let next = quorums.next_back().unwrap();
        cluster.write();
        quorums.for_each(|quorum| cluster.change(quorum));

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
