//! Entry points for the fuzz targets in `fuzz/`. Nothing here is promised to stay.

pub use crate::http::internals::{json, query};
pub use crate::replication::raft::internals::{high_water_mark, snapshot};
