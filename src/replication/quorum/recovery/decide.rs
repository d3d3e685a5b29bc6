//! A starting leader's decision: which followers' answers are enough, and which state follows from them. PURE.
//!
//! A restarted leader has lost its memory, but its followers have not lost theirs. Each *claims* what it holds, and any directory that
//! ever existed may return with its claim, at any address and time.
//!
//! **The rule.** A leader believes the newest claim, and asks for promises, only once all of this holds (`judge` in `history.rs`):
//!
//! 1. *It is of its cluster* (`cluster.rs`): the one that most of `FOLLOWERS` name. Followers outside of `FOLLOWERS` are used only if the
//!    newest record names one of `FOLLOWERS`.
//! 2. *No newer epoch can have served* (`history.rs`). W of the recorded followers have responded, and will hold the new epoch before it
//!    serves, so the F − W + 1 of any other start include one. If W = F, a majority with data will do, because two majorities meet too.
//!    So will half of them if all of `FOLLOWERS` have responded, unless the operator lists none of the present followers. W of `FOLLOWERS` have responded as
//!    well, so that a start which cannot serve leaves no record.
//! 3. *It skips no epoch that has served* (`history.rs`), as it may if another start was forced past 2. An operator then chooses. A leader
//!    that meets such an epoch later stops.
//! 4. *It has every acknowledged write* ([`decide`]), as follows.
//!
//! Let e be the highest data epoch among the answers, with the followers F and the quorum W that are
//! recorded there. A write acknowledged in e is held by W of those F followers. A follower that answers with data of e
//! still holds what it held. One that answers with data of an *older* epoch was never complete in e, and acknowledged
//! nothing there. One that does not answer, or is blank, may have held anything. So once F − W + 1 followers have
//! answered with any data, fewer than W are unknown, and every acknowledged write is held by at least one that answered
//! with data of e. (To require F − W + 1 answers *of e* would be too strict: a leader that is killed just after its
//! first follower became complete leaves a single follower in e, and no later leader could start.)
//!
//! A blank answer counts too if the follower was already in that same start when the epoch began, because then it has
//! never been complete in it: [`Membership::never_synced`]. Without this, a leader that is killed between its first
//! complete follower and its W-th would leave a state that no later leader may continue: the remaining followers are
//! blank, and nothing would show that they had never counted.
//!
//! An epoch that never served passes on the requirements of earlier epochs. Until an epoch serves, its state is
//! recorded together with the memberships of the epochs before it, and the rule is checked for each of them. Joint
//! consensus does the same for a change of members (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, 4.3), with
//! quorums of W and F − W + 1 in place of two majorities.
//!
//! While the W of a running leader changes, followers record both numbers, for the same reason
//! (`leader/quorum_change.rs`).
//!
//! **Disks.** A follower that was loaded after an unclean stop is *stale*: it holds every `disk` write that it acknowledged, but perhaps
//! not the last `memory` writes. So F − W + 1 followers must be *intact*, unless e had no `memory` writes. Failing that, all F must have
//! answered and F − W + 1 have data: waiting cannot bring more, and the leader reports from which version writes may be missing. Stale
//! data of an older epoch is no obstacle, because a follower syncs its snapshot before it counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::address::PeerUrl;
use crate::store::Version;
use crate::wire::{CompleteState, DiskTerms, Epoch, Incarnation, Membership};

/// A follower's claim, in its response to an inquiry or to the request to promise the new epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PromiseResponse {
    /// The start of the follower that answered.
    pub incarnation: Incarnation,
    /// The id of its data directory, if it has one.
    pub directory: Option<Incarnation>,
    /// The state that it holds; `None` if it is blank.
    pub complete: Option<CompleteState>,
    /// It is blank although it has a store, so its name does not show that it never counted.
    pub withholds: bool,
}

impl PromiseResponse {
    /// The cluster of its data.
    pub(super) fn cluster(&self) -> Option<Incarnation> {
        self.complete.as_ref()?.cluster()
    }

    /// Returns true if it holds what the follower at `url` has acknowledged under `membership`.
    pub(super) fn vouches(&self, url: &PeerUrl, membership: &Membership) -> bool {
        self.complete.is_some() || self.never_counted(url, membership)
    }

    /// Returns true if it has acknowledged nothing under `membership`.
    fn never_counted(&self, url: &PeerUrl, membership: &Membership) -> bool {
        !self.withholds && membership.never_synced.get(url) == Some(&self.identity())
    }

    /// The name of the follower's memory: that of its directory, which outlasts a restart, or else of its start.
    pub(crate) fn identity(&self) -> Incarnation {
        self.directory.unwrap_or(self.incarnation)
    }
}

/// The next step of a recovery, after the answers so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// All followers have answered, and all are blank: there is nothing to recover.
    FirstStart,
    /// These answers are enough.
    Adopt(Adoption),
    /// The answers are not enough, or there is time to wait for more.
    Wait(Wait),
}

/// From what the leader builds its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Adoption {
    /// Take its whole store. `None` only if a loss of everything was accepted.
    pub base: Option<PeerUrl>,
    /// The epoch that the data is from.
    pub data_epoch: Epoch,
    /// Every version up to this one is in the base.
    pub applied_through: Version,
    /// Take their entries above that.
    pub others: Vec<PeerUrl>,
    /// Versions that may have been assigned above it.
    pub max_tail: u64,
    /// Memberships whose quorums must be honoured until this epoch serves: in each, max(its largest W, the new W)
    /// followers must be complete.
    pub requirements: Vec<Membership>,
    /// An operator has accepted that acknowledged writes may be missing.
    pub loss_accepted: bool,
    /// See [`Membership::ancestors`].
    pub ancestors: Vec<Epoch>,
    /// The backup that the cluster began with, if it began with one.
    pub restored_from: Option<String>,
    /// What the new epoch inherits, with the `memory` writes that may be missing.
    pub disk: DiskTerms,
}

/// Why the answers are not enough yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    /// The highest data epoch among the answers; [`Epoch::ZERO`] if all are blank.
    pub data_epoch: Epoch,
    /// Followers that have not answered, or blank.
    pub missing: Vec<PeerUrl>,
    /// The followers have had their time to answer, so an operator may have to accept a loss.
    pub is_overdue: bool,
    /// Accepting a loss would end it.
    pub is_loss: bool,
    /// For people.
    pub message: String,
}

impl Wait {
    /// One that accepting a loss would not end.
    pub(super) fn without_loss(data_epoch: Epoch, missing: Vec<PeerUrl>, message: String) -> Wait {
        Wait { data_epoch, missing, is_overdue: false, is_loss: false, message }
    }
}

/// Ancestors that an epoch records. Each heartbeat has them.
const ANCESTORS_MAX: usize = 8;

/// The ancestors of an epoch that begins with the newest of these claims. An accepted loss gives up all that is older than those.
fn ancestors(answers: &BTreeMap<PeerUrl, PromiseResponse>, loss_accepted: bool) -> Vec<Epoch> {
    let Some(parent) = newest(answers) else { return Vec::new() };
    let older = parent.memberships.last().filter(|_| !loss_accepted).map_or(&[][..], |own| &own.ancestors);
    std::iter::once(parent.data_epoch).chain(older.iter().copied()).take(ANCESTORS_MAX).collect()
}

/// The claim of the highest data epoch that knows most of it.
pub(super) fn newest(answers: &BTreeMap<PeerUrl, PromiseResponse>) -> Option<&CompleteState> {
    answers.values().flat_map(|answer| &answer.complete).max_by_key(|state| {
        (
            state.data_epoch,
            Reverse(state.memberships.len()),
            state.memberships.last().map(|own| own.ancestors.len()),
        )
    })
}

/// Decides whether the answers have every acknowledged write. `asked` are all followers known, the new list's and those that answers named; `waited` says whether
/// `RECOVERY_WAIT` is over; `accepted_loss` is the epoch an operator gave up, if one did.
pub(crate) fn decide(
    new: &Membership,
    asked: &BTreeSet<PeerUrl>,
    answers: &BTreeMap<PeerUrl, PromiseResponse>,
    waited: bool,
    accepted_loss: Option<Epoch>,
) -> Decision {
    let holders = || answers.iter().filter_map(|(url, answer)| Some((url, answer.complete.as_ref()?)));
    let data_epoch = holders().map(|(_, state)| state.data_epoch).max().unwrap_or(Epoch::ZERO);
    let newest = || holders().filter(|(_, state)| state.data_epoch == data_epoch);
    let loss_accepted = accepted_loss == Some(data_epoch);
    let unanswered: Vec<PeerUrl> = asked.iter().filter(|url| !answers.contains_key(url)).cloned().collect();

    // A follower that knows that the epoch served has dropped the memberships before it. The others have not learned
    // that yet.
    let mut requirements = newest()
        .map(|(_, state)| &state.memberships)
        .min_by_key(|memberships| memberships.len())
        .cloned()
        .unwrap_or_default();
    // W may have been changed while the last leader ran, and not all followers have recorded that. The newest record decides
    // how many answers are needed: had W become smaller since, one of so many followers would know. The largest W decides how
    // many followers must be complete before this epoch serves.
    if let Some(own) = requirements.last_mut() {
        let recorded = || newest().filter_map(|(_, state)| state.memberships.last());
        let latest = recorded().max_by_key(|membership| membership.revision);
        let largest = recorded().map(Membership::largest_quorum).max();
        own.write_quorum = latest.map_or(own.write_quorum, |membership| membership.write_quorum);
        own.larger_quorum = largest.filter(|largest| *largest > own.write_quorum);
        // The next epoch counts from 0 again.
        own.revision = 0;
        own.ancestors.clear();
    }

    if data_epoch == Epoch::ZERO && !loss_accepted {
        if unanswered.is_empty() && distinct(&new.followers, answers, |_, _| true) == new.followers.len() {
            return Decision::FirstStart;
        }
        let message = if unanswered.is_empty() {
            "two addresses in FOLLOWERS lead to the same node, or to copies of one DATA_DIR: give each follower once".to_owned()
        } else {
            let what = match answers.len() {
                0 => "no follower has responded yet".to_owned(),
                _ => format!(
                    "every follower that responded is blank: this is a first start only if all {} respond",
                    asked.len()
                ),
            };
            let mild = format!(
                "{what}. Start those that do not respond, or see in /health why they do not: {}",
                list(&unanswered)
            );
            match (waited, answers.is_empty()) {
                (false, _) => what,
                // Nothing can be written without followers, and new followers answer that they are blank. Accepting the
                // loss now would give up the data of followers that are merely not started yet.
                (true, true) => mild,
                (true, false) => format!(
                    "{mild}. Only if they will never come back, and what they may hold may be lost: quorate recover \
                     --accept-loss {data_epoch}"
                ),
            }
        };
        return Decision::Wait(Wait {
            data_epoch,
            missing: unanswered,
            is_overdue: waited,
            is_loss: true,
            message,
        });
    }

    let terms = || newest().filter_map(|(_, state)| Some(state.memberships.last()?.disk));
    let lacking_intact = requirements.last().filter(|own| {
        !terms().all(|terms| terms.is_all_synced()) && !has_enough_intact(own, data_epoch, answers)
    });
    let mut has_disk_writes = true;
    for membership @ Membership { followers, write_quorum, .. } in &requirements {
        let needed = followers.len() + 1 - write_quorum.min(&followers.len());
        assert!(needed >= 1, "Q10: a list of followers would be satisfied without an answer");
        let is_clear = |url: &PeerUrl, answer: &PromiseResponse| answer.vouches(url, membership);
        let have = distinct(followers, answers, is_clear);
        has_disk_writes &= have >= needed;
        if have < needed && !loss_accepted {
            let is_missing = |url: &&PeerUrl| answers.get(*url).is_none_or(|answer| !is_clear(url, answer));
            let missing: Vec<PeerUrl> = followers.iter().filter(is_missing).cloned().collect();
            let what = format!(
                "{have} of {} followers responded with data; with WRITE_QUORUM {write_quorum} it takes {needed} to be \
                     sure that no acknowledged write is missing, in memory or on disk",
                followers.len(),
            );
            let message = match waited {
                true => format!("{what}. {}", advice(&missing, answers, data_epoch)),
                false => format!("{what}; waiting for {}", list(&missing)),
            };
            return Decision::Wait(Wait { data_epoch, missing, is_overdue: waited, is_loss: true, message });
        }
    }
    if !loss_accepted {
        if let Some(own) = lacking_intact {
            let absent: Vec<PeerUrl> =
                own.followers.iter().filter(|url| !answers.contains_key(url)).cloned().collect();
            if !absent.is_empty() {
                return Decision::Wait(wait_for_intact(absent, data_epoch, waited));
            }
        }
        // The answers include every write that W followers hold. The others may hold writes that were acknowledged at a
        // smaller `quorum`.
        if !waited && !unanswered.is_empty() {
            let message = "enough followers responded; waiting RECOVERY_WAIT for the others".to_owned();
            return Decision::Wait(Wait {
                data_epoch,
                missing: unanswered,
                is_overdue: waited,
                is_loss: true,
                message,
            });
        }
    }

    // Unless a loss was accepted, one answer is from a follower that held everything up to the last leader's `stable`.
    // So the highest `applied_through` is not below it, and no assigned version is above that plus `max_tail`.
    let base = newest().max_by_key(|(_, state)| state.applied_through);
    assert!(base.is_some() || loss_accepted, "Q10: a store would be lost although nobody accepted that");
    let others = newest().map(|(url, _)| url).filter(|url| base.is_none_or(|(base, _)| base != *url));
    let applied_through = base.map_or(0, |(_, state)| state.applied_through);
    let may_lack_memory_writes = lacking_intact.is_some() && has_disk_writes;
    let lost_before = terms().filter_map(|terms| terms.memory_lost_above);
    let disk = DiskTerms {
        // Followers of 2e27b1b forget the name, so there is a new one only if no absent follower can know an older one.
        cluster: (terms().find_map(|terms| terms.cluster))
            .or_else(|| answers.values().find_map(PromiseResponse::cluster))
            .or(unanswered.is_empty().then_some(data_epoch.leader)),
        memory_lost_above: lost_before.chain(may_lack_memory_writes.then_some(applied_through)).min(),
        loss_accepted_in: terms().filter_map(|terms| terms.loss_accepted_in).max(),
        ..new.disk
    };
    Decision::Adopt(Adoption {
        disk,
        base: base.map(|(url, _)| url.clone()),
        data_epoch,
        applied_through,
        others: others.cloned().collect(),
        max_tail: requirements.iter().map(|membership| membership.max_tail).max().unwrap_or(new.max_tail),
        restored_from: newest()
            .flat_map(|(_, state)| &state.memberships)
            .find_map(|membership| membership.restored_from.clone()),
        // The followers that were given up may never return, and then the old quorums could not be reached.
        requirements: if loss_accepted { Vec::new() } else { requirements },
        loss_accepted,
        ancestors: ancestors(answers, loss_accepted),
    })
}

/// Returns true if F − W + 1 followers of `data_epoch` still hold all that they acknowledged in it.
fn has_enough_intact(
    own: &Membership,
    data_epoch: Epoch,
    answers: &BTreeMap<PeerUrl, PromiseResponse>,
) -> bool {
    let is_intact = |url: &PeerUrl, answer: &PromiseResponse| match &answer.complete {
        Some(state) => !state.is_stale || state.data_epoch < data_epoch,
        None => answer.never_counted(url, own),
    };
    distinct(&own.followers, answers, is_intact) + own.write_quorum > own.followers.len()
}

/// Enough followers have data for every `disk` write, but those that are `missing` may hold `memory` writes that the others have lost.
fn wait_for_intact(missing: Vec<PeerUrl>, data_epoch: Epoch, waited: bool) -> Wait {
    let mut message = format!(
        "every disk write at WRITE_QUORUM is here, but followers did not stop cleanly, and their last memory writes may be only at {}",
        list(&missing)
    );
    if waited {
        message += &format!(
            ". Start those. Only if they will never come back: quorate recover --accept-loss {data_epoch}"
        );
    }
    Wait { data_epoch, missing, is_overdue: waited, is_loss: true, message }
}

/// Advice about followers that do not answer or have lost their memory: the mildest remedy first.
fn advice(missing: &[PeerUrl], answers: &BTreeMap<PeerUrl, PromiseResponse>, data_epoch: Epoch) -> String {
    let unanswered: Vec<PeerUrl> = missing.iter().filter(|url| !answers.contains_key(url)).cloned().collect();
    let first = match unanswered.is_empty() {
        true => format!("Those that are missing have restarted and hold nothing: {}", list(missing)),
        false => format!(
            "First bring back those that do not respond: reconnect or resume the ones that still run, they have kept what they hold: {}",
            list(&unanswered)
        ),
    };
    format!(
        "{first}. Only if what the missing ones held is permanently lost, give it up: quorate recover --accept-loss {data_epoch}"
    )
}

pub(super) fn list(urls: &[PeerUrl]) -> String {
    urls.iter().map(PeerUrl::as_str).collect::<Vec<_>>().join(", ")
}

/// Different nodes of `followers` whose answer is as wanted: two addresses of one node, or copies of one directory, count once.
pub(super) fn distinct(
    followers: &[PeerUrl],
    answers: &BTreeMap<PeerUrl, PromiseResponse>,
    wanted: impl Fn(&PeerUrl, &PromiseResponse) -> bool,
) -> usize {
    let answered = followers.iter().filter_map(|url| Some((url, answers.get(url)?)));
    let wanted = answered.filter(|(url, answer)| wanted(url, answer));
    wanted.map(|(_, answer)| answer.identity()).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn url(n: usize) -> PeerUrl {
        PeerUrl::parse(&format!("f{n}:1")).unwrap()
    }

    fn membership(followers: impl IntoIterator<Item = usize>, write_quorum: usize) -> Membership {
        let followers = followers.into_iter().map(url).collect();
        Membership {
            followers,
            write_quorum,
            larger_quorum: None,
            max_tail: 100,
            revision: 0,
            never_synced: BTreeMap::new(),
            ancestors: Vec::new(),
            restored_from: None,
            disk: Default::default(),
        }
    }

    fn epoch(number: u64) -> Epoch {
        Epoch { number, leader: Incarnation(1) }
    }

    fn holder(
        n: usize,
        number: u64,
        applied_through: u64,
        memberships: &[Membership],
    ) -> (PeerUrl, PromiseResponse) {
        let complete = CompleteState {
            is_stale: false,
            data_epoch: epoch(number),
            memberships: memberships.to_vec(),
            applied_through,
            forgotten_through: Some(0),
        };
        (
            url(n),
            PromiseResponse {
                withholds: false,
                directory: None,
                incarnation: Incarnation(n as u64),
                complete: Some(complete),
            },
        )
    }

    fn blank(n: usize) -> (PeerUrl, PromiseResponse) {
        (
            url(n),
            PromiseResponse {
                withholds: false,
                directory: None,
                incarnation: Incarnation(n as u64),
                complete: None,
            },
        )
    }

    fn decide_all(new: &Membership, answers: Vec<(PeerUrl, PromiseResponse)>, waited: bool) -> Decision {
        let asked = new.followers.iter().cloned().chain(answers.iter().map(|(url, _)| url.clone())).collect();
        decide(new, &asked, &answers.into_iter().collect(), waited, None)
    }

    fn waits(decision: &Decision) -> bool {
        matches!(decision, Decision::Wait(_))
    }

    /// Shows Q12.
    #[test]
    fn a_first_start_needs_every_follower_blank() {
        let new = membership(0..3, 2);
        assert_eq!(decide_all(&new, vec![blank(0), blank(1), blank(2)], false), Decision::FirstStart);
        assert!(waits(&decide_all(&new, vec![blank(0), blank(1)], true)), "the third may hold everything");
    }

    /// Keeps out advice to give data up while its holders have had no time to answer, or were merely not started.
    #[test]
    fn accept_loss_is_advised_only_as_the_last_resort() {
        let new = membership(0..3, 2);
        let m = [new.clone()];
        for answers in
            [vec![], vec![blank(0)], vec![holder(0, 9, 5, &m)], vec![holder(0, 9, 5, &m), blank(1), blank(2)]]
        {
            for waited in [false, true] {
                let Decision::Wait(wait) = decide_all(&new, answers.clone(), waited) else {
                    panic!("it waits")
                };
                let (message, loss) = (&wait.message, wait.message.find("--accept-loss"));
                let is_spoken_of = waited && !answers.is_empty();
                assert_eq!((wait.is_overdue, loss.is_some()), (waited, is_spoken_of), "{message}");
                let mild = ["Start those", "First bring back", "hold nothing"];
                let mild = mild.iter().find_map(|words| message.find(words));
                assert!(!waited || mild.is_some() && (loss.is_none() || mild < loss), "{message}");
            }
        }
    }

    /// Shows Q12.
    #[test]
    fn one_node_under_two_addresses_is_not_two_followers() {
        let new = membership(0..2, 1);
        let (other, mut answer) = blank(1);
        answer.incarnation = Incarnation(0);
        assert!(waits(&decide_all(&new, vec![blank(0), (other, answer)], true)));
    }

    /// Shows Q10.
    #[test]
    fn blank_followers_do_not_count() {
        let new = membership(0..5, 3);
        let m = [new.clone()];
        let answers = vec![holder(0, 9, 5, &m), holder(1, 9, 4, &m), blank(2), blank(3), blank(4)];
        assert!(waits(&decide_all(&new, answers, true)), "three blank ones may have been the whole quorum");
    }

    /// Shows Q10.
    #[test]
    fn the_quorum_that_counts_is_the_recorded_one() {
        let new = membership(0..5, 5);
        let m = [membership(0..5, 1)];
        let answers =
            vec![holder(0, 9, 5, &m), holder(1, 9, 4, &m), holder(2, 9, 4, &m), holder(3, 9, 4, &m)];
        assert!(waits(&decide_all(&new, answers, true)), "at W=1 any single follower may hold the only copy");
    }

    /// W is lowered from 4 to 2, or raised from 2 to 4, and the leader is lost before all followers have recorded that.
    /// Shows Q18.
    #[test]
    fn the_newest_record_of_the_quorum_counts() {
        let new = membership(0..5, 3);
        let only = |write_quorum, revision| Membership { revision, ..membership(0..5, write_quorum) };
        let both = Membership { larger_quorum: Some(4), ..only(2, 1) };
        let decide = |recorded: &[&Membership]| {
            let recorded = recorded.iter().enumerate();
            let answers = recorded.map(|(n, &membership)| holder(n, 9, 5, std::slice::from_ref(membership)));
            decide_all(&new, answers.collect(), true)
        };
        let needs = |decision: Decision, write_quorum, larger_quorum| {
            let Decision::Adopt(adoption) = decision else { panic!("{decision:?}") };
            let requirement = Membership { larger_quorum, ..membership(0..5, write_quorum) };
            assert_eq!(adoption.requirements, [requirement]);
        };
        let (old, lowered) = (only(4, 0), only(2, 2));
        for newest in [&both, &lowered] {
            assert!(
                waits(&decide(&[&old, newest, &old])),
                "at W = 2, two silent ones may hold a write alone"
            );
            needs(decide(&[&old, newest, &old, &old]), 2, Some(4));
        }
        let (old, raised) = (only(2, 0), only(4, 2));
        for older in [&both, &old] {
            assert!(waits(&decide(&[older, older, older])), "W may still be 2");
            needs(decide(&[older, &raised]), 4, None);
        }
    }

    /// Shows Q10.
    #[test]
    fn the_followers_that_count_are_the_recorded_ones() {
        let new = membership(3..6, 1);
        let m = [membership(0..3, 2)];
        let answers = vec![holder(0, 9, 5, &m), blank(3), blank(4), blank(5)];
        assert!(waits(&decide_all(&new, answers.clone(), true)));
        let with = [answers, vec![holder(1, 9, 7, &m)]].concat();
        let Decision::Adopt(adoption) = decide_all(&new, with, true) else { panic!("two of three at W=2") };
        assert_eq!((adoption.base, adoption.others), (Some(url(1)), vec![url(0)]));
        assert_eq!(adoption.requirements, m);
    }

    /// Keeps out a leader that locks itself out: killed when the first follower had become complete in its epoch.
    /// Shows Q11.
    #[test]
    fn an_epoch_that_never_served_does_not_block_the_next() {
        let new = membership(0..5, 3);
        let m = [new.clone()];
        let answers = vec![holder(0, 10, 70_000, &m), holder(1, 9, 5, &m), holder(2, 9, 6, &m)];
        let Decision::Adopt(adoption) = decide_all(&new, answers, true) else {
            panic!("three of five answered")
        };
        assert_eq!((adoption.base, adoption.others), (Some(url(0)), vec![]));
    }

    /// Keeps out another leader that locks itself out: killed as above, with followers that were blank before it and
    /// are after it, since it never came to them.
    /// Shows Q10.
    #[test]
    fn a_follower_blank_before_the_epoch_acknowledged_nothing() {
        for new in [membership(0..3, 2), membership([0, 3, 4], 1)] {
            let began = Membership {
                never_synced: new.followers.iter().cloned().zip([0, 3, 4].map(Incarnation)).collect(),
                ..new.clone()
            };
            let blanks = |number| {
                let answers = new.followers[1..].iter().zip([3u64, 4]);
                let answers = answers.map(move |(url, n)| {
                    (
                        url.clone(),
                        PromiseResponse {
                            withholds: false,
                            directory: None,
                            incarnation: Incarnation(n + number),
                            complete: None,
                        },
                    )
                });
                answers.collect::<Vec<_>>()
            };
            let m = [began.clone()];
            let same = [vec![holder(0, 10, 5, &m)], blanks(0)].concat();
            assert!(matches!(decide_all(&new, same, true), Decision::Adopt(_)));
            let restarted = [vec![holder(0, 10, 5, &m)], blanks(100)].concat();
            let Decision::Wait(wait) = decide_all(&new, restarted, true) else {
                panic!("they may have counted")
            };
            assert_eq!(wait.missing, new.followers[1..]);
        }
    }

    /// Shows Q11.
    #[test]
    fn an_epoch_that_never_served_supersedes_nothing() {
        let (old, new) = (membership(0..3, 2), membership([0, 3, 4], 2));
        let m = [old, new.clone()];
        let answers = vec![holder(3, 10, 5, &m), holder(0, 9, 5, &m[..1]), blank(4)];
        assert!(waits(&decide_all(&new, answers.clone(), true)), "of the old list, 1 and 2 are in the dark");
        let with = [answers, vec![holder(1, 9, 5, &m[..1])]].concat();
        assert!(matches!(decide_all(&new, with, true), Decision::Adopt(_)));
    }

    /// Keeps out an epoch that serves with two followers while three others may still go by W = 4 and not know of it.
    #[test]
    fn a_smaller_quorum_that_never_served_replaces_no_larger_one() {
        let new = membership(0..5, 2);
        let m = [membership(0..5, 4), new.clone()];
        let answers =
            vec![holder(0, 10, 5, &m), holder(1, 9, 5, &m[..1]), blank(2), holder(3, 9, 5, &m[..1])];
        let Decision::Adopt(adoption) =
            decide_all(&new, [answers, vec![holder(4, 9, 5, &m[..1])]].concat(), true)
        else {
            panic!("four of five answered")
        };
        assert_eq!(adoption.requirements, m);
    }

    #[test]
    fn it_waits_for_the_others_as_long_as_it_was_told_to() {
        let new = membership(0..3, 2);
        let m = [new.clone()];
        let answers = vec![holder(0, 9, 5, &m), holder(1, 9, 4, &m)];
        assert!(waits(&decide_all(&new, answers.clone(), false)));
        assert!(matches!(decide_all(&new, answers, true), Decision::Adopt(_)));
        let all = vec![holder(0, 9, 5, &m), holder(1, 9, 4, &m), blank(2)];
        assert!(matches!(decide_all(&new, all, false), Decision::Adopt(_)), "nobody left to wait for");
    }

    /// Shows Q13.
    #[test]
    fn a_loss_is_accepted_for_the_epoch_named_and_no_other() {
        let new = membership(0..5, 3);
        let m = [new.clone()];
        let answers: BTreeMap<_, _> = [holder(0, 9, 5, &m), blank(1)].into();
        let asked = new.followers.iter().cloned().collect();
        let with = |accepted| decide(&new, &asked, &answers, true, Some(accepted));
        assert!(waits(&with(epoch(8))));
        let Decision::Adopt(adoption) = with(epoch(9)) else { panic!("accepted") };
        assert!(adoption.loss_accepted && adoption.requirements.is_empty());
        assert_eq!(adoption.base, Some(url(0)));
    }

    fn stale((url, mut answer): (PeerUrl, PromiseResponse)) -> (PeerUrl, PromiseResponse) {
        answer.complete.iter_mut().for_each(|state| state.is_stale = true);
        (url, answer)
    }

    fn lost_above(decision: Decision) -> Option<Version> {
        let Decision::Adopt(adoption) = decision else { panic!("{decision:?}") };
        adoption.disk.memory_lost_above
    }

    /// Shows Q24.
    #[test]
    fn stale_followers_do_not_stand_in_for_one_that_may_hold_memory_writes() {
        let new = membership(0..3, 2);
        let m = [new.clone()];
        let two = vec![holder(0, 9, 5, &m), stale(holder(1, 9, 4, &m))];
        let Decision::Wait(wait) = decide_all(&new, two.clone(), true) else {
            panic!("the third may have more")
        };
        assert!(wait.message.contains("every disk write") && wait.missing == [url(2)], "{wait:?}");
        assert_eq!(lost_above(decide_all(&new, [two, vec![holder(2, 9, 7, &m)]].concat(), true)), None);
        let older = vec![holder(0, 10, 5, &m), stale(holder(1, 9, 4, &m))];
        assert_eq!(lost_above(decide_all(&new, older, true)), None, "it never counted in epoch 10");
    }

    /// Shows Q24.
    #[test]
    fn after_a_power_cut_of_all_the_stale_followers_give_their_data() {
        let new = membership(0..3, 2);
        let m = [new.clone()];
        let answers = vec![stale(holder(0, 9, 5, &m)), stale(holder(1, 9, 6, &m)), blank(2)];
        assert_eq!(lost_above(decide_all(&new, answers, false)), Some(6));
        assert!(
            waits(&decide_all(&new, vec![stale(holder(0, 9, 5, &m)), blank(1), blank(2)], true)),
            "W disks are lost"
        );
    }

    /// Shows Q24.
    #[test]
    fn without_memory_writes_a_stale_follower_lacks_nothing() {
        let terms = |has_memory_writes| {
            let disk = DiskTerms {
                durability: crate::mode::Durability::Disk,
                has_memory_writes,
                ..DiskTerms::default()
            };
            [Membership { disk, ..membership(0..3, 2) }]
        };
        let decide = |second| {
            let answers = vec![stale(holder(0, 9, 5, &terms(false))), stale(holder(1, 9, 6, &terms(second)))];
            decide_all(&membership(0..3, 2), answers, true)
        };
        assert_eq!(lost_above(decide(false)), None);
        assert!(waits(&decide(true)));
    }

    #[test]
    fn a_cluster_gets_no_new_name_while_an_absent_follower_may_know_its_old_one() {
        let new = membership(0..3, 2);
        let m = [new.clone()];
        let named = DiskTerms { cluster: Some(Incarnation(77)), ..DiskTerms::default() };
        let name = |third: Vec<_>| match decide_all(
            &new,
            [vec![holder(0, 9, 5, &m), holder(1, 9, 5, &m)], third].concat(),
            true,
        ) {
            Decision::Adopt(adoption) => adoption.disk.cluster,
            other => panic!("{other:?}"),
        };
        assert_eq!(name(Vec::new()), None);
        assert_eq!(name(vec![holder(2, 8, 5, &[Membership { disk: named, ..new.clone() }])]), named.cluster);
        assert_eq!(name(vec![blank(2)]), Some(epoch(9).leader));
    }

    #[test]
    fn a_directory_is_one_follower_whatever_its_start_or_its_copies() {
        let on = |directory, (url, answer): (PeerUrl, PromiseResponse)| {
            (url, PromiseResponse { directory: Some(Incarnation(directory)), ..answer })
        };
        let new = membership(0..2, 1);
        let m = [Membership { never_synced: [(url(1), Incarnation(71))].into(), ..new.clone() }];
        assert!(!waits(&decide_all(&new, vec![on(70, holder(0, 9, 0, &m)), on(71, blank(1))], true)));
        assert!(waits(&decide_all(&new, vec![on(70, holder(0, 9, 0, &m)), on(72, blank(1))], true)));
        let outvoted = (url(1), PromiseResponse { withholds: true, ..blank(1).1 });
        assert!(waits(&decide_all(&new, vec![on(70, holder(0, 9, 0, &m)), on(71, outvoted)], true)));
        assert!(waits(&decide_all(
            &new,
            vec![on(70, holder(0, 9, 0, &m)), on(70, holder(1, 9, 0, &m))],
            true
        )));
    }

    proptest! {
        /// The promise itself: whatever W of F followers acknowledged, an adoption has it, whoever is lost or late.
        /// Shows Q10.
        #[test]
        fn an_adoption_has_every_acknowledged_write(
            f in 1usize..6, w_offset in 0usize..5, seed in any::<u64>(), writes in 0usize..20,
        ) {
            let w = 1 + w_offset % f;
            let mut rng = fastrand::Rng::with_seed(seed);
            let new = membership(0..f, w);
            // Some were never complete in this epoch, and some of these are known to have been there when it began.
            let never: BTreeSet<usize> = (0..f).filter(|_| rng.u8(..4) == 0).collect();
            let known: BTreeSet<usize> = never.iter().copied().filter(|_| rng.bool()).collect();
            let m = [Membership {
                never_synced: known.iter().map(|n| (url(*n), Incarnation(*n as u64))).collect(), ..new.clone()
            }];
            // Each write is held by a random set of followers; those with at least W holders were acknowledged.
            let mut holds = vec![BTreeSet::new(); f];
            let mut acknowledged = Vec::new();
            for version in 1..=writes as u64 {
                let holders: Vec<usize> = (0..f).filter(|n| !never.contains(n) && rng.u8(..10) < 7).collect();
                holders.iter().for_each(|n| { holds[*n].insert(version); });
                if holders.len() >= w { acknowledged.push(version); }
            }
            // Some followers are away, some blank (fewer than W), some never became complete in this epoch.
            let mut answers = Vec::new();
            let mut dark = 0;
            for (n, held) in holds.iter().enumerate() {
                let through = (1..).take_while(|v| held.contains(v)).last().unwrap_or(0);
                match rng.u8(..6) {
                    0 => dark += 1,
                    1 => {
                        // Once restarted it is not the one that is known.
                        let (url, mut answer) = blank(n);
                        answer.incarnation.0 += 100;
                        answers.push((url, answer));
                        dark += 1;
                    }
                    2 if known.contains(&n) => answers.push(blank(n)),
                    2 | 3 if never.contains(&n) => answers.push(holder(n, 8, 0, &m)),
                    _ => answers.push(holder(n, 9, through, &m)),
                }
            }
            let any_data = answers.iter().any(|(_, a)| a.complete.as_ref().is_some_and(|c| c.data_epoch == epoch(9)));
            match decide_all(&new, answers.clone(), true) {
                Decision::Adopt(adoption) if any_data => {
                    prop_assert!(dark < w);
                    let index = |u: &PeerUrl| (0..f).find(|n| url(*n) == *u).unwrap();
                    let base = &holds[index(adoption.base.as_ref().unwrap())];
                    for version in acknowledged {
                        let found = base.contains(&version)
                            || version > adoption.applied_through && adoption.others.iter().any(|u| holds[index(u)].contains(&version));
                        prop_assert!(found, "version {} is lost", version);
                    }
                }
                Decision::Adopt(_) | Decision::FirstStart => {}
                // Who has never counted is known from those with data: if all that answered are blank, from nobody.
                Decision::Wait(_) if answers.iter().all(|(_, answer)| answer.complete.is_none()) => {}
                Decision::Wait(_) => prop_assert!(dark >= w, "{} in the dark at W={} must not block", dark, w),
            }
        }
    }
}
