//! What a raft cluster does when something fails: how long writes stop, how long a member takes to catch up, and whether load, busy
//! cores and a slow disk cause needless elections.
//!
//! The leader of three members is killed or frozen, and a client writes to the other two until one write is acknowledged. The failed
//! member is then restarted, and the next failure hits whoever leads now. etcd gets the same client.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use quorate::bench::load::{LoadPhase, LoadWatch, RunLength};
use quorate::bench::report::numbers::figure as number;
use quorate::bench::report::table::markdown;

use crate::peers::{self, Cluster, Peer, Programs};
use crate::report::with_spread;
use crate::rows::Work;
use crate::scale::is_acknowledged;
use crate::{Section, requests, rolling};

/// How often a leader is killed, and how often one is frozen.
const FAILURES: usize = 20;
/// Entries that a node misses before it catches up.
const ENTRIES_MISSED: u64 = 10_000;
/// The long load.
const LONG: Duration = Duration::from_secs(60);
/// The load while others keep the cores and the disk busy.
const DISTURBED: Duration = Duration::from_secs(30);
/// How often a leader is killed amid that.
const DISTURBED_KILLS: usize = 10;
/// Threads that do nothing but write that many bytes and sync them, where the members' data is.
const SYNCERS: usize = 2;
const SYNCED_BYTES: usize = 1 << 20;
/// Anything that takes longer than this has failed.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// Between two looks at a node.
const POLL: Duration = Duration::from_millis(2);
/// Between the starts of two attempts to write.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(10);
/// Our default election timeouts for etcd, which waits between once and twice its timeout. The heartbeat is a tenth, as by default.
const ETCD_LIKE_OURS: &[&str] = &["--election-timeout=150", "--heartbeat-interval=15"];

/// The parts of `scripts/failover.sh`, by their names for `--rows`.
pub(super) const SECTIONS: [(&str, Section); 5] = [
    ("elections", |args, programs| table(programs, &args.peers, FAILURES)),
    ("rolling restart", |args, programs| rolling::table(programs, args.repetitions)),
    ("catch-up", |_, programs| catch_up(programs)),
    ("load", |_, programs| long_load(&start(Peer::Raft, programs)?, LONG)),
    ("busy", |_, programs| on_a_busy_machine(programs)),
];

#[derive(Clone, Copy, Debug)]
enum Failure {
    Kill,
    Freeze,
}

pub(super) fn start(peer: Peer, programs: &Programs) -> Result<Cluster, String> {
    Cluster::start(peer, &Work::usual(peer), programs)
}

fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> Result<T, String> {
    let begun = Instant::now();
    while begun.elapsed() < TIME_LIMIT {
        if let Some(found) = look() {
            return Ok(found);
        }
        thread::sleep(POLL);
    }
    Err(format!("no {what} within {TIME_LIMIT:?}"))
}

pub(super) fn leader(peer: Peer, cluster: &Cluster) -> Result<usize, String> {
    wait_for("leader", || (0..3).find(|nth| peers::leads(peer, cluster.address(*nth))))
}

/// A number in a member's `/health`.
fn health(member: SocketAddr, name: &str) -> Result<u64, String> {
    wait_for(name, || {
        let body = peers::get(member, "/health").ok()?;
        let (_, rest) = body.split_once(&format!("\"{name}\":"))?;
        rest.split(|byte: char| !byte.is_ascii_digit()).next()?.parse().ok()
    })
}

/// Writes to these members in turn, and returns the time of the first acknowledgement. No attempt waits for an earlier one, which may
/// have been forwarded to a frozen leader: so no timeout of the client decides the result.
fn next_write(peer: Peer, members: &[SocketAddr]) -> Result<Instant, String> {
    let (begun, (acknowledge, acknowledged)) = (Instant::now(), channel());
    for &member in members.iter().cycle().take_while(|_| begun.elapsed() < TIME_LIMIT) {
        let (write, acknowledge) = (requests::write_all(peer, &Work::usual(peer), 0..1), acknowledge.clone());
        thread::spawn(move || is_acknowledged(member, &write).then(|| acknowledge.send(Instant::now())));
        if let Ok(at) = acknowledged.recv_timeout(ATTEMPT_INTERVAL) {
            return Ok(at);
        }
    }
    Err(format!("no write was acknowledged within {TIME_LIMIT:?}"))
}

/// The milliseconds from a failure of the leader to the next acknowledged write.
fn fail_over(peer: Peer, cluster: &mut Cluster, failure: Failure) -> Result<f64, String> {
    // Lets the last restart settle. The pause is random, so that failures do not keep step with the members' timers.
    thread::sleep(Duration::from_millis(fastrand::u64(300..400)));
    for nth in 0..3 {
        next_write(peer, &[cluster.address(nth)])?;
    }
    let leader = leader(peer, cluster)?;
    let failed = Instant::now();
    match failure {
        Failure::Kill => cluster.kill(leader),
        Failure::Freeze => cluster.freeze(leader)?,
    }
    let pause = millis(next_write(peer, &[1, 2].map(|nth| cluster.address((leader + nth) % 3)))? - failed);
    eprintln!("{peer}, {failure:?}: the next write after {pause:.0} ms");
    cluster.restart(&[leader])?;
    cluster.wait_until_ready()?;
    Ok(pause)
}

fn fail_often(peer: Peer, cluster: &mut Cluster, failure: Failure, count: usize) -> Result<String, String> {
    let pauses: Result<Vec<f64>, String> = (0..count).map(|_| fail_over(peer, cluster, failure)).collect();
    Ok(with_spread(pauses?.into_iter()))
}

pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// A table of the pauses of writes after `count` failures of each kind. etcd has rows if it is among `peers`, and installed.
pub(super) fn table(programs: &Programs, peers: &[Peer], count: usize) -> Result<String, String> {
    let mut systems = vec![("raft", Peer::Raft, programs.clone())];
    if peers.iter().any(|peer| peer.is_etcd()) && programs.version(Peer::Etcd).is_some() {
        let like_ours = Programs { etcd_flags: ETCD_LIKE_OURS, ..programs.clone() };
        systems.push(("etcd with its defaults", Peer::Etcd, programs.clone()));
        systems.push(("etcd with quorate's timeouts", Peer::Etcd, like_ours));
    }
    let head = ["system", "failures of each kind", "leader killed, ms", "leader frozen, ms"];
    let mut table = vec![head.map(str::to_owned).to_vec()];
    for (name, peer, programs) in systems {
        let mut cluster = start(peer, &programs)?;
        let killed = fail_often(peer, &mut cluster, Failure::Kill, count)?;
        let frozen = fail_often(peer, &mut cluster, Failure::Freeze, count)?;
        table.push(vec![name.to_owned(), count.to_string(), killed, frozen]);
    }
    Ok(markdown(&table))
}

/// Describes how long a member that missed [`ENTRIES_MISSED`] entries takes to apply them.
fn catch_up(programs: &Programs) -> Result<String, String> {
    let mut cluster = start(Peer::Raft, programs)?;
    let away = usize::from(cluster.address(0) == cluster.leader);
    cluster.kill(away);
    let applied = |member| health(member, "last_applied");
    let goal = applied(cluster.leader)? + ENTRIES_MISSED;
    let work = Work { clients: 4, ..Work::usual(Peer::Raft) };
    let mut load = requests::load(Peer::Raft, &work, &[cluster.leader])?;
    while applied(cluster.leader)? < goal {
        load.run(LoadPhase::closed(crate::lasting(0.5)), &LoadWatch::default())?;
    }
    let (goal, begun) = (applied(cluster.leader)?, Instant::now());
    cluster.restart(&[away])?;
    applied(cluster.address(away))?;
    let responded = Instant::now();
    wait_for("catch-up", || applied(cluster.address(away)).ok().filter(|applied| *applied >= goal))?;
    Ok(format!(
        "A member that missed {} entries has applied them {} ms after its start, {} ms after its first response.\n",
        number(ENTRIES_MISSED as f64),
        number(millis(begun.elapsed())),
        number(millis(responded.elapsed())),
    ))
}

fn on_a_busy_machine(programs: &Programs) -> Result<String, String> {
    let mut cluster = start(Peer::Raft, programs)?;
    let disturbance = Disturbance::start(&cluster.folder);
    let load = long_load(&cluster, DISTURBED)?;
    let pauses = fail_often(Peer::Raft, &mut cluster, Failure::Kill, DISTURBED_KILLS)?;
    Ok(format!(
        "While {} threads compute and {SYNCERS} write and fsync {} MiB ({} times in all), {load}\
         After each of {DISTURBED_KILLS} kills of the leader amid that, the next write took {pauses} ms.\n",
        spinners(),
        SYNCED_BYTES >> 20,
        number(disturbance.end()? as f64),
    ))
}

/// Runs a load of that length, and describes it. No member fails, so each new term is a needless election.
fn long_load(cluster: &Cluster, length: Duration) -> Result<String, String> {
    let mut load = requests::load(Peer::Raft, &Work::usual(Peer::Raft), &[cluster.leader])?;
    let mut run = |length| load.run(LoadPhase::closed(RunLength::Duration(length)), &LoadWatch::default());
    let figure = |name: &str| health(cluster.leader, name);
    run(Duration::from_secs(1))?;
    let (term, applied) = (figure("term")?, figure("last_applied")?);
    let seen = run(length)?;
    let [p50, p99, p999, longest] = [0.5, 0.99, 0.999, 1.0]
        .map(|quantile| number(seen.latency.quantile(quantile).map_or(f64::NAN, millis)));
    Ok(format!(
        "{} s at 64 clients: {} writes/s in {} entries, {} errors; p50 {p50} ms, p99 {p99} ms, p99.9 {p999} ms, \
         longest {longest} ms. Needless elections: {}.\n",
        length.as_secs(),
        number(seen.latency.count() as f64 / seen.elapsed.as_secs_f64()),
        number((figure("last_applied")? - applied) as f64),
        seen.errors.count(),
        figure("term")? - term,
    ))
}

/// Threads that do nothing but compute: twice as many as there are processors.
fn spinners() -> usize {
    2 * thread::available_parallelism().map_or(1, usize::from)
}

/// Others on the same machine, who want its processors and its disk for themselves.
struct Disturbance {
    is_over: Arc<AtomicBool>,
    spinners: Vec<thread::JoinHandle<()>>,
    syncers: Vec<thread::JoinHandle<io::Result<u64>>>,
}

impl Disturbance {
    fn start(folder: &Path) -> Disturbance {
        let is_over = Arc::new(AtomicBool::new(false));
        let spinners = (0..spinners()).map(|_| {
            let is_over = is_over.clone();
            thread::spawn(move || while !is_over.load(Ordering::Relaxed) {})
        });
        let syncers = (0..SYNCERS).map(|nth| {
            let (is_over, path) = (is_over.clone(), folder.join(format!("disturbance-{nth}")));
            thread::spawn(move || {
                let (file, bytes) = (File::create(path)?, vec![1; SYNCED_BYTES]);
                let mut synced = 0;
                while !is_over.load(Ordering::Relaxed) {
                    file.write_all_at(&bytes, 0)?;
                    file.sync_data()?;
                    synced += 1;
                }
                Ok(synced)
            })
        });
        let (spinners, syncers) = (spinners.collect(), syncers.collect());
        Disturbance { is_over, spinners, syncers }
    }

    /// Ends it. Returns the number of syncs.
    fn end(mut self) -> Result<u64, String> {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = std::mem::take(&mut self.syncers).into_iter().map(|syncer| match syncer.join() {
            Ok(synced) => synced.map_err(|error| format!("the disk was not kept busy: {error}")),
            Err(_) => Err("a thread that keeps the disk busy has panicked".to_owned()),
        });
        ended.sum()
    }
}

impl Drop for Disturbance {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for spinner in std::mem::take(&mut self.spinners) {
            // It has nothing to say.
            let _ = spinner.join();
        }
    }
}
