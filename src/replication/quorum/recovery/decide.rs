//! A starting leader's decision: which followers' answers are enough, and which state follows from them. PURE.
//!
//! A restarted leader has lost its memory, but its followers have not lost theirs. Each *claims* what it holds, and any directory that
//! ever existed may return with its claim, at any address and time.
//!
//! **The rule.** A leader takes the claims of its own cluster and history (`cluster.rs`). Let e be their highest data epoch. It goes on
//! from e, and asks for promises, once all of this holds for the membership recorded there (`members.rs`):
//!
//! 1. *A recovery quorum vouches.* It meets the W holders of every write that was acknowledged in e, and the commit quorum of any later
//!    epoch that has served. A member with older data vouches too: it was never complete in e, and acknowledged nothing there.
//! 2. *A commit quorum has responded*, and will hold the new epoch before it serves, so that no later start overlooks it.
//! 3. *W of `FOLLOWERS` have responded*, so that a start which cannot serve deposes nobody and leaves no record.
//!
//! Until an epoch serves, it is recorded together with the memberships before it, and 1 and 2 must hold for each. That is joint
//! consensus (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, 4.3). A change of W records both numbers for the same reason
//! (`record/quorum.rs`). An operator can force a start past 1 and 2, or past overlooked writes (`lineage.rs`),
//! which begins a new history.
//!
//! **Disks.** A follower that was loaded after an unclean stop is *stale*: it holds every `disk` write that it acknowledged, but perhaps
//! not the last `memory` writes. So F − W + 1 followers must be *intact*, unless e had no `memory` writes. Failing that, all must have
//! responded: waiting cannot bring more, and the leader reports from which version writes may be missing. Stale
//! data of an older epoch is no obstacle, because a follower syncs its snapshot before it counts.

use super::claim::{Answers, Wait, distinct, holders, list, newest};
use super::cluster::Cluster;
use super::lineage::{is_overlooked, lineage};
use super::members::{Seat, count, seats};
use crate::address::PeerUrl;
use crate::replication::status::Obstacle;
use crate::replication::status::advice::{force_recovery, start_followers};
use crate::store::Version;
use crate::wire::{CompleteState, Epoch, Membership, Origin};

/// The advice while `RECOVERY_WAIT` lasts.
const BE_PATIENT: &str = "Wait for it, and start the followers that are down.";
const ONE_NODE_TWICE: &str = "two addresses in FOLLOWERS lead to the same node, or to copies of one DATA_DIR";
const LIST_ONCE: &str = "List each follower once.";

/// From what the leader builds its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Adoption {
    /// Take its whole store. `None` if all followers are blank: a new cluster begins.
    pub base: Option<PeerUrl>,
    /// The epoch that the data is from.
    pub data_epoch: Epoch,
    /// See [`Membership::lineage`].
    pub lineage: Vec<(Epoch, u64)>,
    /// Every version up to this one is in the base.
    pub applied_through: Version,
    /// Take their entries above that.
    pub others: Vec<PeerUrl>,
    /// Versions that may have been assigned above it.
    pub max_tail: u64,
    /// Memberships whose quorums must be honoured until this epoch serves.
    pub requirements: Vec<Membership>,
    /// An operator has accepted that acknowledged writes may be missing.
    pub loss_accepted: bool,
    /// The backup that the cluster began with, if it began with one.
    pub restored_from: Option<String>,
    /// The cluster and history of the data.
    pub origin: Origin,
    /// `memory` writes above this version may be missing.
    pub memory_lost_above: Option<Version>,
}

/// Followers that a start needs, unless it is forced.
struct Lack {
    what: String,
    missing: Vec<PeerUrl>,
}

/// Decides whether the responses are enough for a leader with the settings `new`. `waited` says whether `RECOVERY_WAIT` is over;
/// `accepted_loss` is the epoch that an operator gave up, if one did.
pub(crate) fn decide(
    new: &Membership,
    cluster: &Cluster,
    waited: bool,
    accepted_loss: Option<Epoch>,
) -> Result<Adoption, Wait> {
    let answers = &cluster.answers;
    let data_epoch = newest(answers).map_or(Epoch::ZERO, |state| state.data_epoch);
    let sources = || holders(answers).filter(|(_, state)| state.data_epoch == data_epoch);
    let records = || sources().filter_map(|(_, state)| state.memberships.last());
    let requirements = inherited(answers, data_epoch);
    let loss_accepted = accepted_loss == Some(data_epoch);
    let unanswered = Vec::from_iter(cluster.asked.iter().filter(|url| !answers.contains_key(url)).cloned());

    // Condition 1: a recovery quorum vouches, and enough of it is intact.
    let unvouched = requirements.iter().find_map(|old| lack_of_vouchers(old, answers));
    let stale = requirements.last().filter(|_| !records().all(|own| own.disk.is_all_synced()));
    let stale = stale.and_then(|own| lack_of_intact(own, data_epoch, answers));
    let may_lack_memory_writes = stale.is_some() && unvouched.is_none();
    let lineage = lineage(answers, data_epoch, loss_accepted);

    if !loss_accepted {
        if data_epoch == Epoch::ZERO {
            check_first_start(new, answers, &unanswered, waited)?;
        }

        // It waits for that, and for condition 2: a commit quorum has responded.
        let lack = (unvouched.or(stale.filter(|lack| !lack.missing.is_empty())))
            .or_else(|| requirements.iter().find_map(|old| lack_of_committers(old, answers)));
        if let Some(Lack { what, missing }) = lack {
            let advice = if waited { advice(&missing, cluster, data_epoch) } else { BE_PATIENT.to_owned() };
            let why = Obstacle::new(what, advice);
            return Err(Wait { data_epoch, missing, is_overdue: waited, is_loss: true, why });
        }

        // The others may hold writes that were acknowledged at a smaller `quorum`.
        if !waited && unanswered.iter().any(|url| !cluster.barred.contains_key(url)) {
            let why =
                Obstacle::new("enough followers responded, and the others have RECOVERY_WAIT", BE_PATIENT);
            return Err(Wait { data_epoch, missing: unanswered, is_overdue: false, is_loss: true, why });
        }
        check_overlooked(answers, &lineage, data_epoch)?;
    }

    // Condition 3 applies even to a forced recovery.
    check_write_quorum(new, answers, data_epoch)?;

    // Unless a loss was accepted, one answer is from a follower that held everything up to the last leader's `stable`.
    // So the highest `applied_through` is not below it, and no assigned version is above that plus `max_tail`.
    let base = sources().max_by_key(|(_, state)| state.applied_through);
    let others = sources().map(|(url, _)| url).filter(|url| base.is_none_or(|(base, _)| base != *url));
    let applied_through = base.map_or(0, |(_, state)| state.applied_through);
    let lost_before = records().filter_map(|own| own.disk.memory_lost_above);
    // Followers of 2e27b1b forget the id, so there is a new one only if no absent follower can know an older one.
    let id =
        (cluster.origin.cluster.or_else(|| holders(answers).find_map(|(_, state)| state.origin().cluster)))
            .or(unanswered.is_empty().then_some(data_epoch.leader));
    Ok(Adoption {
        base: base.map(|(url, _)| url.clone()),
        data_epoch,
        lineage,
        applied_through,
        others: others.cloned().collect(),
        max_tail: requirements.iter().map(|membership| membership.max_tail).max().unwrap_or(new.max_tail),
        restored_from: requirements.iter().find_map(|membership| membership.restored_from.clone()),
        // The followers that were given up may never return, and then the old quorums could not be reached.
        requirements: if loss_accepted { Vec::new() } else { requirements },
        loss_accepted,
        origin: Origin { cluster: id, ..cluster.origin },
        memory_lost_above: lost_before.chain(may_lack_memory_writes.then_some(applied_through)).min(),
    })
}

/// The memberships that `data_epoch` passes on, its own last.
fn inherited(answers: &Answers, data_epoch: Epoch) -> Vec<Membership> {
    let records = || {
        let sources = holders(answers).filter(|(_, state)| state.data_epoch == data_epoch);
        sources.filter_map(|(_, state)| state.memberships.split_last())
    };
    let Some(latest) = newest(answers).and_then(|state| state.memberships.last()) else { return Vec::new() };
    // A follower that knows that the epoch served has dropped the memberships before it.
    let earlier = records().map(|(_, earlier)| earlier).min_by_key(|earlier| earlier.len());
    // Had W become smaller since the latest record, a recovery quorum would know. Others may still go by a larger one.
    let largest = records().map(|(own, _)| own.largest_quorum()).max();
    let larger_quorum = largest.filter(|largest| *largest > latest.write_quorum);
    let own = Membership { larger_quorum, revision: 0, lineage: Vec::new(), ..latest.clone() };
    earlier.into_iter().flatten().cloned().chain([own]).collect()
}

/// The recorded addresses of the seats that are `wanted`.
fn addresses(seats: &[Seat<'_>], wanted: impl Fn(&Seat<'_>) -> bool) -> Vec<PeerUrl> {
    seats.iter().filter(|seat| wanted(seat)).map(|seat| seat.url.clone()).collect()
}

fn lack_of_vouchers(old: &Membership, answers: &Answers) -> Option<Lack> {
    let seats = seats(old, answers);
    let have = count(&seats, answers, |seat| seat.vouches);
    let needed = old.recovery_quorum().saturating_sub(seats.iter().filter(|seat| seat.is_vacant).count());
    let quorum = || match old.larger_quorum {
        Some(larger) => format!("both WRITE_QUORUM {} and {larger} on record", old.write_quorum),
        None => format!("WRITE_QUORUM {}", old.write_quorum),
    };
    (have < needed).then(|| Lack {
        what: format!(
            "{have} of {} followers responded with data; the data was written with {}, so it takes {needed} to be \
             sure that no acknowledged write is missing, in memory or on disk",
            seats.len(),
            quorum()
        ),
        missing: addresses(&seats, |seat| !seat.vouches && !seat.is_vacant),
    })
}

/// Unless fewer than W followers of `data_epoch` may have lost what they acknowledged from memory. Names the silent ones, if there are any.
fn lack_of_intact(own: &Membership, data_epoch: Epoch, answers: &Answers) -> Option<Lack> {
    let mut seats = seats(own, answers);
    seats.retain(|seat| !seat.is_vacant);
    let is_stale = |state: &CompleteState| state.is_stale && state.data_epoch == data_epoch;
    let is_intact = |seat: &Seat<'_>| {
        seat.vouches && !seat.found_at.and_then(|url| answers[url].complete.as_ref()).is_some_and(is_stale)
    };
    (count(&seats, answers, is_intact) + own.write_quorum <= seats.len()).then(|| Lack {
        what: "every disk write at WRITE_QUORUM is here, but followers did not stop cleanly, and only the missing ones may have their \
               last memory writes"
            .to_owned(),
        missing: addresses(&seats, |seat| seat.found_at.is_none()),
    })
}

fn lack_of_committers(old: &Membership, answers: &Answers) -> Option<Lack> {
    let seats = seats(old, answers);
    let missing = addresses(&seats, |seat| seat.found_at.is_none());
    (count(&seats, answers, |seat| seat.commits) < old.commit_quorum() && !missing.is_empty()).then(|| Lack {
        what: format!(
            "too few of the {} followers of an earlier start have responded: the others could go on without them",
            seats.len()
        ),
        missing,
    })
}

/// Advice about followers that do not answer or have lost their memory: the mildest remedy first.
fn advice(missing: &[PeerUrl], cluster: &Cluster, data_epoch: Epoch) -> String {
    let is_silent = |url: &&PeerUrl| !cluster.answers.contains_key(url) && !cluster.barred.contains_key(url);
    let first = match list(missing.iter().filter(is_silent)) {
        silent if silent.is_empty() => format!(
            "These hold nothing, or run on another directory than the cluster has recorded; mount that one if it exists: {}.",
            list(missing)
        ),
        silent => start_followers(&silent),
    };
    format!("{first} Only if their data is permanently lost, {}", force_recovery(data_epoch))
}

/// Fails if going on from `data_epoch` would overwrite what an earlier start has overlooked.
fn check_overlooked(answers: &Answers, lineage: &[(Epoch, u64)], data_epoch: Epoch) -> Result<(), Wait> {
    let overlooked = holders(answers).filter(|(_, claim)| is_overlooked(claim, lineage, data_epoch));
    let holding = list(overlooked.map(|(url, _)| url));
    if holding.is_empty() {
        return Ok(());
    }
    let why = Obstacle::new(
        format!(
            "an earlier leader began with directories that had been replaced, and without the writes at {holding}"
        ),
        format!(
            "Either way loses writes, so first run `quorate backup FILE --allow-stale` at a follower of each side. To keep \
             those and lose the ones made since, mount the newer directories again. To give them up, {}",
            force_recovery(data_epoch)
        ),
    );
    Err(Wait { data_epoch, missing: Vec::new(), is_overdue: true, is_loss: true, why })
}

/// All that have responded are blank. That makes a new cluster only once every follower has.
fn check_first_start(
    new: &Membership,
    answers: &Answers,
    unanswered: &[PeerUrl],
    waited: bool,
) -> Result<(), Wait> {
    let (count, data_epoch) = (new.followers.len(), Epoch::ZERO);
    let cause = match (unanswered.len(), distinct(&new.followers, answers)) {
        (0, nodes) if nodes == count => return Ok(()),
        (0, _) => ONE_NODE_TWICE.to_owned(),
        (_, 0) => "no follower has responded yet".to_owned(),
        _ => format!(
            "every follower that responded is blank: this is a first start only if all {count} respond"
        ),
    };
    let start = start_followers(&list(unanswered));
    let advice = match () {
        () if unanswered.is_empty() => LIST_ONCE.to_owned(),
        () if !waited => BE_PATIENT.to_owned(),
        // Without any follower nothing can be written, and the data of those that are merely not started yet would be given up.
        () if answers.is_empty() => start,
        () => format!(
            "{start} Only if they will never return, and what they may hold may be lost, {}",
            force_recovery(data_epoch)
        ),
    };
    let why = Obstacle::new(cause, advice);
    Err(Wait { data_epoch, missing: unanswered.to_vec(), is_overdue: waited, is_loss: true, why })
}

fn check_write_quorum(new: &Membership, answers: &Answers, data_epoch: Epoch) -> Result<(), Wait> {
    let usable = distinct(&new.followers, answers);
    if usable >= new.write_quorum {
        return Ok(());
    }
    let missing = Vec::from_iter(new.followers.iter().filter(|url| !answers.contains_key(url)).cloned());
    let (count, quorum) = (new.followers.len(), new.write_quorum);
    let cause = format!("{usable} of {count} followers can be used, and WRITE_QUORUM is {quorum}");
    let why = match missing.is_empty() {
        true => Obstacle::new(format!("{cause}: {ONE_NODE_TWICE}"), LIST_ONCE),
        false => Obstacle::new(cause, start_followers(&list(&missing))),
    };
    Err(Wait::without_loss(data_epoch, missing, why))
}
