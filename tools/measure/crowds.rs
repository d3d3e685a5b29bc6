//! Crowds within the documented limits: whether the leader stays, and how long a small write and a listing wait next to them.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use quorate::bench::load::{
    KEY_PREFIX, Load, LoadOptions, LoadPhase, LoadResponse, LoadWatch, RequestTemplate, RunLength, Workload,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::{Client, number_after};
use crate::peers::{self, Cluster, Peer, Programs};
use crate::report::{grouped, with_spread};
use crate::requests::{TIME_LIMIT, judge};
use crate::rows::{Operation, Work};
use crate::{Clients, clients, watches};

const MEASURED: Duration = Duration::from_secs(5);
const BYSTANDER_PAUSE: Duration = Duration::from_millis(20);
/// The keys of the listing that is timed, and the bytes of each.
const LISTED_KEYS: usize = 500;
const LISTED_BYTES: usize = 10_000;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Writes,
    Reads,
    Listings,
    /// Of one key, which one client writes.
    Watches,
}

/// A title, and the kind, clients, keys and bytes of a value.
const CROWDS: [(&str, Kind, usize, u64, usize); 5] = [
    ("5,000 writers, 256 B", Kind::Writes, 5_000, 1_000, 256),
    ("1,000 writers, 128 KiB", Kind::Writes, 1_000, 100, 128 << 10),
    ("2,000 readers, 256 KiB", Kind::Reads, 2_000, 20, 256 << 10),
    ("2,000 listings of 200 keys", Kind::Listings, 2_000, 200, 256),
    ("9,000 watches, 32 KiB", Kind::Watches, 9_000, 1, 32 << 10),
];

pub(super) fn table(programs: &Programs, peers: &[Peer], repetitions: usize) -> Result<String, String> {
    let head = [
        "crowd",
        "system",
        "requests/s",
        "elections",
        "bystander's longest wait, ms",
        "its failures",
        "listing, ms",
    ];
    let mut rows = vec![Vec::from(head.map(String::from))];
    for (title, kind, clients, keys, value_bytes) in CROWDS {
        for peer in peers.iter().copied().filter(|peer| peer.is_durable()) {
            // The kit's gRPC client only writes and reads.
            let peer = if matches!(kind, Kind::Writes | Kind::Reads) { peer } else { over_http(peer) };
            let work = Work { clients, keys, value_bytes, ..Work::usual(peer) };
            let runs: Vec<_> =
                (0..repetitions).map(|_| measure(peer, kind, &work, programs)).collect::<Result<_, _>>()?;
            let column = |nth: usize| runs.iter().filter_map(move |run| run[nth]);
            let total = |nth| {
                column(nth).reduce(|sum, count| sum + count).map_or("–".to_owned(), |sum| sum.to_string())
            };
            let figures =
                [with_spread(column(0)), total(1), with_spread(column(2)), total(3), with_spread(column(4))];
            rows.push([title.to_owned(), peer.to_string()].into_iter().chain(figures).collect());
        }
    }
    Ok(grouped(rows))
}

fn over_http(peer: Peer) -> Peer {
    if peer.is_etcd() { Peer::Etcd } else { peer }
}

/// The figures of a row. A load that breaks off has no rate.
fn measure(peer: Peer, kind: Kind, work: &Work, programs: &Programs) -> Result<[Option<f64>; 5], String> {
    let cluster = Cluster::start(peer, work, programs)?;
    let (leader, failed) = (cluster.leader, |error: io::Error| error.to_string());
    let fill = LoadPhase { is_fill: true, ..LoadPhase::closed(RunLength::Requests(work.keys)) };
    clients(peer, &Work { clients: 8, ..work.clone() }, &[leader])?(fill)?;
    let key = if peer.is_etcd() { "key00000".to_owned() } else { format!("{KEY_PREFIX}0") };
    let watches =
        (0..work.clients).filter(|_| kind == Kind::Watches).map(|_| watches::open(peer, leader, &key));
    let watches = watches.collect::<io::Result<_>>().map_err(failed)?;
    let mut crowd = match kind {
        Kind::Writes => clients(peer, work, &[leader]),
        Kind::Reads => {
            clients(peer, &Work { operation: Operation::LinearizableRead, ..work.clone() }, &[leader])
        }
        Kind::Listings => listings(peer, work, leader),
        Kind::Watches => clients(peer, &Work { clients: 1, ..work.clone() }, &[leader]),
    }?;
    let (first_term, is_over) = (term(peer, &cluster), &AtomicBool::new(false));
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed);
    let (of_watches, of_bystander) = (runtime()?, runtime()?);
    let mut client = of_bystander.block_on(Client::connect(over_http(peer), leader)).map_err(failed)?;
    for nth in 0..LISTED_KEYS {
        of_bystander
            .block_on(client.write(&format!("list{nth:04}"), &"x".repeat(LISTED_BYTES)))
            .map_err(failed)?;
    }
    let (seen, waited, listed) = thread::scope(|scope| {
        scope.spawn(|| of_watches.block_on(drain(watches, is_over)));
        let waited = scope.spawn(|| of_bystander.block_on(bystander(client, is_over)));
        let listed = scope.spawn(|| listing_ms(peer, leader));
        let seen = crowd(LoadPhase::closed(RunLength::Duration(MEASURED)));
        is_over.store(true, Ordering::Relaxed);
        (seen, waited.join(), listed.join())
    });
    drop(crowd);
    let (longest, failures) = waited.map_err(|_| "the bystander has panicked")?;
    let seen = seen.inspect_err(|error| eprintln!("{peer}: {error}")).ok();
    let rate = seen.map(|seen| seen.latency.count() as f64 / seen.elapsed.as_secs_f64());
    let elections = term(peer, &cluster).zip(first_term).map(|(last, first)| (last - first) as f64);
    Ok([rate, elections, Some(longest.as_secs_f64() * 1e3), Some(failures.into()), listed.ok().flatten()])
}

/// Writes a small key again and again. Returns its longest wait, and its failures.
async fn bystander(mut client: Client, is_over: &AtomicBool) -> (Duration, u32) {
    let (mut longest, mut failures) = (Duration::ZERO, 0);
    while !is_over.load(Ordering::Relaxed) {
        let begun = Instant::now();
        let written = timeout(TIME_LIMIT, client.write("lock", "held")).await;
        longest = longest.max(begun.elapsed());
        failures += u32::from(!matches!(written, Ok(Ok(_))));
        sleep(BYSTANDER_PAUSE).await;
    }
    (longest, failures)
}

/// The time of one listing that begins in the midst of the crowd, unless it fails.
fn listing_ms(peer: Peer, leader: SocketAddr) -> Option<f64> {
    thread::sleep(MEASURED / 3);
    let begun = Instant::now();
    let (target, body) = match peer.is_etcd() {
        true => ("POST /v3/kv/range", r#"{"key":"list","range_end":"lisu","serializable":true}"#),
        false => ("GET /data?prefix=list&consistency=local", ""),
    };
    let head = format!("{target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {}", body.len());
    let mut stream = TcpStream::connect(leader).ok()?;
    stream.set_read_timeout(Some(TIME_LIMIT)).ok()?;
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).ok()?;
    let bytes = io::copy(&mut stream, &mut io::sink()).ok()? as usize;
    (bytes > LISTED_KEYS * LISTED_BYTES).then(|| begun.elapsed().as_secs_f64() * 1e3)
}

async fn drain(watches: Vec<TcpStream>, is_over: &AtomicBool) {
    let mut readers = JoinSet::new();
    for stream in watches {
        readers.spawn(async move {
            stream.set_nonblocking(true)?;
            let mut stream =
                tokio::io::BufReader::with_capacity(32 << 10, tokio::net::TcpStream::from_std(stream)?);
            tokio::io::copy_buf(&mut stream, &mut tokio::io::sink()).await
        });
    }
    while !is_over.load(Ordering::Relaxed) {
        sleep(BYSTANDER_PAUSE).await;
    }
}

/// Clients that list all keys of the work from the leader's own copy.
fn listings(peer: Peer, work: &Work, leader: SocketAddr) -> Result<Clients, String> {
    let text = |text: &str| RequestTemplate::new(text, 0, "", 0, "");
    let request = match peer.is_etcd() {
        true => {
            text(r#"{"key":"key0","range_end":"key1","serializable":true}"#).posted_to("x", "/v3/kv/range")
        }
        false => {
            text(&format!("GET /data?prefix={KEY_PREFIX}&consistency=local HTTP/1.1\r\nhost: x\r\n\r\n"))
        }
    };
    // A listing comes in chunks. After an error, the client connects again.
    let read_answer = Box::new(|bytes: &[u8]| {
        let is_error = bytes.get(9).is_some_and(|digit| *digit != b'2');
        let response =
            || LoadResponse { length: bytes.len(), is_last: is_error, outcome: judge(!is_error, bytes) };
        Ok((is_error || bytes.ends_with(b"\r\n0\r\n\r\n")).then(response))
    });
    let (addresses, clients, workload) = (vec![leader], work.clients, Workload::new(1, 0, 1, 1));
    let options = LoadOptions { addresses, clients, timeout: TIME_LIMIT, workload, request, read_answer };
    let mut load = Load::new(options).map_err(|error| error.to_string())?;
    Ok(Box::new(move |phase| load.run(phase, &LoadWatch::default())))
}

/// The highest term of the members that respond.
fn term(peer: Peer, cluster: &Cluster) -> Option<u64> {
    let of_member = |address| {
        let (response, mark) = match peer.is_etcd() {
            true => (peers::send(address, "POST", "/v3/maintenance/status", "{}"), r#""raftTerm":""#),
            false => (peers::get(address, "/health"), r#""term":"#),
        };
        number_after(&response.ok()?, mark).ok()
    };
    cluster.addresses().filter_map(of_member).max()
}
