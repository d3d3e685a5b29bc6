//! The measurements beside the predictions, and the agreement of the two. PURE.
//!
//! The latency of a write that asked for three followers *is* its third acknowledgement: comparing the two proves nothing.
//! So latencies of writes that asked for a quorum are compared with a prediction from the writes that asked for another.
//! Staleness is predicted from acknowledgements and measured by reads, so its predictions use all rows.

use std::sync::Arc;

use serde::Serialize;

use super::bands::{
    LEVELS, LatencyBand, Quantiles, SeriesMean, ShareBand, Z_95, at_rank, mean, round_ms, round_share,
};
use super::sample::{Sample, Visibility};
use crate::mode::Mode;
use crate::observe::rows::{NEVER, Probe, Row};

/// About how many rows the forecast for a read is made from. Its error of 3 % at most is small beside that of a single read.
const FORECAST_ROWS: usize = 256;

/// A comparison of shares counts only if at least this many hits and misses are expected. It is too coarse otherwise, and to
/// count zeros where only zeros are possible would flatter the predictions.
const EXPECTED_MIN: f64 = 5.0;

/// The measurements of the writes that asked for one quorum.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Measured {
    /// Their number.
    pub writes: usize,
    /// The median of their latencies; `None` if there are too few.
    pub p50_ms: Option<LatencyBand>,
    /// Their 99 % quantile; `None` if there are too few.
    pub p99_ms: Option<LatencyBand>,
    /// Reads of one follower after these writes. Empty if the question is about reads of several.
    pub stale: Vec<MeasuredStaleness>,
}

/// The share of stale reads among those that were planned for a certain time after the answer.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct MeasuredStaleness {
    /// The planned time.
    pub t_ms: f64,
    /// The time at which they were made, on average: a little later than planned.
    pub read_ms: f64,
    /// The share of stale reads.
    pub p: f64,
    /// The lower end of its 95 % band.
    pub low: f64,
    /// The upper end.
    pub high: f64,
    /// The number of these reads.
    pub probes: usize,
    /// The share that is predicted for the instants at which they were made.
    pub expected: f64,
}

/// The agreement of predictions with measurements so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Calibration {
    /// Comparisons that should hold in 95 % of all cases.
    pub coverage: Coverage,
    /// The mean squared error of the predicted probability that a read is stale: 0 is perfect, and always guessing one half
    /// gets 0.25 (Brier, 1950). `None` without reads.
    pub brier: Option<f64>,
}

/// The share of comparisons that held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Coverage {
    /// The number of comparisons.
    pub bands: usize,
    /// The number of them that agreed.
    pub held: usize,
}

/// A read, and the predicted probability that it is stale.
struct Forecast<'a> {
    probe: &'a Probe,
    quorum: usize,
    /// The time after the answer at which it was made, half-way between its request and its response.
    after_us: u64,
    probability: f64,
    /// The range of the probability, because the instants of the read and of the write's visibility are known only roughly.
    bounds: (f64, f64),
}

/// Measurements and their comparison with what `sample` predicts; both are of the same rows.
pub(super) struct Checks<'a> {
    rows: &'a [Arc<Row>],
    sample: &'a Sample,
    forecasts: Vec<Forecast<'a>>,
}

impl Checks<'_> {
    pub(super) fn new<'a>(rows: &'a [Arc<Row>], sample: &'a Sample) -> Checks<'a> {
        let probes = rows.iter().flat_map(|row| row.probes.iter().map(move |probe| (row, probe)));
        let forecasts = probes.filter_map(|(row, probe)| forecast(rows, sample, row, probe)).collect();
        Checks { rows, sample, forecasts }
    }

    /// The measurements of writes that asked for `quorum`; `None` if none did.
    pub(super) fn measured(&self, quorum: usize, times_us: &[u64]) -> Option<Measured> {
        let latencies_us = self.measured_us(quorum);
        let quantiles = Quantiles::of(&latencies_us);
        (!latencies_us.is_empty()).then(|| Measured {
            writes: latencies_us.len(),
            p50_ms: quantiles.as_ref().and_then(Quantiles::p50),
            p99_ms: quantiles.as_ref().and_then(Quantiles::p99),
            stale: times_us
                .iter()
                .filter_map(|after_us| self.measured_staleness(quorum, *after_us))
                .collect(),
        })
    }

    fn measured_us(&self, quorum: usize) -> Vec<u64> {
        let rows = self.rows.iter().filter(|row| row.quorum == quorum);
        rows.map(|row| row.answered_us.unwrap_or(NEVER)).collect()
    }

    fn measured_staleness(&self, quorum: usize, after_us: u64) -> Option<MeasuredStaleness> {
        let reads =
            || self.forecasts.iter().filter(|read| read.quorum == quorum && read.probe.t_us == after_us);
        let expected = mean(reads().map(|read| read.probability))?;
        let read_us = mean(reads().map(|read| read.after_us as f64))?;
        let probes = reads().count();
        let band = ShareBand::of_trials(reads().filter(|read| read.probe.stale).count(), probes);
        let expected = round_share(expected);
        Some(MeasuredStaleness {
            t_ms: round_ms(after_us),
            read_ms: round_ms(read_us.round() as u64),
            p: band.value,
            low: band.low,
            high: band.high,
            probes,
            expected,
        })
    }

    /// Compares what was measured of each quorum with what is predicted for it.
    pub(super) fn calibration(&self, followers: usize) -> Calibration {
        let mut coverage = Coverage::default();
        for quorum in 1..=followers {
            let latencies = LEVELS.iter().filter_map(|level| self.compare_latencies(quorum, *level));
            for holds in latencies.chain(self.compare_staleness(quorum)) {
                coverage.bands += 1;
                coverage.held += usize::from(holds);
            }
        }
        let squares = self.forecasts.iter().map(|read| {
            let error = read.probability - f64::from(u8::from(read.probe.stale));
            error * error
        });
        Calibration { coverage, brier: mean(squares).map(round_share) }
    }

    /// Returns whether the measured latencies are within a quantile of the other rows as often as these are themselves.
    /// `None` if there are too few of either.
    fn compare_latencies(&self, quorum: usize, level: f64) -> Option<bool> {
        let measured_us = self.measured_us(quorum);
        let others = (0..self.rows.len()).filter(|row| self.rows[*row].quorum != quorum);
        let predicted_us: Vec<u64> = others.map(|row| self.sample.answered_us(row, quorum)).collect();
        if measured_us.len().min(predicted_us.len()) as f64 * (1.0 - level) < EXPECTED_MIN {
            return None;
        }
        let mut sorted_us = predicted_us.clone();
        sorted_us.sort_unstable();
        let limit_us = at_rank(&sorted_us, level);
        let within = |series_us: &[u64]| SeriesMean::of_at_most(series_us, limit_us);
        (limit_us != NEVER).then_some(within(&measured_us)?.agrees_with(within(&predicted_us)?))
    }

    /// Returns whether as many reads after writes of this quorum were stale as predicted. `None` if there are too few.
    fn compare_staleness(&self, quorum: usize) -> Option<bool> {
        let reads = || self.forecasts.iter().filter(|read| read.quorum == quorum);
        let expected = mean(reads().map(|read| read.probability))?;
        let (low, high) =
            (mean(reads().map(|read| read.bounds.0))?, mean(reads().map(|read| read.bounds.1))?);
        let (count, stale) = (reads().count() as f64, reads().filter(|read| read.probe.stale).count() as f64);
        let error = Z_95 * (expected * (1.0 - expected) * (1.0 / count + 1.0 / FORECAST_ROWS as f64)).sqrt();
        let is_telling = count * expected.min(1.0 - expected) >= EXPECTED_MIN;
        is_telling.then_some((low - error..=high + error).contains(&(stale / count)))
    }
}

/// `None` if the write was not answered, or if the rows have no such follower.
fn forecast<'a>(rows: &[Arc<Row>], sample: &Sample, row: &Row, probe: &'a Probe) -> Option<Forecast<'a>> {
    let follower = row.followers.iter().position(|times| times.node_id == probe.follower)?;
    let answered_us = row.answered_us?;
    let quorum = Some(row.quorum).filter(|quorum| (1..=row.followers.len()).contains(quorum))?;
    let probability = |read_at_us: u64, visibility: Visibility| {
        let after_us = read_at_us.saturating_sub(answered_us);
        let others = (0..rows.len()).step_by(rows.len().div_ceil(FORECAST_ROWS));
        let answers =
            others.map(|row| (row, sample.answered_us(row, quorum))).filter(|(_, at_us)| *at_us != NEVER);
        mean(answers.map(|(row, at_us)| {
            let visible_us = visibility.of(&rows[row].followers[follower]);
            f64::from(u8::from(visible_us > at_us.saturating_add(after_us).min(NEVER - 1)))
        }))
    };
    let read_at_us = probe.sent_us.midpoint(probe.seen_us);
    Some(Forecast {
        probe,
        quorum,
        after_us: read_at_us.saturating_sub(answered_us),
        probability: match row.mode {
            // The read takes the way of the write's message, so it misses the write only if it leaves first.
            Mode::Quorum => probability(probe.sent_us, Visibility::Earliest)?,
            // A member applies an entry at an unknown time after the message that commits it.
            Mode::Raft => probability(read_at_us, Visibility::Halfway)?,
        },
        bounds: (
            probability(probe.seen_us, Visibility::Earliest)?,
            probability(probe.sent_us, Visibility::Latest)?,
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::super::simulation::{SimulatedLoad, rows};
    use super::super::{Question, predict};
    use super::*;

    /// Writes of which every other one asks for another quorum than 3.
    fn mixed_rows(seed: u64) -> Vec<Arc<Row>> {
        rows(&SimulatedLoad { quorums: vec![3, 1, 3, 2, 3, 4, 3, 5], ..SimulatedLoad::new(16) }, 2000, seed)
    }

    fn ask(rows: &[Arc<Row>]) -> super::super::Prediction {
        predict(rows, &Question { times_ms: vec![0.0, 0.5], ..Question::default() })
    }

    #[test]
    fn predictions_agree_with_other_writes_and_with_reads() {
        let (mut bands, mut held, mut brier) = (0, 0, 0.0);
        for seed in 0..40 {
            let calibration = ask(&mixed_rows(seed)).calibration;
            bands += calibration.coverage.bands;
            held += calibration.coverage.held;
            brier += calibration.brier.unwrap() / 40.0;
        }
        let percent = 100.0 * held as f64 / bands as f64;
        assert!(bands > 40 * 10 && (92.0..=99.5).contains(&percent), "{held} of {bands}");
        assert!(brier < 0.15, "{brier}");
    }

    #[test]
    fn wrong_measurements_are_noticed() {
        let mut rows = mixed_rows(1);
        for row in &mut rows {
            let row = Arc::make_mut(row);
            row.answered_us = row.answered_us.map(|at_us| at_us * 5 / 4);
            row.probes.iter_mut().for_each(|probe| probe.stale = !probe.stale);
        }
        let calibration = ask(&rows).calibration;
        assert!(calibration.coverage.held * 2 < calibration.coverage.bands, "{calibration:?}");
        assert!(calibration.brier.unwrap() > 0.4, "{calibration:?}");
    }

    #[test]
    fn the_same_rows_are_not_compared_with_themselves() {
        let mut rows = rows(&SimulatedLoad::new(16), 2000, 1);
        rows.iter_mut().for_each(|row| Arc::make_mut(row).probes.clear());
        let prediction = ask(&rows);
        assert_eq!(prediction.calibration, Calibration::default());
        let writes =
            |quorum: usize| prediction.quorums[quorum - 1].measured.as_ref().map(|measured| measured.writes);
        assert_eq!([1, 2, 3, 4, 5].map(writes), [None, None, Some(2000), None, None]);
    }

    #[test]
    fn measured_reads_stand_beside_what_was_expected_of_them() {
        let measured = ask(&mixed_rows(3)).quorums[2].measured.clone().unwrap();
        assert_eq!(measured.writes, 1000);
        assert_eq!(measured.stale.iter().map(|stale| stale.t_ms).collect::<Vec<_>>(), [0.0, 0.5]);
        for stale in measured.stale {
            assert!((stale.low..=stale.high).contains(&stale.expected), "{stale:?}");
            assert!(stale.read_ms > stale.t_ms, "{stale:?}");
        }
    }
}
