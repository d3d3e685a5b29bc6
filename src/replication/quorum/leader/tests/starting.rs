//! Who waits for a leader's start, and for how long.

use super::*;
use crate::replication::quorum::leader::starting::START_WAIT;
use crate::replication::quorum::start::recover;

#[tokio::test(start_paused = true)]
async fn a_request_waits_only_during_the_first_seconds() {
    let (shared, began) = (recovering(3, 2, 10), Instant::now());
    sleep(Duration::from_secs(1)).await;
    shared.wait_for_start(0).unwrap().await;
    assert_eq!(began.elapsed(), START_WAIT);
    assert!(shared.wait_for_start(0).is_none());
}

#[tokio::test(start_paused = true)]
async fn the_wait_ends_when_the_start_is_overdue() {
    let (shared, began) = (recovering(3, 2, 10), Instant::now());
    tokio::select! {
        () = recover(shared.clone()) => panic!("no follower has responded"),
        () = shared.wait_for_start(0).unwrap() => {}
    }
    assert_eq!(began.elapsed(), shared.settings.leader.recovery_wait);
    assert!(shared.wait_for_start(0).is_none());
}

/// Keeps out a 503 for `?quorum=5` between the third follower's catch-up and the fifth's.
#[tokio::test(start_paused = true)]
async fn a_larger_quorum_waits_for_a_follower_that_catches_up_but_not_for_one_that_is_down() {
    let shared = serving(3, 2, 10);
    shared.core.lock().progress[2].restarted();
    stage(&shared, 2, 2);
    assert!(shared.wait_for_start(2).is_none());
    let mut wait = shared.wait_for_start(3).unwrap();
    assert!((&mut wait).now_or_never().is_none());
    assert!(shared.installed(2, 2));
    assert!(wait.now_or_never().is_some());
    shared.core.lock().progress[2].went_down();
    assert!(shared.wait_for_start(3).is_none());
}
