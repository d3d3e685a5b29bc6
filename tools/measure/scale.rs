//! What a million keys cost: writes beside those to a hundred keys, memory, and the time that restarts take.
//!
//! Each repetition fills a new cluster of each system, in turn. A figure that a system has no counterpart of is left out: a Valkey
//! primary without a disk restarts empty, and empties its replicas.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use quorate::bench::load::{Load, LoadFigures, LoadPhase, LoadWatch, RunLength};
use quorate::observe::LatencyRecorder;

use crate::peers::{Cluster, Memory, Peer, Programs, ask, is_ready, send};
use crate::report::{by_system, with_spread};
use crate::requests;
use crate::rows::{Disks, Operation, Work};

const VALUE_BYTES: usize = 100;
/// As many as a transaction may write, here and in etcd, unless a setting says otherwise.
const KEYS_AT_ONCE: u64 = 128;
/// Clients that fill a cluster with transactions.
const FILLERS: usize = 8;
/// Clients that write while a follower comes back.
const RESYNC_WRITERS: usize = 16;
/// Anything that takes longer than this has failed.
const TIME_LIMIT: Duration = Duration::from_secs(120);
/// Between two attempts to write to a cluster that restarts.
const POLL: Duration = Duration::from_millis(5);
/// The time for which a cluster is watched to see whether it is idle.
const IDLE_WINDOW: Duration = Duration::from_millis(400);
/// The load between two questions whether a follower is back.
const RESYNC_POLL: RunLength = RunLength::Duration(Duration::from_millis(50));

const IN_MEMORY: [&str; 12] = [
    "64 clients, 100 keys: writes/s",
    "first writes of all keys: writes/s",
    "÷ those with 100 keys",
    "the longest of them, ms",
    "memory of a follower then, MB",
    "memory of the leader, MB",
    "16 writers: p99, ms",
    "a follower killed and back under them, s",
    "their p99 meanwhile ÷ steady state",
    "their writes/s meanwhile ÷ steady state",
    "the leader killed and restarted, until writes, s",
    "a follower's peak memory meanwhile ÷ steady state",
];

const ON_DISK: [&str; 8] = [
    "64 clients, 100 keys: writes/s",
    "all keys, at random: writes/s",
    "÷ those with 100 keys",
    "p99.9 with 100 keys, ms",
    "p99.9 with all keys, snapshots included, ms",
    "the longest of them, ms",
    "memory of the leader then, MB",
    "all three killed and restarted, until writes, s",
];

/// The size of the measurement.
pub(super) struct Scale {
    pub keys: u64,
    pub repetitions: usize,
    /// Of a load that is not counted in keys.
    pub measured: RunLength,
    pub warm_up: RunLength,
}

/// A column of a table.
pub(super) struct System {
    pub name: String,
    pub peer: Peer,
    pub programs: Programs,
}

impl Scale {
    /// Measures, and returns a table of medians for the systems in memory, and one for those on disk.
    pub(super) fn measure(&self, systems: &[System]) -> Result<String, String> {
        let mut runs: BTreeMap<&str, Vec<Vec<f64>>> = BTreeMap::new();
        for repetition in 1..=self.repetitions {
            for system in systems {
                let figures =
                    if system.peer.is_durable() { self.on_disk(system) } else { self.in_memory(system) };
                let figures = figures.map_err(|error| format!("{}: {error}", system.name))?;
                eprintln!("{repetition} {:<16} {figures:.2?}", system.name);
                runs.entry(&system.name).or_default().push(figures);
            }
        }
        let mut text = String::new();
        for (rows, is_durable) in [(&IN_MEMORY[..], false), (&ON_DISK[..], true)] {
            let column = |system: &System| {
                let runs = runs.get(&*system.name)?;
                Some((system.name.clone(), (0..rows.len()).map(|row| cell(runs, row)).collect()))
            };
            let alike = systems.iter().filter(|system| system.peer.is_durable() == is_durable);
            let columns: Vec<(String, Vec<String>)> = alike.filter_map(column).collect();
            if !columns.is_empty() {
                text += &format!("\n{}", by_system(rows, &columns));
            }
        }
        Ok(text)
    }

    /// The figures of [`IN_MEMORY`].
    fn in_memory(&self, system: &System) -> Result<Vec<f64>, String> {
        let (peer, work) = (system.peer, self.work(system));
        let mut cluster = Cluster::start(peer, &work, &system.programs)?;
        let fill = LoadPhase { is_fill: true, ..LoadPhase::closed(RunLength::Requests(self.keys)) };
        let (few, filled) = self.beside_few_keys(system, &cluster, fill)?;
        let mut figures =
            vec![rate(&few), rate(&filled), rate(&filled) / rate(&few), millis(&filled.latency, 1.0)];
        figures.extend([cluster.megabytes(1, Memory::Now)?, cluster.leader_megabytes()?]);
        figures.extend(self.resync(peer, &work, &mut cluster)?);
        if peer == Peer::Quorate {
            let before = cluster.megabytes(1, Memory::Now)?;
            cluster.forget_peak(1)?;
            figures.push(restart(peer, &work, &mut cluster, &[0])?);
            figures.push(cluster.megabytes(1, Memory::Peak)? / before);
        }
        Ok(figures)
    }

    /// The figures of [`ON_DISK`].
    fn on_disk(&self, system: &System) -> Result<Vec<f64>, String> {
        let (peer, work) = (system.peer, self.work(system));
        let mut cluster = Cluster::start(peer, &work, &system.programs)?;
        fill(peer, &work, cluster.leader)?;
        // A member writes a snapshot when its log is as large as the last one: once in about as many writes as it has keys.
        let length = if peer == Peer::Raft { RunLength::Requests(self.keys) } else { self.measured };
        let (few, many) = self.beside_few_keys(system, &cluster, LoadPhase::closed(length))?;
        let mut figures =
            vec![rate(&few), rate(&many), rate(&many) / rate(&few), millis(&few.latency, 0.999)];
        figures.extend([
            millis(&many.latency, 0.999),
            millis(&many.latency, 1.0),
            cluster.leader_megabytes()?,
        ]);
        figures.push(restart(peer, &work, &mut cluster, &[0, 1, 2])?);
        Ok(figures)
    }

    fn work(&self, system: &System) -> Work {
        Work { keys: self.keys, value_bytes: VALUE_BYTES, ..Work::usual(system.peer) }
    }

    /// Runs a phase on the cluster with `many` keys, and returns its figures after those of another cluster with few. That is measured before
    /// and after, because the speed of the machine drifts.
    fn beside_few_keys(
        &self,
        system: &System,
        many: &Cluster,
        phase: LoadPhase,
    ) -> Result<(LoadFigures, LoadFigures), String> {
        let work = Work { value_bytes: VALUE_BYTES, ..Work::usual(system.peer) };
        let cluster = Cluster::start(system.peer, &work, &system.programs)?;
        let mut writers = load(system.peer, &work, &cluster)?;
        let mut run_few = || {
            // A snapshot that the other cluster still writes would slow this one down, and flatter the ratio.
            if seconds_until(Instant::now(), || is_idle(many)).is_err() {
                eprintln!("{} is busy without clients", system.name);
            }
            self.run_warm(&mut writers)
        };
        let mut few = run_few()?;
        let figures = run(&mut load(system.peer, &self.work(system), many)?, phase)?;
        add(&mut few, &run_few()?);
        Ok((few, figures))
    }

    fn run_warm(&self, load: &mut Load) -> Result<LoadFigures, String> {
        run(load, LoadPhase::closed(self.warm_up))?;
        run(load, LoadPhase::closed(self.measured))
    }

    /// Restarts the last follower under load. Returns the writers' p99 before, the seconds until the follower is back, and the writers'
    /// p99 and rate meanwhile as multiples of those before.
    fn resync(&self, peer: Peer, work: &Work, cluster: &mut Cluster) -> Result<[f64; 4], String> {
        let mut writers = load(peer, &Work { clients: RESYNC_WRITERS, ..work.clone() }, cluster)?;
        let before = self.run_warm(&mut writers)?;
        let (killed, follower) = (Instant::now(), cluster.address(work.followers));
        cluster.restart(&[work.followers])?;
        // On a thread of its own: the follower may be slow to answer, and the writers must not pause for that.
        let is_back = thread::spawn(move || seconds_until(killed, || is_ready(peer, follower, 0)));
        let mut meanwhile = LoadFigures::default();
        while !is_back.is_finished() {
            add(&mut meanwhile, &run(&mut writers, LoadPhase::closed(RESYNC_POLL))?);
        }
        let seconds = is_back.join().map_err(|_| "the thread that asks the follower has failed")??;
        let p99 = millis(&before.latency, 0.99);
        Ok([p99, seconds, millis(&meanwhile.latency, 0.99) / p99, rate(&meanwhile) / rate(&before)])
    }
}

/// The median of one figure over all runs, and its range.
fn cell(runs: &[Vec<f64>], row: usize) -> String {
    with_spread(runs.iter().filter_map(|figures| figures.get(row).copied()))
}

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
    let mut cluster = Cluster::start(peer, &work, programs)?;
    fill(peer, &work, cluster.leader)?;
    seconds_until(Instant::now(), || is_idle(&cluster))?;
    let follower = usize::from(cluster.address(0) == cluster.leader);
    let (leader_megabytes, follower_megabytes) =
        (cluster.leader_megabytes()?, cluster.megabytes(follower, Memory::Now)?);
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
    matches!((before, cluster.cpu()), (Ok((_, before)), Ok((_, after))) if after < before + IDLE_WINDOW / 10)
}

fn add(sum: &mut LoadFigures, more: &LoadFigures) {
    sum.latency.add(&more.latency);
    sum.elapsed += more.elapsed;
}

fn rate(figures: &LoadFigures) -> f64 {
    figures.latency.count() as f64 / figures.elapsed.as_secs_f64()
}

fn millis(latency: &LatencyRecorder, quantile: f64) -> f64 {
    latency.quantile(quantile).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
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

/// Writes all keys, in transactions.
fn fill(peer: Peer, work: &Work, leader: SocketAddr) -> Result<(), String> {
    write_rounds(peer, work, leader, 1)
}

/// Brings a cluster into its steady state with that many writes, which fill its backlog and its history. etcd
/// has no such state: it keeps every revision.
pub(super) fn age(peer: Peer, work: &Work, cluster: &Cluster, writes: u64) -> Result<(), String> {
    if writes == 0 || !matches!(peer, Peer::Quorate | Peer::Raft | Peer::Valkey | Peer::Redis) {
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
