//! Keeps a command's reads away from nodes that lag.
//!
//! A node serves a local read from its own copy. A [`Client`](crate::Client) says with `min_version` which
//! copies will do, but a command has no session. It has the order of its URLs, and the locks that it runs
//! under.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::{Attempts, Node, Nodes};
use crate::client::barrier;
use crate::error::Result;
use crate::raw::{BaseUrl, Effect, NodeRequest, QueryParams, Transport};
use crate::read::first_key;

/// The silence from which a node counts as frozen.
const FROZEN: Duration = Duration::from_secs(2);

/// The version at which a lock was acquired. It means nothing in another history, such as another cluster's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fence {
    pub(crate) version: u64,
    pub(crate) history_id: Option<String>,
}

/// A small listing that shows a node's version and history, to any token that may read below `prefix`.
pub(crate) fn position(prefix: &str, min_version: Option<u64>) -> NodeRequest<'static> {
    let query = first_key(prefix).with("keys_only", Some(true)).with("min_version", min_version);
    NodeRequest::Get { path: "/data", query: query.with("consistency", Some("local")) }
}

async fn is_in_raft_mode(transport: &Transport, url: &BaseUrl) -> Result<bool> {
    let response = NodeRequest::get("/health").send(transport, url).await?;
    Ok(serde_json::from_slice::<serde_json::Value>(&response.body)
        .is_ok_and(|health| health["mode"] == "raft"))
}

/// What the attempts of one read share.
pub(crate) struct Freshness<'a> {
    nodes: &'a Nodes,
    fences: &'a [Fence],
    prefix: &'a str,
    /// The read names no guarantee.
    is_plain: bool,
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
        let Some((fences, query)) = nodes.fences.as_deref().zip(query) else {
            return Freshness { nodes, fences: &[], prefix: "", is_plain: false, turn: None };
        };
        let prefix = query.get("key").or(query.get("prefix")).unwrap_or_default();
        let is_plain = ["consistency", "min_version", "quorum"].iter().all(|name| query.get(name).is_none());
        Freshness {
            nodes,
            fences,
            prefix,
            is_plain,
            turn: query.get("min_version").is_none().then(Mutex::default),
        }
    }

    /// Waits until the nodes before this one have failed, or it has every acknowledged write: a silent node
    /// may only be slow, and have newer data. A plain read promises no freshness, so it waits [`FROZEN`] at most.
    pub(crate) async fn admit(&self, transport: &Transport, url: &BaseUrl) -> Result<Admission<'_>> {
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
        let mut min_version = self.pass_fences(transport, url).await?;
        // There a plain read is linearizable, and a `min_version` would make it less.
        if min_version.is_some() && self.is_plain && is_in_raft_mode(transport, url).await? {
            min_version = None;
        }
        Ok(Admission { min_version, _turn: turn })
    }

    /// Waits until the node has all that came before the locks of its cluster, and returns that version.
    async fn pass_fences(&self, transport: &Transport, url: &BaseUrl) -> Result<Option<u64>> {
        if self.fences.is_empty() {
            return Ok(None);
        }
        let response = position(self.prefix, None).send(transport, url).await?;
        // The read will be rejected too, in its own words.
        if matches!(response.status, 400 | 401 | 403) {
            return Ok(None);
        }
        let (version, mut needed) = (response.version(Effect::Read)?, None);
        for fence in self.fences {
            match (&fence.history_id, &response.history_id) {
                (Some(meant), Some(own)) if meant != own => continue,
                _ if version >= fence.version => {}
                (Some(_), Some(_)) => self.wait_for(fence.version, transport, url).await?,
                // Without both ids, only its leader can tell a lag from another cluster.
                _ => return self.catch_up(transport, url).await.map(Some),
            }
            needed = needed.max(Some(fence.version));
        }
        Ok(needed)
    }

    /// Waits until the node has every write that was acknowledged so far, and returns that version.
    async fn catch_up(&self, transport: &Transport, url: &BaseUrl) -> Result<u64> {
        let nodes = self.nodes.detached();
        nodes.prefer(&Node { url: url.clone(), cluster_id: None });
        let (_, response) = nodes.send_to_leader(&barrier(), &mut Attempts::default()).await?;
        let version = response.version(Effect::Read)?;
        self.wait_for(version, transport, url).await?;
        Ok(version)
    }

    async fn wait_for(&self, version: u64, transport: &Transport, url: &BaseUrl) -> Result<()> {
        let request = position(self.prefix, Some(version));
        request.send(transport, url).await?.version(Effect::Read).map(drop)
    }
}
