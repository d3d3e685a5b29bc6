//! What programs get: calls of the client libraries and the command, compared with the clients of Valkey and
//! etcd.
//!
//! Every call checks its result, so that a failure cannot look fast. Starting and filling a cluster takes
//! longer than most rows do, so consecutive rows with the same keys share one, which is idle during the other
//! system's turn.

mod command;
mod rust;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate::bench::load::KEY_PREFIX;
use quorate::bench::report::numbers::{figure as number, spread};
use quorate::bench::report::table::markdown;

use crate::peers::{self, Cluster, Peer, Programs};
use crate::report::{self, Line};
use crate::rows::{BASE, Figures, Row, Work};
use crate::{Args, Clocks, OTHER_BUILD, scale};

/// Runs, at most. Each fills etcd anew.
const RUNS_MAX: usize = 3;
/// How long a call is repeated, first unmeasured and then measured. Each phase has at least one call.
const WARM_UP: Duration = Duration::from_millis(100);
const MEASURED: Duration = Duration::from_millis(500);
/// The keys of the rows that list, import, save or delete a whole store.
const MANY_KEYS: u64 = 300_000;

/// What a row times.
#[derive(Clone, Copy)]
enum Call {
    /// A call of `python.py`, by its name there.
    Python(&'static str),
    Rust(rust::Call),
    Command(command::Call),
}

/// A call, and the client that it is compared with.
struct Case {
    call: Call,
    /// The keys that the store has before the call.
    keys: u64,
    peer_client: &'static str,
}

const fn valkey(title: &'static str, call: Call, keys: u64, peer_client: &'static str) -> Row<Case> {
    Row { title, work: Case { call, keys, peer_client }, peers: &[Peer::Quorate, Peer::Valkey] }
}

const fn python(title: &'static str, name: &'static str, peer_client: &'static str) -> Row<Case> {
    valkey(title, Call::Python(name), 0, peer_client)
}

const fn etcd(title: &'static str, call: command::Call, peer_client: &'static str) -> Row<Case> {
    let work = Case { call: Call::Command(call), keys: MANY_KEYS, peer_client };
    Row { title, work, peers: &[Peer::Raft, Peer::EtcdGrpc] }
}

const ROWS: &[Row<Case>] = &[
    python("Python: `get`", "get", "redis-py"),
    python("Python: `get`, `latest`", "get_latest", "redis-py"),
    python("Python: `put`", "put", "redis-py"),
    python("Python: `increment`", "increment", "redis-py"),
    python("Python: `get` of 200 KB", "get_large", "redis-py"),
    python("Python: `put` of 200 KB", "put_large", "redis-py"),
    python("Python: lock and release", "lock", "redis-py's lock"),
    python("Python: transaction of 100 puts", "transaction", "redis-py, `MULTI`"),
    python("asyncio: `get` in 64 tasks", "get_in_tasks", "`redis.asyncio`"),
    valkey("Rust: `get`", Call::Rust(rust::Call::Get), 0, "a bare socket"),
    valkey("Rust: `put`", Call::Rust(rust::Call::Put), 0, "a bare socket"),
    valkey("command: `get`", Call::Command(command::Call::Get), 0, "`valkey-cli`"),
    valkey("command: `put`", Call::Command(command::Call::Put), 0, "`valkey-cli`"),
    valkey(
        "command: `import` of 300,000 keys",
        Call::Command(command::Call::Import),
        0,
        "`valkey-cli --pipe`",
    ),
    valkey(
        "command: `ls` of 300,000 keys",
        Call::Command(command::Call::List),
        MANY_KEYS,
        "`valkey-cli --scan`",
    ),
    valkey("Python: `list` of 300,000 keys", Call::Python("list"), MANY_KEYS, "redis-py, `SCAN` and `MGET`"),
    etcd("raft mode: `backup` of 300,000 keys", command::Call::Backup, "`etcdctl snapshot save`"),
    etcd("raft mode: `delete --prefix` of 300,000 keys", command::Call::Delete, "`etcdctl del --prefix`"),
];

/// The system that a call goes to.
struct Target<'a> {
    peer: Peer,
    cluster: &'a Cluster,
    work: &'a Work,
    programs: &'a Programs,
}

impl Target<'_> {
    /// The replicas that a write to Valkey waits for.
    fn copies(&self) -> usize {
        self.work.quorum.unwrap_or(0)
    }
}

/// Measures every row, and returns the table.
pub(super) fn section(args: &Args, _: &Programs) -> Result<String, String> {
    let args = &Args { repetitions: args.repetitions.min(RUNS_MAX), ..args.clone() };
    let mut clusters = Clusters::default();
    let (lines, failed) =
        crate::measure_all(args, ROWS, |peer, case, programs| clusters.measure(peer, case, programs))?;

    let (other, lines): (Vec<Line>, Vec<Line>) =
        lines.into_iter().partition(|line| line.commit == OTHER_BUILD);
    if args.pgo.is_none() && !other.is_empty() {
        println!("\nThe {OTHER_BUILD}:\n\n{}", table(&other, &lines, None));
    }

    let table = table(&lines, &lines, args.pgo.is_some().then_some(other.as_slice()));
    report::unless_failed(failed, format!("{table}\nMedian (min–max) of {} runs.\n", args.repetitions))
}

/// The clusters of the present row, by system and binary.
#[derive(Default)]
struct Clusters {
    running: BTreeMap<(Peer, PathBuf), Cluster>,
    /// The followers and the keys of each of them.
    size: (usize, u64),
}

impl Clusters {
    fn measure(&mut self, peer: Peer, case: &Case, programs: &Programs) -> Result<Figures, String> {
        let work = Work { keys: case.keys, ..Work::usual(peer) };
        if self.size != (work.followers, work.keys) {
            self.running.clear();
            self.size = (work.followers, work.keys);
        }

        let name = (peer, programs.of(peer).to_owned());
        let cluster = match self.running.remove(&name) {
            Some(cluster) => cluster,
            None => scale::filled(peer, &work, programs)?,
        };
        let target = Target { peer, cluster: &cluster, work: &work, programs };

        let before = Clocks::read(&cluster)?;
        let per_second = match case.call {
            Call::Python(name) => run_python(name, &target),
            Call::Rust(call) => rust::per_second(call, &target),
            Call::Command(call) => command::per_second(call, &target),
        }?;
        let foreign_cores = Clocks::read(&cluster)?.foreign_cores_since(&before);

        // After these two, the store no longer has the keys that it began with.
        if !matches!(case.call, Call::Command(command::Call::Import | command::Call::Delete)) {
            self.running.insert(name, cluster);
        }
        Ok(Figures { per_second, foreign_cores, ..Figures::default() })
    }
}

/// Repeats a call that returns how long it took. Returns the calls per second.
fn repeat(mut call: impl FnMut() -> Result<Duration, String>) -> Result<f64, String> {
    let mut phase = |length: Duration| {
        let mut calls = 0.0;
        let mut spent = Duration::ZERO;
        while spent < length {
            spent += call()?;
            calls += 1.0;
        }
        Ok(calls / spent.as_secs_f64())
    };
    phase(WARM_UP)?;
    phase(MEASURED)
}

/// How long a call took, and its result.
fn timed<T>(call: impl FnOnce() -> T) -> (Duration, T) {
    let start = Instant::now();
    let result = call();
    (start.elapsed(), result)
}

fn check(is_right: bool, result: &str) -> Result<(), String> {
    if is_right { Ok(()) } else { Err(format!("wrong result: {result}")) }
}

/// The value of every small key, which is also what [`scale::filled`] writes.
fn small_value() -> String {
    "x".repeat(BASE.value_bytes)
}

/// Lets `python.py` time a call. Returns the calls per second.
fn run_python(name: &str, target: &Target) -> Result<f64, String> {
    let settings = serde_json::json!({
        "system": target.peer.to_string(),
        "call": name,
        "port": target.cluster.leader.port(),
        "copies": target.copies(),
        "prefix": KEY_PREFIX,
        "keys": target.work.keys,
        "value": small_value(),
        "warm_up_s": WARM_UP.as_secs_f64(),
        "measured_s": MEASURED.as_secs_f64(),
    });
    let mut python = peers::command_that_ends_with_us();
    python.arg(&target.programs.python).args(["-I", "-c", include_str!("python.py"), &settings.to_string()]);

    let (_, printed) = command::run(&mut python)?;
    printed.trim().parse().map_err(|_| format!("Python printed {printed:?} instead of a rate"))
}

/// A row for each call: its time in both systems, and the ratio of their speeds.
fn table(ours: &[Line], theirs: &[Line], pgo: Option<&[Line]>) -> String {
    let mut head = vec!["work", "peer", "quorate's time", "the peer's time", "speed ÷ the peer's"];
    head.extend(pgo.map(|_| "with PGO"));
    let mut table = vec![head.into_iter().map(str::to_owned).collect()];

    for row in ROWS {
        let (own, peer) = (row.peers[0], row.peers[1]);
        let speed = |ours| {
            let pairs = report::Pairs::of(row.title, (ours, own), (theirs, peer));
            pairs
                .ratio(|figures| figures.per_second)
                .map_or_else(|| "–".to_owned(), |ratio| ratio + pairs.mark)
        };
        let mut cells = vec![
            row.title.to_owned(),
            row.work.peer_client.to_owned(),
            time_per_call(&report::of_one(ours, row.title, own)),
            time_per_call(&report::of_one(theirs, row.title, peer)),
            speed(ours),
        ];
        cells.extend(pgo.map(speed));
        table.push(cells);
    }
    markdown(&table)
}

/// The median of these runs, with its unit.
fn time_per_call(runs: &[&Figures]) -> String {
    match spread(runs.iter().map(|figures| 1e6 / figures.per_second)) {
        Some([us, ..]) if us < 1000.0 => format!("{} µs", number(us)),
        Some([us, ..]) => format!("{} ms", number(us / 1000.0)),
        None => "–".to_owned(),
    }
}
