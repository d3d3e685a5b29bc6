//! The crate `quorate-client` against real clusters.

mod responses;
