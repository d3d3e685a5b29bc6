//! The error of an estimate from a sample whose rows depend on each other. PURE.
//!
//! Writes that travel in one message share its acknowledgement, and a stall delays everything under way. So 4,096 rows may
//! say no more than a few hundred independent ones, and bands computed from their number would be far too narrow. The
//! dependence is measured: the rows are cut into consecutive blocks, each longer than the dependence lasts, and the
//! differences between the means of the blocks show how precise the mean of all rows is (batch means: Schmeiser, "Batch
//! size effects in the analysis of simulation output", Operations Research 30, 1982). `coverage.rs` checks by simulation
//! that 95 % bands hold the truth in 95 % of all cases.

use serde::Serialize;
use utoipa::ToSchema;

use crate::observe::rows::NEVER;

/// Blocks that the rows are cut into. Fewer blocks are longer, and see longer dependence; more would make steadier bands.
/// With 10, bands still hold if the dependence lasts for a twentieth of the rows.
const BLOCKS: usize = 10;

/// The 97.5 % point of Student's t with `BLOCKS - 1` degrees of freedom, because the variance is an estimate too.
const T_95: f64 = 2.262;

/// The 97.5 % point of the normal distribution.
pub(super) const Z_95: f64 = 1.960;

/// The quantiles that are estimated.
pub(super) const LEVELS: [f64; 3] = [0.50, 0.95, 0.99];

/// A latency with its 95 % band.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, ToSchema)]
#[schema(as = BandResponse, description = "A latency or a share with its 95 % band.")]
pub struct LatencyBand {
    /// The estimate. A latency is in milliseconds.
    pub value: f64,
    /// The lower end of the band.
    pub low: f64,
    /// The upper end; `None` if it lies among writes that were never acknowledged, or beyond all that were recorded.
    #[schema(required = true)]
    pub high: Option<f64>,
}

/// A share (0 to 1) with its 95 % band.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ShareBand {
    /// The estimate.
    pub value: f64,
    /// The lower end of the band.
    pub low: f64,
    /// The upper end.
    pub high: f64,
}

impl ShareBand {
    /// The share of `hits` in independent `trials`, of which there is at least one.
    pub(super) fn of_trials(hits: usize, trials: usize) -> ShareBand {
        ShareBand::wilson(hits as f64 / trials as f64, trials as f64, Z_95)
    }

    /// The mean of a series of shares. If they are all equal, which may be chance, it counts as that of `trials_max`
    /// independent trials.
    pub(super) fn of_series(share: SeriesMean, trials_max: f64) -> ShareBand {
        // As many trials as would have the measured variance (Korn and Graubard, "Confidence intervals for proportions with
        // small expected number of positive counts estimated from survey data", Survey Methodology 24, 1998).
        let trials = match share.variance > 0.0 {
            true => share.value * (1.0 - share.value) / share.variance,
            false => trials_max,
        };
        ShareBand::wilson(share.value, trials, T_95)
    }

    /// The score interval (Wilson, "Probable inference, the law of succession, and statistical inference", JASA 22, 1927).
    fn wilson(share: f64, trials: f64, z: f64) -> ShareBand {
        let weight = z * z / trials;
        let centre = (share + weight / 2.0) / (1.0 + weight);
        let half_width = (weight * (share * (1.0 - share) + weight / 4.0)).sqrt() / (1.0 + weight);
        ShareBand {
            value: round_share(share),
            // The ends enclose the estimate, which a rounding error could undo for a share of 0 or 1.
            low: round_share((centre - half_width).clamp(0.0, share)),
            high: round_share((centre + half_width).clamp(share, 1.0)),
        }
    }
}

/// The mean of a series whose values may depend on their neighbours.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SeriesMean {
    /// The mean.
    pub value: f64,
    /// The variance of the mean, not of a single value.
    pub variance: f64,
}

impl SeriesMean {
    /// The mean of `value(0)` to `value(len - 1)`, in the order of the writes. `None` if they are too few for blocks.
    pub(super) fn of(len: usize, value: impl Fn(usize) -> f64) -> Option<SeriesMean> {
        if len < BLOCKS {
            return None;
        }
        let mut total = 0.0;
        let mut block_means = [0.0; BLOCKS];
        for (block, block_mean) in block_means.iter_mut().enumerate() {
            let members = block * len / BLOCKS..(block + 1) * len / BLOCKS;
            let count = members.len() as f64;
            let sum: f64 = members.map(&value).sum();
            total += sum;
            *block_mean = sum / count;
        }
        let mean = total / len as f64;
        let squares: f64 =
            block_means.iter().map(|block_mean| (block_mean - mean) * (block_mean - mean)).sum();
        Some(SeriesMean { value: mean, variance: squares / (BLOCKS * (BLOCKS - 1)) as f64 })
    }

    /// Returns true if two means differ by no more than two estimates of the same mean do in 95 % of all cases.
    pub(super) fn agrees_with(self, other: SeriesMean) -> bool {
        (self.value - other.value).abs() <= T_95 * (self.variance + other.variance).sqrt()
    }

    /// The share of a series that is at most `limit`.
    pub(super) fn of_at_most(series: &[u64], limit: u64) -> Option<SeriesMean> {
        SeriesMean::of(series.len(), |row| f64::from(u8::from(series[row] <= limit)))
    }
}

/// The quantiles of a series of latencies.
#[derive(Debug)]
pub(super) struct Quantiles {
    sorted_us: Vec<u64>,
    /// For each of [`LEVELS`]: the variance of the quantile's rank, relative to that of independent rows. `None` if it
    /// cannot be measured, because no latency exceeds the quantile.
    inflations: [Option<f64>; 3],
}

impl Quantiles {
    /// The quantiles of `series_us`, which is in the order of the writes. `None` if it is too short for blocks.
    pub(super) fn of(series_us: &[u64]) -> Option<Quantiles> {
        if series_us.len() < BLOCKS {
            return None;
        }
        let mut sorted_us = series_us.to_vec();
        sorted_us.sort_unstable();
        let mut inflations = [None; 3];
        for (inflation, level) in inflations.iter_mut().zip(LEVELS) {
            let below = SeriesMean::of_at_most(series_us, at_rank(&sorted_us, level))?;
            let independent = below.value * (1.0 - below.value) / series_us.len() as f64;
            *inflation = (independent > 0.0).then(|| below.variance / independent);
        }
        Some(Quantiles { sorted_us, inflations })
    }

    /// The variance of a rank, relative to that of independent rows, averaged over the quantiles.
    pub(super) fn inflation(&self) -> Option<f64> {
        mean(self.inflations.iter().flatten().copied())
    }

    /// The median. Like the others it is `None` if it is infinite, or if even independent rows would be too few for its band.
    pub(super) fn p50(&self) -> Option<LatencyBand> {
        self.band(0)
    }

    /// The 95 % quantile.
    pub(super) fn p95(&self) -> Option<LatencyBand> {
        self.band(1)
    }

    /// The 99 % quantile.
    pub(super) fn p99(&self) -> Option<LatencyBand> {
        self.band(2)
    }

    /// The band of a rank, converted to latencies (Woodruff, "Confidence intervals for medians and other position
    /// measures", JASA 47, 1952). It assumes nothing about how latencies are distributed.
    fn band(&self, index: usize) -> Option<LatencyBand> {
        let (level, rows) = (LEVELS[index], self.sorted_us.len() as f64);
        let value_us = at_rank(&self.sorted_us, level);
        if value_us == NEVER || !has_upper_end(level, rows) {
            return None;
        }
        // Few rows lie in a tail, and they seldom show its whole dependence. So it counts as at least average.
        let mean = self.inflation().unwrap_or(1.0);
        let inflation = self.inflations[index].map_or(mean, |own| own.max(mean));
        let effective_rows = rows / inflation;
        let half_width = T_95 * (level * (1.0 - level) / effective_rows).sqrt();
        let high_us = at_rank(&self.sorted_us, level + half_width + 1.0 / rows);
        Some(LatencyBand {
            value: round_ms(value_us),
            low: round_ms(at_rank(&self.sorted_us, level - half_width)),
            high: (high_us != NEVER && has_upper_end(level, effective_rows)).then(|| round_ms(high_us)),
        })
    }
}

/// Converts to milliseconds with three decimals. All times of an answer pass here, and all shares pass [`round_share`], so
/// that the same rows give the same digits on the leader and offline.
pub(super) fn round_ms(micros: u64) -> f64 {
    micros as f64 / 1e3
}

/// Rounds a share, or a mean number of nodes, to four decimals.
pub(super) fn round_share(share: f64) -> f64 {
    (share * 1e4).round() / 1e4
}

/// Converts a share to percent with two decimals.
pub(super) fn as_percent(share: f64) -> f64 {
    (share * 1e4).round() / 1e2
}

/// Returns true if the band of a quantile has an upper end. The largest of too few rows lies below the true quantile in more than
/// 2.5 % of all cases; p99 needs 368 rows.
fn has_upper_end(level: f64, effective_rows: f64) -> bool {
    level.powf(effective_rows) <= 0.025
}

/// The smallest value that a share `level` of `sorted` does not exceed. `sorted` must not be empty.
pub(super) fn at_rank(sorted: &[u64], level: f64) -> u64 {
    let rank = (level * sorted.len() as f64).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}

/// The mean of some figures; `None` without any.
pub(super) fn mean(figures: impl Iterator<Item = f64>) -> Option<f64> {
    let (count, sum) = figures.fold((0, 0.0), |(count, sum), figure| (count + 1, sum + figure));
    (count > 0).then(|| sum / f64::from(count))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn wilson_matches_published_values() {
        // Newcombe, "Two-sided confidence intervals for the single proportion", Statistics in Medicine 17, 1998, table I.
        for (hits, trials, low, high) in [
            (81, 263, 0.2553, 0.3662),
            (15, 148, 0.0624, 0.1605),
            (0, 20, 0.0, 0.1611),
            (1, 29, 0.0061, 0.1718),
        ] {
            let band = ShareBand::of_trials(hits, trials);
            assert!(
                (band.low - low).abs() < 2e-4 && (band.high - high).abs() < 2e-4,
                "{hits}/{trials}: {band:?}"
            );
        }
    }

    #[test]
    fn p99_needs_368_independent_rows() {
        assert_eq!([367.0, 368.0].map(|rows| has_upper_end(0.99, rows)), [false, true]);
        assert_eq!([71.0, 72.0].map(|rows| has_upper_end(0.95, rows)), [false, true]);
    }

    #[test]
    fn repeated_rows_say_nothing_new() {
        let mut rng = fastrand::Rng::with_seed(1);
        let once: Vec<u64> = (0..1000).map(|_| rng.u64(100..1000)).collect();
        let five_times: Vec<u64> = once.iter().flat_map(|latency_us| [*latency_us; 5]).collect();
        let width = |series_us: &[u64]| {
            let p50 = Quantiles::of(series_us).unwrap().p50().unwrap();
            p50.high.unwrap() - p50.low
        };
        let ratio = width(&five_times) / width(&once);
        assert!((0.8..1.25).contains(&ratio), "{ratio}");
    }

    #[test]
    fn infinite_latencies_have_no_figure() {
        let quantiles =
            |lost: usize| Quantiles::of(&[vec![500; 1000 - lost], vec![NEVER; lost]].concat()).unwrap();
        assert_eq!(quantiles(1000).p50(), None);
        assert_eq!(quantiles(1000).inflation(), None);
        assert_eq!(quantiles(100).p50().map(|band| band.value), Some(0.5));
        assert_eq!(quantiles(100).p95(), None);
        // All losses are among the newest rows, so their share in the long run may exceed one half.
        assert_eq!(quantiles(400).p50().map(|band| (band.value, band.high)), Some((0.5, None)));
    }

    proptest! {
        #[test]
        fn quantiles_match_counting(series_us in prop::collection::vec(0u64..5000, 500..800)) {
            let quantiles = Quantiles::of(&series_us).unwrap();
            for (level, band) in [(0.5, quantiles.p50()), (0.95, quantiles.p95())] {
                let Some(band) = band else { continue };
                let share = |limit_us: u64| {
                    series_us.iter().filter(|latency_us| **latency_us <= limit_us).count() as f64 / series_us.len() as f64
                };
                let value_us = (band.value * 1e3).round() as u64;
                prop_assert!(share(value_us) >= level && (value_us == 0 || share(value_us - 1) < level));
                prop_assert!(band.low <= band.value && band.high.is_none_or(|high| high >= band.value));
            }
        }

        #[test]
        fn share_bands_enclose_the_estimate(hits in 0usize..500, misses in 0usize..500) {
            prop_assume!(hits + misses > 0);
            let band = ShareBand::of_trials(hits, hits + misses);
            prop_assert!(0.0 <= band.low && band.low <= band.value && band.value <= band.high && band.high <= 1.0);
        }
    }
}
