//! What every request passes before the router: the [`gate`], [`cors`], and [`auth`] with [`hosts`] and [`caller`].
//! Writes that the gate has [`delayed`] get one more check. Routes that show the past ask for the caller's
//! [`floor`].

pub(crate) mod auth;
pub(crate) mod caller;
pub(crate) mod cors;
pub(crate) mod delayed;
pub(super) mod floor;
pub(crate) mod gate;
pub(crate) mod hosts;
