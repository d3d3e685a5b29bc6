//! What the client promises while leaders are killed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Cause, Client, Consistency, Event, EventKind};

use super::{Store, builder, in_both_modes, run, urls};
use crate::support::processes::until;
use crate::support::{size, turns};

in_both_modes!(a_counter_ends_exact, holders_of_a_lock_never_overlap, a_map_kept_by_a_watch_ends_equal);

/// Runs `step` in a loop at each of `clients` clients, while the leader is killed between steps that succeed. Returns their number.
pub(super) fn under_kills(cluster: &mut Store, clients: usize, step: impl AsyncFn(&Client) + Sync) -> u64 {
    turns::take_a_core();
    let (urls, steps, is_over) = (urls(cluster), AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            run(join_all((0..clients).map(async |_| {
                let client = builder(&urls).build().unwrap();
                while !is_over.load(SeqCst) {
                    step(&client).await;
                    steps.fetch_add(1, SeqCst);
                }
            })))
        });
        let wait_for_progress = || {
            let wanted = steps.load(SeqCst) + clients as u64 + 4;
            until("the clients go on", || {
                (steps.load(SeqCst) >= wanted || load.is_finished())
                    .then_some(())
                    .ok_or_else(|| format!("{steps:?}"))
            });
        };
        for _ in 0..size(1, 3) {
            wait_for_progress();
            cluster.kill_and_restart_leader();
        }
        wait_for_progress();
        is_over.store(true, SeqCst);
    });
    steps.into_inner()
}

/// Keeps out a retry that is applied twice, and one that is reported as a conflict although it was applied.
fn a_counter_ends_exact(mut cluster: Store) {
    let increments = under_kills(&mut cluster, 8, async |store| {
        store.update("counter", |count: Option<u64>| count.unwrap_or(0) + 1).await.unwrap();
    });
    let store = builder(urls(&cluster)).build().unwrap();
    let counter = run(store.get("counter").consistency(Consistency::Latest).into_future()).unwrap().unwrap();
    assert_eq!(counter.value.parse(), Ok(increments));
}

/// Keeps out two holders, and a holder that reads what was before the last one's write.
fn holders_of_a_lock_never_overlap(mut cluster: Store) {
    let (holders, last_token) = (AtomicU64::new(0), AtomicU64::new(0));
    let turns = under_kills(&mut cluster, 4, async |store| {
        // So long that no holder loses it, however slow the failover is.
        let lock = store.lock("job").ttl(Duration::from_secs(600)).await.unwrap();
        assert_eq!(holders.fetch_add(1, SeqCst), 0, "two hold the lock");
        assert!(last_token.swap(lock.token(), SeqCst) < lock.token(), "tokens must grow");
        // Without a compare-and-swap: the lock alone protects it.
        let count: u64 = store.get("turns").await.unwrap().map_or(0, |entry| entry.value.parse().unwrap());
        store.put("turns", count + 1).await.unwrap();
        holders.fetch_sub(1, SeqCst);
        lock.release().await.unwrap();
    });
    let store = builder(urls(&cluster)).build().unwrap();
    let counted = run(store.get("turns").consistency(Consistency::Latest).into_future()).unwrap().unwrap();
    assert_eq!(counted.value.parse(), Ok(turns));
}

/// The text and the version of each key.
type Map = BTreeMap<String, (String, u64)>;

fn apply(map: &mut Map, event: Event) {
    match event.value {
        Some(value) => {
            let old = map.insert(event.key, (value.as_json().to_owned(), event.version));
            assert!(
                old.is_none_or(|(_, version)| version < event.version),
                "a put is repeated, or goes back"
            );
        }
        None => assert!(event.kind == EventKind::Delete && map.remove(&event.key).is_some(), "{event:?}"),
    }
}

/// Keeps out a watch that dies with its node or its history, and one that misses a delete when it lists again.
fn a_map_kept_by_a_watch_ends_equal(mut cluster: Store) {
    let (store, rng) = (builder(urls(&cluster)).build().unwrap(), Mutex::new(fastrand::Rng::with_seed(7)));
    let leader = &cluster.nodes[cluster.leader()];
    let first = leader.write("", "m/deleted", 0);
    leader.write("?quorum=2", "m/unchanged", 0);
    let (ready, is_ready) = std::sync::mpsc::channel();
    let keep = async |watch: &mut quorate_client::Watch| {
        let mut map = Map::new();
        while !map.contains_key("m/end") {
            watch.poll().await.unwrap().into_iter().for_each(|event| apply(&mut map, event));
        }
        map
    };
    let maps = thread::scope(|scope| {
        let watching = scope.spawn(|| {
            run(async {
                let mut live = store.watch_prefix("m/").initial().await.unwrap();
                // This one is not read until every node has forgotten its position.
                let mut late = store.watch_prefix("m/").initial().await.unwrap();
                ready.send(()).unwrap();
                [keep(&mut live).await, keep(&mut late).await]
            })
        });
        is_ready.recv().unwrap();
        under_kills(&mut cluster, 2, async |store| {
            let key = format!("m/{}", rng.lock().u8(..8));
            if rng.lock().u8(..3) == 0 {
                store.delete(key).await.unwrap();
            } else {
                store.put(key, fastrand::u32(..)).await.unwrap();
            }
        });
        let writer = builder(urls(&cluster)).build().unwrap();
        run(async {
            assert!(writer.delete("m/deleted").await.unwrap());
            for _ in 0..8 {
                writer.put("other", "x".repeat(1_000)).quorum_all().await.unwrap();
            }
            let mut gone = writer.watch_prefix("m/").after(first).await.unwrap();
            assert!(gone.next().await.unwrap_err().is(Cause::HistoryGone));
            writer.put("m/end", 0).await.unwrap();
        });
        watching.join().unwrap()
    });
    let listed = cluster.nodes[cluster.leader()].get("/data?prefix=m/").unwrap().ok();
    let entries = listed["data"].as_object().unwrap().iter();
    let entries = entries
        .map(|(key, entry)| (key.clone(), (entry["value"].to_string(), entry["version"].as_u64().unwrap())));
    let expected = Map::from_iter(entries);
    assert_eq!(maps, [expected.clone(), expected]);
}
