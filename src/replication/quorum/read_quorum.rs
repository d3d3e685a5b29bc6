//! Reads that consult more than the node's own copy.
//!
//! `quorum=R` at any node: ask all nodes, answer from R complete ones of the highest data epoch. That they hold every acknowledged write
//! is true for R of *its* followers. So a node that still has another list of followers must not answer. `min_acks=N` at the leader: see
//! [`super::leader`]. [`newest`] is the pure part.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::address::PeerUrl;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{Found, ReadError};
use crate::store::{Value, Version};
use crate::wire::{
    Addressee, Epoch, Incarnation, PeekReply, PeekRequest, PeerPath, Refusal, Transport, call,
    follower_list_id,
};

/// Combines the answers of R nodes about a key.
///
/// A node without the key gives an answer too: as of every version up to its `applied_through`, the key does not
/// exist (it may have dropped the tombstone). That overrides a value of a version up to there, which another node
/// still shows because it is behind.
pub(super) fn newest<'a>(
    replies: impl Iterator<Item = &'a PeekReply> + Clone,
) -> Option<(Version, &'a Value)> {
    let absent_through =
        replies.clone().filter(|reply| reply.version.is_none()).map(|reply| reply.applied_through).max();
    let newest = replies.filter(|reply| reply.version.is_some()).max_by_key(|reply| reply.version)?;
    match (newest.version, &newest.value) {
        (Some(version), Some(value)) if absent_through.is_none_or(|through| version > through) => {
            Some((version, value))
        }
        _ => None,
    }
}

/// Answers of different nodes; as many as wanted of the highest data epoch, or how many there are.
fn quorum_of(replies: &BTreeMap<Incarnation, PeekReply>, wanted: usize) -> Result<Vec<&PeekReply>, usize> {
    let highest = replies.values().map(|reply| reply.data_epoch).max().unwrap_or(Epoch::ZERO);
    // A store of an older epoch may still show a write that the newer epoch has not taken over.
    let of_highest: Vec<_> = replies.values().filter(|reply| reply.data_epoch == highest).collect();
    if of_highest.len() >= wanted { Ok(of_highest) } else { Err(of_highest.len()) }
}

/// The other nodes, as far as a node knows them. A follower may be among them itself.
pub(super) struct KnownNodes {
    /// A node of another one may have taken one of the addresses.
    pub history: Option<Incarnation>,
    pub leader: Option<PeerUrl>,
    pub followers: Vec<PeerUrl>,
}

/// Asks this node (`own`) and all `others`, and answers from the first `wanted` complete ones.
pub(super) async fn read_quorum(
    transport: &dyn Transport,
    key: &str,
    wanted: usize,
    own: BoxFuture<'_, Result<PeekReply, Refusal>>,
    others: KnownNodes,
    deadline: Instant,
) -> Result<Found, ReadError> {
    let request = PeekRequest { key: key.to_owned() };
    let time_limit = deadline.saturating_duration_since(Instant::now());
    let mut asking: FuturesUnordered<BoxFuture<'_, Option<PeekReply>>> = FuturesUnordered::new();
    asking.push(Box::pin(async { own.await.ok() }));
    for url in others.leader.iter().chain(&others.followers) {
        let request = &request;
        asking.push(Box::pin(async move {
            call(transport, url, Addressee::Anyone, PeerPath::Peek, request, time_limit).await.ok()
        }));
    }
    // By incarnation, because a follower also asks itself by its address, and must not count twice.
    let mut replies = BTreeMap::new();
    let list = follower_list_id(&others.followers);
    let (mut reached, mut has_other_list) = (0, false);
    while let Ok(Some(reply)) = timeout_at(deadline, asking.next()).await {
        // A node that is down, blank, or a leader without confirmation does not count. The others may still be enough.
        let Some(reply) = reply.filter(|reply| !reply.is_foreign(others.history)) else { continue };
        replies.insert(reply.incarnation, reply);
        // For R > F − W, nodes of an older epoch alone are not enough: a newer epoch serves only once W followers are
        // complete in it.
        match quorum_of(&replies, wanted) {
            Ok(quorum) if quorum.iter().any(|reply| reply.follower_list != list) => has_other_list = true,
            Ok(quorum) => {
                return match newest(quorum.into_iter()) {
                    Some((version, value)) => Ok(Found { version, value: value.clone(), expires: false }),
                    None => Err(ReadError::KeyNotFound),
                };
            }
            Err(count) => reached = count,
        }
    }
    if has_other_list {
        return Err(ReadError::Unavailable(Unavailable::new(
            Reason::QuorumNotReached,
            "FOLLOWERS has changed, and this node has not heard of it from the leader yet: ask another node",
        )));
    }
    Err(ReadError::Unavailable(Unavailable::new(
        Reason::QuorumNotReached,
        format!(
            "{reached} of the nodes responded and are in sync, but quorum={wanted} needs {wanted}: try again, or ask for fewer"
        ),
    )))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use proptest::prelude::*;

    use super::*;
    use crate::store::{Entry, Store, json_text};
    use crate::wire::Payload;
    use crate::wire::{PeerError, PeerMark, PeerResponse, Success, encode};

    fn reply(node: u64, epoch: u64, through: Version, held: Option<(Version, Option<&str>)>) -> PeekReply {
        PeekReply {
            status: Success::Success,
            node_id: node.to_string(),
            incarnation: Incarnation(node),
            data_epoch: Epoch { number: epoch, leader: Incarnation(9) },
            history: None,
            follower_list: 0,
            applied_through: through,
            version: held.map(|(version, _)| version),
            value: held.and_then(|(_, value)| value.map(Value::from_json_text)),
        }
    }

    /// Every other node gives this answer.
    struct Others(PeekReply);

    impl Transport for Others {
        fn post(
            &self,
            _: &PeerUrl,
            _: PeerPath,
            _: Payload,
            _: Duration,
        ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
            let mark = PeerMark { node: self.0.incarnation.0, cluster: String::new() };
            let answer = PeerResponse { mark, result: Ok(encode(&self.0)) };
            async { Ok(answer) }.boxed()
        }
    }

    /// Keeps out a node that asks the followers of an earlier list, which lack what only the new ones hold. Shows Q14.
    #[tokio::test]
    async fn nodes_that_know_another_list_of_followers_answer_no_quorum_read() {
        let followers = [PeerUrl::parse("f1:1").unwrap(), PeerUrl::parse("f2:1").unwrap()];
        for (known, is_answered) in [(&followers[..], true), (&followers[..1], false)] {
            let held = Some((3, Some("1")));
            let reply =
                |node| PeekReply { follower_list: follower_list_id(&followers), ..reply(node, 1, 3, held) };
            let nodes = KnownNodes { history: None, leader: None, followers: known.to_vec() };
            let own = async { Ok(reply(1)) }.boxed();
            let deadline = Instant::now() + Duration::from_secs(60);
            let found = read_quorum(&Others(reply(2)), "k", 2, own, nodes, deadline).await;
            assert_eq!(found.is_ok_and(|found| found.version == 3), is_answered, "{known:?}");
        }
    }

    /// Shows Q14.
    #[test]
    fn a_dropped_tombstone_still_beats_the_value_it_deleted() {
        let (behind, ahead) = (reply(1, 1, 4, Some((4, Some("1")))), reply(2, 1, 9, None));
        assert_eq!(newest([&behind, &ahead].into_iter()), None);
        let newer = reply(1, 1, 4, Some((12, Some("1"))));
        assert_eq!(newest([&newer, &ahead].into_iter()).map(|(version, _)| version), Some(12));
        let tombstone = reply(3, 1, 4, Some((13, None)));
        assert_eq!(newest([&newer, &ahead, &tombstone].into_iter()), None);
    }

    /// Shows Q14.
    #[test]
    fn only_the_highest_data_epoch_counts_and_each_node_once() {
        let replies = |list: &[(u64, u64)]| -> BTreeMap<_, _> {
            list.iter().map(|(node, epoch)| (Incarnation(*node), reply(*node, *epoch, 1, None))).collect()
        };
        assert_eq!(quorum_of(&replies(&[(1, 1), (2, 1), (3, 2)]), 2).unwrap_err(), 1);
        assert_eq!(quorum_of(&replies(&[(1, 2), (2, 1), (3, 2), (3, 2)]), 2).unwrap().len(), 2);
    }

    proptest! {
        /// R > F − W nodes see every acknowledged write, whatever each holds above its gaps, tombstones dropped or not.
        /// Shows Q14.
        #[test]
        fn a_quorum_read_is_as_new_as_every_acknowledged_write(
            f in 1usize..6, w_offset in 0usize..5, seed in any::<u64>(), deletes in proptest::collection::vec(any::<bool>(), 1..12),
        ) {
            let w = 1 + w_offset % f;
            let mut rng = fastrand::Rng::with_seed(seed);
            let stores: Vec<Store> = (0..=f).map(|_| Store::new()).collect();
            let mut through = vec![0; f + 1];
            let mut gap = vec![false; f + 1];
            let (mut acknowledged, mut last) = (0, (0, None));
            for (version, delete) in (1..).zip(&deletes) {
                let value = (!delete).then(|| Value::from_json_text(&json_text::carrying(version)));
                let entry = Entry { key: "k".into(), version, change: value.into() };
                // The leader is node f and holds everything.
                let holders: Vec<usize> = (0..f).filter(|_| rng.bool()).collect();
                for node in holders.iter().copied().chain([f]) { stores[node].apply(&entry); }
                for node in 0..=f {
                    gap[node] |= node != f && !holders.contains(&node);
                    if !gap[node] { through[node] = version; }
                }
                if holders.len() >= w { acknowledged = version; last = (version, entry.change.value().cloned()); }
            }
            let floor = rng.u64(0..=deletes.len() as u64 + 1);
            for node in 0..=f { stores[node].drop_tombstones(floor.saturating_sub(1).min(through[node])); }
            let mut nodes: Vec<usize> = (0..=f).collect();
            rng.shuffle(&mut nodes);
            let replies: Vec<_> = nodes[..f - w + 1].iter().map(|node| {
                let held = stores[*node].get("k");
                PeekReply {
                    version: held.as_ref().map(|h| h.version), value: held.and_then(|h| h.change.into_value()),
                    ..reply(*node as u64, 1, through[*node], None)
                }
            }).collect();
            let answer = newest(replies.iter());
            if acknowledged > 0 {
                match answer {
                    Some((version, value)) => {
                        prop_assert!(version >= acknowledged);
                        if version == acknowledged { prop_assert_eq!(Some(value), last.1.as_ref()); }
                    }
                    None => {
                        // Absence must rest on a delete that is as new.
                        let newest_delete = deletes.iter().rposition(|d| *d).map_or(0, |n| n as u64 + 1);
                        prop_assert!(last.1.is_none() || newest_delete >= acknowledged);
                    }
                }
            }
        }
    }
}
