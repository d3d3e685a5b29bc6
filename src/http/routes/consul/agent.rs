//! `/v1/agent/self`, `/v1/catalog/datacenters` and `/v1/status`: what clients ask before they use keys.

use axum::response::Response;
use serde_json::json;

use super::call::{Call, DATACENTER, Early};
use crate::http::Api;
use crate::replication::status::{NodeState, Role};

pub(super) async fn describe(call: Call) -> Response {
    let (api, version) = (&call.api, env!("CARGO_PKG_VERSION"));
    let leader = contact(api).0.map(|url| address(api, &url));
    let leads = leader.is_some() && api.replication.role() == Role::Leader;
    call.json(&json!({
        "Config": {"Datacenter": DATACENTER, "NodeName": api.node_id, "Version": version},
        "Member": {"Name": api.node_id, "Addr": api.advertise.host()},
        "Stats": {
            "build": {"version": version},
            "consul": {"leader": leads.to_string(), "leader_addr": leader.unwrap_or_default(), "server": "true"},
        },
    }))
}

pub(super) async fn datacenters(call: Call) -> Response {
    call.json(&[DATACENTER])
}

/// Empty if none is known.
pub(super) async fn leader(call: Call) -> Response {
    call.json(&contact(&call.api).0.map(|url| address(&call.api, &url)).unwrap_or_default())
}

/// The leader, if this node is ready and in touch with it, and the milliseconds of its silence. A leader without a quorum
/// reports the longest silence of a follower.
pub(super) fn contact(api: &Api) -> (Option<String>, u64) {
    let (status, is_ready) = (api.replication.status(), api.replication.ready().is_ok());
    let silent_ms = match status.role {
        Role::Leader if !is_ready => status.followers().filter_map(|node| node.last_contact_ms).max(),
        _ => status.last_contact_ms,
    };
    let is_up = status.nodes.iter().any(|node| node.role == Role::Leader && node.state == NodeState::Up);
    (status.leader.filter(|_| is_ready && is_up), silent_ms.unwrap_or_default())
}

pub(super) async fn peers(call: Call) -> Result<Response, Early> {
    call.or_at_leader().await?;
    let nodes = call.api.replication.status().without_replicas().nodes;
    Ok(call.json(&Vec::from_iter(nodes.iter().map(|node| address(&call.api, &node.url)))))
}

/// The host and port at which clients reach a node.
fn address(api: &Api, url: &str) -> String {
    let url = api.client_url(url);
    url.split_once("://").map_or(&*url, |(_, address)| address).to_owned()
}
