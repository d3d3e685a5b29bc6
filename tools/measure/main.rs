//! The measuring kit behind `scripts/measure.sh`: the figures of docs/bench.md, and more cases of failover.
//!
//! For every repetition, row and system a fresh cluster is started, every key written once, the load run unmeasured and
//! then measured, and the cluster killed: systems take turns, so that a machine that changes its speed changes it for
//! all. At the end come tables of medians. It reports and does not judge: the exit code is 0 unless something
//! failed to run.
//!
//! ```text
//!  page       every figure of docs/bench.md           peers      clusters: start, ready, CPU, end
//!  rows       what is measured (pure)                 requests   what each system is sent
//!  report     medians and tables (pure)               grpc       the load for etcd's native protocol
//!  failover   what happens when something dies        client     one client, one request after the other
//!  rolling    what clients notice of a rolling restart
//!  truth      predictions and what then happens
//!  watches    the memory of idle watches
//!  crowds     what a small write notices of thousands of clients
//!  scale      a million keys: memory and restarts
//!  programs   calls of the client libraries and the command
//! ```
//!
//! The load, the clocks and the tables are those of `quorate bench`.

mod client;
mod crowds;
mod failover;
mod grpc;
mod page;
mod peers;
mod programs;
mod report;
mod requests;
mod rolling;
mod rows;
mod scale;
mod truth;
mod watches;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike;
use quorate::bench::cost;
use quorate::bench::load::{LoadFigures, LoadPhase, LoadWatch, RunLength};
use quorate::bench::machine::MachineInfo;
use quorate::bench::report::numbers::figure as number;

use peers::{Cluster, Peer, Programs};
use report::{FOREIGN_CORES_MAX, Line};
use rows::{Disks, Figures, Operation, Row, Work};

/// Files that a process may have open, if the system allows it: a client or a watch is one here and one in the leader.
const OPEN_FILES: u64 = 32_768;
/// The commit in lines about the binary of `--against`.
const OTHER_BUILD: &str = "other build";
/// How often a measurement is taken if other work disturbs it.
const TRIES: usize = 3;
/// More idempotency keys than a node remembers by default. From then on, each new one evicts an old one.
const IDEMPOTENT_AGE: u64 = 70_000;

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    /// Every figure of docs/bench.md
    Page,
    /// Raft mode when leaders are killed or frozen, nodes catch up, and under load on a quiet and a busy machine
    Failover,
}

/// Measures clusters on this machine, each on loopback and alone, and prints tables of medians
#[derive(Clone, Parser)]
struct Args {
    mode: Mode,
    /// Systems to measure, where a row has them
    #[arg(long, value_delimiter = ',', default_value = "quorate,valkey,redis,raft,etcd-grpc")]
    peers: Vec<Peer>,
    /// The sections to measure; all unless given. --list names them
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Names the sections and ends
    #[arg(long)]
    list: bool,
    /// Page: the number of keys whose memory is measured
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// How often everything is measured (page: 7, but at most 3 for programs, mirrors and defaults, and 2 for memory and predictions)
    #[arg(long, default_value_t = 3, default_value_if("mode", "page", "7"))]
    repetitions: usize,
    /// Page: the measured time of each run
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Page: the unmeasured time at the start of each run
    #[arg(long, default_value_t = 0.3)]
    warm_up: f64,
    /// Page: writes before the warm-up, which fill backlog and history for a steady state
    #[arg(long, default_value_t = 600_000)]
    age: u64,
    /// A Markdown file to put the tables into, between the marks `measured: NAME` or at its end. A chart goes into its directory
    #[arg(long)]
    markdown: Option<PathBuf>,
    /// Another binary of this project
    #[arg(long)]
    quorate: Option<PathBuf>,
    /// The Valkey server, with valkey-cli in the same directory
    #[arg(long, env = "VALKEY_BIN", default_value = "valkey-server")]
    valkey: PathBuf,
    /// The Redis server, for the section mirrors
    #[arg(long, env = "REDIS_BIN", default_value = "redis-server")]
    redis: PathBuf,
    /// The etcd server, with etcdctl in the same directory
    #[arg(long, env = "ETCD_BIN", default_value = "etcd")]
    etcd: PathBuf,
    /// Page: a Python that has the client of this project, redis, hiredis and etcd-sdk-python
    #[arg(long, env = "PYTHON_BIN", default_value = "python3")]
    python: PathBuf,
    /// A second binary of this project: both are measured in turn. Its figures are only printed
    #[arg(long)]
    against: Option<PathBuf>,
    /// Page: as --against, for the binary of scripts/pgo.sh. The page gets its ratios of throughput
    #[arg(long, conflicts_with = "against")]
    pgo: Option<PathBuf>,
    /// A setting for its nodes, such as WORKER_THREADS=2
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
    /// What was built, for the report
    #[arg(long, default_value = "unknown")]
    commit: String,
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("measure: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), String> {
    if args.pgo.is_some() && !matches!(args.mode, Mode::Page) {
        return Err("only page takes --pgo: use --against".to_owned());
    }

    allow_files().map_err(|error| format!("cannot raise the number of open files: {error}"))?;
    let programs = programs(args)?;
    match args.mode {
        Mode::Page => page::measure(args, &programs),
        Mode::Failover => measure_failover(args, &programs),
    }
}

/// Measures one section of a report, and returns its Markdown.
type Section = fn(&Args, &Programs) -> Result<String, String>;

/// The sections that `--rows` asks for. `--list` prints their names, and asks for none.
fn wanted<'a>(args: &Args, all: &[(&'a str, Section)]) -> Result<Vec<(&'a str, Section)>, String> {
    let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
    if args.list {
        println!("{}", names.join("\n"));
        return Ok(Vec::new());
    }
    if let Some(unknown) = args.rows.iter().find(|row| !names.contains(&row.as_str())) {
        return Err(format!("there is no section {unknown:?}: --rows takes {}", names.join(", ")));
    }
    let is_wanted = |name: &str| args.rows.is_empty() || args.rows.iter().any(|row| row == name);
    Ok(all.iter().copied().filter(|(name, _)| is_wanted(name)).collect())
}

/// The arguments that measure the binary of `--against` alone.
fn other_build(args: &Args) -> Option<Args> {
    let (quorate, commit) = (Some(args.against.clone()?), OTHER_BUILD.to_owned());
    let peers = args.peers.iter().copied().filter(|peer| peer.is_own()).collect();
    Some(Args { quorate, commit, peers, against: None, markdown: None, ..args.clone() })
}

/// Measures a section, prints it, and returns it. A failure is added to `failed`, because the other sections are still worth measuring.
fn measure_section(args: &Args, name: &str, section: Section, failed: &mut Vec<String>) -> String {
    let (begun, title) = (Instant::now(), format!("{name} ({})", args.commit));
    let text = programs(args).and_then(|programs| section(args, &programs)).unwrap_or_else(|error| {
        eprintln!("{title} FAILED: {error}");
        failed.push(title.clone());
        "The measurement failed.\n".to_owned()
    });
    println!("\n{title}, {:.0} s:\n\n{text}", begun.elapsed().as_secs_f64());
    text
}

/// Measures the sections of `scripts/failover.sh`, and saves the report after each.
fn measure_failover(args: &Args, programs: &Programs) -> Result<(), String> {
    let mut text = format!("Commit {}; {}.\n", args.commit, describe_machine(programs, &args.peers));
    let mut failed = Vec::new();
    print!("{text}");
    for (name, section) in wanted(args, &failover::SECTIONS)? {
        text += &format!("\n{}", measure_section(args, name, section, &mut failed));
        save(args, "failover", &text)?;
        if let Some(other) = other_build(args) {
            measure_section(&other, name, section, &mut failed);
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
}

fn lasting(seconds: f64) -> RunLength {
    RunLength::Duration(Duration::from_secs_f64(seconds))
}

/// Puts a report into the file of `--markdown`, if there is one.
fn save(args: &Args, name: &str, text: &str) -> Result<(), String> {
    let Some(path) = &args.markdown else { return Ok(()) };
    let file = |error: String| format!("{}: {error}", path.display());
    let paper = fs::read_to_string(path).map_err(|error| file(error.to_string()))?;
    let paper = report::put_into(&paper, name, text).map_err(file)?;
    fs::write(path, paper).map_err(|error| file(error.to_string()))
}

fn programs(args: &Args) -> Result<Programs, String> {
    let folder = std::env::current_exe().map_err(|error| format!("cannot find this executable: {error}"))?;
    let folder = folder.parent().ok_or("this executable is nowhere")?;
    Ok(Programs {
        quorate: args.quorate.clone().unwrap_or_else(|| folder.join("../quorate")),
        valkey: args.valkey.clone(),
        redis: args.redis.clone(),
        etcd: args.etcd.clone(),
        etcd_flags: &[],
        python: args.python.clone(),
        data: folder.to_owned(),
        settings: args.settings.clone(),
    })
}

/// Measures these rows, with the systems taking turns. Returns the measurements, and how many failed.
fn measure_all<W>(
    args: &Args,
    rows: &[Row<W>],
    mut measure: impl FnMut(Peer, &W, &Programs) -> Result<Figures, String>,
) -> Result<(Vec<Line>, usize), String> {
    let mut builds = vec![(args.commit.as_str(), programs(args)?)];
    if let Some(quorate) = &args.against {
        builds.push((OTHER_BUILD, Programs { quorate: quorate.clone(), ..programs(args)? }));
    }

    let mut lines = Vec::new();
    let mut failed = 0;
    for repetition in 1..=args.repetitions {
        for row in rows {
            let peers = row.peers.iter().filter(|peer| args.peers.contains(peer));
            let of_builds = peers.flat_map(|peer| {
                let count = if peer.is_own() { builds.len() } else { 1 };
                builds[..count].iter().map(move |build| (peer, build))
            });
            let mut in_turn: Vec<_> = of_builds.collect();
            // Whoever comes second meets a warmer machine.
            if repetition % 2 == 0 {
                in_turn.reverse();
            }
            for (peer, (commit, programs)) in in_turn {
                let about = format!("{repetition} {:<22} {peer:<9} {commit}", row.title);
                for _ in 0..TRIES {
                    let figures = match measure(*peer, &row.work, programs) {
                        Ok(figures) => figures,
                        // The others are still worth measuring.
                        Err(error) => {
                            eprintln!("{about} FAILED: {error}");
                            failed += 1;
                            break;
                        }
                    };
                    eprintln!("{about} {}", in_short(&figures));
                    let is_disturbed = figures.foreign_cores > FOREIGN_CORES_MAX;
                    let commit = (*commit).to_owned();
                    lines.push(Line { row: row.title, peer: *peer, repetition, commit, figures });
                    if !is_disturbed {
                        break;
                    }
                }
            }
        }
    }
    Ok((lines, failed))
}

/// Nodes inherit it.
fn allow_files() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, soft.max(OPEN_FILES.min(hard)), hard)
}

fn in_short(figures: &Figures) -> String {
    let Figures { per_second, p50_us, p99_us, nodes_cpu_us, foreign_cores, errors, .. } = figures;
    let error = figures.first_error.as_deref().unwrap_or_default();

    let mut text = format!("{:>8}/s", number(*per_second));
    // The calls of programs have only a rate.
    if *p50_us > 0.0 {
        text += &format!("  p50 {p50_us:>6.0} µs  p99 {p99_us:>6.0} µs  CPU {nodes_cpu_us:>6.1} µs");
    }
    format!("{text}  others {foreign_cores:.2}  errors {errors} {error}")
}

/// Runs a phase of a load, over connections that stay open from phase to phase.
type Clients = Box<dyn FnMut(LoadPhase) -> Result<LoadFigures, String>>;

fn clients(peer: Peer, work: &Work, addresses: &[SocketAddr]) -> Result<Clients, String> {
    if peer == Peer::EtcdGrpc {
        let mut load = grpc::Load::connect(work, addresses)?;
        return Ok(Box::new(move |phase| load.run(phase)));
    }
    let mut load = requests::load(peer, work, addresses)?;
    Ok(Box::new(move |phase| load.run(phase, &LoadWatch::default())))
}

/// One measurement on a cluster of its own.
fn measure(peer: Peer, work: &Work, programs: &Programs, args: &Args) -> Result<Figures, String> {
    let cluster = Cluster::start(peer, work, programs)?;
    let filling = Work { operation: Operation::Write, ..work.clone() };
    let fill = LoadPhase { is_fill: true, ..LoadPhase::closed(RunLength::Requests(work.keys)) };
    let filled = clients(peer, &filling, &[cluster.leader])?(fill)?;
    if let Some(errors) = filled.errors.describe() {
        return Err(format!("keys could not be written: {errors}"));
    }
    scale::age(peer, work, &cluster, args.age)?;

    let closed = |seconds| LoadPhase::closed(lasting(seconds));
    let mut run = clients(peer, work, &[cluster.leader])?;
    if work.operation == Operation::IdempotentWrite && peer.is_own() {
        run(LoadPhase::closed(RunLength::Requests(args.age.min(IDEMPOTENT_AGE))))?;
    }
    run(closed(args.warm_up))?;

    let before = Clocks::read(&cluster)?;
    let seen = run(closed(args.seconds))?;
    let after = Clocks::read(&cluster)?;
    let operations = seen.latency.count();
    let latency =
        seen.latency.summary().ok_or_else(|| format!("no success: {:?}", seen.errors.describe()))?;
    let per_second = match work.disks {
        // Once the load ends, Valkey's last `WAITAOF`s wait up to a second. So the requests then in flight and their time do not count.
        Disks::Synced => operations.saturating_sub(work.clients as u64) as f64 / args.seconds,
        _ => operations as f64 / seen.elapsed.as_secs_f64(),
    };
    Ok(Figures {
        per_second,
        p50_us: latency.p50_us,
        p99_us: latency.p99_us,
        errors: seen.errors.count(),
        first_error: seen.errors.describe(),
        nodes_cpu_us: (after.nodes - before.nodes).as_secs_f64() * 1e6 / operations as f64,
        foreign_cores: after.foreign_cores_since(&before),
    })
}

/// Processor time used so far, and when that was.
struct Clocks {
    at: Instant,
    nodes: Duration,
    /// The load: this process, and its children that have ended.
    process: Duration,
    /// All that the machine's processors did, or that was taken from them by other machines.
    machine: Duration,
}

impl Clocks {
    fn read(cluster: &Cluster) -> Result<Clocks, String> {
        let nodes = cluster.cpu()?;
        let stat = fs::read_to_string("/proc/stat").map_err(|error| format!("/proc/stat: {error}"))?;

        let children = getrusage(UsageWho::RUSAGE_CHILDREN).map_err(|error| format!("getrusage: {error}"))?;
        let children_us = (children.user_time() + children.system_time()).num_microseconds();
        let process = cost::own_cpu() + Duration::from_micros(children_us as u64);
        Ok(Clocks { at: Instant::now(), nodes, process, machine: busy(&stat) })
    }

    /// The processors that everybody else has used since then.
    fn foreign_cores_since(&self, before: &Clocks) -> f64 {
        let own = (self.nodes + self.process).saturating_sub(before.nodes + before.process);
        let machine = self.machine - before.machine;
        (machine.as_secs_f64() - own.as_secs_f64()) / (self.at - before.at).as_secs_f64()
    }
}

/// Time that all processors were not idle: the first line of `/proc/stat`, in hundredths of a second, without idle
/// (the fourth figure) and waiting for disks (the fifth), and without guests, which are counted as user time already.
fn busy(stat: &str) -> Duration {
    let figures =
        stat.lines().next().unwrap_or_default().split_ascii_whitespace().skip(1).take(8).enumerate();
    let ticks: u64 = figures
        .filter(|(nth, _)| ![3, 4].contains(nth))
        .filter_map(|(_, text)| text.parse::<u64>().ok())
        .sum();
    Duration::from_millis(ticks * 10)
}

/// The machine in a few words, and the versions of the other systems among `peers`.
fn describe_machine(programs: &Programs, peers: &[Peer]) -> String {
    let MachineInfo { processor, cores, memory_bytes, kernel, .. } = MachineInfo::look();
    let unknown = || "unknown".to_owned();
    let mut parts = vec![format!("{} × {}", cores.unwrap_or(0), processor.unwrap_or_else(unknown))];
    parts.extend(memory_bytes.map(|bytes| format!("{:.0} GB", bytes as f64 / 1e9)));
    parts.push(kernel.unwrap_or_else(unknown));
    let others =
        [("Valkey", Peer::Valkey), ("Redis", Peer::Redis), ("etcd", Peer::Etcd), ("etcd", Peer::EtcdGrpc)];
    for (name, peer) in others.into_iter().filter(|(_, peer)| peers.contains(peer)) {
        parts.extend(programs.version(peer).map(|version| format!("{name} {version}")));
    }
    parts.dedup();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_understood() {
        let args = Args::try_parse_from(["measure", "failover", "--set", "A=b=c"]).unwrap();
        assert_eq!(args.settings, [("A".to_owned(), "b=c".to_owned())]);
        assert!(Args::try_parse_from(["measure", "page", "--set", "A"]).is_err());
        assert!(Args::try_parse_from(["measure", "page", "--peers", "zookeeper"]).is_err());
        let page = Args::try_parse_from(["measure", "page", "--peers", "valkey,etcd-grpc"]).unwrap();
        assert_eq!(page.peers, [Peer::Valkey, Peer::EtcdGrpc]);
        let page =
            Args::try_parse_from(["measure", "page", "--against", "old", "--markdown", "a.md"]).unwrap();
        assert_eq!(page.peers, [Peer::Quorate, Peer::Valkey, Peer::Redis, Peer::Raft, Peer::EtcdGrpc]);
        assert_eq!(other_build(&page).unwrap().peers, [Peer::Quorate, Peer::Raft]);
    }

    #[test]
    fn idle_and_waiting_processors_are_not_busy() {
        let stat = "cpu  100 10 20 5000 300 3 2 5 70 70\ncpu0 1 1 1 1\n";
        assert_eq!(busy(stat), Duration::from_millis(1400));
        let (before, start) = (busy(&fs::read_to_string("/proc/stat").unwrap()), Instant::now());
        while start.elapsed() < Duration::from_millis(50) {}
        assert!(busy(&fs::read_to_string("/proc/stat").unwrap()) > before);
    }
}
