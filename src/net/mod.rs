//! Sockets and names. The layers above see byte streams and addresses.

mod listener;
mod resolver;

pub(crate) use listener::Listener;
pub(crate) use resolver::Resolver;
