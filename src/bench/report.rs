//! The report of a run: a table and a page for people, JSON for programs. Other measurements use its tables and numbers.
//!
//! Pure: takes what was measured and makes text of it. Units are in the names of the JSON fields, in the heads of the
//! tables and at the axes. A figure that is not known is a dash, and `null`. Refuses to know where the text goes.
//!
//! ```text
//!  text      the table on the terminal        page      report.html
//!  table     tables of text                   gallery     which pictures there are, and of what
//!  numbers   how numbers are written            picture     one of them as SVG
//!                                                 axis        scales and ticks
//! ```

mod axis;
mod gallery;
pub mod numbers;
mod page;
mod picture;
pub mod table;
mod text;

use std::time::Duration;

use serde::Serialize;

use super::converge::Convergence;
use super::health::Injected;
use super::ideal::Ideal;
use super::load::{Errors, LoadFigures, OpenLoop};
use super::machine::MachineInfo;
use super::settings::Settings;
use crate::observe::{LatencyRecorder, LatencySummary};

/// In a folder with a report: the page for people.
pub(crate) const PAGE: &str = "report.html";
/// In a folder with a report: the figures for programs.
const RESULTS: &str = "results.json";

/// All results of a run.
#[derive(Serialize)]
pub(crate) struct Report {
    /// The program, and its version.
    pub program: String,
    /// The command line, as a shell would take it.
    pub command: String,
    /// The time at which it began, by the machine's clock: UTC, as in RFC 3339.
    pub began: String,
    /// The machine on which the load was made, and all nodes of its own cluster ran.
    pub machine: MachineInfo,
    /// The settings of the run.
    pub settings: Settings,
    /// The measurements, quorum by quorum.
    pub quorums: Vec<QuorumFigures>,
    /// The same with `durability=disk`, if both were measured.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disk_quorums: Vec<QuorumFigures>,
    /// The share (0 to 1) of all cores that other processes used: during the run, or around it if the cluster is not its own.
    pub others_cpu_share: Option<f64>,
    /// The whole stores are compared only at the end, and a sample after each turn.
    #[serde(skip)]
    pub is_sampled: bool,
    /// Why it did not come to its end, if so.
    pub failure: Option<String>,
}

/// The measurements with one quorum.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct QuorumFigures {
    /// Followers that a write waited for.
    pub quorum: usize,
    /// Of the successful writes of all repetitions together.
    pub latency: Option<LatencySummary>,
    /// `[share, µs]`: that share of the writes took at most that long.
    pub quantiles_us: Vec<(f64, f64)>,
    /// Successful writes a second.
    pub writes_per_s: f64,
    /// From the first write to the last answer; in short turns, the mean time for which a writer was busy.
    pub seconds: f64,
    /// The repetitions one by one, without those in which no write succeeded.
    pub repeats: Vec<RepeatFigures>,
    /// The writes that did not succeed.
    pub errors: Errors,
    /// The latency that the injected delays alone would cause.
    pub ideal: Option<Ideal>,
    /// The time by which the median of the writes is above that.
    pub p50_above_ideal_us: Option<f64>,
    /// The delays that the leader injected.
    pub delay: Option<Injected>,
    /// The record of the open loop, if it was one.
    pub open_loop: Option<OpenLoop>,
    /// CPU time of the load generator.
    pub generator_cpu: Cost,
    /// CPU time of all nodes together, if they were started for this.
    pub nodes_cpu: Option<Cost>,
    /// The followers, compared with the leader afterwards.
    pub convergence: Convergence,
}

/// The measurements of one repetition.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct RepeatFigures {
    /// Half of its writes took at most this long.
    pub p50_us: f64,
    /// 95 % of them.
    pub p95_us: f64,
    /// 99 % of them.
    pub p99_us: f64,
    /// Successful writes a second.
    pub writes_per_s: f64,
}

/// One repetition of one quorum, as it was measured.
pub(super) struct Round {
    pub load: LoadFigures,
    pub nodes_cpu: Option<Duration>,
    pub delay: Option<Injected>,
    pub convergence: Convergence,
    /// Only a sample of the keys was compared.
    pub is_sampled: bool,
}

impl Round {
    fn writes_per_s(&self) -> f64 {
        let seconds = self.load.elapsed.as_secs_f64();
        if seconds > 0.0 { self.load.latency.count() as f64 / seconds } else { 0.0 }
    }
}

impl QuorumFigures {
    /// The figures of all repetitions of a quorum. `None` before the first.
    pub(super) fn of(quorum: usize, ideal: Option<Ideal>, rounds: &[Round]) -> Option<QuorumFigures> {
        let (mut recorder, mut errors) = (LatencyRecorder::default(), Errors::default());
        for round in rounds {
            recorder.add(&round.load.latency);
            errors.add(&round.load.errors);
        }
        let (latency, writes) = (recorder.summary(), recorder.count());
        let seconds = rounds.iter().map(|round| round.load.elapsed.as_secs_f64()).sum();
        let repeat = |round: &Round| {
            let LatencySummary { p50_us, p95_us, p99_us, .. } = round.load.latency.summary()?;
            Some(RepeatFigures { p50_us, p95_us, p99_us, writes_per_s: round.writes_per_s() })
        };
        let convergence: Vec<Convergence> = rounds.iter().map(|round| round.convergence.clone()).collect();
        let delay: Vec<Injected> = rounds.iter().filter_map(|round| round.delay).collect();
        let open_loop: Vec<OpenLoop> =
            rounds.iter().filter_map(|round| round.load.open_loop.clone()).collect();
        let nodes_cpu: Option<Duration> = rounds.iter().map(|round| round.nodes_cpu).sum();
        Some(QuorumFigures {
            quorum,
            latency,
            quantiles_us: quantiles(&recorder),
            writes_per_s: if seconds > 0.0 { writes as f64 / seconds } else { 0.0 },
            seconds,
            repeats: rounds.iter().filter_map(repeat).collect(),
            errors,
            ideal,
            p50_above_ideal_us: latency.zip(ideal).map(|(latency, ideal)| latency.p50_us - ideal.p50_us),
            delay: Injected::sum(&delay),
            open_loop: OpenLoop::sum(&open_loop),
            generator_cpu: Cost::new(rounds.iter().map(|round| round.load.cpu).sum(), writes),
            nodes_cpu: nodes_cpu.map(|cpu| Cost::new(cpu, writes)),
            convergence: Convergence::sum(&convergence)?,
        })
    }
}

/// CPU time, and per successful write.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Cost {
    /// All of it.
    pub seconds: f64,
    /// Microseconds for each successful write.
    pub us_per_write: Option<f64>,
}

impl Cost {
    /// The cost of `writes` writes.
    pub(super) fn new(cpu: Duration, writes: u64) -> Cost {
        let seconds = cpu.as_secs_f64();
        Cost { seconds, us_per_write: (writes > 0).then(|| seconds * 1e6 / writes as f64) }
    }
}

/// Shares of `count` writes at which their distribution is told: every 2 % in the middle, and closer and closer towards
/// its ends, but none so close to all that no write would lie above it.
fn shares(count: u64) -> Vec<f64> {
    const LAST_TENTH: [u64; 8] = [100, 80, 60, 50, 40, 30, 20, 15];
    // Fractions of whole numbers: the double nearest to 0.999 and not one beside it.
    let body = [0.0, 0.002, 0.005, 0.01].into_iter().chain((1..45u64).map(|step| step as f64 / 50.0));
    let tail = [1000u64, 10_000, 100_000, 1_000_000].into_iter().flat_map(|of| {
        let slower = LAST_TENTH.into_iter().filter(move |slower| slower * count >= of);
        slower.map(move |slower| (of - slower) as f64 / of as f64)
    });
    body.chain(tail).chain([1.0]).collect()
}

/// The distribution that the JSON contains and the pictures show.
pub(super) fn quantiles(latency: &LatencyRecorder) -> Vec<(f64, f64)> {
    let at = |share| latency.quantile(share).map(|latency| (share, latency.as_nanos() as f64 / 1e3));
    shares(latency.count()).into_iter().filter_map(at).collect()
}

impl Report {
    /// The report for programs.
    pub(crate) fn json(&self) -> Result<String, String> {
        serde_json::to_string_pretty(self).map(|text| text + "\n").map_err(|error| error.to_string())
    }

    /// Names of all files that a folder with a report has, the page first.
    pub(crate) fn file_names() -> impl Iterator<Item = String> {
        let pictures = gallery::NAMES.iter().map(|name| format!("{name}.svg"));
        [PAGE.to_owned(), RESULTS.to_owned()].into_iter().chain(pictures)
    }

    /// The files of a folder with a report: names and texts, in the order of [`Report::file_names`].
    pub(crate) fn files(&self) -> Result<Vec<(String, String)>, String> {
        let mut pictures = Vec::new();
        for picture in gallery::pictures(self) {
            let svg = picture.svg()?;
            pictures.push((picture, svg));
        }
        let texts = [page::page(self, &pictures), self.json()?];
        let pictures = pictures.into_iter().map(|(_, svg)| svg);
        Ok(Report::file_names().zip(texts.into_iter().chain(pictures)).collect())
    }
}

#[cfg(test)]
pub(super) mod sample;

#[cfg(test)]
mod tests {
    use super::sample;
    use super::*;

    #[test]
    fn shares_end_where_no_write_stands_for_them() {
        assert_eq!(shares(1).len(), 49);
        assert!(
            shares(1000).ends_with(&[0.99, 0.992, 0.994, 0.995, 0.996, 0.997, 0.998, 0.9985, 0.999, 1.0])
        );
        let all = shares(1 << 40);
        assert!(all.is_sorted_by(|a, b| a < b), "{all:?}");
        assert!(all.contains(&0.5) && all.contains(&0.9) && all.contains(&0.99) && all.contains(&0.9999));
        assert_eq!((all.len(), all[0]), (48 + 32 + 1, 0.0));
    }

    #[test]
    fn repetitions_are_measured_together_and_shown_apart() {
        let round = |ms: &[u64]| {
            let mut load = LoadFigures { elapsed: Duration::from_secs(1), ..LoadFigures::default() };
            ms.iter().for_each(|ms| load.latency.record(Duration::from_millis(*ms)));
            let convergence = Convergence::Equal { keys: 1, version: 1, waited_ms: 1.0 };
            Round {
                load,
                nodes_cpu: Some(Duration::from_millis(10)),
                delay: None,
                convergence,
                is_sampled: false,
            }
        };
        let figures = QuorumFigures::of(2, None, &[round(&[1, 1, 9]), round(&[]), round(&[4, 5])]).unwrap();
        assert_eq!((figures.latency.unwrap().count, figures.writes_per_s), (5, 5.0 / 3.0));
        assert!((figures.latency.unwrap().p50_us - 4000.0).abs() < 5.0, "{figures:?}");
        let medians: Vec<u64> =
            figures.repeats.iter().map(|repeat| (repeat.p50_us / 1e3).round() as u64).collect();
        assert_eq!(medians, [1, 4], "the one without success has no figures");
        assert_eq!(figures.nodes_cpu.unwrap().us_per_write, Some(6000.0));
        assert!(QuorumFigures::of(2, None, &[]).is_none());
    }

    #[test]
    fn the_report_for_programs() {
        let report = sample::report(vec![sample::row(1)]);
        let json: serde_json::Value = serde_json::from_str(&report.json().unwrap()).unwrap();
        assert_eq!(json["settings"]["writes"], 10_000);
        let p50_us = json["quorums"][0]["latency"]["p50_us"].as_f64().unwrap();
        assert!((p50_us - 500.0).abs() < 0.5, "{p50_us}");
        assert_eq!(json["quorums"][0]["convergence"]["outcome"], "equal");
        assert_eq!(json["quorums"][0]["nodes_cpu"]["us_per_write"], 25.0);
        let quantiles = json["quorums"][0]["quantiles_us"].as_array().unwrap();
        assert_eq!(quantiles.len(), shares(1000).len());
        assert_eq!(quantiles.last().unwrap(), &serde_json::json!([1.0, 1000.0]));
        assert_eq!(json["machine"]["cores"], 2);
        assert!(json["failure"].is_null());
    }
}
