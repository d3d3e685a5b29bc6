//! The JSON that members send and store for consensus.
//!
//! Members of different releases share a cluster and open each other's files, so no library may decide a byte of it. openraft is built
//! without its `serde` feature: [`values`] gives its votes, log ids, entries and memberships their JSON, [`rpc`] defines the
//! messages, and [`row`] a stored entry. [`unknown`] has the rule for fields that this version does not know.

pub(super) mod row;
pub(super) mod rpc;
#[cfg(test)]
mod tests;
pub(super) mod unknown;
pub(super) mod values;
