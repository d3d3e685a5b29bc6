//! The remedies that several places print: `/health`, the log, errors and `quorate doctor`. PURE.
//!
//! The mildest remedy comes first, and one that loses data says so. `tests/it/features/advice.rs` follows each.

use crate::address::PeerUrl;
use crate::wire::Epoch;

/// For raft nodes of different clusters. All are stopped first, because an empty node joins whichever cluster
/// it finds in `PEERS`.
pub(crate) const MERGE_CLUSTERS: &str = "To merge them, keep one cluster. Save the keys of each other one with \
    `quorate export`, stop all of their nodes, and only then start these with an empty DATA_DIR and the kept \
    cluster in PEERS (docs/operations.md#replace). Load the keys with `quorate import`. To keep them apart, \
    correct PEERS.";

/// For the followers that a starting leader gets no response from.
pub(crate) fn start_followers(list: &str) -> String {
    format!("Start or reconnect {list}; if one runs, check its HOST.")
}

/// The last resort of a starting leader, whose newest data is of `epoch`.
pub(crate) fn force_recovery(epoch: Epoch) -> String {
    format!("run this at the leader: quorate recover --accept-loss {epoch}")
}

/// For the raft voters that are down while a majority is up. A successor with another name does not replace one.
pub(crate) fn remove_members(names: &[&str]) -> Option<String> {
    let (which, name) = match names {
        [] => return None,
        [name] => (*name, *name),
        _ => ("one", "NAME"),
    };
    Some(format!(
        "If {which} will not return, run `quorate members remove {name}`: until then it counts for the majority."
    ))
}

/// For a node that is `advertised` or listens on loopback, although it has `peers` elsewhere. That works behind
/// a proxy or a tunnel, so it is only said of a node that the others have not reached.
pub(crate) fn leave_loopback(
    listens_on_loopback: bool,
    advertised: &PeerUrl,
    peers: &[PeerUrl],
) -> Option<String> {
    const LISTENS: &str = "this node listens on loopback, where other machines cannot reach it";
    const ADDRESS: &str = "ADVERTISE to this machine's address and port";
    match (listens_on_loopback, advertised.is_loopback()) {
        _ if peers.iter().all(|peer| peer.is_loopback() || peer == advertised) => None,
        (true, true) => Some(format!("{LISTENS}: set HOST=0.0.0.0, and {ADDRESS}")),
        (true, false) => Some(format!("{LISTENS}: set HOST=0.0.0.0")),
        (false, true) => {
            Some(format!("other machines cannot reach this node at {advertised}: set {ADDRESS}"))
        }
        (false, false) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_blamed_only_with_peers_elsewhere_and_on_the_setting_at_fault() {
        let blamed = |listens_on_loopback, advertised, peer| {
            let [advertised, peer] = [advertised, peer].map(|url| PeerUrl::parse(url).unwrap());
            let advice = leave_loopback(listens_on_loopback, &advertised, &[peer]).unwrap_or_default();
            ["HOST", "ADVERTISE"].map(|setting| advice.contains(setting))
        };
        assert_eq!(blamed(true, "127.0.0.1:1", "10.0.0.2:1"), [true, true]);
        assert_eq!(blamed(true, "10.0.0.1:1", "db2:1"), [true, false]);
        assert_eq!(blamed(false, "localhost:1", "10.0.0.2:1"), [false, true]);
        assert_eq!(blamed(false, "[::1]:1", "10.0.0.2:1"), [false, true]);
        assert_eq!(blamed(false, "10.0.0.1:1", "10.0.0.2:1"), [false, false]);
        assert_eq!(blamed(true, "127.0.0.1:1", "localhost:2"), [false, false]);
        assert_eq!(blamed(true, "10.0.0.1:1", "10.0.0.1:1"), [false, false]);
    }
}
