//! Every figure of docs/bench.md, from one run.
//!
//! Each section is saved as soon as it is measured, and one that failed says so in place of its table.
//! Ranges and the figures of `--against` are only printed.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate::bench::report::numbers::{figure as number, thousands};
use quorate::bench::report::table::markdown;
use serde::Deserialize;

use crate::peers::{self, Peer, Programs};
use crate::report::{self, Line, by_system, with_spread};
use crate::rows::{self, Disks, Row, Work};
use crate::scale::{self, Footprint};
use crate::{Args, OTHER_BUILD, Section, crowds, failover, programs, rolling, truth, watches};

/// Runs of crowds, memory and predictions, at most. They take long, and need no pairs.
const LONG_RUNS_MAX: usize = 2;
/// The chart of `quorate bench` that the page shows.
const CHART: &str = "latency.svg";

/// The sections, by the names in their marks.
const SECTIONS: [(&str, Section); 14] = [
    ("setup", setup),
    ("quorums", quorums),
    ("quorum mode", |args, _| compare(args, rows::QUORUM)),
    ("disks", |args, _| compare(args, rows::DISKS)),
    ("raft mode", |args, _| compare(args, rows::RAFT)),
    ("programs", |args, _| programs::section(args, &programs::rows::all())),
    ("mirrors", |args, _| programs::section(args, &programs::rows::mirrors())),
    ("defaults", |args, _| programs::section(args, &programs::rows::defaults())),
    ("elections", |args, programs| failover::table(programs, &args.peers, args.repetitions * 3 / 2)),
    ("rolling restart", |args, programs| rolling::table(programs, args.repetitions)),
    ("crowds", |args, programs| crowds::table(programs, &args.peers, args.repetitions.min(LONG_RUNS_MAX))),
    ("memory", memory),
    ("small store", small_store),
    ("predictions", |args, programs| truth::summary(programs, args.repetitions.min(LONG_RUNS_MAX))),
];
/// The sections that are not repeated with the binary of `--against`. In those of throughput, it takes turns
/// with the other systems.
const NOT_REPEATED: [&str; 7] =
    ["setup", "quorum mode", "disks", "raft mode", "programs", "mirrors", "defaults"];

/// Prints all sections, and writes them into the file of `--markdown`.
pub(super) fn measure(args: &Args, programs: &Programs) -> Result<(), String> {
    let sections = crate::wanted(args, &SECTIONS)?;
    if sections.is_empty() {
        return Ok(());
    }
    let against = args.against.clone().or_else(|| args.pgo.clone());
    let args = &Args { against, ..args.clone() };
    // What would fail minutes later fails now.
    for peer in args.peers.iter().chain([&Peer::Quorate]) {
        if programs.version(*peer).is_none() {
            return Err(format!("cannot run {}", programs.of(*peer).display()));
        }
    }
    args.markdown.as_deref().map(read).transpose()?;

    println!("{}", report::LEGEND);
    let mut failed = Vec::new();
    for (name, section) in sections {
        let text = crate::measure_section(args, name, section, &mut failed);
        crate::save(args, name, &report::for_page(&text))?;
        if let Some(other) = crate::other_build(args).filter(|_| !NOT_REPEATED.contains(&name)) {
            crate::measure_section(&other, name, section, &mut failed);
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn setup(args: &Args, programs: &Programs) -> Result<String, String> {
    let Args { commit, repetitions, seconds, warm_up, .. } = args;
    let version = programs.version(Peer::Quorate).ok_or("quorate reports no version")?;
    let compiler = rust_version(&programs.quorate).unwrap_or_else(|| "of an unknown version".to_owned());
    let settings: String = args.settings.iter().map(|(name, value)| format!(", `{name}={value}`")).collect();
    let age = thousands(args.age as f64);
    let unoptimised = if cfg!(debug_assertions) { " **The load generator is a debug build.**" } else { "" };
    let file_system = file_system(&programs.data).unwrap_or_else(|| "an unknown file system".to_owned());
    Ok(format!(
        "quorate {version}, commit {commit}, built with Rust {compiler}{settings}; {}; data on {file_system}.\n\
         Median of {repetitions} runs; a load runs for {seconds} s after {age} writes and a warm-up of {warm_up} s.{unoptimised}\n",
        crate::describe_machine(programs, &args.peers)
    ))
}

/// The version of Rust that built a binary, which need not be the one that built this kit. rustc notes it in
/// a section that stripping keeps.
fn rust_version(binary: &Path) -> Option<String> {
    let output = Command::new("readelf").arg("--string-dump=.comment").arg(binary).output().ok()?;
    let comments = String::from_utf8(output.stdout).ok()?;
    let (_, version) = comments.split_once("rustc version ")?;
    version.split_whitespace().next().map(str::to_owned)
}

/// The type of the directory's file system. With a journal, an fsync costs ext4 much more.
fn file_system(directory: &Path) -> Option<String> {
    let mut findmnt = Command::new("findmnt");
    findmnt.args(["--noheadings", "--first-only", "--output", "FSTYPE,MAJ:MIN", "--target"]).arg(directory);
    let mount = String::from_utf8(findmnt.output().ok()?.stdout).ok()?;
    let (kind, device) = mount.split_once(' ')?;

    let journal_task = fs::read_link(format!("/sys/dev/block/{}", device.trim())).ok().and_then(|device| {
        fs::read_to_string(Path::new("/sys/fs/ext4").join(device.file_name()?).join("journal_task")).ok()
    });
    Some(match journal_task.as_deref().map(str::trim) {
        Some("<none>") => format!("{kind} without a journal"),
        Some(_) => format!("{kind} with a journal"),
        None => kind.to_owned(),
    })
}

/// What the page takes from the `results.json` of `quorate bench`.
#[derive(Deserialize)]
struct Results {
    quorums: Vec<Quorum>,
}

#[derive(Deserialize)]
struct Quorum {
    quorum: usize,
    ideal: Ideal,
    repeats: Vec<Repeat>,
}

#[derive(Deserialize)]
struct Ideal {
    p50_us: f64,
}

#[derive(Deserialize)]
struct Repeat {
    p50_us: f64,
    p99_us: f64,
    writes_per_s: f64,
}

/// Runs `quorate bench` with one writer, as a user would, and copies its chart into the page's directory.
fn quorums(args: &Args, programs: &Programs) -> Result<String, String> {
    let directory = tempfile::tempdir().map_err(|error| format!("no directory for a report: {error}"))?;
    let mut bench = peers::command_that_ends_with_us();
    bench.arg(&programs.quorate).args(["bench", "--writers", "1", "--report"]).arg(directory.path());
    bench.args(["--repeats", &args.repetitions.to_string(), "--duration", &format!("{}s", args.seconds)]);
    bench.envs(programs.settings.iter().cloned()).stdin(Stdio::null()).stdout(std::io::stderr());
    let status = bench.status().map_err(|error| format!("cannot run setpriv: {error}"))?;
    if !status.success() {
        return Err(format!("quorate bench ended with {status}"));
    }
    let results: Results = serde_json::from_str(&read(&directory.path().join("results.json"))?)
        .map_err(|error| format!("results.json: {error}"))?;
    if let Some(page) = &args.markdown {
        fs::copy(directory.path().join(CHART), page.with_file_name(CHART))
            .map_err(|error| format!("{CHART}: {error}"))?;
    }
    let mut table =
        vec![["quorum", "ideal p50 µs", "p50 µs", "p99 µs", "writes/s"].map(str::to_owned).to_vec()];
    for Quorum { quorum, ideal, repeats } in results.quorums {
        let cell = |get: fn(&Repeat) -> f64| with_spread(repeats.iter().map(get));
        let (p50, p99, rate) = (cell(|r| r.p50_us), cell(|r| r.p99_us), cell(|r| r.writes_per_s));
        table.push(vec![quorum.to_string(), number(ideal.p50_us), p50, p99, rate]);
    }
    Ok(markdown(&table))
}

fn compare(args: &Args, rows: &[Row]) -> Result<String, String> {
    let (lines, failed) =
        crate::measure_all(args, rows, |peer, work, programs| crate::measure(peer, work, programs, args))?;
    let (other, lines): (Vec<Line>, Vec<Line>) =
        lines.into_iter().partition(|line| line.commit == OTHER_BUILD);

    if !other.is_empty() && args.pgo.is_none() {
        println!("\nThis build ÷ the {OTHER_BUILD}:\n{}", report::ratios(rows, &lines, &other));
    }

    let pgo = args.pgo.as_ref().map(|_| other.as_slice());
    report::unless_failed(failed, report::summary(rows, &lines, pgo))
}

/// The systems whose memory is measured. Not etcd: filling it takes longer than all the others together.
fn in_memory(args: &Args) -> impl Iterator<Item = Peer> {
    [Peer::Quorate, Peer::Valkey, Peer::Raft].into_iter().filter(|peer| args.peers.contains(peer))
}

/// Many keys and idle watches.
fn memory(args: &Args, programs: &Programs) -> Result<String, String> {
    let with_disks = args.peers.contains(&Peer::Quorate).then_some((Peer::Quorate, Disks::Background));
    let mut columns = Vec::new();
    for (peer, disks) in in_memory(args).map(|peer| (peer, Disks::None)).chain(with_disks) {
        let mut runs = Vec::new();
        for _ in 0..args.repetitions.min(LONG_RUNS_MAX) {
            let [leader, follower, restart] =
                footprint(peer, Work { keys: args.keys, disks, ..Work::usual(peer) }, programs)?;
            let watch =
                (peer.is_own() && disks == Disks::None).then(|| watches::idle_kilobytes(peer, programs));
            runs.push([leader, follower, restart, watch.transpose()?]);
        }
        let name = if disks == Disks::None { peer.to_string() } else { format!("{peer} with disks") };
        columns.push((name, (0..4).map(|nth| with_spread(runs.iter().filter_map(|run| run[nth]))).collect()));
    }
    let [leader, follower, restart] = footprint_titles(args.keys);
    Ok(by_system(&[&leader, &follower, &restart, "an idle watch, kB"], &columns))
}

/// The usual few keys, after as many writes as [`memory`] has keys.
fn small_store(args: &Args, programs: &Programs) -> Result<String, String> {
    let mut columns = Vec::new();
    for peer in in_memory(args) {
        let megabytes = scale::small_store_megabytes(peer, &Work::usual(peer), programs, args.keys)?;
        columns.push((peer, vec![number(megabytes)]));
    }

    let title = format!("{} keys after {} writes: leader, MB", rows::BASE.keys, thousands(args.keys as f64));
    Ok(by_system(&[&title], &columns))
}

/// The figures of [`footprint_titles`].
fn footprint(peer: Peer, work: Work, programs: &Programs) -> Result<[Option<f64>; 3], String> {
    let Footprint { leader_megabytes, follower_megabytes, restart_seconds } =
        scale::footprint(peer, work, programs).map_err(|error| format!("{peer}: {error}"))?;
    eprintln!("{peer:<9} leader {leader_megabytes:.0} MB, follower {follower_megabytes:.0} MB");
    Ok([Some(leader_megabytes), Some(follower_megabytes), restart_seconds])
}

fn footprint_titles(keys: u64) -> [String; 3] {
    ["leader, MB", "follower, MB", "restart, s"]
        .map(|name| format!("{} keys: {name}", thousands(keys as f64)))
}

#[cfg(test)]
mod tests {
    use quorate::bench::machine::MachineInfo;

    use super::*;

    #[test]
    fn a_binary_tells_which_rust_built_it() {
        let compiler = MachineInfo::look().compiler.unwrap();
        let this_program = std::env::current_exe().unwrap();

        assert_eq!(rust_version(&this_program).as_deref(), compiler.split(' ').nth(1));
        assert_eq!(rust_version(Path::new("/dev/null")), None);
    }

    #[test]
    fn the_page_has_the_marks_of_every_section() {
        let page = include_str!("../../docs/bench.md");
        for (name, _) in SECTIONS {
            let written = report::put_into(page, name, "new table\n").unwrap();
            assert!(!written.starts_with(page), "{name} is appended");
        }
    }
}
