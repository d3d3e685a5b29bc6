//! Responses of another cluster, of another history, and for another key.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_client::EventKind;

use super::silence::in_ticks;
use super::{Store, builder, in_both_modes, noting, run, urls, within};
use crate::support::command::run as command;
use crate::support::processes::{Cluster, Process};
use crate::support::proxy::Proxies;

in_both_modes!(
    a_watch_notices_an_empty_start_that_it_has_missed,
    reads_outlast_an_empty_start_under_short_timeouts
);

fn start_empty(cluster: &mut Store) {
    cluster.kill(&[0, 1, 2]);
    if let Store::Raft(members) = cluster {
        (0..3).for_each(|nth| std::fs::remove_dir_all(members.folder().join(format!("n{nth}"))).unwrap());
    }
    cluster.restart(&[0, 1, 2]);
    cluster.nodes.iter().for_each(Process::wait_ready);
}

/// Keeps out a watch that went on at its old position once the new cluster had passed it.
fn a_watch_notices_an_empty_start_that_it_has_missed(mut cluster: Store) {
    let (store, notices) = noting(urls(&cluster));
    run(async {
        let position = store.put("app/old", 1).await.unwrap();
        let mut watch = store.watch_prefix("app/").await.unwrap();
        start_empty(&mut cluster);
        store.put("app/new", 1).await.unwrap();
        while store.put("other", 1).await.unwrap() <= position {}
        let mut events = [watch.next().await, watch.next().await]
            .map(|event| event.map(|event| (event.key, event.kind)).unwrap());
        events.sort_by(|one, other| one.0.cmp(&other.0));
        assert_eq!(events, [("app/new".into(), EventKind::Put), ("app/old".into(), EventKind::Delete)]);
        assert!(notices.lock().iter().any(|line| line.contains("has lost data")), "{notices:?}");
    });
}

/// Keeps out reads that were each cancelled before a node said that it lacks their `min_version`.
fn reads_outlast_an_empty_start_under_short_timeouts(mut cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        while store.put("k", 1).await.unwrap() < 20 {}
        start_empty(&mut cluster);
        // Below `READ_TIMEOUT`.
        assert_eq!(in_ticks(Duration::from_millis(1_500), async || store.get("k").await).await, Ok(None));
    });
}

/// Keeps out writes that went to a local cluster, at the address that a follower behind a tunnel gave for its leader.
#[test]
fn a_named_leader_of_another_cluster_gets_no_write() {
    let (local, remote, proxies) = (Cluster::start(1, 1, &[]), Cluster::start(1, 1, &[]), Proxies::new());
    let (advertised, reached) = (remote.nodes[0].url(), local.nodes[0].url());
    assert_eq!(advertised.len(), reached.len(), "the length of the response must stay");
    let rewrite = move |_: &[u8], response| {
        String::from_utf8(response).unwrap().replace(&advertised, &reached).into_bytes()
    };
    let [follower, leader] =
        [1, 0].map(|nth| proxies.rewriting(remote.nodes[nth].addr(), Arc::new(rewrite.clone())).to_string());
    let (code, _, said) =
        command(&["lock", "job", "--ttl", "1h", "--wait", "0", "--url", &follower, "--", "/bin/true"], &[]);
    assert!(code == 5 && said.contains("wrong_cluster"), "{code}: {said}");
    run(async {
        let store = builder([&follower]).build().unwrap();
        let asked = proxies.counts.all()[0];
        tokio::select! {
            done = store.put("k", 1).into_future() => panic!("{done:?}"),
            () = within(|| proxies.counts.all()[0] > asked + 3) => {}
        }
        builder([&follower, &leader]).build().unwrap().put("k", 2).await.unwrap();
    });
    assert_eq!(
        [local, remote].map(|cluster| cluster.nodes[0].get("/read?key=k").unwrap().status),
        [404, 200]
    );
}

/// Keeps out the value of another key, from a cache that ignores the query.
#[test]
fn a_response_for_another_key_is_not_believed() {
    let (cluster, proxies, cached) = (Cluster::start(1, 1, &[]), Proxies::new(), OnceLock::new());
    let leader = &cluster.nodes[0];
    leader.write("", "a", 1);
    let cache = proxies
        .rewriting(leader.addr(), Arc::new(move |_, response| cached.get_or_init(|| response).clone()))
        .to_string();
    assert_eq!(command(&["get", "a", "--url", &cache], &[]).1, "1\n");
    let (code, _, said) = command(&["get", "b", "--url", &cache], &[]);
    assert!(code == 7 && said.contains("another key"), "{code}: {said}");
    let fresh = || builder([&cache, &leader.url()]).build().unwrap();
    run(async {
        assert_eq!(fresh().put("b", 2).await, Ok(2));
        assert_eq!(fresh().get("b").await.unwrap().unwrap().value.as_json(), "2");
    });
}
