//! What every request passes between the router and its handler: [`admission`], [`cors`], and [`auth`] with [`hosts`] and [`caller`].

pub(crate) mod admission;
pub(crate) mod auth;
pub(crate) mod caller;
pub(crate) mod cors;
pub(crate) mod hosts;
