//! Decides which node without data forms a cluster, and when. No node forms one that could find an existing cluster.
//!
//! For a node without `PEERS`, see `founding`. With `PEERS`, a node without data may form a cluster only if it is
//! told so, by `BOOTSTRAP=1` or by `EXPECT_NODES`, and only after *all* nodes of `PEERS` have answered that they belong
//! to no cluster: one that does not answer may be a member of a cluster, so the node waits and says for whom. Where
//! one of them belongs to a cluster, the node joins that.
//!
//! ```text
//!                      ┌── one belongs to a cluster ──────▶ join it, never form
//!                      ├── one has another CLUSTER_NAME ──▶ wait, say which
//!  no data ─ greet all ┼── one does not answer ───────────▶ wait, say which
//!            of PEERS  ├── another may form, smaller id ──▶ wait for it to form
//!                      ├── fewer or other than expected ──▶ wait, say what differs
//!                      ├── another is forming one now ────▶ wait for it
//!                      └── else ──────────────────────────▶ greet all again, then form; the others join
//! ```
//!
//! Two nodes cannot both form. The storage id alone does not ensure that: a node whose folder is emptied meanwhile gets another id, and
//! both may be the smallest that they have heard of. So a node first says in its greetings that it is forming, and then asks all nodes
//! once more. Of two that do so, at least one sees the other (as in Dekker's mutual exclusion), and waits. `EXPECT_NODES` counts every
//! node of `PEERS` but read replicas, and this one, so that there are no two groups of that size. A candidate that stops between the answers and its
//! decision keeps the others waiting, because it does not answer them.
//!
//! [`decide`] is pure. The rest asks the nodes and carries out the decision.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::cluster_name;
use super::named::{self, Named};
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::network::message::{Introduction, Willing};
use crate::replication::raft::network::peers::Peers;
use crate::replication::raft::types::StorageId;
use crate::storage::Database;
use crate::wire::PeerError;

/// The pause before a node that waits to restore a backup asks the others again.
const GREETING_PAUSE: Duration = Duration::from_millis(200);

/// What to do about a founder that is no longer among the addresses of `PEERS`.
const SILENT_FOUNDER: &str =
    "; it had begun to form a cluster: if it will not return, restart the nodes that wait";

/// The next step of a node without data.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NextStep {
    /// One of the others belongs to a cluster.
    Join,
    /// This node forms the cluster.
    Form,
    /// It waits, for this reason.
    Wait(String),
}

/// Decides from the answers of all nodes of `PEERS`, by their addresses.
fn decide(
    own: &Introduction,
    willing: Willing,
    answers: &BTreeMap<String, Result<Introduction, String>>,
) -> NextStep {
    // PEERS may lead back to this node under another address, so its own answer is left out.
    let others = || answers.values().flatten().filter(|other| other.storage_id != own.storage_id);
    // This comes before the check for silent nodes: one member of a cluster is enough, whatever the others would answer.
    if others().any(|other| other.cluster_id.is_some() && other.cluster_name == own.cluster_name) {
        return NextStep::Join;
    }
    for other in others() {
        if let Err(refusal) = cluster_name::check(own.cluster_name.as_deref(), other.cluster_name.as_deref())
        {
            return NextStep::Wait(format!(
                "{} at {} is of another cluster: {}",
                other.node_id, other.at.url, refusal.message
            ));
        }
    }
    let silent: Vec<String> = answers
        .iter()
        .filter_map(|(url, answer)| Some(format!("{url} ({})", answer.as_ref().err()?)))
        .collect();
    if !silent.is_empty() {
        let setting = match willing {
            Willing::Bootstrap => "BOOTSTRAP=1".to_owned(),
            Willing::Expect(count) => format!("EXPECT_NODES={count}"),
        };
        return NextStep::Wait(format!(
            "{setting} forms a cluster once all nodes of PEERS have reported that they belong to none, and these do not \
             respond: {}; start them, check HOST and ADVERTISE on those that run, or take those that will not return \
             out of PEERS",
            silent.join(", ")
        ));
    }
    if let Willing::Expect(count) = willing {
        let voters = || others().filter(|other| !other.is_replica);
        let mut ids: Vec<StorageId> = voters().map(|other| other.storage_id).collect();
        ids.push(own.storage_id);
        // Two addresses in PEERS may lead to the same node, which must not count twice.
        ids.sort_unstable();
        ids.dedup();
        if ids.len() as u64 != count {
            return NextStep::Wait(format!(
                "EXPECT_NODES={count}, and PEERS leads to {} nodes that vote, this one included: the two must be equal, on every node",
                ids.len()
            ));
        }
        let differs = |other: &&Introduction| other.willing != Some(willing);
        if let Some(other) = voters().find(differs) {
            return NextStep::Wait(format!(
                "{} at {} does not have EXPECT_NODES={count} as well: all nodes have to expect the same number",
                other.node_id, other.at.url
            ));
        }
        // Only one of them could join, and the cluster would serve with fewer members than were asked for.
        let mut named = BTreeMap::from([(&own.node_id, own)]);
        for other in voters() {
            if let Some(twin) =
                named.insert(&other.node_id, other).filter(|twin| twin.storage_id != other.storage_id)
            {
                return NextStep::Wait(format!(
                    "the nodes at {} and {} are both named {}: give each node its own NODE_ID",
                    twin.at.url, other.at.url, other.node_id
                ));
            }
        }
    }
    if let Some(other) = others().find(|other| other.is_forming) {
        return NextStep::Wait(format!("{} at {} is forming the cluster", other.node_id, other.at.url));
    }
    // A node that may not form a cluster is no rival. Waiting for it would never end.
    let is_first = |other: &&Introduction| other.willing.is_some() && other.storage_id < own.storage_id;
    match others().find(is_first) {
        Some(first) => NextStep::Wait(format!(
            "{} at {} forms the cluster: its storage id is smaller",
            first.node_id, first.at.url
        )),
        None => NextStep::Form,
    }
}

/// Forms a cluster if this node is the one to do so. Returns what it waits for, if it neither forms one nor should join
/// one first. Does nothing on a node that must not form a cluster.
pub(crate) async fn form_if_first(cluster: &Cluster, database: &Database) -> Option<String> {
    let peers = &cluster.peers;
    let named = &cluster.settings.member.peers;
    let willing = peers.willing.filter(|_| peers.cluster_id().is_none() && !named.is_empty())?;
    let mut next = decide(&peers.introduction(), willing, &greet_peers(peers, named).await);
    if next == NextStep::Form {
        peers.update_status(|status| status.is_forming = true);
        next = decide(&peers.introduction(), willing, &greet_peers(peers, named).await);
    }
    let waits_for = match next {
        NextStep::Join => None,
        NextStep::Wait(what) => Some(what),
        NextStep::Form => match form(cluster, database).await {
            Ok(()) => None,
            Err(error) => Some(format!("the cluster could not be formed: {error}")),
        },
    };
    peers.update_status(|status| status.is_forming = false);
    waits_for
}

/// Waits until it is clear whether a node with an empty folder may begin a cluster with a backup, as [`form_if_first`] does for one without.
/// Returns false if there is a cluster already.
///
/// This node does not answer yet, so no other one that names it in `PEERS` forms a cluster meanwhile, whether it may or not.
pub(crate) async fn may_found(peers: &Peers, named: &[PeerUrl]) -> bool {
    // No other node may begin with a backup, and the restore says so.
    let Some(willing @ Willing::Bootstrap) = peers.willing else { return true };
    loop {
        let mut answers = greet_peers(peers, named).await;
        answers.values_mut().flatten().for_each(|other| other.willing = None);
        match decide(&peers.introduction(), willing, &answers) {
            NextStep::Form => return true,
            NextStep::Join => return false,
            NextStep::Wait(what) => {
                tracing::warn!(
                    target: REPEATED,
                    "waiting to restore the backup: {what}. This node does not respond meanwhile, so PEERS must name it as others do, {}",
                    peers.at.url
                );
                sleep(GREETING_PAUSE).await;
            }
        }
    }
}

/// The answers of all nodes of `PEERS` but this one, by their addresses.
async fn greet_peers(peers: &Peers, listed: &[PeerUrl]) -> BTreeMap<String, Result<Introduction, String>> {
    let Named { urls, founders, mut responses } = named::find(peers, listed).await;
    let asked = urls.iter().filter(|url| **url != peers.at.url);
    let answers = asked.map(async |url| {
        let answer = peers.greet(url.as_str(), false).await;
        let answer = answer.map(|reply| {
            peers.take_answer(&reply);
            reply.from
        });
        let note = if founders.contains(url) { SILENT_FOUNDER } else { "" };
        (url.to_string(), answer.map_err(|error| reason(&error) + note))
    });
    for (url, answer) in join_all(answers).await {
        // A response under the name does not make up for a missing one, and hides no other node that has responded at an address.
        match responses.get(&url) {
            Some(Err(_)) => {}
            Some(Ok(_)) if answer.is_ok() => {}
            _ => drop(responses.insert(url, answer)),
        }
    }
    responses
}

/// Forms a cluster of this node alone.
pub(crate) async fn form(cluster: &Cluster, database: &Database) -> Result<(), String> {
    let cluster_id = cluster.peers.new_cluster_id.as_str();
    assert!(cluster.peers.cluster_id().is_none(), "R41: a member would form a second cluster");
    let member = cluster.own_member(cluster_id);
    cluster.peers.set_cluster_id(cluster_id);
    let members = BTreeMap::from([(cluster.peers.storage_id, member)]);
    cluster.core.initialize(members).await.map_err(|error| error.to_string())?;
    // A crash in between does no harm: the first entry names the cluster, and the next start reads the id from the log.
    // In the other order, the node would belong to a cluster that has no members, and could neither form nor join one.
    database.join_cluster(cluster_id).await.map_err(|error| error.to_string())?;
    tracing::info!("formed cluster {cluster_id}, with this node as its only member");
    Ok(())
}

fn reason(error: &PeerError) -> String {
    match error {
        PeerError::Refused(refusal) => refusal.message.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::PeerUrl;
    use crate::replication::raft::network::addresses::{Sender, Start};
    use crate::size::size;

    fn node(storage_id: StorageId, willing: Option<Willing>) -> Introduction {
        let url = PeerUrl::parse(&format!("n{storage_id}:1")).unwrap();
        Introduction {
            cluster_name: None,
            cluster_id: None,
            storage_id,
            node_id: format!("n{storage_id}"),
            at: Sender { url, start: Start { number: 1, id: 1 } },
            uptime_ms: 0,
            willing,
            is_forming: false,
            founders: Vec::new(),
            is_replica: false,
        }
    }

    fn answers(nodes: Vec<Result<Introduction, String>>) -> BTreeMap<String, Result<Introduction, String>> {
        nodes.into_iter().enumerate().map(|(nth, answer)| (format!("http://p{nth}:1"), answer)).collect()
    }

    const THREE: Option<Willing> = Some(Willing::Expect(3));

    fn waits(decision: NextStep, part: &str) {
        assert!(matches!(&decision, NextStep::Wait(what) if what.contains(part)), "{decision:?}, not {part}");
    }

    /// Keeps out a first node whose disk was emptied and that formed a second cluster beside the one it had formed before.
    #[test]
    fn a_blank_node_beside_a_cluster_joins_it() {
        let member = Introduction { cluster_id: Some("c".into()), ..node(9, None) };
        for willing in [Willing::Bootstrap, Willing::Expect(3)] {
            for third in [Ok(node(7, THREE)), Err("down".to_owned())] {
                let answers = answers(vec![Ok(member.clone()), third]);
                assert_eq!(decide(&node(1, Some(willing)), willing, &answers), NextStep::Join);
            }
        }
    }

    #[test]
    fn it_waits_for_a_node_that_does_not_answer() {
        for willing in [Willing::Bootstrap, Willing::Expect(3)] {
            let answers = answers(vec![Ok(node(7, THREE)), Err("connection refused".into())]);
            waits(decide(&node(1, Some(willing)), willing, &answers), "http://p1:1 (connection refused)");
        }
    }

    #[test]
    fn only_the_smallest_of_those_that_may_forms() {
        let others = |own: u64| {
            answers([1, 2, 3].into_iter().filter(|id| *id != own).map(|id| Ok(node(id, THREE))).collect())
        };
        let decide = |own: u64| decide(&node(own, THREE), Willing::Expect(3), &others(own));
        assert_eq!(decide(1), NextStep::Form);
        waits(decide(2), "n1 at http://n1:1 forms");
        waits(decide(3), "n1 at http://n1:1 forms");
    }

    #[test]
    fn one_that_bootstraps_does_not_wait_for_those_that_only_join() {
        let answers = answers(vec![Ok(node(1, None)), Ok(node(2, None))]);
        assert_eq!(decide(&node(5, Some(Willing::Bootstrap)), Willing::Bootstrap, &answers), NextStep::Form);
    }

    #[test]
    fn the_expected_number_is_neither_more_nor_less() {
        let own = node(1, THREE);
        let two = answers(vec![Ok(node(2, THREE)), Ok(own.clone())]);
        waits(decide(&own, Willing::Expect(3), &two), "leads to 2 nodes");
        let four = answers(vec![Ok(node(2, THREE)), Ok(node(3, THREE)), Ok(node(4, THREE))]);
        waits(decide(&own, Willing::Expect(3), &four), "leads to 4 nodes");
        let differs = answers(vec![Ok(node(2, THREE)), Ok(node(3, None))]);
        waits(decide(&own, Willing::Expect(3), &differs), "n3 at http://n3:1 does not have EXPECT_NODES=3");
        // PEERS may name this node by another name.
        let aliased = answers(vec![Ok(node(2, THREE)), Ok(node(3, THREE)), Ok(own.clone())]);
        assert_eq!(decide(&own, Willing::Expect(3), &aliased), NextStep::Form);
    }

    /// Keeps out a ready cluster of two, of three nodes that were expected.
    #[test]
    fn nobody_forms_while_two_others_have_one_name() {
        let twin = Introduction { node_id: "n2".into(), ..node(3, THREE) };
        let twins = answers(vec![Ok(node(2, THREE)), Ok(twin)]);
        waits(
            decide(&node(1, THREE), Willing::Expect(3), &twins),
            "http://n2:1 and http://n3:1 are both named n2",
        );
        let aliased = answers(vec![Ok(node(2, THREE)), Ok(node(2, THREE)), Ok(node(3, THREE))]);
        assert_eq!(decide(&node(1, THREE), Willing::Expect(3), &aliased), NextStep::Form);
    }

    #[test]
    fn a_read_replica_does_not_count_but_shows_a_cluster() {
        let (own, replica) = (node(1, THREE), Introduction { is_replica: true, ..node(9, None) });
        let decide = |others: Vec<Introduction>| {
            decide(&own, Willing::Expect(3), &answers(others.into_iter().map(Ok).collect()))
        };
        waits(decide(vec![node(2, THREE), replica.clone()]), "leads to 2 nodes");
        assert_eq!(decide(vec![node(2, THREE), node(3, THREE), replica.clone()]), NextStep::Form);
        let member = Introduction { cluster_id: Some("c".into()), ..replica };
        assert_eq!(decide(vec![node(2, THREE), node(3, THREE), member]), NextStep::Join);
    }

    /// A node that may form a cluster: what it has heard in this round of greetings, and whether it has said that it is forming.
    struct Candidate {
        id: StorageId,
        willing: Option<Willing>,
        answers: BTreeMap<String, Result<Introduction, String>>,
        is_forming: bool,
        has_formed: bool,
    }

    impl Candidate {
        fn introduction(&self) -> Introduction {
            let cluster_id = self.has_formed.then(|| format!("c{}", self.id));
            Introduction { cluster_id, is_forming: self.is_forming, ..node(self.id, self.willing) }
        }

        /// Decides as [`form_if_first`] does, once all others have answered or are lost.
        fn decide(&mut self) {
            let Some(willing) = self.willing else { return };
            let next = decide(&self.introduction(), willing, &std::mem::take(&mut self.answers));
            match (next, self.is_forming) {
                (NextStep::Form, false) => self.is_forming = true,
                (NextStep::Form, true) => (self.has_formed, self.is_forming) = (true, false),
                _ => self.is_forming = false,
            }
        }
    }

    /// Nodes ask one another in any order, answers are lost, and nodes start again with an emptied folder and another id, between any
    /// two steps: two of them never form, and one does in the end.
    /// Shows R41.
    #[test]
    fn no_two_nodes_form_whatever_they_see() {
        let (mut formed_early, mut restarts) = (0, 0);
        let seeds = size(2_000, 20_000);
        for seed in 0..seeds {
            let mut rng = fastrand::Rng::with_seed(seed);
            let count = rng.usize(2..5);
            let expects = Some(Willing::Expect(count as u64));
            let all_expect = rng.bool();
            let mut nodes: Vec<Candidate> = (0..count)
                .map(|_| {
                    let willing = [expects, Some(Willing::Bootstrap), None];
                    let willing = if all_expect { expects } else { willing[rng.usize(..3)] };
                    let id = rng.u64(..);
                    Candidate { id, willing, answers: BTreeMap::new(), is_forming: false, has_formed: false }
                })
                .collect();
            let step = |nodes: &mut Vec<Candidate>, own: usize, other: usize, is_lost: bool| {
                if nodes[own].has_formed {
                    return;
                }
                let answer = if is_lost { Err("lost".to_owned()) } else { Ok(nodes[other].introduction()) };
                nodes[own].answers.insert(other.to_string(), answer);
                if nodes[own].answers.len() == count - 1 {
                    nodes[own].decide();
                }
            };
            let has_formed = |nodes: &[Candidate]| nodes.iter().filter(|node| node.has_formed).count();
            for _ in 0..60 {
                let (own, other) = (rng.usize(..count), rng.usize(..count));
                if own != other {
                    step(&mut nodes, own, other, rng.u8(..20) == 0);
                } else if rng.u8(..4) == 0 && !nodes[own].has_formed {
                    restarts += 1;
                    nodes[own] = Candidate {
                        id: rng.u64(..),
                        answers: BTreeMap::new(),
                        is_forming: false,
                        ..nodes[own]
                    };
                }
                assert!(has_formed(&nodes) <= 1, "seed {seed}: two clusters");
            }
            formed_early += has_formed(&nodes);
            for round in 0..8 * count {
                let own = round % count;
                (0..count)
                    .filter(|other| *other != own)
                    .for_each(|other| step(&mut nodes, own, other, false));
            }
            assert!(
                has_formed(&nodes) == 1 || !all_expect,
                "seed {seed}: no cluster, with nothing in its way"
            );
        }
        assert!(
            formed_early as u64 > seeds / 20 && restarts > seeds / 20,
            "{formed_early} formed, {restarts} restarts"
        );
    }
}
