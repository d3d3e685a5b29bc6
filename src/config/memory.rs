//! How a node divides its memory between the store and its buffers. Pure.
//!
//! The store gets a quarter of what the process itself leaves. A follower that receives a snapshot holds a second store beside its own, and a listing or a raft snapshot may
//! preserve as much again of overwritten values. The rest is for the buffers, the connections and the allocator.

use super::raw::names::*;
use super::raw::{RawConfig, Setting};
use super::values::Check;
use super::{Config, RoleConfig};
use crate::units::format_size;

/// Memory that does not depend on the store: the program, its tables and threads. An idle raft member has some 45 MiB on its heap.
const PROCESS_BYTES: usize = 64 << 20;
/// The default store is one part in that many of the rest.
const STORE_SHARE: usize = 4;
/// Each buffer is one part in that many of the store.
const BUFFER_SHARE: usize = 8;
/// No buffer is scaled below this: a small `MAX_STORE_BYTES` is a quota, not a sign of a tiny machine.
const BUFFER_BYTES_MIN: usize = 4 << 20;
/// Memory for each connection that is allowed.
const CONNECTION_BYTES: usize = 128 << 10;
/// No node runs in less.
const MEMORY_BYTES_MIN: usize = 16 << 20;
/// The largest value of these settings.
const BYTES_MAX: usize = 1 << 50;

/// The limits on memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryConfig {
    /// `MAX_MEMORY_BYTES`.
    pub memory_bytes: usize,
    /// `MAX_STORE_BYTES`.
    pub store_bytes: usize,
    /// `IDEMPOTENCY_MAX_BYTES`.
    pub idempotency_bytes: usize,
    /// `KEY_HISTORY_BYTES`.
    pub key_history_bytes: usize,
}

impl MemoryConfig {
    /// For tests of a part of a node. It serves no key history.
    pub const UNLIMITED: MemoryConfig = MemoryConfig {
        memory_bytes: BYTES_MAX,
        store_bytes: BYTES_MAX,
        idempotency_bytes: BYTES_MAX,
        key_history_bytes: 0,
    };

    /// The size of one buffer. A store that was given more than its share leaves no more for buffers.
    fn buffer_bytes(&self) -> usize {
        let store_bytes = self.store_bytes.min(default_store_bytes(self.memory_bytes));
        whole_mib(store_bytes / BUFFER_SHARE).max(BUFFER_BYTES_MIN)
    }

    /// Bytes of large request bodies that are held at a time.
    pub(crate) fn bodies_bytes(&self) -> usize {
        (self.memory_bytes / STORE_SHARE / BUFFER_SHARE).max(BUFFER_BYTES_MIN)
    }

    /// Lowers the defaults that are too large for this memory. Settings that were given stay.
    pub(super) fn scale(self, raw: &RawConfig, config: &mut Config) {
        let lower = |setting: Setting, value: &mut usize, scaled: usize| {
            if setting.given(raw).is_none() {
                *value = scaled.min(*value);
            }
        };
        let Config { limits, backup, role, .. } = config;
        // The largest write must fit, with others around it.
        let buffer = self.buffer_bytes().max(4 * limits.max_body_bytes);
        lower(BACKLOG_MAX_BYTES, &mut limits.backlog_max_bytes, buffer);
        lower(WATCH_HISTORY_BYTES, &mut limits.watch_history_bytes, buffer);
        lower(WATCH_BUFFER_BYTES, &mut limits.watch_buffer_bytes, buffer / 32);
        lower(BACKUP_BUFFER_BYTES, &mut backup.backup_buffer_bytes, buffer);
        lower(MAX_CONNECTIONS, &mut limits.max_connections, self.memory_bytes / CONNECTION_BYTES);
        if let RoleConfig::Member(member) = role {
            lower(UNSYNCED_MAX_BYTES, &mut member.unsynced_max_bytes, buffer);
            // A quarter of it is the log's cache, which holds each entry both as text and parsed.
            let mut between = member.snapshot_every_bytes as usize;
            lower(SNAPSHOT_EVERY_BYTES, &mut between, buffer);
            member.snapshot_every_bytes = between as u64;
        }
    }

    /// A warning if the store may outgrow the memory.
    pub(super) fn warning(&self) -> Option<String> {
        (self.store_bytes > self.memory_bytes / 2).then(|| {
            format!(
                "MAX_STORE_BYTES={} is more than half of the {} that this node may use: a snapshot needs a second copy of the store, \
                 so the node may run out of memory",
                format_size(self.store_bytes),
                format_size(self.memory_bytes)
            )
        })
    }
}

impl Check<'_> {
    pub(super) fn memory(&mut self, available: usize) -> MemoryConfig {
        // Without a default in the table, a size that is missing or wrong is read as 0.
        let memory_bytes = match self.size(&MAX_MEMORY_BYTES, MEMORY_BYTES_MIN..=BYTES_MAX) {
            0 => usable(available),
            given => given,
        };
        let store_bytes = match self.size(&MAX_STORE_BYTES, 1 << 10..=BYTES_MAX) {
            0 => default_store_bytes(memory_bytes),
            given => given,
        };
        let idempotency_bytes = self.size(&IDEMPOTENCY_MAX_BYTES, 64 << 10..=BYTES_MAX);
        let key_history_bytes = self.size(&KEY_HISTORY_BYTES, 0..=64 << 30);
        let mut memory = MemoryConfig { memory_bytes, store_bytes, idempotency_bytes, key_history_bytes };
        if self.given(&KEY_HISTORY_BYTES).is_none() {
            memory.key_history_bytes = key_history_bytes.min(memory.buffer_bytes());
        }
        if self.given(&IDEMPOTENCY_MAX_BYTES).is_none() {
            // By the memory alone: a record that is forgotten early lets a retry apply twice, which no quota is a reason for.
            memory.idempotency_bytes = idempotency_bytes.min(2 * whole_mib(memory.bodies_bytes()));
        }
        memory
    }
}

/// The valid `MAX_MEMORY_BYTES` that is nearest to this much memory.
pub(super) fn usable(available: usize) -> usize {
    whole_mib(available).clamp(MEMORY_BYTES_MIN, BYTES_MAX)
}

fn default_store_bytes(memory_bytes: usize) -> usize {
    // A quorum node needs much less than `PROCESS_BYTES`, so even the least memory has a store.
    let rest = memory_bytes.saturating_sub(PROCESS_BYTES).max(memory_bytes / STORE_SHARE);
    whole_mib(rest / STORE_SHARE)
}

fn whole_mib(bytes: usize) -> usize {
    bytes >> 20 << 20
}
