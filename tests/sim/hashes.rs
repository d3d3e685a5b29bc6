//! Follows the comparisons of state hashes on the network. No simulated fault changes data, so every mismatch is a false alarm.

use quorate::wire::PeerPath;
use serde_json::Value;

use crate::seeds::Outcome;

const AGREED: &str = "state hashes agreed";
const DIFFERED: &str = "state hashes differed";

/// What to count for a message that has the verdict of a comparison.
pub fn verdict_in(path: PeerPath, body: &[u8]) -> Option<&'static str> {
    if !matches!(path, PeerPath::Peek | PeerPath::RaftPeek) {
        return None;
    }
    let message: Value = serde_json::from_slice(body).expect("a message is JSON");
    let mismatches =
        message.get("body").unwrap_or(&message).pointer("/state_hash/step/verdict/verdict/mismatches")?;
    Some(if mismatches.as_array().expect("a list").is_empty() { AGREED } else { DIFFERED })
}

/// Passes on the outcome of a seed in which no comparison found a difference.
pub fn judged(outcome: Outcome) -> Outcome {
    assert!(!outcome.counts.0.contains_key(DIFFERED), "sound replicas have different hashes");
    outcome
}
