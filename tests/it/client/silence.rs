//! Nodes that do not respond, and callers that give up.

use std::time::{Duration, Instant};

use quorate_client::{Cause, Client, Consistency};
use tokio::time::timeout;

use super::tunnel::Tunnel;
use super::{HOUR, Store, builder, in_both_modes, keys_become, noting, run, urls, within};
use crate::support::command::run as command;
use crate::support::members::Members;
use crate::support::processes::Cluster;

/// Shorter than the silence after which the next node is asked.
const TICK: Duration = Duration::from_millis(150);

in_both_modes!(a_caller_with_its_own_timeout_fails_over, a_caller_that_gives_up_leaves_nothing_behind);

/// A client that would hang if it waited a node out.
fn patient(urls: &[String]) -> Client {
    builder(urls).timeout(HOUR).build().unwrap()
}

/// Cancels a call again and again, until it ends within a tick.
pub(super) async fn in_ticks<T>(tick: Duration, mut call: impl AsyncFnMut() -> T) -> T {
    loop {
        if let Ok(done) = timeout(tick, call()).await {
            return done;
        }
    }
}

/// Keeps out a cancelled attempt that left no trace, so that each call began at the frozen node.
fn a_caller_with_its_own_timeout_fails_over(cluster: Store) {
    let (mut urls, frozen) = (urls(&cluster), (cluster.leader() + 1) % 3);
    urls.rotate_left(frozen);
    run(async {
        let watcher = builder(&urls).timeout(Duration::from_secs(10)).build().unwrap();
        let mut watch = watcher.watch("k").await.unwrap();
        cluster.nodes[frozen].freeze();
        let (store, notices) = noting(urls.clone());
        let _ = timeout(TICK, store.get("k")).await;
        let version = store.put("k", 1).await.unwrap();
        assert!(
            !notices.lock().iter().any(|line| line.starts_with(&format!("{} is silent", urls[0]))),
            "{notices:?}"
        );
        assert_eq!(in_ticks(TICK, async || watch.next().await).await.unwrap().version, version);
        // On a busy machine, a tick may be over before the node is asked.
        let error = patient(&urls[..1]).with_timeout(Duration::from_secs(1)).get("k").await.unwrap_err();
        assert!(error.is(Cause::NoConnection), "{error:?}");
    });
}

/// Keeps out two silent nodes that took all the time of a renewal.
fn check_frozen_minority(cluster: &Cluster, leader: usize) {
    let mut urls = urls(cluster);
    urls.rotate_left((leader + 1) % 5);
    run(async {
        let lock = patient(&urls).lock("job").ttl(Duration::from_secs(9)).await.unwrap();
        let mut changes = patient(&urls[4..]).watch("job").await.unwrap();
        (1..=2).for_each(|nth| cluster.nodes[(leader + nth) % 5].freeze());
        let (store, started) = (patient(&urls), Instant::now());
        store.put("k", 1).await.unwrap();
        let first = started.elapsed();
        assert!(store.get("k").await.unwrap().is_some());
        println!("the first call took {first:?}, and the next {:?}", started.elapsed() - first);
        for args in [&["put", "k", "2"][..], &["get", "k"], &["export"]] {
            let (code, _, said) =
                command(&[args, &["--timeout", "1h", "--url", &urls.join(",")]].concat(), &[]);
            assert_eq!(code, 0, "{args:?}: {said}");
        }
        assert!(changes.next().await.unwrap().value.is_some(), "it is renewed");
        assert_eq!(lock.release().await, Ok(()));
    });
}

#[test]
fn two_frozen_followers_of_five_nodes_cost_no_call_and_no_lock() {
    check_frozen_minority(&Cluster::start(4, 2, &[]), 0);
}

#[test]
fn two_frozen_members_of_five_cost_no_call_and_no_lock() {
    let members = Members::started(5, &[]);
    check_frozen_minority(&members, members.leader());
}

/// Keeps out a call that waits for the old leader after the others have rejected it once.
#[test]
fn a_write_gets_past_a_frozen_leader() {
    let members = Members::started(3, &[]);
    let (mut urls, leader) = (urls(&members), members.leader());
    urls.rotate_left(leader);
    members.nodes[leader].freeze();
    run(async {
        let (store, started) = (patient(&urls), Instant::now());
        let version = store.put("k", 1).await.unwrap();
        println!("the call took {:?}", started.elapsed());
        members.nodes[leader].thaw();
        assert_eq!(store.get("k").consistency(Consistency::Latest).await.unwrap().unwrap().version, version);
    });
}

/// Cancels at each request in turn, which reaches the node only after the client has cleaned up.
fn a_caller_that_gives_up_leaves_nothing_behind(cluster: Store) {
    let (leader, other) = (&cluster.nodes[cluster.leader()], patient(&urls(&cluster)));
    let tickets = "_quorate/probe/lock/";
    run(async {
        for number in 1.. {
            let (stalling, sound) = (Tunnel::to(leader), Tunnel::to(leader));
            stalling.stall(number);
            let (store, mut first) =
                (patient(&[stalling.url.clone(), sound.url.clone()]), other.lock("job").ttl(HOUR).await.ok());
            let work = async {
                let lease = store.lease(HOUR).await.unwrap();
                let (lock, ()) = tokio::join!(store.lock("job").ttl(HOUR).into_future(), async {
                    keys_become(&other, tickets, 1).await;
                    first = None;
                });
                lock.unwrap().release().await.unwrap();
                lease.revoke().await.unwrap();
            };
            tokio::select! {
                () = work => {}
                () = within(|| stalling.has_stalled()) => {}
            }
            drop((store, first));
            // Its connections end with its last task.
            within(|| stalling.connections() + sound.connections() == 0).await;
            stalling.deliver_late();
            for prefix in ["job", tickets, "_quorate/lease/"] {
                keys_become(&other, prefix, 0).await;
            }
            if !stalling.has_stalled() && number > 8 {
                break;
            }
        }
    });
}
