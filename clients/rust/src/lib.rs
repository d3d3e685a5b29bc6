//! A client for quorate, a replicated key-value store.

#[doc(hidden)]
pub mod api;
pub mod envelope;
