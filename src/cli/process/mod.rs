//! This process and its children: signals, file descriptors, and their end.

pub(crate) mod child;
pub(crate) mod descriptors;
pub(crate) mod signals;
