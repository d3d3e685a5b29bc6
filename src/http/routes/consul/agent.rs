//! `/v1/agent/self` and `/v1/status`: what clients ask before they use keys.

use axum::response::Response;
use serde_json::json;

use super::call::{Call, DATACENTER, Early};
use crate::http::Api;
use crate::http::codec::response::serialized;
use crate::replication::status::Role;

pub(super) async fn describe(Call { api, .. }: Call) -> Response {
    let config =
        json!({"Datacenter": DATACENTER, "NodeName": api.node_id, "Version": env!("CARGO_PKG_VERSION")});
    serialized(&json!({"Config": config, "Member": {"Name": api.node_id, "Addr": api.advertise.host()}}), 0)
}

/// Empty if none is known.
pub(super) async fn leader(Call { api, .. }: Call) -> Response {
    let status = api.replication.status();
    let leader = if status.role == Role::Leader { Some(api.advertise.to_string()) } else { status.leader };
    serialized(&leader.map(|url| address(&api, &url)).unwrap_or_default(), 0)
}

pub(super) async fn peers(call: Call) -> Result<Response, Early> {
    call.or_at_leader().await?;
    let nodes = call.api.replication.status().without_replicas().nodes;
    Ok(serialized(&Vec::from_iter(nodes.iter().map(|node| address(&call.api, &node.url))), 0))
}

/// The host and port at which clients reach a node.
fn address(api: &Api, url: &str) -> String {
    let url = api.client_url(url);
    url.split_once("://").map_or(&*url, |(_, address)| address).to_owned()
}
