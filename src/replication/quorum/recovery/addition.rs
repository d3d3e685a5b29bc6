//! The part of a starting leader's store that its followers lack. Nothing else is sent to them. PURE.
//!
//! The leader has read the stores of its followers, and joined them. Each of them is older than the result by what it lacks above its
//! `applied_through`, and by nothing else:
//!
//! - It holds every version up to there.
//! - What it holds above was read, so it is in the result, or something newer is.
//! - A delete that it lacks is in the result too, unless its tombstone was dropped. So nobody may have dropped one above that version.
//!
//! A follower that was not read may hold writes that the result lacks. Its link decides what it gets, as for one that has restarted since.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::claim::PromiseResponse;
use super::decide::Adoption;
use crate::address::PeerUrl;
use crate::store::{Entry, Store, Version};
use crate::wire::{CompleteState, HeldState, Incarnation};

/// The entries that one follower lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Addition {
    /// The state that they are added to.
    pub(crate) onto: HeldState,
    /// With the addition it holds every version up to this one.
    pub(crate) through: Version,
    /// In key order, all that is newer than the oldest state of any follower. They share it.
    newer: Arc<[Entry]>,
}

impl Addition {
    /// The entries, in key order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.newer.iter().filter(|entry| entry.version > self.onto.applied_through)
    }
}

/// The entries that each follower lacks.
#[derive(Debug)]
pub(crate) struct Additions {
    by_follower: BTreeMap<Incarnation, Addition>,
    /// No tombstone above this version was missing in what the leader began with, if that is known.
    pub(crate) forgotten_through: Option<Version>,
}

impl Default for Additions {
    /// Of a leader that begins with nothing.
    fn default() -> Additions {
        Additions { by_follower: BTreeMap::new(), forgotten_through: Some(0) }
    }
}

impl Additions {
    /// `store` was filled as the adoption says, and the leader begins after `version`.
    pub(crate) fn new(
        adoption: &Adoption,
        answers: &BTreeMap<PeerUrl, PromiseResponse>,
        store: &Store,
        version: Version,
    ) -> Additions {
        let read = || {
            let urls = adoption.base.iter().chain(&adoption.others);
            let answers = urls.filter_map(|url| answers.get(url));
            answers.filter_map(|answer| Some((answer.incarnation, answer.complete.as_ref()?)))
        };
        let forgotten_through =
            read().try_fold(0, |most: Version, (_, state)| Some(most.max(state.forgotten_through?)));
        let Some(forgotten) = forgotten_through else {
            return Additions { by_follower: BTreeMap::new(), forgotten_through: None };
        };
        // What is older is much, and rarely needed: it would be kept here until every follower is up to date.
        let oldest = adoption.applied_through.saturating_sub(adoption.max_tail).max(forgotten);
        let is_near = |(_, state): &(Incarnation, &CompleteState)| state.applied_through >= oldest;
        let lowest = read().filter(is_near).map(|(_, state)| state.applied_through).min();
        let newer: Arc<[Entry]> =
            lowest.map_or_else(Vec::new, |lowest| store.newer_page(lowest, None, usize::MAX)).into();
        let by_follower = read().filter(is_near).map(|(incarnation, state)| {
            (incarnation, Addition { onto: state.held(), through: version, newer: newer.clone() })
        });
        Additions { by_follower: by_follower.collect(), forgotten_through }
    }

    /// Takes the entries that this start of a follower lacks. If they do not arrive, the follower needs a whole snapshot.
    pub(crate) fn take(&mut self, incarnation: Incarnation) -> Option<Addition> {
        self.by_follower.remove(&incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Key, Value};
    use crate::wire::Epoch;

    const EPOCH: Epoch = Epoch { number: 1, leader: Incarnation(1) };

    /// A follower of an epoch: its store, and up to where it holds everything.
    struct Held {
        url: PeerUrl,
        incarnation: Incarnation,
        store: Store,
        through: Version,
    }

    /// A follower that holds all of the history up to some version, some of what comes after it, and has dropped some tombstones, as
    /// the leader's floor allowed.
    fn follower(nth: u64, history: &[Entry], rng: &mut fastrand::Rng) -> Held {
        let (store, count) = (Store::new(), history.len() as u64);
        let through = count - rng.u64(..count.min(12));
        for entry in history {
            // It lacks the one after `through`.
            if entry.version <= through || entry.version > through + 1 && rng.bool() {
                store.apply(entry);
            }
        }
        store.drop_tombstones(rng.u64(..=through));
        let url = PeerUrl::parse(&format!("f{nth}:1")).unwrap();
        Held { url, incarnation: Incarnation(nth), store, through }
    }

    fn live(store: &Store) -> Vec<Entry> {
        store.page("", None, usize::MAX)
    }

    /// Whoever gets an addition holds what the leader holds, whatever was written, deleted and forgotten before.
    #[test]
    fn a_follower_with_its_addition_holds_what_the_leader_holds() {
        let (mut added, mut whole) = (0, 0);
        for seed in 0..20_000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let change = |version: Version, rng: &mut fastrand::Rng| {
                let value = rng.bool().then(|| Value::from_json_text(&version.to_string()));
                Entry { key: format!("k{}", rng.u8(..6)).into(), version, change: Change::from(value) }
            };
            let history: Vec<Entry> = (1..=rng.u64(1..40)).map(|version| change(version, &mut rng)).collect();
            let mut followers: Vec<Held> = (1..=3).map(|nth| follower(nth, &history, &mut rng)).collect();
            followers.sort_by_key(|follower| std::cmp::Reverse(follower.through));
            let [base, others @ ..] = &followers[..] else { unreachable!() };
            let adoption = Adoption {
                base: Some(base.url.clone()),
                data_epoch: EPOCH,
                applied_through: base.through,
                others: others.iter().map(|follower| follower.url.clone()).collect(),
                max_tail: rng.u64(1..20),
                requirements: Vec::new(),
                loss_accepted: false,
                lineage: Vec::new(),
                restored_from: None,
                origin: Default::default(),
                memory_lost_above: None,
            };
            let answer = |follower: &Held| {
                let complete = CompleteState {
                    is_stale: false,
                    data_epoch: EPOCH,
                    memberships: Vec::new(),
                    applied_through: follower.through,
                    forgotten_through: Some(follower.store.forgotten_through()),
                };
                (
                    follower.url.clone(),
                    PromiseResponse {
                        withholds: false,
                        directory: None,
                        incarnation: follower.incarnation,
                        complete: Some(complete),
                    },
                )
            };
            let answers = followers.iter().map(answer).collect();
            let pulled = |follower: &Held, above| {
                let page = follower.store.snapshot_page(None, usize::MAX);
                page.into_iter().filter(move |entry| entry.version > above)
            };
            let newer = others.iter().flat_map(|follower| pulled(follower, base.through));
            let entries: Vec<Entry> = pulled(base, 0).chain(newer).collect();
            let leader = Store::new();
            for entry in &entries {
                leader.apply(entry);
            }

            let mut additions = Additions::new(&adoption, &answers, &leader, 100);
            for follower in &followers {
                let Some(addition) = additions.take(follower.incarnation) else {
                    whole += 1;
                    continue;
                };
                added += 1;
                let keys: Vec<&Key> = addition.entries().map(|entry| &entry.key).collect();
                assert!(keys.is_sorted_by(|one, next| one < next), "seed {seed}: pages are in key order");
                for entry in addition.entries() {
                    follower.store.apply(entry);
                }
                assert_eq!(live(&follower.store), live(&leader), "seed {seed}: {} differs", follower.url);
            }
        }
        assert!(added > 10_000 && whole > 10_000, "{added} additions, {whole} whole snapshots");
    }

    #[test]
    fn without_all_that_was_forgotten_there_is_no_addition() {
        let mut rng = fastrand::Rng::with_seed(1);
        let history = [Entry { key: "k".into(), version: 1, change: Change::DELETE }];
        let held = follower(1, &history, &mut rng);
        let complete = |forgotten_through| CompleteState {
            is_stale: false,
            data_epoch: EPOCH,
            memberships: Vec::new(),
            applied_through: 1,
            forgotten_through,
        };
        let adoption = Adoption {
            base: Some(held.url.clone()),
            data_epoch: EPOCH,
            applied_through: 1,
            others: Vec::new(),
            max_tail: 5,
            requirements: Vec::new(),
            loss_accepted: false,
            lineage: Vec::new(),
            restored_from: None,
            origin: Default::default(),
            memory_lost_above: None,
        };
        for (forgotten, is_there) in [(None, false), (Some(2), false), (Some(1), true)] {
            let answer = PromiseResponse {
                withholds: false,
                directory: None,
                incarnation: held.incarnation,
                complete: Some(complete(forgotten)),
            };
            let answers = [(held.url.clone(), answer)].into();
            let mut additions = Additions::new(&adoption, &answers, &held.store, 9);
            assert_eq!(additions.forgotten_through, forgotten);
            assert_eq!(additions.take(held.incarnation).is_some(), is_there, "{forgotten:?}");
            assert_eq!(additions.take(held.incarnation), None, "it serves once");
        }
    }
}
