//! Flow control: when a batch leaves, how many are in flight, and how many reads may wait.

pub(crate) mod coalesce;
pub(crate) mod waiting;
pub(crate) mod window;
