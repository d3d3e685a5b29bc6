//! Entry points for the fuzz targets in `fuzz/` and the micro-benchmarks in `benches/`. Nothing here is promised to stay.

pub use crate::http::internals::{is_write, json, query};
pub use crate::replication::quorum::internals::{LinkBench, encode_batch, entries, insert_versions, store};
pub use crate::replication::raft::internals::{high_water_mark, snapshot};
