//! Keeps the store within `MAX_STORE_BYTES`, in both modes.
//!
//! Only the leader rejects, and before a write has a version or a place in the log. Replicas store whatever they
//! are sent, so they cannot diverge over different limits or releases, and a store that is already too large
//! still loads.

use super::outcome::WriteFailure;
use crate::config::MemoryConfig;
use crate::units::format_size;

/// Rejects a write that would grow a store of `used` bytes beyond its limit.
pub(super) fn check_growth(used: usize, growth: isize, memory: &MemoryConfig) -> Result<(), WriteFailure> {
    if growth <= 0 || used.saturating_add_signed(growth) <= memory.store_bytes {
        return Ok(());
    }
    Err(WriteFailure::StoreFull(format!(
        "it holds {used} bytes, this write would add {growth}, and the leader's MAX_STORE_BYTES is {}; nothing was stored: \
         delete keys, or raise the limit on all nodes",
        format_size(memory.store_bytes)
    )))
}
