//! A cluster comes up by itself, although a disk is slow or the last leader lingers.

use std::time::Duration;

use quorate::address::PeerUrl;
use quorate::replication::outcome::Write;
use quorate::store::{Change, Value};
use tokio::time::{Instant, sleep};

use super::site::{Directory, HEARTBEAT, Leader, Site, address};
use crate::network::Weather;
use crate::node::Node as _;
use crate::seeds;

const SECOND: Duration = Duration::from_secs(1);

fn followers() -> Vec<PeerUrl> {
    vec![address("f0"), address("f1")]
}

async fn mount_empty(site: &mut Site, url: &PeerUrl) {
    let directory: Directory = site.empty_directory();
    site.mount(url, directory).await;
}

fn message(leader: &Leader) -> String {
    leader.quorum.status().message.unwrap_or_default()
}

async fn wait_whole(site: &Site, leader: &Leader) {
    let deadline: Instant = Instant::now() + 60 * SECOND;
    while !site.is_whole(leader) {
        assert!(Instant::now() < deadline, "not whole: {}", message(leader));
        sleep(HEARTBEAT).await;
    }
}

/// Two followers, and their leader `first`.
async fn whole_cluster() -> (Site, Leader) {
    let mut site: Site = Site::new(1, false);
    site.network.set_weather(Weather::default());
    for url in followers() {
        mount_empty(&mut site, &url).await;
    }

    let first: Leader = site.start_leader("first", followers(), 1);
    wait_whole(&site, &first).await;
    (site, first)
}

/// Keeps out a snapshot that begins again whenever the follower waits too long for its disk.
#[test]
fn a_follower_with_a_slow_disk_gets_the_store() {
    seeds::run(1, async {
        let (mut site, leader) = whole_cluster().await;
        let slow: PeerUrl = address("f1");
        site.unmount(&slow).await;
        let value: Value = Value::from_json_text(&format!("\"{}\"", "x".repeat(100_000)));
        for nth in 0..160 {
            let change: Change = Change::put(value.clone());
            let key = format!("k{nth}").into();
            let write: Write = Write { key, change, quorum: None, if_version: None, is_traced: false };
            leader.quorum.write(write).await.expect("one follower is enough");
        }

        // One transaction is no stall here, but two in a row are.
        site.disk_latency = Duration::from_millis(800);
        mount_empty(&mut site, &slow).await;
        wait_whole(&site, &leader).await;
        let follower = site.network.node(&slow).expect("it runs");
        assert_eq!(follower.page("", None, usize::MAX).expect("it serves").len(), 160);

        leader.kill().await;
        site.stop().await;
    });
}

/// Keeps out a leader that was started by mistake, and takes over weeks later.
/// Shows Q31.
#[test]
fn a_second_leader_gives_up_and_stays_out_at_the_first_ones_restart() {
    seeds::run(1, async {
        let (mut site, first) = whole_cluster().await;
        let second: Leader = site.start_leader("second", followers(), 1);
        sleep(16 * SECOND).await;
        assert!(site.is_whole(&first), "{}", message(&first));

        first.kill().await;
        sleep(5 * SECOND).await;
        assert!(message(&second).contains("stays out"), "{}", message(&second));
        let first: Leader = site.start_leader("first", followers(), 1);
        wait_whole(&site, &first).await;

        first.kill().await;
        second.kill().await;
        site.stop().await;
    });
}

/// Keeps out a cluster without a leader, after the old one was slow to stop.
#[test]
fn a_successor_outwaits_a_leader_that_stops_slowly() {
    seeds::run(1, async {
        let (mut site, first) = whole_cluster().await;
        let second: Leader = site.start_leader("second", followers(), 1);
        sleep(14 * SECOND).await;
        assert!(site.is_whole(&first), "{}", message(&first));

        first.kill().await;
        wait_whole(&site, &second).await;

        second.kill().await;
        site.stop().await;
    });
}

/// Keeps out a successor that gives way to a dead leader, whose heartbeats have waited at a paused follower.
#[test]
fn a_paused_follower_does_not_keep_a_dead_leader_alive() {
    seeds::run(1, async {
        let (mut site, first) = whole_cluster().await;
        let second: Leader = site.start_leader("second", followers(), 1);
        sleep(SECOND).await;
        site.network.pause(&address("f1"));
        sleep(SECOND).await;
        first.kill().await;

        // With W = 1, the successor needs both followers.
        sleep(20 * SECOND).await;
        site.network.resume_all();
        wait_whole(&site, &second).await;

        second.kill().await;
        site.stop().await;
    });
}
