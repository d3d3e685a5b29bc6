//! Clients of the requests that a leader resolves, in both modes. Each scenario checks what it is told:
//!
//! | module | intents | promise |
//! |---|---|---|
//! | [`locks`] | `Consul`, `RenewSession`, `EndSession` | a lock has one holder, and an ended session none |
//! | [`register`] | `Consul`, `CompareBytes` | compare-and-swaps form one chain |
//! | [`prefixes`] | `DeletePrefix`, `Consul` | a delete takes the keys at its position |
//! | [`leased`] | `RequireLeases` | no key outlives its lease |
//! | [`kept`] | `KeepTtl` | a key keeps its expiry or lease |
//! | [`counter`] | `Increment` | each increment counts once |
//! | [`ballast`] | | a full store loses nothing |
//!
//! Half of the requests that can have an idempotency key have one ([`client`]). Consul's API has none.

mod ballast;
mod client;
mod counter;
mod kept;
mod leased;
mod locks;
pub mod prefixes;
mod register;

use std::time::Duration;

pub use client::{Client, Cluster};
use quorate::config::{Limits, MemoryConfig};
use tokio::time::{sleep, timeout};

/// The prefix of the keys that stay.
const LASTING: &str = "intents/";
/// That of the others, below [`crate::expiry::PREFIX`].
const EXPIRING: &str = "expires/";

/// The versions that a scenario takes, at most, with the expiries that follow it.
pub const VERSIONS: u64 = 100;

/// A healed cluster has this long to end all sessions and to expire the ballast.
const SETTLING: Duration = Duration::from_secs(60);

pub const MUST_HAPPEN: [&str; 26] = [
    "locks acquired",
    "locks denied",
    "locks confirmed",
    "locks released",
    "sessions renewed",
    "sessions expired",
    "sessions destroyed",
    "sessions that end in several steps",
    "holders seen",
    "swaps by index",
    "swaps by bytes",
    "swaps that lost",
    "swaps of unknown outcome seen",
    "deleted prefixes seen",
    "writes within their lease",
    "writes after their lease",
    "leases kept",
    "counters seen",
    "expiries kept",
    "KeepTtl replayed",
    "idempotent retries",
    "DeletePrefix replayed",
    "RequireLeases replayed",
    "CompareBytes replayed",
    "full stores read back",
    "intents rejected by a full store",
];

/// Returns true for the keys of these scenarios, which the modes' oracles know nothing of.
pub fn owns(key: &str) -> bool {
    key.starts_with(LASTING) || key.starts_with(EXPIRING)
}

/// What the clients of a seed do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Writes, transactions and reads.
    Plain,
    /// The scenarios among those.
    Intents,
    /// The same in a store that is often full.
    FullStore,
}

impl Workload {
    pub fn with_intents(seed: u64) -> Workload {
        if seed.is_multiple_of(2) { Workload::FullStore } else { Workload::Intents }
    }

    pub fn memory(self) -> MemoryConfig {
        // So little that most runs drop the oldest changes.
        let unlimited = MemoryConfig { key_history_bytes: 16 << 10, ..MemoryConfig::UNLIMITED };
        match self {
            Workload::FullStore => MemoryConfig { store_bytes: ballast::STORE_BYTES, ..unlimited },
            _ => unlimited,
        }
    }

    /// With the small one, a session of three locks ends in several steps.
    pub fn max_body_bytes(self) -> usize {
        if self == Workload::Plain { Limits::default().max_body_bytes } else { 1 << 10 }
    }

    /// Draws whether a client's next operation is a scenario.
    pub fn is_scenario_next(self, rng: &mut fastrand::Rng) -> bool {
        self != Workload::Plain && rng.u8(..4) == 0
    }
}

/// What the scenarios of a seed have been told.
#[derive(Default)]
pub struct Scenarios {
    locks: locks::Locks,
    register: register::Register,
}

impl Scenarios {
    pub async fn run_one(&self, client: &Client<'_>, workload: Workload) {
        match client.draw(|rng| rng.u8(..12)) {
            0 if workload == Workload::FullStore => ballast::fill(client).await,
            1 => prefixes::delete(client).await,
            2 => leased::write(client).await,
            3..=5 => self.register.swap(client).await,
            6 => kept::write(client).await,
            7 => counter::increment(client).await,
            _ => self.locks.use_session(client).await,
        };
    }

    /// Checks the end state, once the faults and the clients have ended. Leaves room in the store.
    pub async fn finish(&self, client: &Client<'_>) {
        let settled = async {
            while locks::audit(client).await != Some(0)
                || ballast::is_gone(client).await != Some(true)
                || self.register.judge(client).await.is_none()
            {
                sleep(Duration::from_millis(200)).await;
            }
        };
        timeout(SETTLING, settled).await.expect("a healed cluster ends all sessions, and expires all keys");
    }
}
