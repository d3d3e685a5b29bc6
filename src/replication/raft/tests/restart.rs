//! The reads and the state of a member after it was started again.

use std::time::Duration;

use tokio::time::sleep;

use super::played::*;
use super::{entry, write};
use crate::reason::Reason;
use crate::replication::outcome::{ReadError, ReadOptions};
use crate::replication::raft::network::message::ReadIndexReply;
use crate::wire::{PeekRequest, PeerPath, RefusalReason, encode};

/// Keeps out a 404 for a key that the member had shown before it was started again.
/// Shows R48.
#[tokio::test(start_paused = true)]
async fn a_restarted_member_shows_nothing_before_it_shows_all() {
    let play = Play::start().await;
    play.append((2, 2), Some((1, 1)), vec![entry((2, 2), vec![write("k", "1")])], Some((2, 2))).await;
    play.until("it is applied", |play| play.applied() == 2).await;
    let read = async |play: &Play| play.raft.read("k", ReadOptions::default()).await;
    assert!(read(&play).await.is_ok());

    let play = play.crash().await;
    let is_incomplete = async |play: &Play| {
        let of_read =
            matches!(read(play).await, Err(ReadError::Unavailable(why)) if why.reason == Reason::Incomplete);
        let least = ReadOptions { min_version: Some(1), ..ReadOptions::default() };
        let least = play.raft.read("k", least).await;
        let of_least = matches!(least, Err(ReadError::Unavailable(why)) if why.reason == Reason::Incomplete);
        let page = play.raft.check_serving();
        let peek: Result<serde_json::Value, _> =
            play.tell(3, PeerPath::RaftPeek, PeekRequest { key: "k".into() }).await;
        let of_peek = peek.is_err_and(|refusal| refusal.reason == RefusalReason::Unavailable);
        let is_ready = play.raft.ready().is_ok();
        of_read && of_least && of_peek && !is_ready && page.is_err_and(|why| why.reason == Reason::Incomplete)
    };
    assert!(is_incomplete(&play).await);
    // A leader that it hears, and that says nothing of what is committed, is not enough.
    play.heartbeat(2, 3).await;
    sleep(Duration::from_secs(1)).await;
    assert!(is_incomplete(&play).await);
    // Nor is one that a majority has confirmed, before its index is applied.
    play.peers(|message| {
        (message.path == PeerPath::RaftReadIndex).then(|| encode(&ReadIndexReply { index: 3 }))
    });
    play.append((2, 3), Some((2, 2)), vec![entry((3, 3), vec![])], Some((2, 2))).await;
    sleep(Duration::from_secs(1)).await;
    assert!(is_incomplete(&play).await);
    play.append((2, 3), Some((3, 3)), vec![], Some((3, 3))).await;
    play.until("it is current", |play| play.raft.check_serving().is_ok()).await;
    assert_eq!(read(&play).await.unwrap().value.as_str(), "1");
}
