//! This process and its children: signals, file descriptors, its user, the service manager, and their end.

pub(crate) mod child;
pub(crate) mod descriptors;
pub(crate) mod interrupt;
pub(crate) mod notify;
pub(crate) mod owner;
pub(crate) mod random;
pub(crate) mod signals;
