//! What programs get: calls of the client libraries and the command, compared with the clients of Valkey,
//! Redis and etcd.
//!
//! Every call checks its result, so that a failure cannot look fast. Starting and filling a cluster takes
//! longer than most rows do, so consecutive rows with the same keys share one, which is idle during the other
//! system's turn.

mod command;
pub(super) mod rows;
mod rust;
mod rust_mirror;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate::bench::load::KEY_PREFIX;
use quorate::bench::report::numbers::{figure as number, spread};
use quorate::bench::report::table::markdown;
use serde::{Deserialize, Serialize};

use self::rows::{Call, Case, Feature, Mirrored};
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
/// The size of a large value.
const LARGE_BYTES: usize = 200_000;
/// The puts of a transaction, and the changes of a history.
const BATCH: usize = 100;
/// The tasks that share a client.
const TASKS: usize = 64;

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

/// Measures every row, and returns the tables.
pub(super) fn section(args: &Args, rows: &[Row<Case>]) -> Result<String, String> {
    let args = &Args { repetitions: args.repetitions.min(RUNS_MAX), ..args.clone() };
    let mut clusters = Clusters::default();
    let (lines, failed) =
        crate::measure_all(args, rows, |peer, case, programs| clusters.measure(peer, case, programs))?;

    let (other, lines): (Vec<Line>, Vec<Line>) =
        lines.into_iter().partition(|line| line.commit == OTHER_BUILD);
    if !other.is_empty() {
        println!("\nThe {OTHER_BUILD}:\n\n{}", tables(rows, &other, &lines));
    }

    report::unless_failed(
        failed,
        format!("{}\nMedian of {} runs.\n", tables(rows, &lines, &lines), args.repetitions),
    )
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
            Call::Python(feature) => run_python("features", feature, &target),
            Call::PythonMirror(call) => run_python("mirror", call, &target),
            Call::AsyncioMirror(call) => run_python("asyncio_mirror", call, &target),
            Call::PythonDefault(call) => run_python("defaults", call, &target),
            Call::RustMirror(call) => rust_mirror::per_second(call, &target),
            Call::Rust(feature) => rust::per_second(feature, &target),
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

/// Bytes that are no text.
fn large_value() -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(LARGE_BYTES).collect()
}

/// A part of a large JSON value.
#[derive(PartialEq, Serialize, Deserialize)]
struct Record {
    id: usize,
    name: String,
    tags: Vec<String>,
    on: bool,
}

/// About [`LARGE_BYTES`] as JSON. `python.py` makes the same.
fn document() -> Vec<Record> {
    let record =
        |id| Record { id, name: format!("user {id}"), tags: vec!["red".into(), "green".into()], on: true };
    (0..LARGE_BYTES / 63).map(record).collect()
}

/// Lets `python.py` time a call of one of its suites. Returns the calls per second.
fn run_python(suite: &str, call: impl Serialize, target: &Target) -> Result<f64, String> {
    let settings = serde_json::json!({
        "system": target.peer.to_string(),
        "suite": suite,
        "call": call,
        "port": target.cluster.leader.port(),
        "copies": target.copies(),
        "prefix": KEY_PREFIX,
        "keys": target.work.keys,
        "value": small_value(),
        "large_bytes": LARGE_BYTES,
        "records": document().len(),
        "batch": BATCH,
        "tasks": TASKS,
        "warm_up_s": WARM_UP.as_secs_f64(),
        "measured_s": MEASURED.as_secs_f64(),
    });
    let mut python = peers::command_that_ends_with_us();
    python.arg(&target.programs.python).args(["-I", "-c", include_str!("python.py"), &settings.to_string()]);

    let (_, printed) = command::run(&mut python)?;
    printed.trim().parse().map_err(|_| format!("Python printed {printed:?} instead of a rate"))
}

/// A table for each pair of systems.
fn tables(rows: &[Row<Case>], ours: &[Line], theirs: &[Line]) -> String {
    let comparisons = rows.chunk_by(|one, next| one.peers == next.peers);
    Vec::from_iter(comparisons.map(|rows| table(rows, ours, theirs))).join("\n")
}

/// A line for each work, with a cell for each interface: its time, and its speed divided by the peer's.
fn table(rows: &[Row<Case>], ours: &[Line], theirs: &[Line]) -> String {
    let cell = |row: &Row<Case>| {
        let (own, peer) = (row.peers[0], row.peers[1]);
        let pairs = report::Pairs::of(row.title, (ours, own), (theirs, peer));
        let speed = pairs.ratio(|figures| figures.per_second)?;
        Some(format!("{} ({speed}{})", time_per_call(&report::of_one(ours, row.title, own)), pairs.mark))
    };

    let mut interfaces = vec!["Python", "asyncio", "Rust", "command"];
    interfaces.retain(|interface| rows.iter().any(|row| row.work.interface() == *interface));
    let titles = [rows[0].peers[0].to_string(), rows[0].peers[1].to_string()];
    let mut table = vec![titles.into_iter().chain(interfaces.iter().map(ToString::to_string)).collect()];
    for calls in rows.chunk_by(|one, other| one.work.work == other.work.work) {
        let mut cells = vec![calls[0].work.work.to_owned(), calls[0].work.counterpart.to_owned()];
        cells.extend(interfaces.iter().map(|interface| {
            calls.iter().find(|row| row.work.interface() == *interface).and_then(cell).unwrap_or_default()
        }));
        table.push(cells);
    }
    markdown(&table)
}

/// The median of these runs, with its unit.
fn time_per_call(runs: &[&Figures]) -> String {
    match spread(runs.iter().map(|figures| 1e6 / figures.per_second)) {
        Some([us, ..]) if us < 1.0 => format!("{} ns", number(us * 1000.0)),
        Some([us, ..]) if us < 1000.0 => format!("{} µs", number(us)),
        Some([us, ..]) => format!("{} ms", number(us / 1000.0)),
        None => "–".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_with_one_name_are_compared_with_their_own_peers() {
        let rates =
            [(Peer::Quorate, 500.0), (Peer::Valkey, 1000.0), (Peer::Raft, 250.0), (Peer::EtcdGrpc, 50.0)];
        let lines = rates.map(|(peer, per_second)| Line {
            row: "`get`, command",
            peer,
            repetition: 1,
            commit: "abc".to_owned(),
            figures: Figures { per_second, ..Figures::default() },
        });

        let page = report::for_page(&tables(&rows::all(), &lines, &lines));
        let (valkey, etcd) = page.split_once("\n\n").unwrap();
        assert!(valkey.starts_with("| quorate | valkey | Python | Rust | command |\n"), "{page}");
        assert!(valkey.contains("| `get` | `GET` | | | 2.00 ms (0.50×) |\n"), "{page}");
        assert!(etcd.starts_with("| raft | etcd-grpc | command |\n"), "{page}");
        assert!(etcd.contains("| `get` | `get` | 4.00 ms (5.00×) |\n"), "{page}");
    }
}
