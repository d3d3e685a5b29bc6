//! Keeps a command's reads away from nodes that lag.
//!
//! A node serves a local read from its own copy. A [`Client`](crate::Client) says with `min_version` which
//! copies will do, but a command has no session. It has the order of its URLs, and one rule: under a lock, a
//! read that names no guarantee is linearizable.

use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::{Attempts, Node, Nodes};
use crate::client::barrier;
use crate::error::Result;
use crate::raw::{BaseUrl, Effect, NodeRequest, QueryParams, Transport};

/// The silence from which a node counts as frozen.
const FROZEN: Duration = Duration::from_secs(2);

/// What the attempts of one read share.
pub(crate) struct Freshness<'a> {
    nodes: &'a Nodes,
    prefix: &'a str,
    /// Only a node that has every acknowledged write will do.
    is_linearizable: bool,
    /// The oldest attempt holds it. `None` if the read itself says which copies will do.
    turn: Option<Mutex<()>>,
}

/// A node may be asked. It is kept until that attempt ends.
pub(crate) struct Admission<'a> {
    /// For the read itself: behind a load balancer, that may reach another node.
    pub min_version: Option<u64>,
    _turn: Option<MutexGuard<'a, ()>>,
}

impl<'a> Freshness<'a> {
    /// `query` is that of a read of a node's own copy. Without one, and for a client, every node will do.
    pub(crate) fn new(nodes: &'a Nodes, query: Option<&'a QueryParams>) -> Freshness<'a> {
        let Some(query) = query.filter(|_| nodes.is_for_command) else {
            return Freshness { nodes, prefix: "", is_linearizable: false, turn: None };
        };
        let prefix = query.get("key").or(query.get("prefix")).unwrap_or_default();
        let is_plain = ["consistency", "min_version", "quorum"].iter().all(|name| query.get(name).is_none());
        Freshness {
            nodes,
            prefix,
            is_linearizable: is_plain && nodes.is_under_lock,
            turn: query.get("min_version").is_none().then(Mutex::default),
        }
    }

    /// Waits until the nodes before this one have failed, or it has every acknowledged write: a silent node
    /// may only be slow, and have newer data. A read that promises no freshness waits [`FROZEN`] at most.
    pub(crate) async fn admit(&self, transport: &Transport, url: &BaseUrl) -> Result<Admission<'_>> {
        if self.is_linearizable {
            let version = self.catch_up(transport, url).await?;
            return Ok(Admission { min_version: Some(version), _turn: None });
        }

        let turn = match &self.turn {
            Some(turn) => tokio::select! {
                biased;
                turn = turn.lock() => Some(turn),
                Ok(version) = self.catch_up(transport, url) => {
                    return Ok(Admission { min_version: Some(version), _turn: None });
                }
                () = sleep(FROZEN) => None,
            },
            None => None,
        };
        Ok(Admission { min_version: None, _turn: turn })
    }

    /// Waits until the node has every write that was acknowledged so far, and returns that version.
    async fn catch_up(&self, transport: &Transport, url: &BaseUrl) -> Result<u64> {
        let nodes = self.nodes.detached();
        nodes.prefer(&Node { url: url.clone(), cluster_id: None });
        let (_, response) = nodes.send_to_leader(&barrier(), &mut Attempts::default()).await?;
        let version = response.version(Effect::Read)?;

        // A small listing, which any token that may read below the prefix can use to wait for a version.
        let query = QueryParams::default()
            .with("prefix", Some(self.prefix))
            .with("limit", Some(1))
            .with("keys_only", Some(true))
            .with("min_version", Some(version))
            .with("consistency", Some("local"));
        NodeRequest::Get { path: "/data", query }.send(transport, url).await?.version(Effect::Read)?;
        Ok(version)
    }
}
