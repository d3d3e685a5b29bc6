//! Pages of the manual, run as they are written.

mod files;
mod http_api;
mod import_recipes;
pub(crate) mod lesson;
mod quickstart;
mod runbook;
pub(crate) mod tour;
