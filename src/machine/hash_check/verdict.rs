//! Decides from the hashes of one round which nodes differ, and says what to do about them.

use serde::{Deserialize, Serialize};

use crate::mode::Mode;
use crate::store::Version;

/// A node of the cluster, as the leader sees it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Participant {
    /// Changes when the node starts again without its data: the incarnation, or the storage id.
    pub id: u64,
    /// Its name.
    pub node_id: String,
    /// Its address.
    pub url: String,
    /// It counts for the majority. A learner does not: all it has is a copy of the leader's data.
    pub is_voter: bool,
    /// It is worth asking.
    pub is_up: bool,
    /// It is the leader.
    pub is_self: bool,
}

/// A node whose hash differs from another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mismatch {
    /// See [`Participant::id`].
    pub(super) id: u64,
    /// Its name.
    pub node_id: String,
    /// Its address.
    pub url: String,
    /// The last version at which it was found to differ.
    pub version: Version,
    /// A majority contradicts it. Otherwise nobody knows which node is right.
    pub is_outvoted: bool,
}

/// The result of a round.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Verdict {
    pub version: Version,
    /// The hash of more than half of all voters, whether the others took part or not.
    pub majority: Option<u64>,
    /// The names of the nodes that took part, if all their hashes are equal.
    pub agreed: Vec<String>,
    /// Those of earlier rounds too, unless this one has cleared them.
    pub mismatches: Vec<Mismatch>,
}

/// `hashes` are those of the nodes that took part, and `known` is what earlier rounds have found.
pub(super) fn judge(
    version: Version,
    hashes: &[(&Participant, u64)],
    all: &[Participant],
    known: &[Mismatch],
) -> Verdict {
    let voters = all.iter().filter(|node| node.is_voter).count();
    let votes = |hash: u64| hashes.iter().filter(|(node, other)| node.is_voter && *other == hash).count();
    let majority = hashes.iter().map(|(_, hash)| *hash).find(|hash| 2 * votes(*hash) > voters);
    let are_equal = hashes.windows(2).all(|pair| pair[0].1 == pair[1].1);
    let mismatch_of = |node: &Participant| {
        let known = known.iter().find(|known| known.id == node.id);
        let Some((_, hash)) = hashes.iter().find(|(other, _)| other.id == node.id) else {
            return known.cloned();
        };
        let was_outvoted = known.is_some_and(|known| known.is_outvoted);
        let (differs, is_outvoted) = match majority {
            Some(majority) => (*hash != majority, true),
            // A minority cannot clear a node: they may all have the same fault.
            None if was_outvoted => return known.cloned(),
            None => (!are_equal, false),
        };
        let (node_id, url) = (node.node_id.clone(), node.url.clone());
        differs.then_some(Mismatch { id: node.id, node_id, url, version, is_outvoted })
    };
    let agreed = hashes.iter().filter(|_| are_equal).map(|(node, _)| node.node_id.clone()).collect();
    Verdict { version, majority, agreed, mismatches: all.iter().filter_map(mismatch_of).collect() }
}

/// The mismatches and their remedy, for the status, the log and rejected clients.
pub(super) fn describe(mismatches: &[Mismatch], mode: Mode) -> String {
    const REPLACE: &str = "stop it, move its DATA_DIR away and start it with PEERS";
    // A follower that is not outvoted keeps the data on its disk through a restart.
    let (remedy, if_undecided) = match mode {
        Mode::Quorum => ("restart it", "restart it, with an empty DATA_DIR if it has one"),
        Mode::Raft => (REPLACE, REPLACE),
    };
    let (outvoted, undecided): (Vec<_>, Vec<_>) =
        mismatches.iter().partition(|mismatch| mismatch.is_outvoted);
    let name = |mismatch: &&Mismatch| format!("{} ({})", mismatch.node_id, mismatch.url);
    let mut parts = Vec::from_iter(outvoted.iter().map(|mismatch| {
        let (name, version) = (name(mismatch), mismatch.version);
        format!("the data of {name} differs from the majority's at version {version}, so that node rejects clients: {remedy}")
    }));
    if let Some(version) = undecided.iter().map(|mismatch| mismatch.version).max() {
        let names = Vec::from_iter(undecided.iter().map(name)).join(", ");
        parts.push(format!(
            "the nodes {names} disagree at version {version}, and no majority decides: compare their /data to find the wrong one, and {if_undecided}"
        ));
    }
    format!("state mismatch: {} (docs/operations.md#state-mismatch)", parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges nodes with these hashes, of which 0 stands for none. Those from `voters` on are learners.
    fn judged(hashes: &[u64], voters: u64, known: &[Mismatch]) -> Verdict {
        let node = |id| Participant {
            id,
            node_id: format!("n{id}"),
            url: format!("http://n{id}:1"),
            is_voter: id < voters,
            is_up: true,
            is_self: id == 0,
        };
        let all: Vec<Participant> = (0..hashes.len() as u64).map(node).collect();
        let hashes: Vec<_> = all.iter().zip(hashes.iter().copied()).filter(|(_, hash)| *hash > 0).collect();
        judge(9, &hashes, &all, known)
    }

    fn blamed(verdict: &Verdict) -> Vec<(u64, bool)> {
        verdict.mismatches.iter().map(|mismatch| (mismatch.id, mismatch.is_outvoted)).collect()
    }

    #[test]
    fn only_a_majority_of_all_voters_outvotes_a_node() {
        assert_eq!(judged(&[7, 7, 0], 3, &[]).agreed, ["n0", "n1"]);
        assert!(judged(&[7, 7, 8], 3, &[]).agreed.is_empty());
        assert_eq!(blamed(&judged(&[7, 7, 8], 3, &[])), [(2, true)]);
        assert_eq!(blamed(&judged(&[8, 7, 7], 3, &[])), [(0, true)], "the leader has one vote");
        assert_eq!(
            blamed(&judged(&[8, 7, 7, 8, 8], 3, &[])),
            [(0, true), (3, true), (4, true)],
            "a learner has none"
        );
        assert_eq!(blamed(&judged(&[7, 8], 2, &[])), [(0, false), (1, false)]);
        let few = judged(&[7, 7, 8, 0, 0], 5, &[]);
        assert_eq!(blamed(&few), [(0, false), (1, false), (2, false)]);
        let text = describe(&few.mismatches, Mode::Raft);
        assert!(text.contains("n1 (http://n1:1), n2 (http://n2:1) disagree at version 9"), "{text}");
    }

    #[test]
    fn a_mismatch_stays_until_it_is_disproved() {
        let outvoted = judged(&[7, 7, 7, 8, 8], 5, &[]).mismatches;
        assert_eq!(judged(&[7, 7, 7, 0, 0], 5, &outvoted).mismatches, outvoted, "they did not take part");
        assert_eq!(judged(&[0, 0, 0, 8, 8], 5, &outvoted).mismatches, outvoted, "they agree with each other");
        assert_eq!(blamed(&judged(&[7, 7, 0, 7, 8], 5, &outvoted)), [(4, true)]);
        let undecided = judged(&[7, 8, 0, 0, 0], 5, &[]).mismatches;
        assert_eq!(blamed(&judged(&[7, 7, 0, 0, 0], 5, &undecided)), []);
        assert_eq!(blamed(&judged(&[7, 8, 8, 8, 0], 5, &undecided)), [(0, true)]);
    }
}
