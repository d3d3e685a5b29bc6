//! Expiry: what the writes of others notice when many keys expire in one second. Both modes beside etcd, where each key has a lease of its
//! own.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate::observe::LatencyRecorder;

use crate::client::Client;
use crate::measure_promises;
use crate::peers::{Cluster, Peer, Programs};
use crate::report::by_system;
use crate::rows::Work;

/// They are spread over this time.
const SPREAD: Duration = Duration::from_secs(1);
const WRITERS: u64 = 64;
/// Clients whose writes are measured.
const MEASURED: usize = 8;
/// How long the last key may stay after its time, before it is given up.
const GONE_MAX: Duration = Duration::from_secs(60);
/// The keys that expire begin with it.
const PREFIX: &str = "exp0";

const FIGURES: &[&str] = &[
    "keys that expire in one second",
    "p99 of other writes while no key expires, ms",
    "p99 of other writes while the keys expire, ms",
    "the last key outlives its TTL by, s",
];

/// The keys, and the time from the first write until the first key expires: long enough to write all of them. etcd needs two requests for
/// each, and ends a thousand leases a second.
fn extent(peer: Peer) -> (u64, Duration) {
    match peer {
        Peer::Etcd => (10_000, Duration::from_secs(60)),
        Peer::Raft => (100_000, Duration::from_secs(60)),
        _ => (100_000, Duration::from_secs(20)),
    }
}

/// Measures, and returns a table.
pub(super) fn measure(
    programs: &Programs,
    peers: &[Peer],
    commit: &str,
    machine: &str,
) -> Result<String, String> {
    let measured = measure_promises(peers, |peer| {
        let cluster = Cluster::start(peer, &Work::usual(peer), programs)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let figures = runtime.block_on(run(peer, cluster.leader)).map_err(|error| error.to_string())?;
        let Figures { before, meanwhile, gone_after } = figures;
        Ok(vec![
            extent(peer).0.to_string(),
            format!("{:.1}", before / 1e3),
            format!("{:.1}", meanwhile / 1e3),
            format!("{:.1}", gone_after.as_secs_f64()),
        ])
    })?;
    Ok(format!("Commit {commit}; {machine}.\n\n{}", by_system(FIGURES, &measured)))
}

struct Figures {
    /// In microseconds.
    before: f64,
    meanwhile: f64,
    gone_after: Duration,
}

async fn run(peer: Peer, leader: SocketAddr) -> std::io::Result<Figures> {
    let (keys, lead) = extent(peer);
    let first_expires = Instant::now() + lead;
    let fill = (0..WRITERS).map(|writer| async move {
        let mut client = Client::connect(peer, leader).await?;
        for nth in (writer..keys).step_by(WRITERS as usize) {
            let at = first_expires + SPREAD.mul_f64(nth as f64 / keys as f64);
            let ttl = at.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
            client.write(&format!("{PREFIX}{nth:08}"), "true", Some(ttl)).await?;
        }
        Ok::<(), std::io::Error>(())
    });
    join_all(fill).await.into_iter().collect::<std::io::Result<()>>()?;
    if Instant::now() > first_expires {
        return Err(std::io::Error::other(
            "the machine is too slow: keys expired while others were still being written",
        ));
    }
    let before = write_until(peer, leader, async || Ok(Instant::now() >= first_expires)).await?;
    // Not earlier: a node closes a connection on which nothing is said.
    let mut observer = Client::connect(peer, leader).await?;
    let all_due = first_expires + SPREAD;
    let mut gone_at = None;
    let meanwhile = write_until(peer, leader, async || {
        let now = Instant::now();
        if now > all_due && (observer.count(PREFIX).await? == 0 || now > all_due + GONE_MAX) {
            gone_at = Some(now);
        }
        Ok(gone_at.is_some())
    });
    let meanwhile = meanwhile.await?;
    let gone_after = gone_at.unwrap_or(all_due) - all_due;
    Ok(Figures { before, meanwhile, gone_after })
}

/// Writes until it is over, and returns the p99 in microseconds.
async fn write_until(
    peer: Peer,
    leader: SocketAddr,
    mut is_over: impl AsyncFnMut() -> std::io::Result<bool>,
) -> std::io::Result<f64> {
    let mut clients = Vec::new();
    for _ in 0..MEASURED {
        clients.push(Client::connect(peer, leader).await?);
    }
    let mut latencies = LatencyRecorder::default();
    while !is_over().await? {
        let round = clients.iter_mut().map(|client| async {
            let mut taken = Vec::with_capacity(50);
            for nth in 0..50 {
                let begun = Instant::now();
                client.write(&format!("other{nth:03}"), "true", None).await?;
                taken.push(begun.elapsed());
            }
            Ok::<_, std::io::Error>(taken)
        });
        for taken in join_all(round).await {
            taken?.into_iter().for_each(|latency| latencies.record(latency));
        }
    }
    latencies
        .summary()
        .map(|summary| summary.p99_us)
        .ok_or_else(|| std::io::Error::other("nothing was written"))
}
