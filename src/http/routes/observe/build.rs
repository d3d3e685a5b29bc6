//! The version of a node, as `/health` and `/api/status` show it.

use serde::Serialize;
use utoipa::ToSchema;

use crate::wire::Build;

/// The version of the program that a node runs, and what it understands.
#[derive(Serialize, ToSchema)]
pub(crate) struct BuildResponse {
    /// The program's version, as `quorate --version` prints it.
    version: String,
    /// The protocol that it speaks with other nodes.
    protocol: u32,
    /// The oldest protocol that it works with.
    protocol_min: u32,
    /// The features that the node supports. Other nodes may look for one before they send what needs it.
    features: Vec<String>,
}

impl BuildResponse {
    pub(crate) fn new(build: &Build) -> BuildResponse {
        let Build { version, protocol, protocol_min, features } = build.clone();
        BuildResponse { version, protocol, protocol_min, features: features.into_iter().collect() }
    }
}
