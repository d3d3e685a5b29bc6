//! What a mirror shows, and what it says of its age.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::{Cause, Client, Mirror, Op, Txn};

use super::balancer::Balancer;
use super::failover::under_kills;
use super::runtimes::runtime;
use super::tunnel::Tunnel;
use super::{HOUR, Store, builder, in_both_modes, noting, run, urls, within};
use crate::support::command::run_as_admin;
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process};

in_both_modes!(
    a_mirror_shows_what_the_store_has,
    no_reader_sees_a_part_of_a_transaction_or_misses_a_synced_write,
    a_mirror_lists_again_after_its_position_is_purged,
    a_mirror_follows_a_restore,
    an_outage_is_logged_once_and_shows_in_the_age
);

/// Enough for a call that works, and soon over for one that does not.
const BRIEF: Duration = Duration::from_millis(1_500);

fn number(mirror: &Mirror, key: &str) -> Option<u64> {
    mirror.get(key).unwrap().map(|entry| entry.value.parse().unwrap())
}

/// A mirror of `m/` whose syncs give up soon. Its start may take longer on a busy machine.
async fn impatient(store: &Client) -> Mirror {
    loop {
        match store.with_timeout(BRIEF).mirror("m/").await {
            Err(error) if error.is_transient() => {}
            started => return started.unwrap(),
        }
    }
}

fn a_mirror_shows_what_the_store_has(cluster: Store) {
    let writer = builder(urls(&cluster)).build().unwrap();
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let store = builder([follower.url()]).build().unwrap();
    run(async {
        assert_eq!(store.mirror("m/").await.unwrap().changed(0).await, Ok(1), "also without keys");
        for key in ["m/b", "m/ü", "m/a", "other"] {
            writer.put(key, key).ttl(HOUR).await.unwrap();
        }
        writer.put("m/null", ()).await.unwrap();

        let mirror = store.mirror("m/").await.unwrap();
        assert_eq!(mirror.list(), writer.list("m/").await.unwrap());
        let entry = mirror.get("m/a").unwrap();
        assert_eq!((&entry, entry.as_ref().unwrap().ttl), (&writer.get("m/a").await.unwrap(), None));
        assert_eq!(mirror.get("m/none"), Ok(None));
        assert!(mirror.get("other").unwrap_err().is(Cause::Invalid));

        let seen = mirror.changed(0).await.unwrap();
        writer.put("other", 1).await.unwrap();
        mirror.sync().await.unwrap();
        assert_eq!(mirror.changed(0).await, Ok(seen), "neither a sync nor another key is a change");
        let (changed, deleted) = tokio::join!(mirror.changed(seen), writer.delete("m/a"));
        assert_eq!((changed, deleted, mirror.get("m/a")), (Ok(seen + 1), Ok(true), Ok(None)));

        // It syncs by itself.
        let now = Instant::now();
        within(|| mirror.age() + Duration::from_millis(100) < now.elapsed()).await;
    });
}

fn no_reader_sees_a_part_of_a_transaction_or_misses_a_synced_write(mut cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    let background =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mirror = background.block_on(store.mirror("m/")).unwrap();
    let (numbers, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = std::mem::DropGuard::new(&is_over, |is_over| is_over.store(true, SeqCst));
        scope.spawn(|| {
            let mut last = 0;
            while !is_over.load(SeqCst) {
                let entries = mirror.list();
                assert!(entries.iter().all(|entry| entry.value == entries[0].value), "{entries:?}");
                let version = entries.first().map_or(0, |entry| entry.version);
                assert!(std::mem::replace(&mut last, version) <= version, "it has gone back");
                thread::sleep(Duration::from_micros(200));
            }
        });
        under_kills(&mut cluster, 4, async |writer| {
            let number = numbers.fetch_add(1, SeqCst);
            let writes = (0..8).map(|nth| Op::put(format!("m/{nth}"), number));
            let written = writer.txn(Txn::new().then(writes)).await.unwrap().version;
            mirror.sync().await.unwrap();
            assert!(mirror.get("m/7").unwrap().unwrap().version >= written);
        });
    });
    assert_eq!(mirror.list(), run(store.list("m/").into_future()).unwrap());
}

/// A mirror stands still while its runtime does.
fn a_mirror_lists_again_after_its_position_is_purged(cluster: Store) {
    let (store, paused) = (builder(urls(&cluster)).build().unwrap(), runtime());
    let leader = &cluster.nodes[cluster.leader()];
    let first = leader.write("", "m/deleted", 0);
    leader.write("", "m/unchanged", 0);
    let mirror = paused.block_on(store.mirror("m/")).unwrap();

    run(async {
        // The first ends the poll in flight.
        store.put("m/new", 1).await.unwrap();
        store.put("m/new", 2).await.unwrap();
        store.delete("m/deleted").await.unwrap();
        for _ in 0..8 {
            store.put("other", "x".repeat(1_000)).quorum_all().await.unwrap();
        }
        let mut gone = store.watch_prefix("m/").after(first).await.unwrap();
        assert!(gone.next().await.unwrap_err().is(Cause::HistoryGone));
    });
    paused.block_on(mirror.sync()).unwrap();
    assert_eq!(
        ["m/deleted", "m/unchanged", "m/new"].map(|key| number(&mirror, key)),
        [None, Some(0), Some(2)]
    );

    drop(paused);
    let seen = run(mirror.changed(0)).unwrap();
    assert!(run(mirror.sync()).is_err() && run(mirror.changed(seen)).is_err());
    assert_eq!(number(&mirror, "m/new"), Some(2));
}

fn a_mirror_follows_a_restore(mut cluster: Store) {
    let (store, directory) = (builder(urls(&cluster)).build().unwrap(), Folder::new());
    let backup = directory.file("backup").to_string_lossy().into_owned();
    let leader = cluster.nodes[cluster.leader()].url();
    run(async {
        store.put("m/kept", 1).await.unwrap();
        assert!(run_as_admin(&["backup", &backup, "--url", &leader]).status.success());
        store.put("m/kept", 2).await.unwrap();
        store.put("m/lost", 2).await.unwrap();
        let mirror = store.mirror("m/").await.unwrap();

        cluster.kill(&[0, 1, 2]);
        if let Store::Raft(members) = &cluster {
            (0..3).for_each(|nth| std::fs::remove_dir_all(members.folder().join(format!("n{nth}"))).unwrap());
        }
        cluster.nodes[0].set("RESTORE_FROM", &backup);
        cluster.restart(&[0, 1, 2]);
        cluster.nodes.iter().for_each(Process::wait_ready);

        mirror.sync().await.unwrap();
        assert_eq!(["m/kept", "m/lost"].map(|key| number(&mirror, key)), [Some(1), None]);
    });
}

fn an_outage_is_logged_once_and_shows_in_the_age(cluster: Store) {
    let (store, notices) = noting(urls(&cluster));
    run(async {
        store.put("m/k", 1).await.unwrap();
        let mirror = impatient(&store).await;
        notices.lock().clear();

        cluster.nodes.iter().for_each(Process::freeze);
        let frozen_at = Instant::now();
        assert!(mirror.sync().await.unwrap_err().is_transient());
        within(|| !notices.lock().is_empty()).await;
        assert!(frozen_at.elapsed() <= mirror.age());
        assert_eq!((number(&mirror, "m/k"), mirror.list().len()), (Some(1), 1));

        cluster.nodes.iter().for_each(Process::thaw);
        within(|| mirror.age() < frozen_at.elapsed() / 2).await;
        assert!(matches!(&notices.lock()[..], [line] if line.contains("serves what it has")), "{notices:?}");
    });
}

/// Keeps out an age that trusts the polls of a member that is cut off, and a mirror that stays with it.
#[test]
fn a_member_that_is_cut_off_proves_nothing() {
    let members = Members::started(3, &[("ALLOW_FAULTS", "1")]);
    let leader = members.leader();
    let isolated = (leader + 1) % 3;
    let mut urls = urls(&members);
    urls.rotate_left(isolated);
    run(async {
        let stuck = impatient(&builder(&urls[..1]).build().unwrap()).await;
        let free = builder(&urls).build().unwrap().mirror("m/").await.unwrap();
        for (from, to) in [(leader, isolated), (isolated, leader)] {
            let cut = members.nodes[from].text("PUT", &format!("/faults/n{to}"), Some(r#"{"cut":"both"}"#));
            assert_eq!(cut.0, 200);
        }
        members.nodes[leader].write("", "m/k", 1);
        let written_at = Instant::now();

        let is_synced = stuck.sync().await.is_ok();
        let claims_write = written_at.elapsed() > stuck.age();
        assert!(number(&stuck, "m/k") == Some(1) || !(is_synced || claims_write));
        within(|| number(&free, "m/k") == Some(1)).await;
    });
}

/// Checks that no sync is complete while the polls go to `behind`, and that the mirror recovers afterwards.
fn check_unproven(leader: &Process, behind: &Process) {
    let balancer = Balancer::before(leader);
    run(async {
        let store = builder([&balancer.url]).build().unwrap();
        let mirror = impatient(&store).await;

        balancer.route("GET", behind);
        // The first ends the poll that is waiting at the leader.
        leader.write("", "m/k", 0);
        let _ = mirror.sync().await;
        leader.write("", "m/k", 1);
        let written_at = Instant::now();
        assert!(mirror.sync().await.unwrap_err().is_transient());
        assert!(written_at.elapsed() <= mirror.age());

        balancer.route("GET", leader);
        within(|| mirror.age() + Duration::from_millis(100) < written_at.elapsed()).await;
        assert_eq!(Vec::from_iter(mirror.list().into_iter().map(|entry| entry.key)), ["m/k"]);
    });
}

#[test]
fn polls_of_a_follower_that_lags_complete_no_sync() {
    let cluster = Cluster::start(2, 1, &[("ALLOW_FAULTS", "1"), ("CLUSTER_TOKEN", "")]);
    let [leader, lagging] = [0, 2].map(|node| &cluster.nodes[node]);
    let path = format!("/faults/{}", lagging.health()["node_id"].as_str().unwrap());
    assert_eq!(leader.text("PUT", &path, Some(r#"{"cut":"both"}"#)).0, 200);
    check_unproven(leader, lagging);
}

/// Its versions are higher, but say nothing of this cluster.
#[test]
fn polls_of_another_history_complete_no_sync() {
    let [own, other] = [(); 2].map(|()| Cluster::start(1, 1, &[]));
    for value in 0..5 {
        other.nodes[0].write("", "m/foreign", value);
    }
    check_unproven(&own.nodes[0], &other.nodes[0]);
}

/// Keeps out a mirror that stays with an old cluster whose leader the client no longer uses.
#[test]
fn a_mirror_leaves_a_node_of_the_old_history_behind() {
    let [old, new] = [(); 2].map(|()| Cluster::start(1, 1, &[]));
    old.nodes[0].write("", "m/old", 1);
    new.nodes[0].write("", "m/new", 1);
    let balancer = Balancer::before(&old.nodes[0]);
    run(async {
        let store = builder([&balancer.url, &old.nodes[1].url()]).build().unwrap();
        let mirror = store.mirror("m/").await.unwrap();

        balancer.route("", &new.nodes[0]);
        mirror.sync().await.unwrap();
        assert_eq!(["m/old", "m/new"].map(|key| number(&mirror, key)), [None, Some(1)]);
    });
}

/// Keeps out a client that knows its history from a header alone, and so mixes the keys of two.
#[test]
fn a_mirror_follows_another_history_behind_a_proxy_that_drops_headers() {
    let [old, new] = [(); 2].map(|()| Cluster::start(1, 1, &[]));
    old.nodes[0].write("", "m/old", 1);
    for value in 0..3 {
        new.nodes[0].write("", "m/new", value);
    }
    let balancer = Balancer::dropping(&["quorate-"], &old.nodes[0]);
    run(async {
        let mirror = builder([&balancer.url]).build().unwrap().mirror("m/").await.unwrap();

        balancer.route("", &new.nodes[0]);
        mirror.sync().await.unwrap();
        assert_eq!(["m/old", "m/new"].map(|key| number(&mirror, key)), [None, Some(2)]);
    });
}

/// Keeps out a mirror that stands still while it waits for the leader's version.
#[test]
fn a_mirror_follows_while_the_leader_is_out_of_reach() {
    let [cluster, silent] = [(); 2].map(|()| Cluster::start(1, 1, &[]));
    let balancer = Balancer::before(&cluster.nodes[0]);
    run(async {
        let mirror = builder([&balancer.url]).timeout(HOUR).build().unwrap().mirror("m/").await.unwrap();
        silent.nodes[0].freeze();
        balancer.route("POST", &silent.nodes[0]);

        let follow = async {
            for value in 0..5 {
                cluster.nodes[0].write("", "m/k", value);
                within(|| number(&mirror, "m/k") == Some(value)).await;
            }
        };
        tokio::select! {
            biased;
            synced = mirror.sync() => panic!("{synced:?}"),
            () = follow => {}
        }
    });
}

/// Keeps out a task that gave up at a rejection, and a sync that hid it.
#[test]
fn a_mirror_outlasts_a_rejected_token() {
    let [cluster, closed] = ["1", "0"].map(|is_open| Cluster::start(1, 1, &[("ALLOW_ANONYMOUS", is_open)]));
    let balancer = Balancer::before(&cluster.nodes[0]);
    let (store, notices) = noting(vec![balancer.url.clone()]);
    run(async {
        let mirror = store.mirror("m/").await.unwrap();
        balancer.route("", &closed.nodes[0]);
        for value in 0..3 {
            cluster.nodes[0].write("", "m/k", value);
            assert!(mirror.sync().await.unwrap_err().is(Cause::Denied));
        }

        balancer.route("", &cluster.nodes[0]);
        within(|| number(&mirror, "m/k") == Some(2)).await;
        assert!(matches!(&notices.lock()[..], [line] if line.contains("unauthorized")), "{notices:?}");
    });
}

#[test]
fn the_task_ends_with_the_last_clone() {
    let cluster = Cluster::start(1, 1, &[]);
    let tunnel = Tunnel::to(&cluster.nodes[0]);
    run(async {
        let clone = builder([&tunnel.url]).build().unwrap().mirror("m/").await.unwrap().clone();
        cluster.nodes[0].write("", "m/k", 1);
        within(|| number(&clone, "m/k") == Some(1)).await;

        drop(clone);
        within(|| tunnel.connections() == 0).await;
    });
}
