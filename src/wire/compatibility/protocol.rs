//! What a build understands, and which others it works with (docs/architecture/9-formats.md).
//!
//! Every message between nodes, and every response to one, has the sender's [`Build`] as JSON in [`BUILD_HEADER`]. A header costs no
//! round trip, and cannot go stale when another version starts at the same address.
//!
//! A node works with the release before it, and with no older one. A change that such a node ignores safely
//! needs nothing here. One that it would misread needs a name in [`Build::features`], and a sender that looks
//! for that name first. This build sends nothing of that kind.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::store::release_order;

/// The header that names the sender's build.
pub(crate) const BUILD_HEADER: &str = "quorate-build";

/// The oldest release whose nodes this build works with.
pub(crate) const OLDEST_PEER: &str = "0.12.0";

/// The protocol of this build, and the only one that it accepts.
const PROTOCOL: u32 = 3;

/// The version of a node, and what it understands. Unknown fields and features of newer builds are no error.
///
/// The default stands for a node that sends no [`BUILD_HEADER`], and works with no build.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Build {
    /// As `--version` prints it.
    pub version: String,
    /// The protocol that it speaks.
    pub protocol: u32,
    /// The oldest protocol that it works with.
    pub protocol_min: u32,
    /// The names of its features. Sent even if empty, because other releases require the field.
    pub features: BTreeSet<String>,
}

impl Build {
    /// This build.
    pub(crate) fn own() -> Build {
        Build {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: PROTOCOL,
            protocol_min: PROTOCOL,
            features: BTreeSet::new(),
        }
    }

    /// Reads the value of [`BUILD_HEADER`].
    pub(crate) fn from_header(value: &[u8]) -> Result<Build, String> {
        serde_json::from_slice(value)
            .map_err(|error| format!("the header {BUILD_HEADER} is invalid: {error}"))
    }

    /// Returns true if it is of a release before [`OLDEST_PEER`]. Many of those speak the same protocol.
    pub(in crate::wire) fn is_too_old(&self) -> bool {
        release_order(&self.version) < release_order(OLDEST_PEER)
    }

    /// Returns true if this program works with it.
    pub(in crate::wire) fn is_compatible(&self) -> bool {
        !self.is_too_old() && (self.protocol_min..=self.protocol).contains(&PROTOCOL)
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.version.is_empty() {
            return write!(f, "a program that sends no header {BUILD_HEADER}");
        }
        // Another node's text, on its way into a log line.
        let version = self.version.escape_debug().to_string();
        write!(f, "quorate {version:.40} (protocol {})", self.protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows V1.
    #[test]
    fn only_the_last_release_and_later_ones_are_compatible() {
        let of = |version: &str| Build { version: version.to_owned(), ..Build::own() };
        for version in [OLDEST_PEER, "0.12.1", "0.13.0-rc.1", "0.100.0", "1.0.0"] {
            assert!(of(version).is_compatible(), "{version}");
        }
        for version in ["0.11.0", "0.11.12", "0.2.0", "", "latest"] {
            assert!(!of(version).is_compatible(), "{version}");
        }
        assert!(Build { protocol: PROTOCOL + 1, ..Build::own() }.is_compatible());
        assert!(
            !Build { protocol: PROTOCOL + 1, protocol_min: PROTOCOL + 1, ..Build::own() }.is_compatible()
        );
    }
}
