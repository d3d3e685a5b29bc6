//! What a leader does to measure its cluster: its own load, probes, and the rows of recorded writes.

pub(crate) mod load;
pub(crate) mod prober;
pub(crate) mod rows;
