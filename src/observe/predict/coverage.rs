//! Do 95 % bands hold the truth in 95 % of all cases? Checked by simulation: the truth is what many windows say together.
//!
//! `cargo test --release -- --ignored --nocapture table_of_coverage` prints, for windows of 4,096 rows, in how many percent
//! the bands held the truth; in brackets, if each row counted as independent; last, for the worst of the five quorums.
//!
//! ```text
//!                                 n_eff  by messages              p50              p95              p99      stale reads
//! 1 client                         4096         4096   99 (96)  98 %   99 (96)  98 %   98 (95)  98 %   95 (95)  94 %
//! 64 clients, round trip 0.15 ms   2384          209   98 (89)  96 %   97 (83)  94 %   97 (85)  92 %   94 (93)  93 %
//! 64 clients, round trip 0.5 ms     517           17   95 (52)  94 %   93 (52)  92 %   98 (52)  96 %   95 (64)  94 %
//! 64 clients, round trip 1 ms       213            5   96 (32)  95 %   96 (31)  96 %   98 (33)  95 %   93 (40)  92 %
//! 64 clients, no injected delay     788           34   99 (72)  98 %   96 (59)  94 %   97 (58)  96 %   95 (55)  93 %
//! delays drift within 30 writes    1199         1217   97 (64)  96 %   95 (69)  93 %   98 (80)  96 %   95 (85)  94 %
//! delays drift within 100 writes    549          809   93 (44)  92 %   94 (50)  94 %   99 (64)  98 %   94 (73)  93 %
//! ```
//!
//! `by messages` is another way to count independent rows: the distinct messages to the follower that got fewest, divided by
//! 1 + 2 times the sum of the autocorrelations of the latencies. It is wrong, because shared messages are what makes the
//! latencies correlate: it counts them twice.

use std::sync::Arc;

use super::figures::Figures;
use super::sample::Visibility;
use super::simulation::{SimulatedLoad, rows};
use super::staleness::Staleness;
use super::what_if::{WhatIf, apply};
use super::window::RowWindow;
use super::{LatencyBand, QuorumPrediction};
use crate::observe::rows::Row;

/// The times of reads after an answer.
const TIMES_US: [u64; 4] = [0, 200, 500, 1000];

/// The number of figures with a band: p50, p95, p99, and the share of stale reads.
const FIGURES: usize = 4;

/// The bands that were given, and those of them that held the truth.
#[derive(Clone, Copy, Debug, Default)]
struct BandCount {
    given: usize,
    held: usize,
}

impl BandCount {
    fn count(&mut self, holds: bool) {
        self.given += 1;
        self.held += usize::from(holds);
    }

    fn percent(self) -> f64 {
        100.0 * self.held as f64 / self.given as f64
    }
}

/// The bands of one quorum.
#[derive(Clone, Copy, Debug, Default)]
struct QuorumCoverage {
    bands: [BandCount; FIGURES],
    /// The same if each row counted as independent.
    naive: [BandCount; FIGURES],
}

/// Windows of a simulated leader.
struct Windows {
    windows: Vec<RowWindow>,
    figures: Vec<Figures>,
    answers: Vec<Vec<QuorumPrediction>>,
}

impl Windows {
    fn new(load: &SimulatedLoad, count: u64, rows_each: usize) -> Windows {
        let windows: Vec<RowWindow> = (0..count).map(|seed| window(rows(load, rows_each, seed))).collect();
        let figures: Vec<Figures> = windows.iter().map(|window| Figures::new(window, None)).collect();
        let answers = figures.iter().map(|figures| figures.quorums(1, &TIMES_US)).collect();
        Windows { windows, figures, answers }
    }

    /// For each quorum, how often the bands held.
    fn coverage(&self) -> Vec<QuorumCoverage> {
        (1..=self.windows[0].followers.len()).map(|quorum| self.coverage_of(quorum)).collect()
    }

    fn coverage_of(&self, quorum: usize) -> QuorumCoverage {
        let mut coverage = QuorumCoverage::default();
        let series = || self.figures.iter().map(|figures| figures.sample.latencies_us(quorum));
        let answers = || self.answers.iter().map(|answers| &answers[quorum - 1]);
        let mut all_us: Vec<u64> = series().flatten().copied().collect();
        all_us.sort_unstable();

        let bands: [fn(&QuorumPrediction) -> Option<LatencyBand>; 3] =
            [|answer| answer.p50_ms, |answer| answer.p95_ms, |answer| answer.p99_ms];
        for (figure, (level, band)) in [0.50, 0.95, 0.99].into_iter().zip(bands).enumerate() {
            let truth_us = all_us[(level * all_us.len() as f64) as usize];
            let truth_ms = truth_us as f64 / 1e3;
            // A band without an upper end holds too easily to count.
            for (low, high) in answers().filter_map(band).filter_map(|band| Some((band.low, band.high?))) {
                coverage.bands[figure].count((low..=high).contains(&truth_ms));
            }
            for series_us in series() {
                coverage.naive[figure].count(is_in_naive_band(series_us, level, truth_us));
            }
        }
        for (nth, after_us) in TIMES_US.into_iter().enumerate() {
            let truth = answers().map(|answer| answer.stale[nth].p).sum::<f64>() / self.answers.len() as f64;
            // That nothing was stale where nothing can be would prove nothing.
            if truth < 0.001 {
                continue;
            }
            for (answer, figures) in answers().zip(&self.figures) {
                let stale = answer.stale[nth];
                coverage.bands[3].count(stale.low <= truth && truth <= stale.high);
                coverage.naive[3].count(is_in_naive_share(figures, quorum, after_us, truth));
            }
        }
        coverage
    }
}

fn window(rows: Vec<Arc<Row>>) -> RowWindow {
    let followers = rows[0].followers.iter().map(|times| times.node_id.clone()).collect();
    RowWindow { followers, unselected: rows.len(), rows, since_regime_s: None }
}

/// Returns true if the rank of the truth is as near to that of the quantile as it would be for independent rows.
fn is_in_naive_band(series_us: &[u64], level: f64, truth_us: u64) -> bool {
    let rows = series_us.len() as f64;
    let rank = series_us.iter().filter(|latency_us| **latency_us <= truth_us).count() as f64;
    (rank - level * rows).abs() <= 1.96 * (rows * level * (1.0 - level)).sqrt()
}

/// Returns true if the true share of stale reads is as near to the estimate as it would be for independent rows.
fn is_in_naive_share(figures: &Figures, quorum: usize, after_us: u64, truth: f64) -> bool {
    let staleness = Staleness::new(&figures.sample, quorum, 1);
    let rows = figures.sample.rows;
    let shares = || (0..rows).map(|row| staleness.after_one(row, after_us, Visibility::Halfway));
    let mean = shares().sum::<f64>() / rows as f64;
    let squares: f64 = shares().map(|share| (share - mean).powi(2)).sum();
    (mean - truth).abs() <= 1.96 * squares.sqrt() / rows as f64
}

/// The other way to count independent rows; see the top of this file.
fn count_by_messages(window: &RowWindow) -> f64 {
    let messages = (0..window.followers.len()).map(|follower| {
        let mut batches: Vec<_> = window.rows.iter().map(|row| row.followers[follower].batch).collect();
        batches.sort_unstable();
        batches.dedup();
        batches.len()
    });
    let latencies: Vec<f64> = window.rows.iter().map(|row| row.kth_ack_us(3).unwrap() as f64).collect();
    let mean = latencies.iter().sum::<f64>() / latencies.len() as f64;
    let covariance = |lag: usize| -> f64 {
        latencies.iter().zip(&latencies[lag..]).map(|(one, other)| (one - mean) * (other - mean)).sum()
    };
    let correlations = (1..=50).map(|lag| covariance(lag) / covariance(0));
    messages.min().unwrap() as f64 / (1.0 + 2.0 * correlations.take_while(|one| *one >= 0.05).sum::<f64>())
}

fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

#[test]
fn bands_hold_when_writes_share_messages() {
    let load = SimulatedLoad { round_trip_us: (300.0, 200.0), ..SimulatedLoad::new(64) };
    let coverage = Windows::new(&load, 60, 3000).coverage();
    for figure in 0..FIGURES {
        let sum = |tally: fn(&QuorumCoverage) -> &[BandCount; FIGURES]| {
            coverage.iter().map(|quorum| tally(quorum)[figure]).fold(BandCount::default(), |sum, one| {
                BandCount { given: sum.given + one.given, held: sum.held + one.held }
            })
        };
        let (bands, naive) = (sum(|quorum| &quorum.bands), sum(|quorum| &quorum.naive));
        assert!(bands.percent() >= 90.0, "figure {figure}: {bands:?}");
        assert!(naive.percent() <= 75.0, "figure {figure}: rows would do, {naive:?}");
    }
}

#[test]
fn bands_hold_when_writes_are_independent() {
    let load = SimulatedLoad { pause_us: 1000.0, ..SimulatedLoad::new(1) };
    for quorum in Windows::new(&load, 60, 1000).coverage() {
        assert!(quorum.bands.iter().all(|tally| tally.given == 0 || tally.percent() >= 88.0), "{quorum:?}");
    }
}

#[test]
fn hypothetical_delays_match_real_ones() {
    let before = SimulatedLoad::new(8);
    let what_if: WhatIf = "follower3:delay=1ms..3ms".parse().unwrap();
    let mut after = before.clone();
    after.delays_us[2] = 1000.0..3000.0;

    let supposed = rows(&before, 10_000, 1)
        .iter()
        .map(|row| Arc::new(apply(std::slice::from_ref(&what_if), row)))
        .collect();
    let figures = |rows| Figures::new(&window(rows), None).quorums(1, &TIMES_US);
    for (supposed, real) in figures(supposed).iter().zip(figures(rows(&after, 10_000, 2))) {
        for (supposed, real) in [(supposed.p50_ms, real.p50_ms), (supposed.p95_ms, real.p95_ms)] {
            let (supposed, real) = (supposed.unwrap().value, real.unwrap().value);
            assert!((supposed / real - 1.0).abs() < 0.04, "{supposed} ms, and really {real} ms");
        }
        for (supposed, real) in supposed.stale.iter().zip(real.stale) {
            assert!((supposed.p - real.p).abs() < 0.02, "{supposed:?}, and really {real:?}");
        }
    }
}

#[test]
#[ignore = "prints the table at the top of this file; takes 40 s"]
fn table_of_coverage() {
    let many = SimulatedLoad::new(64);
    let far = |round_trip_us| SimulatedLoad { round_trip_us, ..many.clone() };
    let drift = |memory| SimulatedLoad { wandering: (0.1, memory), ..SimulatedLoad::new(8) };
    println!("{:32}n_eff  by messages {:>16} {:>16} {:>16} {:>16}", "", "p50", "p95", "p99", "stale reads");
    for (name, load) in [
        ("1 client", SimulatedLoad { pause_us: 1000.0, ..SimulatedLoad::new(1) }),
        ("64 clients, round trip 0.15 ms", many.clone()),
        ("64 clients, round trip 0.5 ms", far((300.0, 200.0))),
        ("64 clients, round trip 1 ms", far((500.0, 500.0))),
        ("64 clients, no injected delay", SimulatedLoad { delays_us: vec![0.0..0.0; 5], ..many.clone() }),
        ("delays drift within 30 writes", drift(30.0)),
        ("delays drift within 100 writes", drift(100.0)),
    ] {
        let windows = Windows::new(&load, 200, 4096);
        let effective_rows = median(windows.figures.iter().map(|figures| figures.effective_rows));
        print!(
            "{name:32}{effective_rows:5.0} {:12.0}",
            median(windows.windows.iter().map(count_by_messages))
        );
        let coverage = windows.coverage();
        for figure in 0..FIGURES {
            let held = |tally: fn(&QuorumCoverage) -> &[BandCount; FIGURES]| {
                let tallies = coverage.iter().map(move |quorum| tally(quorum)[figure]);
                tallies.filter(|tally| tally.given >= 20).map(BandCount::percent).collect::<Vec<_>>()
            };
            let (bands, naive) = (held(|quorum| &quorum.bands), held(|quorum| &quorum.naive));
            let mean = |percents: &[f64]| percents.iter().sum::<f64>() / percents.len() as f64;
            let worst = bands.iter().copied().fold(100.0, f64::min);
            print!("  {:3.0} ({:2.0}) {worst:3.0} %", mean(&bands), mean(&naive));
        }
        println!();
    }
}
