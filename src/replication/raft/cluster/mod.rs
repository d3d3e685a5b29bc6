//! The cluster as a node sees it now: the leader, the members, their progress, and whether a majority answers.
//!
//! All of it is read from openraft's metrics, a copy that lags a moment behind. Only openraft decides what is
//! committed.
//!
//! `voters` reads the voters from those metrics, and `timing` checks the settings against the measured round trips and syncs.

pub(crate) mod barrier;
pub(crate) mod roles;
pub(crate) mod state;
pub(crate) mod timing;
pub(crate) mod voters;

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, sleep, timeout_at};

use super::Consensus;
use super::network::addresses::Sender;
use super::network::peers::Peers;
use super::types::settings::Settings;
use super::types::{Member, StorageId, Types};
use crate::input::QuorumSize;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{MemberView, WriteFailure, millis};
use crate::replication::status::{NodeState, NodeView, Role};
use crate::storage::Database;
use timing::advice;
use voters::{RequiredAcks, acks_of, count_voters, has_vote, is_replica};

/// The problem of a member that answers, and is down all the same.
const CONFIRMS_NOTHING: &str =
    "has not acknowledged entries within WRITE_TIMEOUT: its disk may hang, or its link is too slow";

/// The interval at which a waiting task checks who leads. It does not wait for openraft's metrics, which change with every entry.
pub(super) const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest that a leader's disk may take for an entry before the leadership is transferred.
pub(super) const STALL_MAX: Duration = Duration::from_secs(2);

/// A node's place in its cluster.
pub(super) struct Cluster {
    /// The settings.
    pub settings: Settings,
    /// Consensus itself.
    pub core: Consensus,
    /// Changes with a role, a vote or a membership.
    pub roles: roles::Roles,
    /// The way to the others.
    pub peers: Arc<Peers>,
    /// The log on disk.
    pub database: Arc<Database>,
    /// Whoever appends to the log takes a turn here.
    pub appends: barrier::Appends,
    /// The term in which this leader last counted its followers, and when it first did so in that term.
    leads: Mutex<Option<(u64, Instant)>>,
    /// This member must never stand for election again.
    pub(super) is_barred: AtomicBool,
    /// Leaders after the first one that this member knew: see [`super::background::event_log`].
    pub(super) leader_changes: AtomicU64,
    /// Notified when a call to the leader has failed or is overdue: see [`super::network`].
    pub(super) leader_doubted: Notify,
    /// Notified when this leader begins a transfer: see [`super::background::slow_elections`].
    pub(super) transfer_begun: Notify,
    /// Set once this member has the ages from before its start: see [`super::background::ages`].
    pub(super) has_ages: SetOnce<()>,
    /// The last leader that this member heard but could not call, and when.
    pub(super) unreachable_leader: Mutex<Option<(StorageId, Instant)>>,
}

/// The leader of a term.
pub(super) struct Leader {
    /// The member.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: String,
    /// Its address.
    pub url: String,
    /// The term it leads in.
    pub term: u64,
    /// It is this node.
    pub is_self: bool,
}

impl Leader {
    /// Its term, and the member.
    pub(super) fn leadership(&self) -> (u64, StorageId) {
        (self.term, self.storage_id)
    }
}

impl Cluster {
    pub(super) fn new(
        settings: Settings,
        core: Consensus,
        roles: roles::Roles,
        peers: Arc<Peers>,
        database: Arc<Database>,
    ) -> Cluster {
        Cluster {
            settings,
            core,
            roles,
            peers,
            database,
            leads: Mutex::default(),
            appends: barrier::Appends::default(),
            is_barred: AtomicBool::new(false),
            leader_changes: AtomicU64::new(0),
            leader_doubted: Notify::new(),
            transfer_begun: Notify::new(),
            has_ages: SetOnce::new(),
            unreachable_leader: Mutex::default(),
        }
    }

    /// Returns true if this node leads, as far as it knows.
    pub(super) fn is_leader(&self) -> bool {
        self.core.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns the leader, as far as this node knows. A leader that has sent nothing for so long that another may have been elected
    /// is not counted on any more.
    pub(super) fn leader(&self) -> Option<Leader> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let (storage_id, member) = self.leader_in(&metrics)?;
        let is_self = storage_id == metrics.id;
        // Its learned address: the membership may still have an older one.
        let learnt =
            if is_self { Some(self.peers.at.url.clone()) } else { self.peers.addresses.find(storage_id) };
        let url = learnt.map_or_else(|| member.url.clone(), |url| url.to_string());
        let (node_id, term) = (member.node_id.clone(), metrics.current_term);
        Some(Leader { storage_id, node_id, url, term, is_self })
    }

    /// The leader, or the error for a client if none is known.
    pub(super) fn known_leader(&self) -> Result<Leader, Unavailable> {
        let message = "no leader is known: an election is in progress, or no majority is up";
        self.leader().ok_or_else(|| Unavailable::new(Reason::NoLeader, message))
    }

    /// The term and the member of [`Cluster::leader`].
    pub(super) fn leadership(&self) -> Option<(u64, StorageId)> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        // Both come from one borrow. Two borrows could pair a leader with a term in which it never led.
        let (storage_id, _) = self.leader_in(&metrics)?;
        Some((metrics.current_term, storage_id))
    }

    fn leader_in<'a>(&self, metrics: &'a RaftMetrics<Types>) -> Option<(StorageId, &'a Member)> {
        let storage_id = metrics.current_leader?;
        let member = metrics.membership_config.get_node(&storage_id)?;
        // openraft names the leader of the last vote that it accepted, even right after a restart, and however long that leader
        // has been silent.
        let time_limit = self.settings.contact_timeout();
        if storage_id != metrics.id && self.peers.time_since_contact().is_none_or(|time| time > time_limit) {
            return None;
        }
        Some((storage_id, member))
    }

    /// Returns true if this node leads in this term. A leader that removes itself leads until the removal is committed.
    pub(super) fn leads_in(&self, term: u64) -> bool {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        metrics.state == ServerState::Leader && metrics.current_term == term
    }

    /// Checks that a majority has answered this leader recently, and that its own disk keeps up. Otherwise it refuses
    /// writes, instead of accepting what it cannot commit.
    pub(super) fn check_quorum(&self) -> Result<(), Unavailable> {
        self.check_disk()?;
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        if count_voters(&metrics) == 1 {
            // A single voter is its own majority.
            return Ok(());
        }
        match metrics.last_quorum_acked {
            None if self.peers.is_muted_in(metrics.current_term) => Err(no_quorum()),
            // Just elected, by a majority.
            None => Ok(()),
            Some(acked) if acked.elapsed() <= self.settings.contact_timeout() => Ok(()),
            Some(_) => Err(no_quorum()),
        }
    }

    /// Rejects writes if this node has lost its directory.
    pub(super) fn check_directory(&self) -> Result<(), Unavailable> {
        let rejected = |lost| {
            Unavailable::new(Reason::Overloaded, format!("nothing was stored, ask another node: {lost}"))
        };
        self.database.directory().lost().map(rejected).map_or(Ok(()), Err)
    }

    /// Refuses writes until this leader's disk has caught up.
    fn check_disk(&self) -> Result<(), Unavailable> {
        self.check_directory()?;
        let (bytes, age) = (self.database.unsynced().bytes(), self.database.unsynced().age());
        if bytes < self.settings.member.unsynced_max_bytes && age < STALL_MAX {
            return Ok(());
        }
        let message = format!(
            "the leader's disk does not keep up: {bytes} bytes wait for it, the oldest for {} ms (UNSYNCED_MAX_BYTES); nothing \
             was stored, try again later, or ask another node",
            millis(age)
        );
        Err(Unavailable::new(Reason::Overloaded, message))
    }

    /// Returns a sentence on this node's disk if that has stalled. A leader with such a disk may not notice that
    /// another member leads, because it cannot store the newer term.
    pub(super) fn stalled_disk(&self) -> Option<String> {
        let age = self.database.unsynced().age();
        let folder = self.database.directory().path().display();
        (age >= STALL_MAX)
            .then(|| format!("the disk of {folder} has not finished a write for {} ms", millis(age)))
    }

    /// The quorum of a write that asks for `asked` followers: at least those that a majority needs.
    pub(super) fn quorum(&self, asked: Option<u64>) -> Result<RequiredAcks, WriteFailure> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let voters = count_voters(&metrics);
        // Together with the leader, `voters / 2` followers are more than half of the voters.
        let (majority, followers) = (voters / 2, voters.saturating_sub(1));
        let (asked, name) = match (asked, self.settings.member.write_quorum) {
            (Some(asked), _) => (QuorumSize(asked).of(followers), "quorum"),
            (None, Some(asked)) => (QuorumSize(asked as u64).of(followers), "WRITE_QUORUM"),
            (None, None) => (majority, ""),
        };
        if asked > followers {
            let message = format!(
                "{name}={asked}: it counts followers, and the leader has {followers} that vote; nothing was stored"
            );
            return Err(match name {
                // That is not the client's doing.
                "WRITE_QUORUM" => WriteFailure::Refused(Unavailable::new(Reason::FollowersDown, message)),
                _ => WriteFailure::Invalid(message),
            });
        }
        // A write is answered only after its entry is committed, so a quorum below the majority would make nothing faster.
        let quorum = RequiredAcks { followers: asked.max(majority), majority };
        assert!(2 * (quorum.majority + 1) > voters, "R8: {quorum:?} is no majority of {voters} voters");
        Ok(quorum)
    }

    /// The quorum of a write that this leader is about to append. Refuses if too few followers are up;
    /// [`Cluster::check_quorum`] checks separately that a majority is. `up` caches the number of followers that are up.
    pub(super) fn admit(
        &self,
        asked: Option<u64>,
        up: &OnceCell<usize>,
    ) -> Result<RequiredAcks, WriteFailure> {
        let quorum = self.quorum(asked)?;
        if !quorum.is_majority() {
            let up = *up.get_or_init(|| self.followers_up());
            if up < quorum.followers {
                let message = format!(
                    "{up} of the followers that vote are up, {} are needed: nothing was stored; try again, or ask for fewer with \
                     quorum=",
                    quorum.followers
                );
                return Err(WriteFailure::Refused(Unavailable::new(Reason::FollowersDown, message)));
            }
        }
        Ok(quorum)
    }

    /// Voting followers that are up. A leader that was just elected has no answers yet, and counts all of them as up.
    fn followers_up(&self) -> usize {
        let is_new = {
            let term = self.core.metrics().borrow_watched().current_term;
            let mut leads = self.leads.lock();
            let (_, since) = leads.filter(|(other, _)| *other == term).unwrap_or((term, Instant::now()));
            *leads = Some((term, since));
            since.elapsed() < self.settings.limits.down_after()
        };
        let is_up = |follower: &&NodeView| {
            let is_unknown_yet = is_new && follower.missed_heartbeats.is_none() && follower.problem.is_none();
            follower.state == NodeState::Up || is_unknown_yet
        };
        self.followers().iter().filter(|follower| follower.role == Role::Follower).filter(is_up).count()
    }

    /// Waits until the quorum's followers have the committed entry at `index` on disk. Returns their number then, or
    /// when the deadline is over.
    pub(super) async fn wait_for_acks(&self, index: u64, quorum: RequiredAcks, deadline: Instant) -> usize {
        let acks = acks_of(&self.core.metrics().borrow_watched(), index, quorum);
        // Nearly every write asks for a majority alone, which has it by now.
        if acks >= quorum.followers {
            return acks;
        }
        Box::pin(self.wait_for_more_acks(index, quorum, deadline)).await
    }

    async fn wait_for_more_acks(&self, index: u64, quorum: RequiredAcks, deadline: Instant) -> usize {
        let mut metrics = self.core.metrics();
        loop {
            // The borrow ends before the wait, because openraft cannot publish new metrics while it lasts.
            let acks = acks_of(&metrics.borrow_and_update(), index, quorum);
            if acks >= quorum.followers
                || !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(())))
            {
                return acks;
            }
        }
    }

    /// The time since this member answered this node, which leads. `None`: it never did, or this node does not lead.
    pub(super) fn time_since_answer(&self, storage_id: StorageId) -> Option<Duration> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let answers = metrics.heartbeat.as_ref()?;
        if storage_id == metrics.id {
            return Some(Duration::ZERO);
        }
        let sent = answers.get(&storage_id).copied().flatten().map(|sent| sent.elapsed());
        self.peers.last_answer(storage_id, sent)
    }

    /// Returns true if this member votes, according to the newest membership.
    pub(super) fn is_voter(&self, storage_id: StorageId) -> bool {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.voter_ids().any(|id| id == storage_id)
    }

    /// Returns true if this member is a read replica, according to the newest membership.
    pub(super) fn is_replica(&self, storage_id: StorageId) -> bool {
        is_replica(&self.core.metrics().borrow_watched().membership_config, storage_id)
    }

    /// Returns true if this is a voter or a learner, according to the newest membership.
    pub(super) fn is_member(&self, storage_id: StorageId) -> bool {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&storage_id).is_some()
    }

    /// A member as the newest membership has it.
    pub(super) fn member(&self, storage_id: StorageId) -> Option<Member> {
        self.core.metrics().borrow_watched().membership_config.get_node(&storage_id).cloned()
    }

    /// All members, by name.
    pub(super) fn members(&self) -> Vec<MemberView> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes().map(|(id, member)| MemberView {
            is_replica: member.replica,
            storage_id: *id,
            node_id: member.node_id.clone(),
            url: member.url.clone(),
            is_voter: has_vote(&metrics.committed_membership_config, *id),
            is_leader: metrics.current_leader == Some(*id),
        });
        let mut members: Vec<MemberView> = members.collect();
        members.sort_by(|one, other| (&one.node_id, one.storage_id).cmp(&(&other.node_id, other.storage_id)));
        members
    }

    /// This node's entry in the membership.
    pub(super) fn own_member(&self, cluster_id: &str) -> Member {
        let Sender { url, start } = &self.peers.at;
        Member {
            node_id: self.settings.node_id.clone(),
            url: url.to_string(),
            cluster_id: cluster_id.to_owned(),
            start: start.number,
            ..Member::default()
        }
    }

    /// The other members as this node, which leads, sees them; none if it does not lead.
    pub(super) fn followers(&self) -> Vec<NodeView> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return Vec::new() };
        let voters: Vec<StorageId> = metrics.membership_config.voter_ids().collect();
        let last = metrics.last_log_index.unwrap_or(0);
        let others = metrics.membership_config.nodes().filter(|(id, _)| **id != metrics.id);
        let followers = others.map(|(id, member)| {
            let is_voter = voters.contains(id);
            let matching = replication.get(id).and_then(|at| at.as_ref()).map_or(0, |at| at.index);
            // A replica that the log no longer reaches waits for a snapshot.
            let follows_log = matching > 0 && metrics.purged.is_none_or(|purged| matching >= purged.index);
            let last_contact = metrics.heartbeat.as_ref().and_then(|contacts| *contacts.get(id)?);
            let since_answer = self.peers.last_answer(*id, last_contact.map(|at| at.elapsed()));
            let missed = since_answer.map(|time| self.missed_heartbeats(millis(time)));
            let problem = self.problem_of(*id);
            // A node that is being admitted has not answered yet.
            let is_out_of_contact = match missed {
                None => is_voter || problem.is_some(),
                Some(missed) => missed >= self.settings.limits.max_missed_heartbeats,
            };
            // It may answer heartbeats, but acknowledges no write in time, so no quorum may count on it.
            let accepts_no_entries =
                self.peers.problems.accepts_no_entries(*id, self.settings.limits.write_timeout);
            NodeView {
                is_replica: member.replica,
                node_id: Some(member.node_id.clone()),
                url: member.url.clone(),
                role: if is_voter { Role::Follower } else { Role::Learner },
                state: match () {
                    () if is_out_of_contact || accepts_no_entries => NodeState::Down,
                    () if is_voter || (member.replica && follows_log) => NodeState::Up,
                    () => NodeState::CatchingUp,
                },
                position: Some(matching),
                lag: Some(last.saturating_sub(matching)),
                missed_heartbeats: missed,
                last_contact_ms: last_contact.map(|at| millis(at.elapsed())),
                problem: problem.or_else(|| accepts_no_entries.then(|| CONFIRMS_NOTHING.to_owned())).or_else(
                    || (!is_voter && !member.replica).then(|| "a learner: it does not vote".to_owned()),
                ),
            }
        });
        followers.collect()
    }

    /// Why a member does not accept this node's messages, if it does not.
    fn problem_of(&self, id: StorageId) -> Option<String> {
        self.peers.refusal_of(id).or_else(|| self.peers.problems.of(id))
    }

    /// The other members that did not accept this node's last message, with the reasons, as text for people. Read replicas are left out.
    pub(super) fn problems(&self) -> Vec<String> {
        let own = self.peers.storage_id;
        let others = self.members().into_iter().filter(|member| member.storage_id != own);
        others
            .filter(|member| !self.is_replica(member.storage_id))
            .filter_map(|MemberView { storage_id, node_id, url, .. }| {
                let problem = self.problem_of(storage_id)?;
                Some(format!("{node_id} at {url} {problem}"))
            })
            .collect()
    }

    /// The settings to use instead, if this node leads and its settings leave too little time for the round trip to a
    /// majority, or for a disk sync that takes `sync`.
    pub(super) fn timing_advice(&self, sync: Duration) -> Option<String> {
        if !self.is_leader() {
            return None;
        }
        advice(&self.settings, self.round_trip()?, sync)
    }

    /// The time of a round trip to a majority, as far as it is known.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.majority_of(|member| self.peers.round_trip(member))
    }

    /// The longest of the times that those members take who are a majority together with this node, if all of them are known.
    pub(super) fn majority_of(&self, time: impl Fn(StorageId) -> Option<Duration>) -> Option<Duration> {
        let others: Vec<StorageId> = {
            let metrics = self.core.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.voter_ids().filter(|id| *id != metrics.id).collect()
        };
        let mut times: Vec<Duration> = others.iter().filter_map(|id| time(*id)).collect();
        times.sort_unstable();
        // This node and that many others are a majority.
        let majority = others.len().div_ceil(2);
        times.get(majority.checked_sub(1)?).copied()
    }

    /// The number of heartbeats that should have been answered in this time.
    pub(super) fn missed_heartbeats(&self, since_contact_ms: u64) -> u32 {
        // An answer arrives up to one interval, and one tick, after the previous one.
        let intervals = since_contact_ms / millis(self.settings.limits.heartbeat_interval).max(1);
        u32::try_from(intervals).unwrap_or(u32::MAX).saturating_sub(1)
    }
}

/// Completes when the condition holds. Meant for conditions on the leader, which are polled.
pub(super) async fn poll_until(condition: impl Fn() -> bool) {
    loop {
        sleep(LEADER_POLL_INTERVAL).await;
        if condition() {
            return;
        }
    }
}

fn no_quorum() -> Unavailable {
    Unavailable::new(
        Reason::NoQuorum,
        "this node is the leader but cannot reach a majority of the members: nothing was stored, try again or ask another node",
    )
}
