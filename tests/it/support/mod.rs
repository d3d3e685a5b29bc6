//! Clusters, processes, proxies and load for the tests.

pub(crate) mod forgetful_disk;
pub(crate) mod harness;
pub(crate) mod load;
pub(crate) mod processes;
pub(crate) mod proxy;
pub(crate) mod slow_links;
