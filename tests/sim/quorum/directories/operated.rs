//! An operator changes the followers as fast as the gate allows: see `tests/operator.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::node::Node as _;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate::address::PeerUrl;
use quorate::replication::Replication;
use quorate::replication::outcome::{ReadOptions, Write};
use quorate::store::{Change, Value, Version};
use tokio::time::{Instant, sleep, timeout};

use super::site::{Leader, Site, address};
use crate::gate::is_whole_since;
use crate::network::Weather;
use crate::operator::{MEMBERS_MIN, Step};
use crate::seeds::{self, Outcome};
use crate::size::size;

const WRITE_QUORUM: usize = 2;
const GATE_MAX: Duration = Duration::from_secs(60);

/// Shows G31.
#[test]
fn an_operator_who_waits_for_the_gate_stops_no_writes() {
    seeds::run_all("quorum with an operator", size(5, 30), &["steps"], |seed, verbose| {
        seeds::run(seed, run(seed, verbose))
    });
}

fn follower(nth: usize) -> PeerUrl {
    address(&format!("follower{nth}"))
}

async fn run(seed: u64, verbose: bool) -> Outcome {
    let mut site = Site::new(seed, verbose);
    site.network.set_weather(Weather::default());
    let mut members = Vec::from_iter(0..MEMBERS_MIN);
    for nth in &members {
        let directory = site.empty_directory();
        site.mount(&follower(*nth), directory).await;
    }
    let mut leader = start_leader(&mut site, &members);
    let current = Mutex::new(leader.quorum.clone());
    let mut acknowledged = BTreeMap::new();

    let operate = async {
        gate(&site, &leader, &members).await;
        for _ in 0..12 {
            let step = Step::draw(&mut site.rng, &mut members);
            site.note("steps");
            site.trace(&format!("{step:?}"));
            let mut directory = site.empty_directory();
            if let Some(nth) = step.stopped() {
                let own = site.unmount(&follower(nth)).await;
                if matches!(step, Step::Restart(_)) {
                    directory = own;
                }
            }
            if let Some(nth) = step.started() {
                site.mount(&follower(nth), directory).await;
            }

            // Only a restart gives the leader another list, and the gate must stay shut until then.
            let patience = Duration::from_millis(site.rng.u64(..1_000));
            let has_other_list = !matches!(step, Step::Restart(_) | Step::Replace(_));
            if has_other_list {
                assert!(timeout(patience, gate(&site, &leader, &members)).await.is_err(), "{step:?}");
                leader.kill().await;
                leader = start_leader(&mut site, &members);
                *current.lock() = leader.quorum.clone();
            }
            gate(&site, &leader, &members).await;
        }
    };
    tokio::select! {
        biased;
        () = operate => {}
        () = keep_writing(&current, &mut acknowledged) => {}
    }

    assert!(!acknowledged.is_empty() && write(&leader.quorum, "last").await.is_some());
    for (key, version) in acknowledged {
        let found = leader.quorum.read(&key, ReadOptions::default()).await.expect("it serves");
        assert_eq!(found.version, version, "{key} is lost");
    }
    leader.kill().await;
    site.stop().await
}

fn start_leader(site: &mut Site, members: &[usize]) -> Leader {
    let leader = site.start_leader("leader", members.iter().copied().map(follower).collect(), WRITE_QUORUM);
    site.network.put(&address("leader"), leader.quorum.clone());
    leader
}

/// Waits as `quorate health --sync` does with the URLs of the leader and of `members`.
async fn gate(site: &Site, leader: &Leader, members: &[usize]) {
    let begun = Instant::now();
    let mut nodes =
        Vec::from_iter(members.iter().map(|nth| site.network.node(&follower(*nth)).expect("it runs")));
    nodes.push(leader.quorum.clone());
    loop {
        let deadline = Instant::now() + Duration::from_secs(1);
        let ready = join_all(nodes.iter().map(|node| node.ready_in_sync(deadline))).await;
        let status = leader.quorum.status();
        if ready.iter().all(Result::is_ok) && is_whole_since(&status, begun) {
            return;
        }
        assert!(begun.elapsed() < GATE_MAX, "the gate stays shut: {ready:?}, {status:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn write(leader: &Replication, key: &str) -> Option<Version> {
    let change = Change::put(Value::from_json_text("1"));
    let write = Write { key: key.into(), change, quorum: None, if_version: None, is_traced: false };
    leader.write(write).await.ok().map(|written| written.version)
}

async fn keep_writing(leader: &Mutex<Replication>, acknowledged: &mut BTreeMap<String, Version>) {
    for number in 0..u64::MAX {
        let key = format!("k{number}");
        let leader = leader.lock().clone();
        if let Some(version) = write(&leader, &key).await {
            acknowledged.insert(key, version);
        }
        sleep(Duration::from_millis(10)).await;
    }
}
