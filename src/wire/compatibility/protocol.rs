//! What a build understands: its protocol number and its features (docs/architecture/9-formats.md).
//!
//! Every message between nodes, and every response to one, has the sender's [`Build`] as JSON in [`BUILD_HEADER`]. A header costs no
//! round trip, and cannot go stale when another version starts at the same address.
//!
//! A change that an older node ignores safely needs nothing here. One that it would misread needs a [`Feature`]. If the two cannot work
//! together at all, raise [`PROTOCOL`] and the minimum in [`Build::own`].

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::mode::Mode;
use crate::store::consul::SESSION_PREFIX;
use crate::store::{Change, Store, Transaction, TransactionOp, is_legacy_name};

/// The header that names the sender's build.
pub(crate) const BUILD_HEADER: &str = "quorate-build";

/// The protocol of this build.
const PROTOCOL: u32 = 3;

/// Something that a node without it would misread. A leader uses it only if every node has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    /// Without it, the key would never expire.
    Ttl,
    /// Without it, readers would see a part of a transaction. Leases are made of transactions and TTLs.
    Transactions,
    /// Without it, the idempotency record that travels with a write would be dropped.
    Idempotency,
    /// Without it, a follower would record the wrong write quorum for the next leader.
    QuorumChange,
    /// Without it, a client's key below a reserved prefix may be gone already, and its delete is ignored.
    LegacyKeys,
    /// Without it, a member cannot read a snapshot that lists removed nodes.
    Removals,
    /// Without it, a raft leader would append a prefix delete unresolved (`store/txn/resolution.rs`). Only the leader needs it.
    Resolution,
    /// Without it, a member cannot read a membership with read replicas, and as the leader would promote or drop them.
    Replicas,
    /// Without it, a leader would delete the record of an expired session, and keep its locks for ever.
    Sessions,
    /// Without it, a raft leader cannot read a forwarded write of Consul's API, or comparison of bytes. Only the leader needs it.
    Intents,
    /// Without it, a leader would not know a session of format 2, and keep its locks for ever.
    UnlistedSessions,
    /// Without it, a raft leader cannot read a forwarded write with `keep_ttl`. Only the leader needs it.
    KeepTtl,
    /// Without it, a raft leader cannot read the age of a forwarded write, which is then left out.
    LateWrites,
}

impl Feature {
    /// The features of protocol 2, which does not announce them.
    const OF_PROTOCOL_2: &[Feature] =
        &[Feature::Ttl, Feature::Transactions, Feature::Idempotency, Feature::QuorumChange];
    /// The features of this build.
    const ALL: &[Feature] = &[
        Feature::Ttl,
        Feature::Transactions,
        Feature::Idempotency,
        Feature::QuorumChange,
        Feature::LegacyKeys,
        Feature::Removals,
        Feature::Resolution,
        Feature::Replicas,
        Feature::Sessions,
        Feature::Intents,
        Feature::UnlistedSessions,
        Feature::KeepTtl,
        Feature::LateWrites,
    ];

    /// Returns true if a node of protocol 2 lacks it.
    pub(crate) fn is_after_protocol_2(self) -> bool {
        !Feature::OF_PROTOCOL_2.contains(&self)
    }

    /// Its name between nodes and in the status.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Feature::Ttl => "ttl",
            Feature::Transactions => "transactions",
            Feature::Idempotency => "idempotency",
            Feature::QuorumChange => "quorum_change",
            Feature::LegacyKeys => "legacy_keys",
            Feature::Removals => "removals",
            Feature::Resolution => "resolution",
            Feature::Replicas => "replicas",
            Feature::Sessions => "sessions",
            Feature::Intents => "intents",
            Feature::UnlistedSessions => "unlisted_sessions",
            Feature::KeepTtl => "keep_ttl",
            Feature::LateWrites => "late_writes",
        }
    }

    /// The release that has added it.
    pub(crate) fn release(self) -> &'static str {
        match self {
            Feature::Ttl | Feature::Transactions | Feature::Idempotency | Feature::QuorumChange => "0.1.0",
            Feature::LegacyKeys | Feature::Removals | Feature::Resolution | Feature::Replicas => "0.2.0",
            Feature::Sessions => "0.3.0",
            Feature::Intents | Feature::UnlistedSessions => "0.4.0",
            Feature::KeepTtl | Feature::LateWrites => "0.5.0",
        }
    }

    /// The features that the sessions in a store need.
    pub(crate) fn of_sessions(store: &Store) -> &'static [Feature] {
        match store.has_sessions() {
            true if store.has_unlisted_sessions() => &[Feature::Sessions, Feature::UnlistedSessions],
            true => &[Feature::Sessions],
            false => &[],
        }
    }

    /// The features that a write of one key needs.
    pub(crate) fn of_change(key: &str, change: &Change) -> &'static [Feature] {
        match change {
            Change::Put { ttl: Some(_), .. } if key.starts_with(SESSION_PREFIX) => {
                &[Feature::Ttl, Feature::Sessions]
            }
            Change::Put { ttl: Some(_), .. } => &[Feature::Ttl],
            Change::Delete { .. } if is_legacy_name(key) => &[Feature::LegacyKeys],
            _ => &[],
        }
    }

    /// The features that a transaction needs, whichever branch it takes.
    pub(crate) fn of_transaction(transaction: &Transaction) -> Vec<Feature> {
        let mut features = Vec::from_iter(transaction.retry.is_some().then_some(Feature::Idempotency));
        features.push(Feature::Transactions);
        features.extend(transaction.keys().any(|key| is_legacy_name(key)).then_some(Feature::LegacyKeys));
        for operation in transaction.then.iter().chain(&transaction.otherwise) {
            if let TransactionOp::Change { key, change } = operation {
                features.extend(Feature::of_change(key, change));
            }
        }
        features
    }
}

/// The version of a node, and what it understands. Unknown fields and features of newer builds are no error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Build {
    /// As `--version` prints it. No decision depends on it.
    pub version: String,
    /// The protocol that it speaks.
    pub protocol: u32,
    /// The oldest protocol that it works with.
    pub protocol_min: u32,
    /// The names of its features.
    pub features: BTreeSet<String>,
}

impl Build {
    fn new(version: &str, protocol: u32, protocol_min: u32, features: &[Feature]) -> Build {
        let features = features.iter().map(|feature| feature.name().to_owned()).collect();
        Build { version: version.to_owned(), protocol, protocol_min, features }
    }

    /// This build.
    pub(crate) fn own(mode: Mode) -> Build {
        let protocol_min = match mode {
            Mode::Quorum => 1,
            // A member of protocol 1 ignores the identities of writes, so it would apply every retry.
            Mode::Raft => 2,
        };
        Build::new(env!("CARGO_PKG_VERSION"), PROTOCOL, protocol_min, Feature::ALL)
    }

    /// Release 3ea0dad. Its responses have neither [`BUILD_HEADER`] nor a mark.
    pub(crate) fn protocol_1() -> Build {
        Build::new("0.1.0", 1, 1, &[])
    }

    /// Release 2e27b1b. Its responses have a mark, but no [`BUILD_HEADER`].
    pub(crate) fn protocol_2() -> Build {
        Build::new("0.1.0", 2, 2, Feature::OF_PROTOCOL_2)
    }

    /// Reads the value of [`BUILD_HEADER`].
    pub(crate) fn from_header(value: &[u8]) -> Result<Build, String> {
        serde_json::from_slice(value)
            .map_err(|error| format!("the header {BUILD_HEADER} is invalid: {error}"))
    }

    /// Returns true if each of the two accepts the protocol of the other.
    pub(in crate::wire) fn works_with(&self, other: &Build) -> bool {
        other.protocol >= self.protocol_min && self.protocol >= other.protocol_min
    }

    /// Returns true if it reads and sends `CLUSTER_NAME`, which came with the same release as this feature.
    pub(crate) fn knows_cluster_names(&self) -> bool {
        self.features.contains(Feature::Intents.name())
    }

    /// The first of these features that it does not have.
    pub(crate) fn lacks<'a>(&self, features: impl IntoIterator<Item = &'a Feature>) -> Option<Feature> {
        features.into_iter().copied().find(|feature| !self.features.contains(feature.name()))
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Another node's text, on its way into a log line.
        let version = self.version.escape_debug().to_string();
        write!(f, "quorate {version:.40} (protocol {})", self.protocol)
    }
}
