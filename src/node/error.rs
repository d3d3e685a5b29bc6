//! Why a node did not start, and the released form of that.

use std::net::SocketAddr;

use crate::replication::raft;

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartFailure {
    #[error("cannot listen on {address}: {error}")]
    Bind { address: SocketAddr, error: std::io::Error },
    /// The settings or files of TLS and tokens.
    #[error("{0}")]
    Security(String),
    #[error("cannot make the client for the other nodes: {0}")]
    Transport(String),
    #[error("{0}")]
    Restore(String),
    /// A follower's `DATA_DIR`.
    #[error("the node cannot start from {folder}: {error}")]
    Directory { folder: String, error: String },
    #[error(transparent)]
    Raft(#[from] raft::StartError),
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        error: std::io::Error,
    },
    /// The HTTP client for the other nodes cannot be made, or a setting or file of TLS and tokens is wrong.
    #[error("cannot make the client for the other nodes: {0}")]
    Client(String),
    /// The backup to begin with cannot be used.
    #[error("{0}")]
    Restore(String),
    /// The data directory cannot be used, in either mode.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
}

impl StartFailure {
    pub(super) fn released(self) -> StartError {
        match self {
            StartFailure::Bind { address, error } => StartError::Bind { address, error },
            StartFailure::Security(error) | StartFailure::Transport(error) => StartError::Client(error),
            StartFailure::Restore(error) => StartError::Restore(error),
            StartFailure::Directory { folder, error } => raft::StartError::Load { folder, error }.into(),
            StartFailure::Raft(error) => error.into(),
        }
    }
}
