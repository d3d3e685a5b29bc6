//! This process and its children: signals, file descriptors, the service manager, and their end.

pub(crate) mod child;
pub(crate) mod descriptors;
pub(crate) mod notify;
pub(crate) mod signals;
