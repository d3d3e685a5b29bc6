//! Takes a request to a node that can serve it.
//!
//! `nodes` remembers across calls which nodes respond, `race` decides when the next one is asked, and `round` what the responses mean.
//! `freshness` holds a read back from a node that lags, and `hedges` limits how often a second node is asked.

mod freshness;
mod hedges;
mod nodes;
mod race;
mod retry_age;
mod round;

pub(super) use freshness::Freshness;
pub(super) use nodes::Node;
pub use nodes::{Nodes, Notify};
pub(super) use race::Race;
pub use round::Attempts;
