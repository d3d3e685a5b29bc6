//! The metrics of what fills a node's memory.

use super::{Family, MetricValue};
use crate::http::Api;
use crate::machine::MemoryUse;

pub(super) fn families(api: &Api) -> Vec<Family> {
    let MemoryUse { store, watch_history, key_history, watches } = api.machine.memory_use();
    let log = api.replication.log_bytes();
    let parts = [
        ("data", store.data),
        ("tombstones", store.tombstones),
        ("idempotency", store.idempotency),
        ("watch_history", watch_history),
        ("key_history", key_history.bytes),
        ("log", log),
        ("request_bodies", api.bodies.used_bytes()),
    ];
    let sample =
        |(part, bytes): (&str, usize)| (vec![("part", part.to_owned())], MetricValue::Gauge(bytes as f64));
    let responses = api.traffic.by_route().flat_map(|route| route.by_status());
    let rejected = responses.filter(|(status, _)| *status == 507).map(|(_, count)| count).sum();
    let mut families = vec![
        Family::gauge("quorate_watches", "Open watches and long polls at this node", watches as f64),
        Family::counter("quorate_writes_store_full", "Writes that got 507: nothing was stored", rejected),
        Family::gauge("quorate_store_bytes", "Estimated memory of the keys and values", store.data as f64),
        Family::gauge(
            "quorate_store_max_bytes",
            "MAX_STORE_BYTES, above which a leader rejects writes that grow the store",
            api.memory.store_bytes as f64,
        ),
        Family::gauge(
            "quorate_memory_max_bytes",
            "Memory that this node may use: MAX_MEMORY_BYTES, or what the system allows",
            api.memory.memory_bytes as f64,
        ),
        Family::gauge(
            "quorate_key_history_bytes",
            "Estimated memory of the key history, which KEY_HISTORY_BYTES limits",
            key_history.bytes as f64,
        ),
        Family::gauge(
            "quorate_key_history_age_seconds",
            "Age of the oldest change in the key history; if it was replayed, the time since the start",
            key_history.oldest_age.as_secs_f64(),
        ),
        Family::new(
            "quorate_memory_bytes",
            "Estimated memory by what holds it; the two histories and the log share values with the data",
            parts.map(sample).into(),
        ),
    ];
    // A node that recovers cannot say, and 0 would look like a loss.
    if let Ok(store) = api.own_store() {
        families.extend([
            Family::gauge("quorate_keys", "Keys of clients in this node's copy", store.count_listed() as f64),
            Family::gauge("quorate_leases", "Leases in this node's copy", store.count_leases() as f64),
        ]);
    }
    families
}
