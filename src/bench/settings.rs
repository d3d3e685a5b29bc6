//! The settings of a run, which its report repeats.

use std::time::Duration;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::ideal::Uniform;
use super::load::{RunLength, as_seconds};
use crate::mode::{Durability, Mode};
use crate::wire::PeerUrl;

/// The settings of a run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Settings {
    /// The mode of the cluster.
    pub mode: Mode,
    /// What the writes of `quorums` ask for; `None` in raft mode, which has no choice.
    pub durability: Option<Durability>,
    /// Each quorum is measured with `durability=disk` too.
    #[serde(skip)]
    pub adds_disk: bool,
    /// The node that takes the writes.
    pub leader: PeerUrl,
    /// The nodes that should equal it afterwards.
    pub followers: Vec<PeerUrl>,
    /// The cluster was started for this run.
    pub is_own_cluster: bool,
    /// If no length was named. Then the run itself sets `repeats`, `length` and `warmup_writes`.
    #[serde(skip)]
    pub time_plan: Option<TimePlan>,
    /// The number of measurements of every quorum.
    pub repeats: u64,
    /// The length of each.
    #[serde(flatten, serialize_with = "both_lengths")]
    pub length: RunLength,
    /// Writes a second of an open loop.
    pub rate_per_s: Option<f64>,
    /// Writes before those that are measured, each time.
    pub warmup_writes: u64,
    /// Writes under way at a time.
    pub writers: usize,
    /// Keys that are written.
    pub keys: u64,
    /// What the keys begin with.
    pub key_prefix: String,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// The seed of keys and values.
    pub seed: u64,
    /// The delays that the leader injects, if they are known.
    #[serde(flatten, serialize_with = "both_delays")]
    pub delay: Option<Uniform>,
    /// The time that a write may take.
    #[serde(rename = "request_timeout_s", serialize_with = "as_seconds")]
    pub request_timeout: Duration,
    /// The time that the followers have to become equal.
    #[serde(rename = "converge_timeout_s", serialize_with = "as_seconds")]
    pub converge_timeout: Duration,
}

/// What is given of a run that is planned by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimePlan {
    /// The time for all turns together.
    pub total: Duration,
    /// `--warmup`, if it was named.
    pub warmup_writes: Option<u64>,
}

/// The field that does not apply is null, and never missing.
fn both_lengths<S: Serializer>(length: &RunLength, to: S) -> Result<S::Ok, S::Error> {
    let (writes, duration_s) = match length {
        RunLength::Requests(writes) => (Some(writes), None),
        RunLength::Duration(duration) => (None, Some(duration.as_secs_f64())),
    };
    let mut fields = to.serialize_map(Some(2))?;
    fields.serialize_entry("writes", &writes)?;
    fields.serialize_entry("duration_s", &duration_s)?;
    fields.end()
}

/// Unknown delays are null, and never missing.
fn both_delays<S: Serializer>(delay: &Option<Uniform>, to: S) -> Result<S::Ok, S::Error> {
    match delay {
        Some(delay) => delay.serialize(to),
        None => to.collect_map([("min_delay_us", ()), ("max_delay_us", ())]),
    }
}
