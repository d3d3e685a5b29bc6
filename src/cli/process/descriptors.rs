//! File descriptors: raises their limit, and reserves some that connections cannot use.
//!
//! A node that has run out of descriptors can neither write a snapshot nor reach another node. So the soft limit is
//! raised to the hard one at the start, and `MAX_CONNECTIONS` is cut to what that leaves beside a reserve.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::{Config, RoleConfig};

/// Descriptors kept for what is no connection of a client: the data folder, snapshots, the runtime, the log, and
/// connections to [`NODES_IN_RESERVE`] other nodes.
const DESCRIPTOR_RESERVE: usize = 128;
/// Other nodes that the reserve is made for.
const NODES_IN_RESERVE: usize = 8;
/// Descriptors kept for each further node.
const DESCRIPTORS_PER_NODE: usize = 8;

/// Raises the limit of this process and cuts `MAX_CONNECTIONS` to it.
pub(crate) fn fit(config: &mut Config) {
    let Some(limit) = raise() else { return };
    let nodes = match &config.role {
        RoleConfig::Leader(leader) => leader.followers.len(),
        RoleConfig::Member(member) => member.peers.len(),
        RoleConfig::Follower => 0,
    };
    // A request to Consul's API may take a second connection, to the leader.
    let room = room(limit, nodes).div_ceil(if config.consul_api { 2 } else { 1 });
    let asked = config.limits.max_connections;
    if asked <= room {
        return;
    }
    tracing::warn!(
        "MAX_CONNECTIONS={asked} is more than the limit of {limit} open files leaves: {room} connections are served, the \
         rest is for data, snapshots and other nodes; raise the hard limit (ulimit -Hn, LimitNOFILE=) or lower MAX_CONNECTIONS"
    );
    config.limits.max_connections = room;
}

/// Connections that fit into `limit` descriptors on a node with that many others.
fn room(limit: usize, nodes: usize) -> usize {
    let reserve = DESCRIPTOR_RESERVE + DESCRIPTORS_PER_NODE * nodes.saturating_sub(NODES_IN_RESERVE);
    limit.saturating_sub(reserve).max(limit / 2).max(1)
}

/// Raises the soft limit to the hard one. Returns the limit that holds, if there is one.
fn raise() -> Option<usize> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = match current == maximum {
        true => Ok(()),
        false => setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }),
    };
    let limit = match raised {
        Ok(()) => maximum,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open files");
            current
        }
    };
    limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_a_reserve_of_descriptors() {
        for (limit, nodes, expected) in
            [(1024, 2, 896), (1024, 64, 512), (4096, 64, 3520), (256, 2, 128), (64, 0, 32), (1, 0, 1)]
        {
            assert_eq!(room(limit, nodes), expected, "{limit} {nodes}");
        }
    }
}
