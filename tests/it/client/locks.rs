//! The queue of a lock, and what a holder and an observer can rely on.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Cause, Client, Op, Txn};
use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::tunnel::Tunnel;
use super::{HOUR, Store, builder, in_both_modes, keys_become, noting, run, urls, within};
use crate::cli::lock::{end, start};
use crate::support::command::pid_of;
use crate::support::processes::{Cluster, PROGRAM};
use crate::support::size;

const TICKETS: &str = "_quorate/probe/lock/job#";

in_both_modes!(
    waiters_are_served_in_order_with_a_few_requests_each,
    programs_commands_and_holders_without_a_queue_take_turns,
    a_waiter_keeps_its_place_and_a_dead_one_loses_it,
    a_write_can_depend_on_the_lock,
    an_observer_hears_that_nobody_leads
);

/// Keeps out a release that woke all waiters, of which a random one won.
fn waiters_are_served_in_order_with_a_few_requests_each(cluster: Store) {
    let (count, tunnel) = (size(20, 50), Tunnel::to(&cluster.nodes[cluster.leader()]));
    let (store, notices) = noting(vec![tunnel.url.clone()]);
    let started = Instant::now();
    // No long poll ends by itself.
    let (store, served) = (store.with_timeout(HOUR), Mutex::new(Vec::new()));
    run(async {
        let first = store.lock("job").ttl(HOUR).await.unwrap();
        let waiting = || notices.lock().iter().filter(|line| line.ends_with(": waiting")).count();
        let waiters = join_all((0..count).map(async |nth| {
            within(|| waiting() >= nth).await;
            let lock = store.lock("job").ttl(HOUR).await.unwrap();
            served.lock().push(nth);
            lock.release().await.unwrap();
        }));
        tokio::join!(waiters, async {
            within(|| waiting() >= count).await;
            assert_eq!(store.list("").await.unwrap().len(), 1, "the queue is hidden");
            first.release().await.unwrap();
            // A holder that comes back at once is the last.
            let _again = store.lock("job").ttl(HOUR).await.unwrap();
            assert_eq!(*served.lock(), Vec::from_iter(0..count));
        });
        assert_eq!(store.list(TICKETS).await, Ok(Vec::new()));
    });
    println!("{count} waiters have cost {} requests", tunnel.requests());
    // A ticket is renewed three times in 5 s, which also ends the long poll of the next waiter.
    let renewals = started.elapsed().as_millis() as usize * 3 / 5_000;
    assert!(tunnel.requests() <= (14 + 2 * renewals) * (count + 2));
}

/// Starts `quorate lock`, and returns once it has its place.
fn waiting_command(cluster: &Cluster, ttl: &str, script: &str) -> Child {
    let mut child = start(&urls(cluster).join(","), &["--ttl", ttl, "--holder", "command"], script);
    let mut said = BufReader::new(child.stderr.as_mut().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().ends_with(": waiting")));
    child
}

/// Keeps out a queue that lets a waiter past a holder without a ticket, and a waiter that gives up and leaves its ticket.
fn programs_commands_and_holders_without_a_queue_take_turns(cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    let by_hand =
        |version| store.put("job", json!({"holder": "old", "id": "1"})).if_version(version).ttl(HOUR);
    run(async {
        let token = by_hand(0).await.unwrap();
        let mut observer = store.observe("job").await.unwrap();
        let mut stopped = waiting_command(&cluster, "1h", "exit 1");
        let txn = r#"{\"if\":[$QUORATE_LOCK_HELD],\"then\":[{\"op\":\"write\",\"key\":\"k\",\"value\":1}]}"#;
        let command = waiting_command(&cluster, "1h", &format!("'{PROGRAM}' txn --retry-key r \"{txn}\""));
        let impatient = store.lock("job").ttl(HOUR).wait(Duration::from_millis(200)).await.unwrap_err();
        assert_eq!(impatient.message(), "job is held by old");
        let (lock, ()) = tokio::join!(store.elect("job", "program").ttl(HOUR).into_future(), async {
            keys_become(&store, TICKETS, 3).await;
            kill_process(pid_of(stopped.id()), Signal::TERM).unwrap();
            assert_eq!(stopped.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
            let renewed = by_hand(token).await.unwrap();
            store.delete("job").if_version(renewed).await.unwrap();
        });
        assert!(by_hand(0).await.unwrap_err().is(Cause::Conflict));
        let (code, said) = end(command);
        assert!(code == 0 && store.get("k").await.unwrap().is_some(), "{code}: {said}");
        for holder in ["old", "command", "program"] {
            assert_eq!(observer.next().await.unwrap().value, holder);
        }
        lock.unwrap().release().await.unwrap();
    });
}

/// Keeps out a renewal of a ticket that moves it to the end.
fn a_waiter_keeps_its_place_and_a_dead_one_loses_it(cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        let first = store.lock("job").ttl(HOUR).await.unwrap();
        let mut tickets = store.watch_prefix(TICKETS).await.unwrap();
        let mut dead = waiting_command(&cluster, "3s", "exit 1");
        let ticket = tickets.next().await.unwrap();
        let (second, ()) = tokio::join!(store.lock("job").ttl(HOUR).into_future(), async {
            while tickets.next().await.unwrap().key == ticket.key {}
            while tickets.next().await.unwrap().value.is_none_or(|rank| rank.parse() != Ok(ticket.version)) {}
            dead.kill().unwrap();
            dead.wait().unwrap();
            first.release().await.unwrap();
        });
        assert_eq!(store.list(TICKETS).await, Ok(Vec::new()), "it has waited for the ticket to expire");
        second.unwrap().release().await.unwrap();
    });
}

/// Keeps out a dead waiter that blocked a free lock for the lock's whole TTL.
#[test]
fn a_ticket_is_short_and_comes_back_with_its_rank() {
    let cluster = Cluster::start(1, 1, &[]);
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        let first = store.lock("job").ttl(HOUR).await.unwrap();
        let mut tickets = store.watch_prefix(TICKETS).await.unwrap();
        let (second, ()) = tokio::join!(store.lock("job").ttl(HOUR).into_future(), async {
            let ticket = tickets.next().await.unwrap();
            store.delete(&ticket.key).await.unwrap();
            keys_become(&store, TICKETS, 1).await;
            let again = store.get(&ticket.key).await.unwrap().unwrap();
            assert_eq!(again.value.parse(), Ok(ticket.version));
            assert!(again.ttl.unwrap() < Duration::from_secs(10), "{again:?}");
            first.release().await.unwrap();
        });
        second.unwrap().release().await.unwrap();
    });
}

/// Keeps out a comparison that failed after the first renewal.
fn a_write_can_depend_on_the_lock(cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        let is_stored =
            async |held| store.txn(Txn::new().when([held]).then([Op::put("k", 1)])).await.unwrap().succeeded;
        let mut changes = store.watch("job").await.unwrap();
        let first = store.lock("job").ttl(Duration::from_secs(9)).await.unwrap();
        while changes.next().await.unwrap().version <= first.token() {}
        assert!(is_stored(first.held()).await);
        store.delete("job").await.unwrap();
        let second = store.lock("job").ttl(HOUR).await.unwrap();
        assert!(!is_stored(first.held()).await);
        let _ = first.release().await;
        assert!(is_stored(second.held()).await);
    });
}

fn an_observer_hears_that_nobody_leads(cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        let mut observer = store.observe("web").await.unwrap();
        store.elect("web", "a").ttl(HOUR).await.unwrap().release().await.unwrap();
        for expected in [None, Some("a"), None] {
            assert_eq!(observer.next_state().await.unwrap().map(|leader| leader.value).as_deref(), expected);
        }
        store.put("web", ["a", "b"]).await.unwrap();
        assert_eq!(store.leader("web").await, Ok(None));
    });
}

/// Keeps out a release that deleted the next holder's key, which had the same version.
#[test]
fn a_lock_from_before_an_empty_start_leaves_the_next_one_alone() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let [old, new]: [Client; 2] = [(); 2].map(|()| builder([cluster.nodes[0].url()]).build().unwrap());
    run(async {
        let first = old.lock("job").ttl(HOUR).await.unwrap();
        cluster.kill(&[0, 1]);
        cluster.restart(&[0, 1]);
        let second = new.lock("job").ttl(HOUR).await.unwrap();
        assert_eq!(first.token(), second.token());
        assert!(first.release().await.is_err());
        assert_eq!(second.release().await, Ok(()));
    });
}

#[test]
fn a_waiter_queues_without_its_name_if_that_does_not_fit() {
    let (cluster, name) = (Cluster::start(1, 1, &[]), "n".repeat(960));
    let (store, tickets) = (builder(urls(&cluster)).build().unwrap(), TICKETS.replace("job", &name));
    run(async {
        let first = store.lock(&name).ttl(HOUR).await.unwrap();
        let (second, ()) = tokio::join!(store.elect(&name, "h".repeat(64)).ttl(HOUR).into_future(), async {
            keys_become(&store, &tickets, 1).await;
            first.release().await.unwrap();
        });
        second.unwrap().release().await.unwrap();
        assert_eq!(store.list(&tickets).await, Ok(Vec::new()));
    });
}

/// The name fits into `MAX_KEY_BYTES`, and its tickets do not.
#[test]
fn a_waiter_that_cannot_queue_says_so_and_gets_the_lock() {
    let (cluster, name) = (Cluster::start(1, 1, &[]), "n".repeat(1_024));
    let (store, notices) = noting(urls(&cluster));
    run(async {
        let first = store.lock(&name).ttl(HOUR).await.unwrap();
        let (second, ()) = tokio::join!(store.lock(&name).ttl(HOUR).into_future(), async {
            within(|| notices.lock().iter().any(|line| line.contains("out of turn"))).await;
            first.release().await.unwrap();
        });
        assert!(store.lock(&name).ttl(Duration::ZERO).await.unwrap_err().is(Cause::Invalid));
        second.unwrap().release().await.unwrap();
    });
}
