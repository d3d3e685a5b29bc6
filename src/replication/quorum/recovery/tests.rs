//! Examples of the rule. Their records have no roster, like those of the releases before 0.4.0; the search covers the others.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

pub(crate) use super::claim::PromiseResponse;
use super::claim::Wait;
use super::cluster::Cluster;
use super::decide::{Adoption, decide};
use crate::address::PeerUrl;
use crate::store::Version;
use crate::wire::{CompleteState, DiskTerms, Epoch, Incarnation, Membership, Origin};

type Decision = Result<Adoption, Wait>;

fn url(n: usize) -> PeerUrl {
    PeerUrl::parse(&format!("f{n}:1")).unwrap()
}

pub(crate) fn membership(followers: impl IntoIterator<Item = usize>, write_quorum: usize) -> Membership {
    let followers = followers.into_iter().map(url).collect();
    Membership { followers, write_quorum, max_tail: 100, ..Membership::default() }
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

pub(crate) fn decide_all(
    new: &Membership,
    answers: Vec<(PeerUrl, PromiseResponse)>,
    waited: bool,
) -> Decision {
    decide(new, &Cluster::of(new, answers.into_iter().collect())?, waited, None)
}

fn waits(decision: &Decision) -> bool {
    decision.is_err()
}

/// Shows Q12.
#[test]
fn a_first_start_needs_every_follower_blank() {
    let new = membership(0..3, 2);
    assert_eq!(decide_all(&new, vec![blank(0), blank(1), blank(2)], false).unwrap().base, None);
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
            let Err(wait) = decide_all(&new, answers.clone(), waited) else { panic!("it waits") };
            let message = wait.why.to_string();
            let loss = message.find("--accept-loss");
            let is_spoken_of = waited && !answers.is_empty();
            assert_eq!((wait.is_overdue, loss.is_some()), (waited, is_spoken_of), "{message}");
            let mild = ["Start or reconnect", "hold nothing"];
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
    let answers = vec![holder(0, 9, 5, &m), holder(1, 9, 4, &m), holder(2, 9, 4, &m), holder(3, 9, 4, &m)];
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
        let count = recorded.len();
        let recorded = recorded.iter().enumerate();
        let answers = recorded.map(|(n, &membership)| holder(n, 9, 5, std::slice::from_ref(membership)));
        decide_all(&new, answers.chain((count..5).map(blank)).collect(), true)
    };
    let needs = |decision: Decision, write_quorum, larger_quorum| {
        let Ok(adoption) = decision else { panic!("{decision:?}") };
        let requirement = Membership { larger_quorum, ..membership(0..5, write_quorum) };
        assert_eq!(adoption.requirements, [requirement]);
    };
    let (old, lowered) = (only(4, 0), only(2, 2));
    for newest in [&both, &lowered] {
        assert!(
            waits(&decide(&[&old, newest, &old])),
            "at W = 2, two blank ones may have held a write alone"
        );
        needs(decide(&[&old, newest, &old, &old]), 2, Some(4));
    }
    let (old, raised) = (only(2, 0), only(4, 2));
    for older in [&both, &old] {
        assert!(waits(&decide(&[older, older, older])), "W may still be 2");
        needs(decide(&[older, &raised]), 4, None);
    }
}

/// Keeps out "with WRITE_QUORUM 4 it takes 3", where a former follower still has W = F on record.
#[test]
fn a_wait_names_both_quorums_that_are_on_record() {
    let before = membership(0..5, 5);
    let lowered = [Membership { write_quorum: 4, revision: 2, ..before.clone() }];
    let survivors = vec![holder(0, 9, 5, &lowered), holder(1, 9, 5, &lowered), blank(2), blank(3), blank(4)];
    assert!(!waits(&decide_all(&membership(0..5, 4), survivors.clone(), true)));

    let with_former = [survivors, vec![holder(5, 9, 0, &[before])]].concat();
    let wait = decide_all(&membership(0..6, 4), with_former, true).unwrap_err();
    assert!(wait.why.cause.contains("both WRITE_QUORUM 4 and 5 on record, so it takes 3"), "{}", wait.why);
}

/// Shows Q10.
#[test]
fn the_followers_that_count_are_the_recorded_ones() {
    let new = membership([0, 3, 4, 5], 1);
    let m = [membership(0..3, 2)];
    let answers = vec![holder(0, 9, 5, &m), blank(3), blank(4), blank(5)];
    assert!(waits(&decide_all(&new, answers.clone(), true)));
    let with = [answers, vec![holder(1, 9, 7, &m)]].concat();
    let Ok(adoption) = decide_all(&new, with, true) else { panic!("two of three at W=2") };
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
    let Ok(adoption) = decide_all(&new, answers, true) else { panic!("three of five answered") };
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
        assert!(decide_all(&new, same, true).is_ok());
        let restarted = [vec![holder(0, 10, 5, &m)], blanks(100)].concat();
        let Err(wait) = decide_all(&new, restarted, true) else { panic!("they may have counted") };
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
    assert!(decide_all(&new, with, true).is_ok());
}

/// Keeps out an epoch that serves with two followers while three others may still go by W = 4 and not know of it.
#[test]
fn a_smaller_quorum_that_never_served_replaces_no_larger_one() {
    let new = membership(0..5, 2);
    let m = [membership(0..5, 4), new.clone()];
    let answers = vec![holder(0, 10, 5, &m), holder(1, 9, 5, &m[..1]), blank(2), holder(3, 9, 5, &m[..1])];
    let Ok(adoption) = decide_all(&new, [answers, vec![holder(4, 9, 5, &m[..1])]].concat(), true) else {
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
    assert!(decide_all(&new, answers, true).is_ok());
    let all = vec![holder(0, 9, 5, &m), holder(1, 9, 4, &m), blank(2)];
    assert!(decide_all(&new, all, false).is_ok(), "nobody left to wait for");
}

/// Shows Q13.
#[test]
fn a_loss_is_accepted_for_the_epoch_named_and_no_other() {
    let new = membership(0..5, 3);
    let m = [new.clone()];
    let answers: BTreeMap<_, _> = [holder(0, 9, 5, &m), blank(1), blank(2)].into();
    let cluster = Cluster::of(&new, answers).unwrap();
    let with = |accepted| decide(&new, &cluster, true, Some(accepted));
    assert!(waits(&with(epoch(8))));
    let Ok(adoption) = with(epoch(9)) else { panic!("accepted") };
    assert!(adoption.loss_accepted && adoption.requirements.is_empty());
    assert_eq!(adoption.base, Some(url(0)));
}

fn stale((url, mut answer): (PeerUrl, PromiseResponse)) -> (PeerUrl, PromiseResponse) {
    answer.complete.iter_mut().for_each(|state| state.is_stale = true);
    (url, answer)
}

fn lost_above(decision: Decision) -> Option<Version> {
    let Ok(adoption) = decision else { panic!("{decision:?}") };
    adoption.memory_lost_above
}

/// Shows Q24.
#[test]
fn stale_followers_do_not_stand_in_for_one_that_may_hold_memory_writes() {
    let new = membership(0..3, 2);
    let m = [new.clone()];
    let two = vec![holder(0, 9, 5, &m), stale(holder(1, 9, 4, &m))];
    let Err(wait) = decide_all(&new, two.clone(), true) else { panic!("the third may have more") };
    assert!(wait.why.cause.contains("every disk write") && wait.missing == [url(2)], "{wait:?}");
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
    let named = DiskTerms {
        origin: Origin { cluster: Some(Incarnation(77)), ..Origin::default() },
        ..DiskTerms::default()
    };
    let name = |third: Vec<_>| match decide_all(
        &new,
        [vec![holder(0, 9, 5, &m), holder(1, 9, 5, &m)], third].concat(),
        true,
    ) {
        Ok(adoption) => adoption.origin.cluster,
        other => panic!("{other:?}"),
    };
    assert_eq!(name(Vec::new()), None);
    assert_eq!(
        name(vec![holder(2, 8, 5, &[Membership { disk: named, ..new.clone() }])]),
        named.origin.cluster
    );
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
    assert!(waits(&decide_all(&new, vec![on(70, holder(0, 9, 0, &m)), on(70, holder(1, 9, 0, &m))], true)));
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
            Ok(adoption) if any_data => {
                prop_assert!(dark < w);
                let index = |u: &PeerUrl| (0..f).find(|n| url(*n) == *u).unwrap();
                let base = &holds[index(adoption.base.as_ref().unwrap())];
                for version in acknowledged {
                    let found = base.contains(&version)
                        || version > adoption.applied_through && adoption.others.iter().any(|u| holds[index(u)].contains(&version));
                    prop_assert!(found, "version {} is lost", version);
                }
            }
            Ok(_)  => {}
            // Who has never counted is known from those with data: if all that answered are blank, from nobody.
            Err(_) if answers.iter().all(|(_, answer)| answer.complete.is_none()) => {}
            Err(_) if answers.len() < w || w == f && dark * 2 >= f => {}
Err(_) => prop_assert!(dark >= w, "{} in the dark at W={} must not block", dark, w),
        }
    }
}

/// Epoch 5 began with epoch 3, and two starts have followed. The record is as a follower stores it.
/// Shows Q26.
#[test]
fn an_epoch_that_an_earlier_start_overlooked_is_given_up_only_by_force() {
    let stored = r#"{"followers":["http://f0:1","http://f1:1","http://f2:1"],"write_quorum":2,"max_tail":100,"revision":1,
        "lineage_1":[["3-0000000000000001",1],["5-0000000000000001",1],["6-0000000000000001",0]]}"#;
    let (newest, new) = ([serde_json::from_str::<Membership>(stored).unwrap()], membership(0..3, 2));
    for (number, revision, is_overlooked) in
        [(2, 1, false), (3, 2, false), (4, 0, false), (4, 1, true), (5, 1, false)]
    {
        let late = holder(2, number, 9, &[Membership { revision, ..new.clone() }]);
        let cluster =
            Cluster::of(&new, [holder(0, 7, 9, &newest), holder(1, 7, 9, &newest), late].into()).unwrap();
        let starts = |forced| decide(&new, &cluster, true, forced).map(|found| found.lineage.len()).ok();
        assert_eq!(starts(None), (!is_overlooked).then_some(4), "epoch {number}, revision {revision}");
        assert_eq!(starts(Some(epoch(7))), Some(1));
    }
}
