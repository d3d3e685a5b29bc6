//! Nodes introduce themselves: which node is at an address, which one has moved, and which of two processes runs on a
//! copied folder.
//!
//! A node greets every node that it can find when it starts, and repeats this while it knows no leader. So members that
//! all came back at other addresses find each other through `PEERS` alone, before there is a leader. Each greeted node
//! answers with the addresses that it knows. Of two members, only the one that started later may know where the other is,
//! so even with a leader a node looks for each member until it has greeted it once.
//!
//! A copied data folder makes two processes with one storage id. Both would vote as one member, so one of them has to
//! stop. A node that learns of another address for a member asks at the old one first. If the member still answers
//! there, the new process is refused as *superseded*, and stops. If it does not answer, because it was cut off, the new
//! process counts, and the old one is refused and stops when it comes back. The membership is not changed for a process
//! that is refused.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use super::named;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::types::StorageId;
use crate::replication::status::advice::leave_loopback;
use crate::replication::status::diagnosis::diagnose;

/// Why a member is missing although a node answers at its address: the member lost its data, or has moved.
const ANOTHER_ANSWERS: &str = "another node responds there: its DATA_DIR was emptied, or it has moved";

/// The members that answered a greeting, and the addresses that did not.
#[derive(Default)]
pub(crate) struct Greeted {
    /// Members that answered.
    answered: BTreeSet<StorageId>,
    /// Why an address gave no answer.
    failures: BTreeMap<String, String>,
}

/// Members that do not answer.
pub(crate) struct Missing {
    /// Their storage ids.
    pub ids: Vec<StorageId>,
    /// Names, addresses and reasons, as a sentence.
    pub text: String,
}

/// The addresses of all other nodes that this one knows of: the members, the nodes of `PEERS`, and the one that invited it.
async fn known_urls(cluster: &Cluster) -> BTreeSet<String> {
    let peers = &cluster.peers;
    let own = peers.at.url.as_str();
    let members = cluster.members();
    // Both the address in the book and that in the log: of a member that has moved, only one is right.
    let learnt = members.iter().filter_map(|member| peers.addresses.find(member.storage_id));
    let learnt = learnt.map(|url| url.to_string());
    let recorded = members.iter().map(|member| member.url.clone());
    let named = named::find(peers, &cluster.settings.member.peers).await.urls;
    let named = named.iter().map(ToString::to_string);
    let all = named.chain(peers.status().invited_by).chain(learnt).chain(recorded);
    all.filter(|url| url != own).collect()
}

/// Introduces this node to every node it knows of.
pub(crate) async fn greet_all(cluster: &Cluster) -> Greeted {
    let peers = &cluster.peers;
    // All are asked at once, because each address that does not answer takes a whole timeout.
    let answers = join_all(known_urls(cluster).await.into_iter().map(async |url| {
        let answer = peers.greet(&url, false).await;
        (url, answer)
    }));
    let mut greeted = Greeted::default();
    for (url, answer) in answers.await {
        match answer {
            Ok(reply) => {
                peers.take_answer(&reply);
                greeted.answered.insert(reply.from.storage_id);
            }
            Err(error) => {
                greeted.failures.insert(url, diagnose(&error));
            }
        }
    }
    greeted
}

/// Introduces this node to the members that are not in `met` yet, and adds those it has reached. One that was lost then finds the
/// leader through this node.
pub(super) async fn greet_unmet(cluster: &Cluster, met: &mut BTreeSet<StorageId>) {
    let peers = &cluster.peers;
    let ids = cluster.members().into_iter().map(|member| member.storage_id);
    let unmet: BTreeSet<StorageId> = ids.filter(|id| *id != peers.storage_id && !met.contains(id)).collect();
    if unmet.is_empty() {
        return;
    }
    let greeted = join_all(known_urls(cluster).await.into_iter().map(async |url| {
        // A probe comes first: the address may belong to another cluster by now, which a greeting would degrade.
        let there = peers.greet(&url, true).await.ok()?.from;
        let is_unmet = there.cluster_id == peers.cluster_id() && unmet.contains(&there.storage_id);
        (is_unmet && peers.greet(&url, false).await.is_ok()).then_some(there.storage_id)
    }));
    met.extend(greeted.await.into_iter().flatten());
}

/// Asks the nodes of `PEERS` for their clusters, if this node was always alone in its own or has heard of another. Nodes
/// that have each formed one exchange no other messages, and would all be healthy.
pub(super) async fn look_for_other_clusters(cluster: &Cluster) {
    let peers = &cluster.peers;
    // The address of a removed member may belong to another cluster by now.
    let has_had_others = cluster.members().len() > 1 || super::changes::has_removed_any(cluster);
    if has_had_others && peers.foreign_cluster().is_none() {
        return;
    }
    let named = named::find(peers, &cluster.settings.member.peers).await.urls;
    let others = named.iter().filter(|url| **url != peers.at.url);
    for reply in join_all(others.map(|url| peers.greet(url.as_str(), true))).await.into_iter().flatten() {
        peers.notice_cluster(
            reply.from.cluster_id.as_deref(),
            &reply.from.node_id,
            reply.from.at.url.as_str(),
        );
    }
}

/// The setting that keeps the nodes of `PEERS` from reaching this one, if it is on loopback and they are not.
pub(super) fn loopback_problem(cluster: &Cluster) -> Option<String> {
    leave_loopback(cluster.peers.listens_on_loopback, &cluster.peers.at.url, &cluster.settings.member.peers)
}

/// The same for a node that is the only voter although it expects more: it can form a cluster that nobody can join.
pub(crate) fn founder_problem(cluster: &Cluster) -> Option<String> {
    let problem = loopback_problem(cluster).filter(|_| cluster.settings.member.expect_nodes > Some(1))?;
    (cluster.members().iter().filter(|member| member.is_voter).count() == 1).then_some(problem)
}

impl Greeted {
    /// The members that did not answer; `None` if all did.
    pub(crate) fn missing(&self, cluster: &Cluster) -> Option<Missing> {
        let peers = &cluster.peers;
        let others = cluster.members();
        let others: Vec<_> = others.iter().filter(|member| member.storage_id != peers.storage_id).collect();
        let missing = others.iter().filter(|member| !self.answered.contains(&member.storage_id));
        let ids: Vec<StorageId> = missing.clone().map(|member| member.storage_id).collect();
        let missing: Vec<String> = missing
            .map(|member| {
                let at =
                    peers.addresses.find(member.storage_id).map_or(member.url.clone(), |url| url.to_string());
                let why = self.failures.get(&at).map_or(ANOTHER_ANSWERS, String::as_str);
                format!("{} at {at} ({why})", member.node_id)
            })
            .collect();
        (!ids.is_empty()).then(|| {
            let is_emptied = missing.iter().any(|who| who.contains(ANOTHER_ANSWERS));
            let if_lost = match is_emptied {
                true => "; if the data of more than half of the members is permanently lost, see `quorate recover --help`",
                false => "",
            };
            let text = format!(
                "{} of {} other members do not respond or reject this node: {}; if they have other addresses now, name one \
                 that is up in PEERS{if_lost}",
                missing.len(),
                others.len(),
                missing.join(", ")
            );
            Missing { ids, text }
        })
    }
}
