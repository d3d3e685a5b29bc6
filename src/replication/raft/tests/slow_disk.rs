//! A leader whose disk hangs, while those of the others work.

use std::time::Duration;

use super::played::*;
use super::put;
use crate::reason::Reason;
use crate::replication::outcome::WriteFailure;
use crate::wire::PeerPath;

const VALUE_BYTES: usize = 64 << 10;

/// Keeps out a leader that acknowledges writes, its disk hanging, until its memory is full.
/// Shows R47.
#[tokio::test(start_paused = true)]
async fn a_leader_with_a_hanging_disk_transfers_leadership() {
    let mut play = Play::leading().await;
    play.slow_down_disk(Duration::from_secs(3600));
    let value = format!("\"{}\"", "x".repeat(VALUE_BYTES));
    let mut taken = 0;
    let refused = loop {
        match play.raft.write(put("k", &value)).await {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken * VALUE_BYTES < 10 * UNSYNCED_MAX, "nothing limits what waits for the disk");
    };
    std::assert_matches!(&refused, WriteFailure::Refused(why) if why.reason == Reason::Overloaded);
    assert!(taken * VALUE_BYTES > UNSYNCED_MAX / 2, "only {taken} were taken");
    assert!(play.unsynced_bytes() < UNSYNCED_MAX + 2 * VALUE_BYTES, "{}", play.unsynced_bytes());
    assert_eq!(play.raft.ready().unwrap_err().reason, Reason::Overloaded);
    play.next(PeerPath::RaftTransfer).await;
}
