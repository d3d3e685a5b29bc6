//! The round trips and syncs that a node has measured, and what its timeouts allow.

use std::time::Duration;

/// Times as one node knows them, in either mode.
#[derive(Debug, Default)]
pub(crate) struct Timing {
    /// At a leader, by the follower's URL: the shortest of its last heartbeats, which included no other waiting.
    pub round_trips: Vec<(String, Duration)>,
    /// At a leader: the round trip from which its timeouts are too short.
    pub round_trip_max: Option<Duration>,
    /// At a raft leader: the timeouts to use instead, if they are too short for a majority.
    pub advice: Option<String>,
    /// The median of the last commits to this node's disk.
    pub sync: Option<Duration>,
    /// Why the disk does not commit. A sync that hangs is in no median.
    pub disk_problem: Option<String>,
}
