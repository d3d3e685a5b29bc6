//! Sockets and names. The layers above see byte streams and addresses.

mod listener;
mod resolver;
mod silence;

pub(crate) use listener::Listener;
pub(crate) use resolver::Resolver;
pub(crate) use silence::Silence;
