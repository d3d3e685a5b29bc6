//! The nodes that `PEERS` leads to. If it is one DNS name, as that of a Kubernetes headless service, each of its addresses may be a node.
//!
//! An address is only asked which node it is. All other messages go to that node's `ADVERTISE`, for which its certificate is checked.
//!
//! DNS may give each node another part of the addresses, so two nodes could each count `EXPECT_NODES` without seeing each other. A node
//! therefore names the founders that have greeted it, and these count as part of `PEERS`: groups that share a node form one cluster at most.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::future::join_all;
use tokio::time::timeout;

use crate::address::PeerUrl;
use crate::replication::raft::network::message::{HelloReply, HelloRequest, Introduction};
use crate::replication::raft::network::peers::Peers;
use crate::replication::raft::types::StorageId;
use crate::replication::raft::types::settings::Lookup;
use crate::wire::{Addressee, PeerPath, call};

/// The nodes of `PEERS` at this moment.
#[derive(Default)]
pub(super) struct Named {
    /// Where they are called. This node may be among them.
    pub urls: BTreeSet<PeerUrl>,
    /// Those of them that only other nodes have named, as founders.
    pub founders: BTreeSet<PeerUrl>,
    /// The responses at the addresses of a DNS name. A missing one may be that of a member.
    pub responses: BTreeMap<String, Result<Introduction, String>>,
}

type Responses = BTreeMap<IpAddr, Result<Introduction, String>>;

/// Finds the nodes that `listed`, the value of `PEERS`, leads to.
pub(super) async fn find(peers: &Peers, listed: &[PeerUrl]) -> Named {
    let as_listed = Named { urls: listed.iter().cloned().collect(), ..Named::default() };
    let Some((name, lookup)) = PeerUrl::shared_name(listed, Some(&peers.at.url)).zip(peers.lookup.as_ref())
    else {
        return as_listed;
    };
    let addresses = match resolve(peers, lookup, name).await {
        Ok(addresses) => addresses,
        Err(why) => return Named { responses: [(name.to_string(), Err(why))].into(), ..as_listed },
    };
    let responses = without_other_family(ask_each(peers, lookup, name, addresses).await);
    if responses.len() == 1 && responses.values().all(Result::is_err) {
        // A proxy may route by the name.
        return as_listed;
    }
    let found = || responses.values().flatten();
    let is_found = |id: StorageId| id == peers.storage_id || found().any(|node| node.storage_id == id);
    let founders = found().flat_map(|node| node.founders.clone()).chain(peers.introduction().founders);
    let founders: BTreeSet<PeerUrl> =
        founders.filter(|founder| !is_found(founder.storage_id)).map(|founder| founder.at.url).collect();
    let mut urls: BTreeSet<PeerUrl> =
        found().map(|node| node.at.url.clone()).chain(founders.clone()).collect();
    if urls.is_empty() {
        urls = as_listed.urls;
    }
    let responses =
        responses.into_iter().map(|(address, response)| (name.at(address).to_string(), response)).collect();
    Named { urls, founders, responses }
}

async fn resolve(peers: &Peers, lookup: &Lookup, name: &PeerUrl) -> Result<Vec<IpAddr>, String> {
    match timeout(peers.rpc_timeout, lookup.resolver.resolve(name.host())).await {
        Ok(Ok(addresses)) => Ok(addresses.iter().map(IpAddr::to_canonical).collect()),
        Ok(Err(error)) => Err(format!("its name cannot be resolved: {error}")),
        Err(_) => Err("its name is not resolved yet".to_owned()),
    }
}

/// Asks at each address which node is there.
async fn ask_each(peers: &Peers, lookup: &Lookup, name: &PeerUrl, addresses: Vec<IpAddr>) -> Responses {
    let request = HelloRequest { from: peers.introduction(), is_probe: true };
    let ask = async |address: IpAddr| {
        let (url, path) = (name.at(address), PeerPath::RaftHello);
        let reply =
            call(&*lookup.transport, &url, Addressee::Anyone, path, &request, peers.rpc_timeout).await;
        (address, reply.map(|reply: HelloReply| reply.from).map_err(|error| error.to_string()))
    };
    let mut responses: Responses = join_all(addresses.into_iter().map(ask)).await.into_iter().collect();
    if responses.values().any(Result::is_err) {
        // This node does not respond while it waits to restore a backup.
        let own = resolve(peers, lookup, &peers.at.url).await.unwrap_or_default();
        for address in own.into_iter().filter(|address| name.at(*address) == peers.at.url.at(*address)) {
            if let Some(response @ Err(_)) = responses.get_mut(&address) {
                *response = Ok(request.from.clone());
            }
        }
    }
    responses
}

/// A node with an IPv4 and an IPv6 address may listen on only one. So the silent addresses of a family are left out if there are no more
/// of them than nodes that have responded in the other family alone.
fn without_other_family(mut responses: Responses) -> Responses {
    for is_ipv4 in [true, false] {
        let family =
            |is_ipv4: bool| responses.iter().filter(move |(address, _)| address.is_ipv4() == is_ipv4);
        let nodes = |is_ipv4| -> BTreeSet<StorageId> {
            family(is_ipv4).filter_map(|(_, response)| Some(response.as_ref().ok()?.storage_id)).collect()
        };
        let silent = family(is_ipv4).filter(|(_, response)| response.is_err()).count();
        if silent <= nodes(!is_ipv4).difference(&nodes(is_ipv4)).count() {
            responses.retain(|address, response| address.is_ipv4() != is_ipv4 || response.is_ok());
        }
    }
    responses
}
