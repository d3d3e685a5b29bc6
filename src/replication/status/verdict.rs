//! The first questions of an operator, in words: do writes work, how much more can the cluster lose, and may a node be restarted now.
//! PURE: it is worked out from a status and some [`Evidence`].
//!
//! Only a leader hears from all nodes, so a follower repeats its leader's verdict. The words therefore never call the leader "this node".

use serde::{Deserialize, Serialize};

use crate::mode::recovery_quorum;
use crate::reason::{Reason, Unavailable};
use crate::replication::status::advice::remove_members;
use crate::replication::status::{ClusterView, Condition, ModeStatus, NodeState, NodeView, Obstacle, Role};

/// The lag from which a node that is up counts as behind. Less is usual under load.
const LAG_BEHIND: u64 = 10_000;

/// A store with fewer free bytes counts as full. It hardly ever reaches its limit: the write that would is rejected.
const STORE_FREE_MIN: usize = 1 << 10;

const REJECTED: &str = "Writes are rejected.";
const MAKE_ROOM: &str = "Delete keys, or raise MAX_STORE_BYTES on all nodes.";
const REMOVE_FAULTS: &str = "Injected faults are in force: remove them with DELETE /faults.";

/// Whether writes work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WritesState {
    /// They work, and nothing is missing.
    Working,
    /// They work, but a node is down or behind, or the cluster is degraded otherwise.
    AtRisk,
    /// They are rejected.
    Stopped,
    /// This node cannot tell. Also any state that a later release adds.
    #[serde(other)]
    Unknown,
}

/// Whether writes work, why not, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Writes {
    /// For programs and for the colour.
    pub state: WritesState,
    /// One short sentence.
    pub headline: String,
    /// Why, and what may still be lost.
    pub detail: String,
    /// What to do, if anything.
    pub advice: Option<String>,
}

impl Writes {
    fn new(state: WritesState, headline: &str, detail: String, advice: Option<String>) -> Writes {
        Writes { state, headline: headline.to_owned(), detail, advice }
    }

    /// The same as one text, which begins with the cluster's condition while writes work.
    pub(crate) fn verdict(&self) -> String {
        let Writes { state, headline, detail, .. } = self;
        match state {
            WritesState::Working => format!("Healthy. {detail}"),
            WritesState::AtRisk => format!("Degraded. {headline} {detail}"),
            WritesState::Stopped | WritesState::Unknown => format!("{headline} {detail}"),
        }
    }
}

/// What a verdict needs besides the status.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// Why this node would reject any write now.
    pub rejection: Option<Unavailable>,
    /// The bytes that still fit into this node's store, if it is nearly full.
    pub store_free_bytes: Option<usize>,
    /// `MAX_BODY_BYTES`.
    pub write_bytes_max: usize,
    /// Faults are injected into this node's messages.
    pub has_faults: bool,
    /// This node's `HOST` is a loopback address.
    pub listens_on_loopback: bool,
    /// What the leader has just said, if another node leads.
    pub leader: LeaderReport,
}

/// A leader's response to a request for its verdict.
#[derive(Clone, Debug, Default)]
pub(crate) enum LeaderReport {
    /// It has given one.
    Verdict(Writes),
    /// It has not responded, or no longer leads.
    #[default]
    Missing,
}

/// The advice on restarting a node now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestartAdvice {
    /// Writes continue, and no acknowledged write is in danger.
    pub is_safe: bool,
    /// Why, or why not.
    pub why: String,
}

/// The nodes that a write depends on, counted.
struct Census {
    /// The followers that a default write can count on; in raft mode all voters.
    members: usize,
    /// The further followers, which lack the disk for it.
    without_disk: usize,
    /// The number of them that are up.
    up: usize,
    /// The number of them that a write needs.
    needed: usize,
    is_raft: bool,
}

impl Census {
    /// `None` unless this node leads: nobody else knows the state of all.
    fn of(status: &ClusterView) -> Option<Census> {
        if status.role != Role::Leader {
            return None;
        }
        let is_raft = matches!(status.mode, ModeStatus::Member(_));
        let members = status.nodes.iter().filter(|node| counts(node, is_raft) && !status.lacks_disk(node));
        let without_disk = status.nodes.iter().filter(|node| status.lacks_disk(node)).count();
        let up = members.clone().filter(|node| node.state == NodeState::Up).count();
        let members = members.count();
        // In raft mode the quorum is given in followers, and the leader is one of those that vote.
        let needed = status.write_quorum.unwrap_or(members / 2) + usize::from(is_raft);
        Some(Census { members, without_disk, up, needed, is_raft })
    }

    /// Returns true if a majority of the raft voters is up. It has every acknowledged write, and can change the
    /// members.
    fn has_majority(&self) -> bool {
        self.is_raft && self.up > self.members / 2
    }

    /// What a write needs, and how many more failures it survives.
    fn availability(&self) -> String {
        let Census { members, without_disk, up, needed, is_raft } = *self;
        let kind = if without_disk > 0 { " with a disk" } else { "" };
        let noun = if is_raft { "member" } else { "follower" };
        let plural = if members == 1 { "" } else { "s" };
        let are = if up == 1 { "is" } else { "are" };
        let spare = match up.checked_sub(needed) {
            None => "writes are rejected until more are back".to_owned(),
            Some(0) => "one more failure stops writes".to_owned(),
            Some(1) => "writes continue if one more fails".to_owned(),
            Some(spare) => format!("writes continue if up to {spare} more fail"),
        };
        format!("A write needs {needed} of {members} {noun}{plural}{kind}; {up} {are} up: {spare}.")
    }

    /// The further losses that every acknowledged write survives. The nodes that are missing may be the very ones that had it.
    fn durability(&self) -> String {
        let Census { members, up, needed, is_raft, .. } = *self;
        // In raft mode the rest must still be a majority.
        let promised = if is_raft { (needed - 1).min((members - 1) / 2) } else { needed };
        let more = if up < members { " more" } else { "" };
        match promised.saturating_sub(members - up) {
            0 if members > 1 && self.has_majority() => {
                "Acknowledged writes are safe: the members that are up have them all.".to_owned()
            }
            0 if up == members => "An acknowledged write is lost with a single node.".to_owned(),
            0 if is_raft => {
                "Acknowledged writes are safe if the missing members return with their data.".to_owned()
            }
            0 => "Another lost node may take acknowledged writes with it.".to_owned(),
            1 => format!("Any one{more} node may be lost without losing an acknowledged write."),
            lost => {
                format!("Any {lost}{more} nodes may be lost at once without losing an acknowledged write.")
            }
        }
    }
}

/// What to do in raft mode when no majority is in contact.
fn majority_advice(evidence: &Evidence) -> String {
    match evidence.has_faults {
        true => REMOVE_FAULTS.to_owned(),
        false => "Start or reconnect the missing members. If their data is permanently lost, see quorate recover --help.".to_owned(),
    }
}

/// Another component's message as a sentence.
fn sentence(message: &str) -> String {
    let mut letters = message.trim_end_matches('.').chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).chain(['.']).collect()
}

/// Returns true if a write may depend on a node.
fn counts(node: &NodeView, is_raft: bool) -> bool {
    match node.role {
        Role::Leader => is_raft,
        Role::Follower | Role::Candidate => true,
        Role::Learner => false,
    }
}

impl ClusterView {
    /// Whether writes work, as far as this node can tell.
    pub(crate) fn writes(&self, evidence: Evidence) -> Writes {
        match Census::of(self) {
            Some(census) => self.writes_at_leader(&census, &evidence),
            None => self.writes_at_follower(evidence),
        }
    }

    fn writes_at_leader(&self, census: &Census, evidence: &Evidence) -> Writes {
        use WritesState::{AtRisk, Stopped, Unknown, Working};
        let detail = format!("{} {}", census.availability(), census.durability());
        let is_short = census.up < census.needed;
        match &evidence.rejection {
            Some(Unavailable { reason: Reason::Recovering, message }) => {
                return self.writes_in_recovery(message);
            }
            Some(Unavailable { reason: Reason::NoQuorum, .. }) if !is_short => {
                let detail = "The leader cannot reach a majority of the members.".to_owned();
                return Writes::new(Stopped, REJECTED, detail, Some(majority_advice(evidence)));
            }
            Some(Unavailable { reason: Reason::NoQuorum | Reason::FollowersDown, .. })
                if is_short && census.without_disk == 0 => {}
            Some(Unavailable { message, .. }) => {
                let advice = "If this lasts, see the leader's log.".to_owned();
                return Writes::new(Stopped, REJECTED, sentence(message), Some(advice));
            }
            None if is_short && census.up + self.not_heard_yet() >= census.needed => {
                let detail =
                    "The leader was just elected, and too few members have responded yet.".to_owned();
                return Writes::new(Unknown, "A new leader is taking over.", detail, None);
            }
            None => {}
        }
        if is_short && census.is_raft {
            let detail = format!("{detail} If this leader alone is cut off, the others elect another one.");
            return Writes::new(Stopped, REJECTED, detail, self.repair_advice(census, evidence));
        }
        if is_short {
            return Writes::new(Stopped, REJECTED, detail, self.repair_advice(census, evidence));
        }
        if let Some(free) = evidence.store_free_bytes {
            let (state, headline) = match free {
                ..STORE_FREE_MIN => (Stopped, "Writes are rejected: the store is full."),
                _ if free < evidence.write_bytes_max => {
                    (AtRisk, "Only small writes work: the store is nearly full.")
                }
                _ => (AtRisk, "Writes work, but the store is nearly full."),
            };
            let room =
                format!("{free} bytes are free, and a write that adds more is rejected; deletes work.");
            let detail = if state == Stopped { room } else { format!("{room} {detail}") };
            return Writes::new(state, headline, detail, Some(MAKE_ROOM.to_owned()));
        }
        let are =
            |count: usize| if count == 1 { "1 node is".to_owned() } else { format!("{count} nodes are") };
        let (headline, advice) = match (self.down().count(), self.behind().count()) {
            (0, 0) if self.condition == Condition::Healthy => {
                return Writes::new(Working, "Writes work.", detail, None);
            }
            (0, 0) => ("something needs attention".to_owned(), self.message.as_deref().map(sentence)),
            (0, behind) => (format!("{} behind", are(behind)), self.repair_advice(census, evidence)),
            (down, _) => (format!("{} down", are(down)), self.repair_advice(census, evidence)),
        };
        Writes::new(AtRisk, &format!("Writes work, but {headline}."), detail, advice)
    }

    fn writes_at_follower(&self, evidence: Evidence) -> Writes {
        let stopped = |detail, advice| Writes::new(WritesState::Stopped, REJECTED, detail, Some(advice));
        let unknown = |headline, detail: &str, advice: &str| {
            Writes::new(WritesState::Unknown, headline, detail.to_owned(), Some(advice.to_owned()))
        };
        let is_raft = matches!(self.mode, ModeStatus::Member(_));
        let leader = self.nodes.iter().find(|node| node.role == Role::Leader);
        match (&evidence.rejection, &evidence.leader) {
            (Some(Unavailable { reason: Reason::NoLeader, .. }), _) => {
                let voters = self.nodes.iter().filter(|node| counts(node, true)).count();
                let detail = format!(
                    "This member has no leader, and an election needs {} of {voters} members. Unless one ends in a moment, too many \
                     are down, or this one is cut off while the others continue.",
                    voters / 2 + 1
                );
                stopped(detail, majority_advice(&evidence))
            }
            // There may be no member to send them to. The message says what is missing.
            (Some(Unavailable { reason: Reason::NoCluster, message }), _) => {
                stopped(sentence(message), "See docs/production.md#how-a-raft-cluster-forms.".to_owned())
            }
            (Some(Unavailable { message, .. }), _) => {
                stopped(sentence(message), "Send writes to another member.".to_owned())
            }
            (None, LeaderReport::Verdict(writes)) => writes.clone(),
            (None, LeaderReport::Missing)
                if is_raft || leader.is_some_and(|node| node.state == NodeState::Up) =>
            {
                unknown(
                    "The leader does not respond.",
                    "Its last message is recent, but this node cannot get its status. It may have just failed.",
                    "If this lasts, check the leader's HOST and ADVERTISE, and the firewall.",
                )
            }
            (None, LeaderReport::Missing) => unknown(
                "No contact with the leader: writes have probably stopped.",
                "Most likely the leader is down, and no other node takes writes in quorum mode. If only this follower is cut off, \
                 writes continue without it.",
                &self.leader_advice(&evidence),
            ),
        }
    }

    /// What to do for a follower of quorum mode that has no contact with a leader.
    fn leader_advice(&self, evidence: &Evidence) -> String {
        // A leader that has never used this follower may be running, and waiting for it.
        let if_running = match (self.last_contact_ms, evidence.listens_on_loopback) {
            (Some(_), _) => "",
            (None, false) => " If it runs, its status says what it waits for.",
            (None, true) => {
                " If it runs, its status says what it waits for. From another machine it reaches this one only \
                 with HOST=0.0.0.0 here."
            }
        };
        format!(
            "Start the leader: it recovers the data from its followers, so restart none of them.{if_running}"
        )
    }

    /// Returns true if a default write cannot count on this follower, because it has no disk.
    pub(crate) fn lacks_disk(&self, node: &NodeView) -> bool {
        matches!(&self.mode, ModeStatus::Leader { without_disk, .. } if without_disk.contains(&node.url))
    }

    fn down(&self) -> impl Iterator<Item = &NodeView> {
        self.followers().filter(|node| node.state == NodeState::Down)
    }

    fn behind(&self) -> impl Iterator<Item = &NodeView> {
        self.followers().filter(|node| match node.state {
            NodeState::CatchingUp => true,
            NodeState::Up => node.lag >= Some(LAG_BEHIND),
            NodeState::Down | NodeState::Unknown => false,
        })
    }

    /// The members that count as down only because this leader is too new to have heard from them.
    fn not_heard_yet(&self) -> usize {
        self.down().filter(|node| node.missed_heartbeats.is_none() && node.problem.is_none()).count()
    }

    /// What to do about the nodes that are down or behind.
    fn repair_advice(&self, census: &Census, evidence: &Evidence) -> Option<String> {
        // Starting or reconnecting a node that responds would not help.
        let (failing, silent): (Vec<_>, Vec<_>) =
            self.down().partition(|node| node.missed_heartbeats == Some(0) && node.problem.is_some());
        let down: Vec<&str> = silent.iter().map(|node| node.name()).collect();
        // A learner gets no vote while a voter is down, however long one waits.
        let is_voter_down = self.down().any(|node| node.role != Role::Learner);
        let behind = self.behind().filter(|node| node.role != Role::Learner || !is_voter_down);
        let behind: Vec<&str> = behind.map(NodeView::name).collect();
        let steps: Vec<String> = [
            evidence.has_faults.then(|| REMOVE_FAULTS.to_owned()),
            (!down.is_empty()).then(|| format!("Start or reconnect {}.", down.join(", "))),
            // A node that a fault cuts off needs no successor.
            self.replacement_advice(census, &silent).filter(|_| !evidence.has_faults),
            (!behind.is_empty()).then(|| format!("Wait for {} to catch up.", behind.join(", "))),
        ]
        .into_iter()
        .flatten()
        .chain(failing.iter().filter_map(|node| Some(format!("{} {}.", node.name(), node.problem.as_ref()?))))
        .collect();
        (!steps.is_empty()).then(|| steps.join(" "))
    }

    /// What to do if the `silent` nodes will not return.
    fn replacement_advice(&self, census: &Census, silent: &[&NodeView]) -> Option<String> {
        if census.is_raft {
            // A member is removed by itself once a successor of its name votes.
            let is_unique = |name: &&str| self.nodes.iter().filter(|node| node.name() == *name).count() == 1;
            let voters = silent.iter().filter(|node| counts(node, true)).map(|node| node.name());
            return remove_members(&Vec::from_iter(voters.filter(is_unique)))
                .filter(|_| census.has_majority());
        }
        let which = match silent {
            [] => return None,
            [_] => "it",
            _ => "one",
        };
        // With fewer followers, a restarted leader would wait for the missing ones.
        let recovery_quorum = recovery_quorum(census.members + census.without_disk, census.needed);
        let may_restart = census.up >= census.needed && census.up + census.without_disk >= recovery_quorum;
        let remedy = match may_restart {
            true => "restart the leader with an empty follower in its place in FOLLOWERS",
            false => "start an empty follower at its address",
        };
        Some(format!("If {which} will not return, {remedy}."))
    }

    /// The verdict of a leader of quorum mode that does not serve yet, and rejects writes with `message`.
    fn writes_in_recovery(&self, message: &str) -> Writes {
        let (detail, advice) = match &self.waits_for {
            Some(Obstacle { cause, advice }) => (format!("The leader is recovering: {cause}."), &**advice),
            None => (sentence(message), "Wait for it, and start the followers that are down."),
        };
        Writes::new(WritesState::Stopped, REJECTED, detail, Some(advice.to_owned()))
    }

    /// The advice on restarting a node now. `None` if this status cannot tell, because another node leads.
    pub(crate) fn restart_advice(&self, node: &NodeView) -> Option<RestartAdvice> {
        let Census { members, up, needed, is_raft, .. } = Census::of(self)?;
        let advice = |is_safe, why: String| Some(RestartAdvice { is_safe, why });
        if node.state == NodeState::Down {
            return advice(true, "it is down already".to_owned());
        }
        if !counts(node, is_raft) || self.lacks_disk(node) {
            return match node.role {
                Role::Leader => advice(false, "writes stop until it is back and has recovered".to_owned()),
                _ => advice(true, "no write depends on it".to_owned()),
            };
        }
        let left = up.saturating_sub(usize::from(node.state == NodeState::Up));
        if left < needed {
            return advice(
                false,
                format!("writes would stop: {left} would be up, and a write needs {needed}"),
            );
        }
        // In quorum mode a restarted follower has lost its copy. The promise covers `needed` such losses until the others have
        // restored it.
        if !is_raft && members - left > needed {
            return advice(
                false,
                format!("{} copies are missing already: wait until those nodes are up", members - up),
            );
        }
        let transfer =
            if is_raft && node.role == Role::Leader { "; it transfers the leadership first" } else { "" };
        advice(true, format!("{left} others are up, and a write needs {needed}{transfer}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::status::led;

    fn writes(followers: &[NodeState]) -> Writes {
        led(3, followers).writes(Evidence::default())
    }

    #[test]
    fn the_verdict_counts_what_may_still_go() {
        use NodeState::{CatchingUp, Down, Up};
        assert_eq!(
            writes(&[Up; 5]).verdict(),
            "Healthy. A write needs 3 of 5 followers; 5 are up: writes continue if up to 2 more fail. Any 3 nodes may be lost at \
             once without losing an acknowledged write."
        );
        let behind = writes(&[Up, Up, Up, Up, CatchingUp]);
        assert_eq!(
            (behind.state, &*behind.headline),
            (WritesState::AtRisk, "Writes work, but 1 node is behind.")
        );
        assert!(behind.detail.contains("Any 2 more nodes"), "{behind:?}");
        assert!(behind.detail.contains("writes continue if one more fails."), "{behind:?}");
        let single = led(1, &[Up]).writes(Evidence::default());
        assert!(single.detail.starts_with("A write needs 1 of 1 follower; 1 is up"), "{single:?}");
        assert_eq!(
            writes(&[Up, Up, Up, Down, Down]).verdict(),
            "Degraded. Writes work, but 2 nodes are down. A write needs 3 of 5 followers; 3 are up: one more failure stops writes. Any \
             one more node may be lost without losing an acknowledged write."
        );
    }

    #[test]
    fn with_too_few_followers_no_further_loss_is_promised() {
        use NodeState::{Down, Up};
        let rejection = Some(Unavailable::new(Reason::FollowersDown, "too few"));
        let short = led(3, &[Up, Up, Down, Down, Down]).writes(Evidence { rejection, ..Evidence::default() });
        assert_eq!(
            short.verdict(),
            "Writes are rejected. A write needs 3 of 5 followers; 2 are up: writes are rejected until more are back. Another lost node \
             may take acknowledged writes with it."
        );
        assert_eq!(
            short.advice.unwrap(),
            "Start or reconnect http://node3:1, http://node4:1, http://node5:1. If one will not return, start an \
             empty follower at its address."
        );
    }

    /// Keeps out advice that stops writes: the restarted leader would wait for the follower that is gone.
    #[test]
    fn a_restart_of_the_leader_is_advised_only_if_it_would_recover() {
        use NodeState::{Down, Up};
        let is_advised = |write_quorum| {
            let rejection = (write_quorum > 2).then(|| Unavailable::new(Reason::FollowersDown, "too few"));
            let evidence = Evidence { rejection, ..Evidence::default() };
            led(write_quorum, &[Up, Up, Down]).writes(evidence).advice.unwrap().contains("restart the leader")
        };
        assert_eq!([1, 2, 3].map(is_advised), [false, true, false]);
    }

    #[test]
    fn a_raft_majority_has_every_acknowledged_write() {
        let durability =
            |up, needed, members| Census { members, without_disk: 0, up, needed, is_raft: true }.durability();
        for (up, needed, members) in [(2, 2, 3), (2, 3, 3), (2, 2, 2), (3, 3, 4), (3, 3, 5)] {
            assert!(durability(up, needed, members).contains("are safe:"), "{up} of {members}");
        }
        assert!(durability(2, 3, 4).contains("safe if the missing members return"));
        assert!(durability(1, 1, 1).contains("lost with a single node"));
    }

    #[test]
    fn every_rejection_stops_writes_although_all_nodes_are_up() {
        for reason in Reason::ALL {
            let rejection = Some(Unavailable::new(*reason, "why"));
            let writes = led(1, &[NodeState::Up]).writes(Evidence { rejection, ..Evidence::default() });
            assert!(writes.state == WritesState::Stopped && writes.advice.is_some(), "{reason}: {writes:?}");
        }
    }

    #[test]
    fn a_store_is_full_before_its_last_byte_is_used() {
        let with_free = |bytes| {
            let evidence =
                Evidence { store_free_bytes: Some(bytes), write_bytes_max: 1 << 20, ..Evidence::default() };
            led(1, &[NodeState::Up]).writes(evidence)
        };
        assert_eq!(with_free(90).state, WritesState::Stopped);
        assert!(with_free(9_000).headline.starts_with("Only small writes work"));
        assert!(with_free(9 << 20).headline.starts_with("Writes work, but"));
    }

    #[test]
    fn a_restart_is_safe_while_enough_others_are_up() {
        use NodeState::{CatchingUp, Down, Up};
        let advice =
            |status: &ClusterView, nth: usize| status.restart_advice(&status.nodes[nth]).unwrap().is_safe;
        let whole = led(3, &[Up; 5]);
        assert!(advice(&whole, 1) && !advice(&whole, 0), "the leader of quorum mode is not replaced");
        let short = led(3, &[Up, Up, Up, Down, Down]);
        assert!(!advice(&short, 1) && advice(&short, 4));
        // Two copies are missing, and only one more may be: a write needs three, but is promised to survive one loss.
        let fragile = led(1, &[Up, Up, CatchingUp]);
        assert!(!advice(&fragile, 1));
    }
}
