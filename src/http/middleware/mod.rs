//! What every request passes before its handler.

pub(crate) mod auth;
pub(crate) mod cors;
pub(crate) mod hosts;
