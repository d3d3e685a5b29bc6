use std::pin::pin;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::*;
use crate::tasks::Tasks;

const CROWD: usize = 5_000;

/// Wakes a crowd, and then one other connection. Returns how many of the crowd are served before that.
async fn served_before(crowd: Work, other: Work) -> usize {
    let (turns, tasks) = (Arc::new(Turns::default()), Tasks::new());
    let (served, [of_crowd, of_other]) =
        (Arc::new(Mutex::new(Vec::new())), [(); 2].map(|()| Arc::new(Notify::new())));
    for (work, woken) in std::iter::repeat_n((crowd, &of_crowd), CROWD).chain([(other, &of_other)]) {
        let (turns, served, woken) = (turns.clone(), served.clone(), woken.clone());
        let connection = async move {
            woken.notified().await;
            served.lock().push(work);
        };
        tasks.spawn("connection", async move { turns.pace(pin!(connection), work).await });
    }
    sleep(WAIT_MAX).await;
    of_crowd.notify_waiters();
    of_other.notify_waiters();
    assert!(tasks.join(WAIT_MAX).await, "somebody starves");
    served.lock().iter().position(|work| *work == other).unwrap()
}

/// Shows G29.
#[tokio::test(start_paused = true)]
async fn no_crowd_keeps_another_kind_of_work_waiting() {
    use Work::{Bulk, Handshake, OfNode, Slotted, Small, Whole};
    for (crowd, other, at_most) in [
        (Bulk, OfNode, 0),
        (Bulk, Small, 150),
        (Bulk, Slotted, 150),
        (Whole, Small, 2),
        (Handshake, OfNode, 0),
        (Small, OfNode, FREE_POLLS),
        (Small, Bulk, FREE_POLLS + 300),
    ] {
        let before = served_before(crowd, other).await;
        assert!(before <= at_most, "{other:?} comes after {before} of {crowd:?}");
    }
}

/// Shows G29.
#[tokio::test(start_paused = true)]
async fn a_lasting_overload_is_shown_and_rejects_only_bulk_work() {
    let turns = Turns::default();
    let slow = async |_| {
        let _turn = turns.turn(&turns.bulk, LANE_US).await;
        sleep(Duration::from_secs(1)).await;
    };
    let state = async || {
        assert!(turns.admit(SMALL_BYTES_MAX).await.is_ok());
        let reason = turns.admit(usize::MAX).await.err().and_then(|error| error.reason());
        (reason, turns.overload.problem().is_some())
    };
    let observed = async {
        sleep(Duration::from_secs(3)).await;
        assert_eq!(state().await, (None, false), "a burst");
        sleep(Duration::from_secs(5)).await;
        assert_eq!(state().await, (Some(Reason::Overloaded), true));
        sleep(Duration::from_secs(8)).await;
        assert_eq!(state().await, (None, false), "it is over");
    };
    tokio::join!(futures::future::join_all((0..10).map(slow)), observed);
}
