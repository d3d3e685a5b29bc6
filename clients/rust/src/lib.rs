//! A client for quorate, a replicated key-value store.

pub mod envelope;
