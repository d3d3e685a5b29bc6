//! The arguments of `quorate bench`, and the checked plan that follows from them.
//!
//! Owns the flags, their defaults and their limits. Each flag is checked by itself as it is read; what two of them say
//! together is checked in [`BenchArgs::check`].

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::RangedU64ValueParser;

use crate::address::PeerUrl;
use crate::bench::ideal::Uniform;
use crate::bench::load::{KEY_PREFIX, RunLength};
use crate::bench::{MeasuredNodes, Settings, TimePlan};
use crate::cli::commands::cluster::choose_delays;
use crate::cli::commands::cluster::variables::{check_unprotected, default_from, remark_ignored_settings};
use crate::cli::remote::Identity;
use crate::config::parse_duration;
use crate::mode::{Durability, Mode};

/// Followers of a cluster of its own, at most, and unless another number is asked for.
const MAX_FOLLOWERS: u64 = 64;
const DEFAULT_FOLLOWERS: u64 = 5;
/// Members of a cluster of its own in raft mode, unless another number is asked for.
const DEFAULT_MEMBERS: u64 = 5;
/// The time of a run whose length is not named.
const DEFAULT_TIME: Duration = Duration::from_secs(20);
/// The parts of a length that is named in part.
const DEFAULT_REPEATS: u64 = 3;
const DEFAULT_WRITES: u64 = 10_000;
const DEFAULT_WARMUP: u64 = 300;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// The cluster's mode: quorum (injected delays) or raft (on disk, no delays)
    #[arg(long, value_name = "MODE", value_enum, ignore_case = true, default_value_t = Mode::Quorum)]
    pub mode: Mode,
    /// Quorum mode: the durability of the writes, or both in turn. Gives the nodes of its own cluster disks, in TMPDIR
    /// [default: $DURABILITY, or memory without disks; with --leader, memory]
    #[arg(long, value_enum, ignore_case = true)]
    pub durability: Option<Durabilities>,
    /// Repetitions of each quorum. The quorums take turns, and the report shows the spread [default: as many short
    /// ones as fit into 20s, and at least 100 writes for each quorum; 3 with --writes, --duration or --rate]
    #[arg(long, value_name = "N", value_parser = count(1, 1000))]
    pub repeats: Option<u64>,
    /// Writes for each quorum and repetition [default: by the cluster's speed; 10000 with --repeats or --rate]
    #[arg(long, value_name = "N", value_parser = count(1, 1_000_000_000_000))]
    pub writes: Option<u64>,
    /// Write for this long for each quorum and repetition, instead of a number of writes (10s)
    #[arg(long, value_name = "TIME", value_parser = positive_duration, conflicts_with = "writes")]
    pub duration: Option<Duration>,
    /// Open loop: this many writes a second on a fixed schedule, latency counted from when each was due
    #[arg(long, value_name = "PER_SECOND", value_parser = rate)]
    pub rate: Option<f64>,
    /// Concurrent writers, each on its own connection
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = count(1, 10_000))]
    pub writers: u64,
    /// The number of keys, which are chosen uniformly at random
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count(1, 1_000_000_000))]
    pub keys: u64,
    /// Bytes of a value
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_size)]
    pub value_bytes: u64,
    /// Quorums to measure, in this order [default: from 1 to the number of followers; raft mode: the followers
    /// that a majority needs; fewer make no difference]
    #[arg(long, value_name = "N,…", value_delimiter = ',', value_parser = count(1, u64::MAX))]
    pub quorums: Vec<u64>,
    /// The seed of the key choices and the values
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Warm-up writes before each measurement [default: at most one for each writer; 300 with --repeats,
    /// --writes, --duration or --rate]
    #[arg(long, value_name = "N")]
    pub warmup: Option<u64>,
    /// The time after which a write counts as an error
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = positive_duration)]
    pub request_timeout: Duration,
    /// The time that the followers have to reach the leader's version after each quorum
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub converge_timeout: Duration,

    /// Measure the cluster that has this leader, instead of one of its own
    #[arg(long, value_name = "URL", value_parser = parse_node)]
    pub leader: Option<(PeerUrl, Option<bool>)>,
    /// That cluster's followers, as they are reached from here [default: as the leader knows them]
    #[arg(long, value_name = "URL,…", value_delimiter = ',', value_parser = parse_node, requires = "leader")]
    pub followers: Vec<(PeerUrl, Option<bool>)>,
    /// Write keys such as bench-3fa9c1-7, which enter that cluster's key history and push older changes out of it
    #[arg(long, requires = "leader")]
    pub ordinary_keys: bool,
    /// Followers of its own cluster [default: 5]
    #[arg(long, value_name = "N", value_parser = count(1, MAX_FOLLOWERS), conflicts_with = "leader")]
    pub follower_count: Option<u64>,
    /// Members of its own cluster in raft mode, the leader included [default: 5]
    #[arg(long, value_name = "N", value_parser = count(2, MAX_FOLLOWERS + 1), conflicts_with = "leader")]
    pub nodes: Option<u64>,
    /// Shortest delay injected before a message to a follower [default: $MIN_DELAY, or 0.1ms; with --leader it only sets the ideal, and defaults to the leader's]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub min_delay: Option<Duration>,
    /// Longest delay injected before a message to a follower [default: $MAX_DELAY, or 1ms; with --leader it only sets the ideal, and defaults to the leader's]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub max_delay: Option<Duration>,

    /// Write everything that was measured to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a report to this directory: report.html, its charts as SVG, and results.json
    #[arg(long, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// For scripts/quorum_latency.sh, which copies the report out of a container.
    #[arg(long, hide = true)]
    pub omit_report_path: bool,
    /// Secure its own cluster: TLS for clients and between nodes, and a token
    #[arg(long, conflicts_with = "leader")]
    pub tls: bool,
    #[command(flatten)]
    pub(super) identity: Identity,
}

/// The value of `--durability`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Durabilities {
    Memory,
    Disk,
    Both,
}

fn count(min: u64, max: u64) -> RangedU64ValueParser<u64> {
    RangedU64ValueParser::new().range(min..=max)
}

fn value_size(text: &str) -> Result<u64, String> {
    let bytes = Some(crate::config::parse_size(text)? as u64).filter(|bytes| *bytes <= 16 << 20);
    bytes.ok_or_else(|| "it must be at most 16MiB".into())
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => Err("it must be longer than nothing".into()),
        duration => Ok(duration),
    }
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        // Within these, arrivals can be distinguished in nanoseconds and none is years away.
        Ok(rate) if (0.001..=10_000_000.0).contains(&rate) => Ok(rate),
        Ok(_) => Err("it must be between 0.001 and 10000000".into()),
        Err(error) => Err(error.to_string()),
    }
}

/// The cluster that is measured.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum MeasuredCluster {
    /// One that is started for it.
    Own {
        /// The number of its followers.
        followers: usize,
    },
    /// One that is there.
    Foreign {
        /// Its leader.
        leader: PeerUrl,
        /// Its followers; if empty, the leader is asked.
        followers: Vec<PeerUrl>,
    },
}

/// The plan that the flags make together.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub target: MeasuredCluster,
    /// The injected delays; `None` for a foreign cluster about which nothing was said.
    pub delay: Option<Uniform>,
    pub amount: RunLength,
    /// It replaces `amount`, if no count, duration or rate is named.
    pub by_time: Option<TimePlan>,
}

impl BenchArgs {
    /// Takes the settings for a cluster of its own from the environment, and remarks on all others.
    pub(super) fn take_variables(&mut self) -> Result<(), String> {
        if !self.tls {
            check_unprotected()?;
        }

        if self.mode == Mode::Quorum {
            default_from("MIN_DELAY", &mut self.min_delay, parse_duration)?;
            default_from("MAX_DELAY", &mut self.max_delay, parse_duration)?;
        }
        if self.mode == Mode::Quorum && self.durability.is_none() {
            default_from("DURABILITY", &mut self.durability, |text| {
                Durabilities::from_str(text, true).map_err(|_| "must be memory, disk or both".to_owned())
            })?;
            // That is the default, for which the nodes need no disks.
            self.durability.take_if(|durability| *durability == Durabilities::Memory);
        }

        // The image sets the address, which changes no result.
        let options = [("WRITE_QUORUM", "--quorums"), ("FOLLOWERS", "--follower-count")];
        remark_ignored_settings(self.mode, &options, &["HOST", "PORT"]);
        Ok(())
    }

    /// Checks that the flags fit together, and makes a plan of them.
    pub(super) fn check(&self) -> Result<Plan, String> {
        let (own_followers, other_modes) = match self.mode {
            Mode::Quorum => (
                self.follower_count.unwrap_or(DEFAULT_FOLLOWERS),
                [("--nodes", self.nodes.is_some())].to_vec(),
            ),
            Mode::Raft => (
                self.nodes.unwrap_or(DEFAULT_MEMBERS) - 1,
                vec![
                    ("--follower-count", self.follower_count.is_some()),
                    ("--durability", self.durability.is_some()),
                    ("--min-delay", self.min_delay.is_some()),
                    ("--max-delay", self.max_delay.is_some()),
                ],
            ),
        };
        if let Some((flag, _)) = other_modes.into_iter().find(|(_, is_given)| *is_given) {
            return Err(match self.mode {
                Mode::Quorum => format!("{flag} belongs to --mode raft; in quorum mode say --follower-count"),
                Mode::Raft => format!(
                    "{flag} belongs to quorum mode; in raft mode say --nodes, and there are no injected delays"
                ),
            });
        }
        let target = match &self.leader {
            None => MeasuredCluster::Own { followers: own_followers as usize },
            Some((leader, _)) => MeasuredCluster::Foreign {
                leader: leader.clone(),
                followers: self.followers.iter().map(|(url, _)| url.clone()).collect(),
            },
        };
        let mut seen = self.followers.iter().chain(&self.leader).map(|(url, _)| url).collect::<Vec<_>>();
        seen.sort();
        if let Some(twice) = seen.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("{} is given twice among --leader and --followers", twice[0]));
        }
        let delay = match (&target, self.min_delay, self.max_delay) {
            _ if self.mode == Mode::Raft => None,
            (MeasuredCluster::Foreign { .. }, None, None) => None,
            (MeasuredCluster::Foreign { .. }, None, _) | (MeasuredCluster::Foreign { .. }, _, None) => {
                return Err("--min-delay and --max-delay of another cluster go together".into());
            }
            (_, min, max) => Some(choose_delays(min, max).map(|(min, max)| Uniform { min, max })?),
        };
        let writes = RunLength::Requests(self.writes.unwrap_or(DEFAULT_WRITES));
        let amount = self.duration.map_or(writes, RunLength::Duration);
        let by_time =
            matches!((self.repeats, self.writes, self.duration, self.rate), (None, None, None, None))
                .then_some(TimePlan { total: DEFAULT_TIME, warmup_writes: self.warmup });
        let plan = Plan { target, delay, amount, by_time };
        // Of a foreign cluster whose leader is still to be asked, the number of followers is not known yet.
        match &plan.target {
            MeasuredCluster::Own { followers } => self.quorums_of(*followers).map(|_| plan),
            MeasuredCluster::Foreign { followers, .. } if !followers.is_empty() => {
                self.quorums_of(followers.len()).map(|_| plan)
            }
            MeasuredCluster::Foreign { .. } => Ok(plan),
        }
    }

    /// The settings of a run on these nodes.
    pub(super) fn settings(&self, plan: &Plan, nodes: MeasuredNodes) -> Settings {
        let durability = match (self.mode, self.durability) {
            (Mode::Raft, _) => None,
            (Mode::Quorum, Some(Durabilities::Disk)) => Some(Durability::Disk),
            // The subject is the delays, and a busy disk would hide what each quorum costs.
            (Mode::Quorum, None | Some(Durabilities::Memory | Durabilities::Both)) => {
                Some(Durability::Memory)
            }
        };

        Settings {
            mode: self.mode,
            durability,
            adds_disk: self.durability == Some(Durabilities::Both),
            leader: nodes.leader,
            followers: nodes.followers,
            is_own_cluster: matches!(plan.target, MeasuredCluster::Own { .. }),
            time_plan: plan.by_time,
            repeats: self.repeats.unwrap_or(DEFAULT_REPEATS),
            length: plan.amount,
            rate_per_s: self.rate,
            warmup_writes: self.warmup.unwrap_or(DEFAULT_WARMUP),
            writers: self.writers as usize,
            keys: self.keys,
            key_prefix: KEY_PREFIX.to_owned(),
            value_bytes: self.value_bytes as usize,
            seed: self.seed,
            delay: plan.delay,
            request_timeout: self.request_timeout,
            converge_timeout: self.converge_timeout,
        }
    }

    /// The quorums to measure in a cluster with that many followers.
    pub(super) fn quorums_of(&self, followers: usize) -> Result<Vec<usize>, String> {
        if let Some(quorum) = self.quorums.iter().find(|quorum| **quorum > followers as u64) {
            return Err(format!("--quorums {quorum} is more than the {followers} followers there are"));
        }
        Ok(match self.quorums.is_empty() {
            true if self.mode == Mode::Raft => vec![followers.div_ceil(2).max(1)],
            true => (1..=followers).collect(),
            false => self.quorums.iter().map(|quorum| *quorum as usize).collect(),
        })
    }
}

/// A node, and whether its scheme is `https` if one was typed.
fn parse_node(text: &str) -> Result<(PeerUrl, Option<bool>), String> {
    PeerUrl::parse_any(text).map(|(url, is_https)| (url, text.contains("://").then_some(is_https)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct BenchCli {
        #[command(flatten)]
        bench: BenchArgs,
    }

    fn read(line: &str) -> Result<(BenchArgs, Plan), String> {
        let words = std::iter::once("bench").chain(line.split_ascii_whitespace());
        let args = BenchCli::try_parse_from(words).map_err(|error| error.to_string())?.bench;
        let plan = args.check()?;
        Ok((args, plan))
    }

    #[test]
    fn without_flags_it_is_as_documented() {
        let (args, plan) = read("").unwrap();
        assert_eq!(plan.target, MeasuredCluster::Own { followers: 5 });
        let delay = Uniform { min: Duration::from_micros(100), max: Duration::from_millis(1) };
        assert_eq!((plan.by_time.unwrap().total.as_secs(), plan.delay), (20, Some(delay)));
        assert_eq!((args.writers, args.keys, args.value_bytes), (16, 100, 64));
        assert_eq!(args.quorums_of(5).unwrap(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn writes_ask_for_memory_unless_told_otherwise() {
        for (line, durability, adds_disk) in [
            ("", Some(Durability::Memory), false),
            ("--leader a:1", Some(Durability::Memory), false),
            ("--durability disk", Some(Durability::Disk), false),
            ("--durability both", Some(Durability::Memory), true),
            ("--mode raft", None, false),
        ] {
            let (args, plan) = read(line).unwrap();
            let nodes = MeasuredNodes { leader: PeerUrl::parse("a:1").unwrap(), followers: Vec::new() };
            let settings = args.settings(&plan, nodes);
            assert_eq!((settings.durability, settings.adds_disk), (durability, adds_disk), "{line}");
        }
    }

    #[test]
    fn a_length_that_is_named_in_part_has_the_released_defaults() {
        let (writes, second) = (RunLength::Requests, RunLength::Duration(Duration::from_secs(1)));
        for (line, repeats, length) in [
            ("--repeats 1", 1, writes(10_000)),
            ("--writes 7", 3, writes(7)),
            ("--duration 1s", 3, second),
            ("--rate 5", 3, writes(10_000)),
        ] {
            let (args, plan) = read(line).unwrap();
            let nodes = MeasuredNodes { leader: PeerUrl::parse("a:1").unwrap(), followers: Vec::new() };
            let set = args.settings(&plan, nodes);
            assert_eq!(
                (set.time_plan, set.repeats, set.length, set.warmup_writes),
                (None, repeats, length, 300)
            );
        }
    }

    #[test]
    fn flags_are_understood() {
        let line = "--duration 10s --rate 500 --quorums 1,3 --follower-count 3 --min-delay 2ms";
        let (args, plan) = read(line).unwrap();
        assert_eq!(plan.amount, RunLength::Duration(Duration::from_secs(10)));
        let two_ms = Duration::from_millis(2);
        assert_eq!(plan.delay, Some(Uniform { min: two_ms, max: two_ms }));
        assert_eq!((args.rate, args.quorums_of(3).unwrap()), (Some(500.0), vec![1, 3]));
        let (_, plan) = read("--leader localhost:8000 --followers a:1,b:2").unwrap();
        let MeasuredCluster::Foreign { followers, .. } = &plan.target else { panic!("{plan:?}") };
        assert_eq!((followers.len(), plan.delay), (2, None));
    }

    #[test]
    fn in_raft_mode_a_majority_is_measured_and_nothing_is_delayed() {
        for (nodes, followers, majority) in
            [("", 4, 2), (" --nodes 2", 1, 1), (" --nodes 3", 2, 1), (" --nodes 4", 3, 2)]
        {
            let (args, plan) = read(&format!("--mode raft{nodes}")).unwrap();
            assert_eq!((plan.target, plan.delay), (MeasuredCluster::Own { followers }, None));
            assert_eq!(args.quorums_of(followers).unwrap(), [majority], "{nodes}");
        }
        let (args, _) = read("--mode raft --quorums 1,2,3,4").unwrap();
        assert_eq!(args.quorums_of(4).unwrap(), [1, 2, 3, 4]);
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for line in [
            "--writes 0",
            "--writes 5 --duration 1s",
            "--duration 0s",
            "--duration 5",
            "--rate 0",
            "--rate -1",
            "--rate nan",
            "--writers 0",
            "--keys 0",
            "--quorums 0",
            "--quorums 6",
            "--quorums 1,x",
            "--quorums 2 --follower-count 1",
            "--leader a:1 --followers b:1 --quorums 2",
            "--followers a:1",
            "--leader a:1 --follower-count 3",
            "--leader ftp://a:1",
            "--leader a:1 --followers b:1,b:1",
            "--leader a:1 --followers a:1",
            "--leader a:1 --min-delay 1ms",
            "--min-delay 2ms --max-delay 1ms",
            "--nodes 3",
            "--mode raft --follower-count 3",
            "--mode raft --min-delay 1ms",
            "--mode raft --max-delay 1ms",
            "--mode raft --nodes 1",
            "--mode raft --nodes 66",
            "--mode raft --nodes 3 --quorums 3",
            "--mode raft --leader a:1 --nodes 3",
            "--mode both",
        ] {
            assert!(read(line).is_err(), "{line} was accepted");
        }
    }
}
