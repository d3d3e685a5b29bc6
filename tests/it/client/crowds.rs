//! Many calls of one client at once.

use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use quorate_client::{Cause, Consistency};

use super::tunnel::Tunnel;
use super::{HOUR, Store, builder, run, within};

/// Keeps out a connection for each call, and a wait for futures that nobody polls.
#[test]
fn a_crowd_of_calls_takes_turns() {
    let cluster = Store::quorum();
    let (leader, tunnel) = (&cluster.nodes[0], Tunnel::to(&cluster.nodes[0]));
    run(async {
        let store = builder([&tunnel.url]).timeout(HOUR).build().unwrap();
        leader.freeze();
        let mut crowd = pin!(join_all((0..300).map(|nth| store.put("k", nth).into_future())));
        let latecomers = async {
            within(|| tunnel.requests() >= 100).await;
            let hasty = store.with_timeout(Duration::from_millis(100));
            let error = hasty.put("late", 1).await.unwrap_err();
            assert!(
                error.is(Cause::Unavailable) && error.message().contains("nothing was stored"),
                "{error}"
            );
            assert!(tunnel.requests() < 300);
            let error = hasty.keep_alive("1").await.unwrap_err();
            assert!(!error.message().contains("other calls"), "a renewal takes no turn: {error}");
            let error = hasty.get("k").consistency(Consistency::Session).await.unwrap_err();
            assert!(!error.message().contains("other calls"), "reads have a line of their own: {error}");
        };
        tokio::select! {
            _ = &mut crowd => panic!("the leader is frozen"),
            () = latecomers => leader.thaw(),
        }
        store.put("past the crowd", 1).await.unwrap();
        assert!(store.get("late").await.unwrap().is_none());
        assert_eq!(crowd.await.into_iter().find_map(Result::err), None);
    });
}

/// Keeps out reads that find all turns and hedges taken by writes which no node can serve.
#[test]
fn a_read_gets_past_the_writes_that_wait_for_a_frozen_leader() {
    let cluster = Store::quorum();
    let (leader, tunnel) = (&cluster.nodes[0], Tunnel::to(&cluster.nodes[0]));
    leader.write("?quorum=all", "k", 1);
    run(async {
        let store = builder([tunnel.url.clone(), cluster.nodes[1].url()])
            .consistency(Consistency::Session)
            .build()
            .unwrap();
        let patient = store.with_timeout(HOUR);
        leader.freeze();
        let read = async {
            within(|| tunnel.requests() >= 100).await;
            store.get("k").await
        };
        tokio::select! {
            _ = join_all((0..120).map(|nth| patient.put("other", nth).into_future())) => panic!("it is frozen"),
            read = read => assert!(read.unwrap().is_some()),
        }
    });
}
