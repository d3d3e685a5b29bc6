//! Tests of a link that need no network.

use futures::FutureExt;

use super::*;
use crate::replication::quorum::leader::tests::{ack, incarnation, put, serving, store};
use crate::store::AgeReport;
use crate::wire::{PromiseReply, Success};

/// The promise of a blank follower without a disk, in its start `n`.
fn promise(shared: &Leader, n: usize) -> PromiseReply {
    PromiseReply {
        directory: None,
        ages: AgeReport::default(),
        downtime: None,
        graces: None,
        heard: None,
        status: Success::Success,
        node_id: "f".into(),
        incarnation: incarnation(n),
        promised: shared.core.lock().epoch,
        complete: None,
        highest_version: None,
        withholds: false,
    }
}

#[test]
fn two_addresses_of_one_node_are_one_follower() {
    let shared = serving(3, 2, 10);
    shared.forget(&mut shared.core.lock(), 1);
    let link = Link { shared: shared.clone(), index: 1 };
    let reply = |n| promise(&shared, n);
    // It is behind the first address already.
    link.promised(&reply(0));
    let problem = shared.core.lock().progress[1].problem().map(str::to_owned);
    assert!(problem.is_some_and(|problem| problem.contains("same node as http://f0:1")));
    assert_eq!(shared.core.lock().progress[1].incarnation(), None);
    link.promised(&reply(1));
    assert_eq!(shared.core.lock().progress[1].incarnation(), Some(incarnation(1)));
}

/// The requirements of a recovering leader name the first link to a node. A leader that serves keeps the link that it uses.
#[test]
fn a_recovering_leader_uses_the_first_link_to_a_node_whichever_promise_comes_first() {
    let same_node = [(0, None), (0, None)];
    let copied_directory = [(0, Some(incarnation(7))), (1, Some(incarnation(7)))];
    for followers in [same_node, copied_directory] {
        for (phase, order, used) in [
            (Phase::Recovering, [0, 1, 0, 1], 0),
            (Phase::Recovering, [1, 0, 1, 0], 0),
            (Phase::Serving, [1, 0, 1, 0], 1),
        ] {
            let shared = serving(3, 2, 10);
            shared.core.lock().phase = phase;
            (0..2).for_each(|link| shared.forget(&mut shared.core.lock(), link));
            for index in order {
                let (start, directory) = followers[index];
                let reply = PromiseReply { directory, ..promise(&shared, start) };
                Link { shared: shared.clone(), index }.promised(&reply);
            }
            let core = shared.core.lock();
            let (used, unused) = (&core.progress[used], &core.progress[1 - used]);
            assert!(used.incarnation().is_some() && used.problem().is_none(), "{order:?}: {used:?}");
            assert!(unused.incarnation().is_none() && unused.problem().is_some(), "{order:?}: {unused:?}");
        }
    }
}

/// Keeps out a follower that is refused for ever, because a link that has ended still claims its node or its directory.
#[test]
fn a_promise_that_arrives_after_its_link_has_ended_claims_nothing() {
    for (start, directory) in [(3, None), (4, Some(incarnation(7)))] {
        let shared = serving(3, 2, 10);
        for (index, start) in [(3, 3), (0, start)] {
            shared.forget(&mut shared.core.lock(), index);
            let reply = PromiseReply { directory, ..promise(&shared, start) };
            Link { shared: shared.clone(), index }.promised(&reply);
        }
        let progress = &shared.core.lock().progress[0];
        assert_eq!((progress.incarnation(), progress.problem()), (Some(incarnation(start)), None));
    }
}

/// Keeps out: a follower restarted between the answers to two promises, and what its earlier start had acknowledged still counted
/// for a write that waited.
#[test]
fn a_promise_of_a_new_start_forgets_the_acknowledgements() {
    let shared = serving(3, 2, 10);
    let link = Link { shared: shared.clone(), index: 1 };
    let (version, mut answer) = store(&shared, put("a", Some("1")));
    ack(&shared, 1, version);
    link.promised(&promise(&shared, 9));
    ack(&shared, 0, version);
    assert!(answer.try_recv().is_err(), "one copy is not two");
    ack(&shared, 2, version);
    assert_eq!(answer.try_recv(), Ok(2));
}

/// Keeps out: the acknowledgement of a batch brought a follower up again without a word to the task that sends
/// snapshots; the heartbeats after that found it up, and it was never brought up to date.
#[test]
fn whatever_shows_that_a_follower_is_up_again_wakes_its_link() {
    let heartbeat = |link: &Link| link.alive(incarnation(1), 0);
    let batch = |link: &Link| link.shared.acked(1, incarnation(1), &[], None);
    for answered in [heartbeat as fn(&Link), batch] {
        let shared = serving(3, 2, 10);
        let link = Link { shared: shared.clone(), index: 1 };
        let woken = || {
            let link = &shared.links()[1];
            [&link.stream, &link.snapshot].map(|task| task.notified().now_or_never().is_some())
        };
        let _ = woken();
        shared.core.lock().progress[1].fell_behind();
        assert!(shared.core.lock().progress[1].went_down());
        answered(&link);
        assert!(shared.core.lock().progress[1].is_up());
        assert_eq!(woken(), [true, true]);
        answered(&link);
        assert_eq!(woken(), [false, false], "it is no news any more");
    }
}
