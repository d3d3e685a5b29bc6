//! `revert --before`: what a key had before a version. PURE.

use quorate_client::KeyChange;

use super::WAS_HELD;
use super::changes::{HAS_EXPIRED, Undone, is_expiry, is_held};

/// Undoes all `changes` of a key, which are oldest first. The key `is_named` if the user has asked for it alone.
pub(super) fn undo(changes: &[KeyChange], is_named: bool) -> Option<Undone<'_>> {
    let restored = Undone::before(changes.first()?);
    let unchanged = Undone::at(changes.last()?.after.as_ref());
    let Some(earlier) = restored.state.filter(|earlier| Some(*earlier) != unchanged.state) else {
        return Some(restored);
    };
    if is_held(earlier) {
        return Some(unchanged.left_out(WAS_HELD));
    }

    let expiries = changes.iter().filter(|change| is_expiry(change));
    let run_out = expiries.filter_map(|change| change.before.as_ref()?.ttl).max();
    Some(match run_out.zip(earlier.ttl) {
        // The earlier value has expired, or a later one with no shorter TTL, as those of a heartbeat do.
        Some((run_out, ttl)) if run_out >= ttl && unchanged.state.is_some() => Undone::at(None),
        Some((run_out, ttl)) if run_out >= ttl => unchanged.left_out(HAS_EXPIRED),
        // A shorter TTL may have been the mistake. But a write with `keep_ttl` has one too: the time that was left.
        Some(_) if !is_named => unchanged
            .left_out("it has expired. If the mistake shortened its TTL, revert this key by its name"),
        _ => restored,
    })
}
