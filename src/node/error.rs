//! Why a node did not start.

use std::net::SocketAddr;

use crate::replication::raft;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartFailure {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        error: std::io::Error,
    },
    /// A file of TLS or tokens is wrong.
    #[error("{0}")]
    Security(String),
    /// The HTTP client for the other nodes cannot be made.
    #[error("cannot make the client for the other nodes: {0}")]
    Transport(String),
    /// The backup to begin with cannot be used.
    #[error("{0}")]
    Restore(String),
    /// The `DATA_DIR` of a node in quorum mode cannot be used.
    #[error("the node cannot start from {folder}: {error}")]
    Directory {
        /// The directory.
        folder: String,
        /// What is wrong with it, and what to do.
        error: String,
    },
    /// A raft member's `DATA_DIR` cannot be used.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
}
