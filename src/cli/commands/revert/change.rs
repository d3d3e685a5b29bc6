//! `revert --change`: what a key has once some of its changes are undone, one at a time and newest first. PURE.
//!
//! States are compared, never versions. An undo is itself a write, and would otherwise block the next.

use quorate_client::{KeyChange, KeyState};

use super::WAS_HELD;
use super::changes::{HAS_EXPIRED, Undone, is_among, is_expiry, is_held};
use crate::cli::versions::Versions;

/// `changes` are those of one key, oldest first. Returns `None` if `versions` have none of them.
pub(super) fn undo<'a>(changes: &'a [KeyChange], versions: &Versions) -> Option<Undone<'a>> {
    let is_chosen = |change: &KeyChange| is_among(change, versions);
    let changes = &changes[changes.iter().position(is_chosen)?..];
    let earlier = &changes.first()?.before;
    let last = changes.last()?;
    let mut undone = Undone::at(last.after.as_ref());

    // Something later, such as a first run, has restored the key. It may have expired since.
    if !is_chosen(last) && last.after == *earlier {
        return Some(undone);
    }
    if !is_chosen(last) && is_expiry(last) && last.before == *earlier {
        return Some(undone.left_out(HAS_EXPIRED));
    }

    // The state whose TTL has run out next after the change at hand.
    let mut expired = None;
    for change in changes.iter().rev() {
        if is_expiry(change) {
            expired = change.before.as_ref();
        }
        if is_chosen(change) {
            undone = undo_one(change, undone, &mut expired);
        }
        if undone.has_changed {
            break;
        }
    }
    Some(undone)
}

/// Undoes one change of a key, whose later changes have left `so_far`.
fn undo_one<'a>(change: &'a KeyChange, so_far: Undone<'a>, expired: &mut Option<&'a KeyState>) -> Undone<'a> {
    let before = change.before.as_ref();
    let after = change.after.as_ref();
    let state = so_far.state;
    let unchanged = Undone { left_out: None, ..so_far };
    if before.is_some_and(is_held) {
        return unchanged.left_out(WAS_HELD);
    }
    if shown(state) == before {
        return Undone::before(change);
    }
    if is_expiry(change) {
        return unchanged.left_out(HAS_EXPIRED);
    }

    // The end of the TTL that the change has given the key is no later change.
    let has_run_out = shown(state).is_none() && after.is_some() && after == *expired;
    if shown(state) != shown(after) && !has_run_out {
        return Undone { has_changed: true, ..unchanged };
    }

    // Unless the change has shortened the TTL, the earlier value would have expired too.
    let ttl = |state: Option<&KeyState>| state?.ttl;
    if has_run_out && ttl(before).is_some() && ttl(before) <= ttl(after) {
        *expired = before;
        return unchanged.left_out(HAS_EXPIRED);
    }
    Undone::before(change)
}

/// The history does not show when a lease or a session ends, so a key that one holds counts as absent. If it is
/// still held, the planner leaves it alone.
fn shown(state: Option<&KeyState>) -> Option<&KeyState> {
    state.filter(|state| state.value.is_some())
}
