//! Watches: what ten thousand that wait cost the writes, and how far a thousand of one key are behind the acknowledgements. Both modes
//! beside etcd, which promises the same.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quorate::bench::load::{LoadPhase, LoadWatch, RunLength};
use quorate::observe::LatencyRecorder;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::client::Client;
use crate::measure_promises;
use crate::peers::{Cluster, Peer, Programs};
use crate::report::by_system;
use crate::requests;
use crate::rows::Work;

/// Watches that wait for changes that never come.
const IDLE: usize = 10_000;
/// Watches of one key.
const READERS: usize = 1_000;
/// Changes of that key a second.
const RATE: u64 = 1_000;
/// Clients that share them.
const WRITERS: u64 = 10;
/// Text that a watch is ready to take at once.
const READ_BYTES: usize = 16 << 10;
/// How often the first part is measured.
const REPETITIONS: usize = 3;
const MEASURED: Duration = Duration::from_secs(2);
/// The length of the second part.
const WATCHED: Duration = Duration::from_secs(10);
/// Versions that a new cluster may use for itself, at most.
const OWN_VERSIONS: u64 = 1_000;

const FIGURES: &[&str] = &[
    "10,000 idle watches: added memory of the leader, MB",
    "writes of 64 clients, with them ÷ without",
    "1,000 of one key, at 1,000 changes/s: delivered",
    "behind the acknowledgement, p50, ms",
    "p99, ms",
    "CPU time of the nodes, µs per change and watch",
];

/// Measures both, and returns a table.
pub(super) fn measure(
    programs: &Programs,
    peers: &[Peer],
    commit: &str,
    machine: &str,
) -> Result<String, String> {
    let programs = with_room(programs);
    let measured = measure_promises(peers, |peer| {
        let (ratio, megabytes) = idle(peer, &programs)?;
        let Behind { delivered, p50_ms, p99_ms, cpu_us } = busy(peer, &programs)?;
        Ok(vec![
            format!("{megabytes:.0}"),
            format!("{ratio:.3}"),
            format!("{:.1} %", 100.0 * delivered),
            format!("{p50_ms:.1}"),
            format!("{p99_ms:.1}"),
            format!("{cpu_us:.2}"),
        ])
    })?;
    Ok(format!("Commit {commit}; {machine}.\n\n{}", by_system(FIGURES, &measured)))
}

/// The same programs, with a connection limit that admits all watches.
fn with_room(programs: &Programs) -> Programs {
    let mut programs = programs.clone();
    programs.settings.push(("MAX_CONNECTIONS".into(), "20000".into()));
    programs
}

/// The kilobytes that each of [`IDLE`] watches adds to the leader of a new cluster.
pub(super) fn idle_kilobytes(peer: Peer, programs: &Programs) -> Result<f64, String> {
    let cluster = Cluster::start(peer, &Work::usual(peer), &with_room(programs))?;
    open_idle(peer, &cluster).map(|(_, megabytes)| megabytes * 1e3 / IDLE as f64)
}

/// Opens [`IDLE`] watches at the leader. Returns them, and the megabytes that they add to it.
fn open_idle(peer: Peer, cluster: &Cluster) -> Result<(Vec<TcpStream>, f64), String> {
    let without = cluster.leader_megabytes()?;
    let watches: Result<Vec<TcpStream>, _> =
        (0..IDLE).map(|nth| open(peer, cluster.leader, &format!("idle{nth:08}"))).collect();
    let watches = watches.map_err(|error| format!("a watch cannot be opened: {error}"))?;
    Ok((watches, cluster.leader_megabytes()? - without))
}

/// The rate of writes with watches that wait, as a share of the rate without, and the memory that they take.
fn idle(peer: Peer, programs: &Programs) -> Result<(f64, f64), String> {
    let (mut ratios, mut megabytes) = (Vec::new(), Vec::new());
    let work = Work::usual(peer);
    for repetition in 0..REPETITIONS {
        let cluster = Cluster::start(peer, &work, programs)?;
        let load = |length| {
            let mut load = requests::load(peer, &work, &[cluster.leader])?;
            let seen = load.run(LoadPhase::closed(RunLength::Duration(length)), &LoadWatch::default())?;
            Ok::<f64, String>(seen.latency.count() as f64 / seen.elapsed.as_secs_f64())
        };
        load(MEASURED / 2)?;
        let before = load(MEASURED)?;
        let (watches, added) = open_idle(peer, &cluster)?;
        megabytes.push(added);
        let with = load(MEASURED)?;
        drop(watches);
        let after = load(MEASURED)?;
        eprintln!(
            "{repetition} {peer}: {before:.0}/s, with watches {with:.0}/s, then {after:.0}/s, {:.0} MB",
            megabytes[repetition]
        );
        ratios.push(with / f64::midpoint(before, after));
    }
    let median = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    Ok((median(ratios), median(megabytes)))
}

/// Opens a watch of a key, and waits until it is open.
pub(super) fn open(peer: Peer, leader: SocketAddr, key: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(leader)?;
    stream.set_read_timeout(Some(requests::TIME_LIMIT))?;
    let (request, begun) = match peer {
        Peer::Etcd => {
            let body = format!(r#"{{"create_request":{{"key":"{key}"}}}}"#);
            let length = body.len();
            let head = format!("POST /v3/watch HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
            (head + &body, r#""created":true"#)
        }
        _ => (format!("GET /watch?key={key} HTTP/1.1\r\nhost: x\r\n\r\n"), "retry: 1000\n\n"),
    };
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    while memchr::memmem::find(&answer, begun.as_bytes()).is_none() {
        let mut bytes = [0; 512];
        match stream.read(&mut bytes)? {
            0 => return Err(std::io::Error::other(String::from_utf8_lossy(&answer).into_owned())),
            count => answer.extend_from_slice(&bytes[..count]),
        }
    }
    Ok(stream)
}

/// How watches keep up.
struct Behind {
    /// The share of changes that arrived.
    delivered: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Processor time of all nodes for each change that arrived at a watch.
    cpu_us: f64,
}

fn busy(peer: Peer, programs: &Programs) -> Result<Behind, String> {
    let cluster = Cluster::start(peer, &Work::usual(peer), programs)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let (_, begin) = cluster.cpu()?;
    let latencies = runtime.block_on(follow(peer, cluster.leader)).map_err(|error| error.to_string())?;
    let (_, end) = cluster.cpu()?;
    let summary = latencies.summary().ok_or("nothing was delivered")?;
    let delivered = latencies.count() as f64;
    Ok(Behind {
        delivered: delivered / (RATE * WATCHED.as_secs() * READERS as u64) as f64,
        p50_ms: summary.p50_us / 1e3,
        p99_ms: summary.p99_us / 1e3,
        cpu_us: (end - begin).as_secs_f64() * 1e6 / delivered,
    })
}

/// Returns how long after its acknowledgement each change arrived, at each watch.
async fn follow(peer: Peer, leader: SocketAddr) -> std::io::Result<LatencyRecorder> {
    let started = Instant::now();
    let micros = move || u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let writes = RATE * WATCHED.as_secs();
    // When each version was acknowledged; 0: not yet.
    let acknowledged: Arc<Vec<AtomicU64>> =
        Arc::new((0..=writes + OWN_VERSIONS).map(|_| AtomicU64::new(0)).collect());
    let latencies = Arc::new(Mutex::new(LatencyRecorder::default()));
    let mark: &[u8] = if peer == Peer::Etcd { br#""mod_revision":""# } else { b"\nid: " };
    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        let stream = open(peer, leader, "busy")?;
        stream.set_nonblocking(true)?;
        let mut stream = tokio::net::TcpStream::from_std(stream)?;
        let (acknowledged, latencies) = (acknowledged.clone(), latencies.clone());
        readers.spawn(async move {
            let (mut text, mut seen) = (Vec::new(), 0);
            while seen < writes {
                text.reserve(READ_BYTES);
                match stream.read_buf(&mut text).await {
                    Ok(1..) => {}
                    _ => break,
                }
                let now = micros();
                for version in take_numbers(&mut text, mark) {
                    let Some(acknowledged) = acknowledged.get(version) else { continue };
                    let at = acknowledged.load(Ordering::Relaxed);
                    let behind = if at == 0 { 0 } else { now.saturating_sub(at) };
                    latencies.lock().record(Duration::from_micros(behind));
                    seen += 1;
                }
            }
        });
    }
    let writers = (0..WRITERS).map(|nth| {
        let acknowledged = acknowledged.clone();
        async move {
            let mut client = Client::connect(peer, leader).await?;
            sleep(Duration::from_secs(nth) / u32::try_from(RATE).unwrap_or(1)).await;
            let mut ticks = interval(Duration::from_secs(WRITERS) / u32::try_from(RATE).unwrap_or(1));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
            for _ in 0..writes / WRITERS {
                ticks.tick().await;
                let version = client.write("busy", "aValueOfSomeLength0x", None).await?;
                if let Some(acknowledged) = acknowledged.get(version as usize) {
                    acknowledged.store(micros(), Ordering::Relaxed);
                }
            }
            Ok(())
        }
    });
    // Whatever has not come by then counts as lost.
    let readers = timeout(WATCHED * 2, readers.join_all());
    let (_, written) = tokio::join!(readers, join_all(writers));
    written.into_iter().collect::<std::io::Result<()>>()?;
    Ok(std::mem::take(&mut *latencies.lock()))
}

/// Takes the numbers behind each `mark` out of the text, and leaves what may be the beginning of the next.
fn take_numbers(text: &mut Vec<u8>, mark: &[u8]) -> Vec<usize> {
    let (mut numbers, mut read) = (Vec::new(), 0);
    while let Some(at) = memchr::memmem::find(&text[read..], mark) {
        let digits = &text[read + at + mark.len()..];
        let Some(length) = digits.iter().position(|byte| !byte.is_ascii_digit()) else { break };
        let number =
            std::str::from_utf8(&digits[..length]).ok().and_then(|digits| digits.parse::<usize>().ok());
        numbers.extend(number);
        read += at + mark.len() + length;
    }
    text.drain(..read);
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_taken_once_however_the_text_arrives() {
        let whole = b"event: write\nid: 12\ndata: {}\n\nevent: write\nid: 345\ndata: {}\n\n";
        for size in 1..whole.len() {
            let (mut text, mut numbers) = (Vec::new(), Vec::new());
            for part in whole.chunks(size) {
                text.extend_from_slice(part);
                numbers.extend(take_numbers(&mut text, b"\nid: "));
            }
            assert_eq!(numbers, [12, 345], "in parts of {size}");
        }
    }
}
