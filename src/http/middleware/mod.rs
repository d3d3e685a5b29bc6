//! What every request passes before the router: the [`gate`], [`cors`], and [`auth`] with [`hosts`] and [`caller`].

pub(crate) mod auth;
pub(crate) mod caller;
pub(crate) mod cors;
pub(crate) mod gate;
pub(crate) mod hosts;
