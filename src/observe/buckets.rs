//! The histograms of `/metrics`. Each bound is twice the one before, so a quantile that is read from them is right within a factor of two. Pure.

use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// Buckets with an upper bound.
const BOUNDED: u16 = 20;

/// The bounds of durations in seconds: from 32 µs to 16.8 s.
pub(super) fn duration_bounds() -> impl Iterator<Item = f64> {
    exponential_buckets(32e-6, 2.0, BOUNDED)
}

/// Counts durations.
#[derive(Debug)]
pub(crate) struct DurationBuckets(pub Histogram);

/// Counts sizes: the bounds go from 1 to 524,288.
#[derive(Debug)]
pub(crate) struct SizeBuckets(pub Histogram);

/// The counts of durations that were recorded elsewhere, in the same buckets.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BucketCounts {
    /// All of them together, in seconds.
    pub sum: f64,
    /// Their number.
    pub count: u64,
    /// Upper bounds, each with the count of its own bucket. The last is infinite.
    pub buckets: Vec<(f64, u64)>,
}

impl Default for DurationBuckets {
    fn default() -> DurationBuckets {
        DurationBuckets(Histogram::new(duration_bounds()))
    }
}

impl DurationBuckets {
    /// Counts one duration.
    pub(crate) fn record(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }
}

impl Default for SizeBuckets {
    fn default() -> SizeBuckets {
        SizeBuckets(Histogram::new(exponential_buckets(1.0, 2.0, BOUNDED)))
    }
}

impl SizeBuckets {
    /// Counts one size.
    pub(crate) fn record(&self, size: usize) {
        self.0.observe(size as f64);
    }
}
