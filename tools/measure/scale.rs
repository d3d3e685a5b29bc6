//! What a million keys cost: memory, and the time that restarts take. Also the writes that age a cluster.
//!
//! Valkey's restart is left out: a primary without a disk restarts empty, and empties its replicas.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use quorate::bench::load::{Load, LoadFigures, LoadPhase, LoadWatch, RunLength};

use crate::peers::{Cluster, Peer, Programs, ask, send};
use crate::requests;
use crate::rows::{Disks, Operation, Work};

const VALUE_BYTES: usize = 100;
/// As many as a transaction may write, here and in etcd, unless a setting says otherwise.
const KEYS_AT_ONCE: u64 = 128;
/// Clients that fill a cluster with transactions.
const FILLERS: usize = 8;
/// Anything that takes longer than this has failed.
const TIME_LIMIT: Duration = Duration::from_secs(120);
/// Between two attempts to write to a cluster that restarts.
const POLL: Duration = Duration::from_millis(5);
/// The time for which a cluster is watched to see whether it is idle.
const IDLE_WINDOW: Duration = Duration::from_millis(400);

/// What a cluster that holds many keys takes, without any load.
pub(super) struct Footprint {
    pub leader_megabytes: f64,
    pub follower_megabytes: f64,
    /// From the kill of the leader (with disks, of all nodes) to the next acknowledged write. Only of this project.
    pub restart_seconds: Option<f64>,
}

/// Fills a new cluster in batches, lets it settle, reads its memory, and restarts it.
pub(super) fn footprint(peer: Peer, work: Work, programs: &Programs) -> Result<Footprint, String> {
    let work = Work { value_bytes: VALUE_BYTES, ..work };
    let mut cluster = filled(peer, &work, programs)?;
    let follower = usize::from(cluster.address(0) == cluster.leader);
    let (leader_megabytes, follower_megabytes) = (cluster.leader_megabytes()?, cluster.megabytes(follower)?);
    let killed = Vec::from_iter(if peer.is_durable() || work.disks != Disks::None {
        0..=work.followers
    } else {
        0..=0
    });
    let restart_seconds = peer.is_own().then(|| restart(peer, &work, &mut cluster, &killed)).transpose()?;
    Ok(Footprint { leader_megabytes, follower_megabytes, restart_seconds })
}

fn load(peer: Peer, work: &Work, cluster: &Cluster) -> Result<Load, String> {
    requests::load(peer, work, &[cluster.leader])
}

/// Fails if any write fails.
fn run(load: &mut Load, phase: LoadPhase) -> Result<LoadFigures, String> {
    let figures = load.run(phase, &LoadWatch::default())?;
    figures.errors.describe().map_or(Ok(figures), Err)
}

/// Watches a cluster for a moment. Returns true if its nodes have used less than a tenth of a processor.
fn is_idle(cluster: &Cluster) -> bool {
    let before = cluster.cpu();
    thread::sleep(IDLE_WINDOW);

    // A reading can be lower than the one before, if a thread has ended.
    matches!((before, cluster.cpu()), (Ok(before), Ok(after)) if after < before + IDLE_WINDOW / 10)
}

/// Kills these nodes and starts them again. Returns the seconds until a write is acknowledged.
fn restart(peer: Peer, work: &Work, cluster: &mut Cluster, nodes: &[usize]) -> Result<f64, String> {
    let (write, killed) = (requests::write_all(peer, work, 0..1), Instant::now());
    cluster.restart(nodes)?;
    seconds_until(killed, || is_acknowledged(cluster.leader, &write))
}

fn seconds_until(since: Instant, is_done: impl Fn() -> bool) -> Result<f64, String> {
    while !is_done() {
        if since.elapsed() > TIME_LIMIT {
            return Err(format!("the cluster was not ready within {TIME_LIMIT:?}"));
        }
        thread::sleep(POLL);
    }
    Ok(since.elapsed().as_secs_f64())
}

/// Starts a cluster, writes all keys in transactions, and lets it settle.
pub(super) fn filled(peer: Peer, work: &Work, programs: &Programs) -> Result<Cluster, String> {
    let cluster = Cluster::start(peer, work, programs)?;
    write_rounds(peer, work, cluster.leader, 1)?;
    seconds_until(Instant::now(), || is_idle(&cluster))?;
    Ok(cluster)
}

/// Brings a cluster into its steady state with that many writes, which fill its backlog and its history. etcd
/// has no such state: it keeps every revision.
pub(super) fn age(peer: Peer, work: &Work, cluster: &Cluster, writes: u64) -> Result<(), String> {
    if writes == 0 || peer.is_etcd() {
        return Ok(());
    }

    // Transactions are quicker, but large values or a `--set` may put them beyond the node's limits.
    let transaction = requests::write_all(peer, work, 0..work.keys.min(KEYS_AT_ONCE));
    if !peer.is_own() || is_acknowledged(cluster.leader, &transaction) {
        write_rounds(peer, work, cluster.leader, writes.div_ceil(work.keys))?;
    } else {
        let writing = Work { operation: Operation::Write, clients: FILLERS, ..work.clone() };
        run(&mut load(peer, &writing, cluster)?, LoadPhase::closed(RunLength::Requests(writes)))?;
    }
    seconds_until(Instant::now(), || is_idle(cluster)).map(drop)
}

/// The leader's memory after that many single writes to the few keys of the work.
pub(super) fn small_store_megabytes(
    peer: Peer,
    work: &Work,
    programs: &Programs,
    writes: u64,
) -> Result<f64, String> {
    let cluster = Cluster::start(peer, work, programs)?;
    run(&mut load(peer, work, &cluster)?, LoadPhase::closed(RunLength::Requests(writes)))?;
    seconds_until(Instant::now(), || is_idle(&cluster))?;
    cluster.leader_megabytes()
}

/// Writes each key that often, in transactions.
fn write_rounds(peer: Peer, work: &Work, leader: SocketAddr, rounds: u64) -> Result<(), String> {
    let write_some = |filler: usize| {
        let firsts = (0..rounds).flat_map(|_| (0..work.keys).step_by(KEYS_AT_ONCE as usize));
        firsts.skip(filler).step_by(FILLERS).try_for_each(|first| {
            let keys = first..(first + KEYS_AT_ONCE).min(work.keys);
            let is_written = || match peer {
                Peer::Valkey | Peer::Redis => ask(leader, &requests::set_all(work, keys.clone()))
                    .is_ok_and(|response| response.starts_with("+OK")),
                _ => is_acknowledged(leader, &requests::write_all(peer, work, keys.clone())),
            };
            seconds_until(Instant::now(), is_written).map(drop)
        })
    };
    thread::scope(|scope| {
        let fillers: Vec<_> = (0..FILLERS).map(|filler| scope.spawn(move || write_some(filler))).collect();
        fillers.into_iter().try_for_each(|filler| filler.join().map_err(|_| "a writer has failed")?)
    })
}

/// Posts a write, and returns whether it succeeded.
pub(super) fn is_acknowledged(node: SocketAddr, (path, body): &(&str, String)) -> bool {
    send(node, "POST", path, body).is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}
