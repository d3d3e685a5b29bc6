//! The leader's side of the check.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Replica;
use super::message::{HashReply, HashRequest, Step};
use super::verdict::{Participant, judge};
use crate::store::{HashProgress, Version};
use crate::wire::Epoch;

/// The interval at which a node looks whether it leads, and who is up.
const TICK: Duration = Duration::from_millis(250);
/// The shortest pause between two rounds.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest one.
const PAUSE_MAX: Duration = Duration::from_mins(5);
/// The pause is that many times as long as the leader's scan, so that a large store costs no more than a small one.
const PAUSE_PER_SCAN: u32 = 10;
/// The first pause before a node is asked again for its hash. It doubles up to [`TICK`].
const POLL_PAUSE_MIN: Duration = Duration::from_millis(5);
/// A node whose hash takes longer is left out of the round.
const HASH_TIMEOUT: Duration = Duration::from_mins(10);
/// Attempts to send one request of a round that has begun.
const ATTEMPTS: usize = 3;

/// Holds rounds while this node leads.
pub(super) async fn hold(replica: &impl Replica) {
    let (mut compared, mut due) = (Vec::new(), Instant::now());
    loop {
        sleep(TICK).await;
        let Some(participants) = replica.participants() else {
            compared.clear();
            continue;
        };
        replica.hash_check().retain_members(&participants);
        // A node that has just come up may have loaded anything, so it does not wait for the next round.
        if Instant::now() < due && participants.iter().all(|node| !node.is_up || compared.contains(node)) {
            compared.retain(|node| participants.contains(node));
            continue;
        }
        let epoch = replica.held().and_then(|held| held.epoch);
        let scan = Round { replica, epoch }.run(&participants).await;
        due = Instant::now() + (scan.unwrap_or_default() * PAUSE_PER_SCAN).clamp(PAUSE_MIN, PAUSE_MAX);
        compared = participants;
    }
}

/// Transfers the leadership whenever this node leads and is outvoted. It may still be elected, because its log may be the only whole one.
pub(super) async fn yield_if_outvoted(replica: &impl Replica) {
    let check = replica.hash_check();
    loop {
        sleep(TICK).await;
        let Some(participants) = check.is_outvoted().then(|| replica.participants()).flatten() else {
            continue;
        };
        let mismatches = check.findings().mismatches;
        let differs = |node: &Participant| node.is_self || mismatches.iter().any(|other| other.id == node.id);
        if let Some(to) = participants.iter().find(|node| node.is_up && node.is_voter && !differs(node)) {
            replica.hand_over(to).await;
        }
    }
}

struct Round<'a, R> {
    replica: &'a R,
    epoch: Option<Epoch>,
}

impl<R: Replica> Round<'_, R> {
    /// Returns the time that this node's own hash took, if there was one.
    async fn run(&self, participants: &[Participant]) -> Option<Duration> {
        let own = participants.iter().find(|node| node.is_self)?;
        let others = participants.iter().filter(|node| node.is_up && !node.is_self);
        // Not repeated: the nodes that have responded record every write until the version is chosen.
        let mut begun: Vec<_> =
            join_all(others.map(|node| self.begin(node))).await.into_iter().flatten().collect();
        if begun.is_empty() {
            return None;
        }
        // First in the list, so that this node has its verdict before any message is sent.
        begun.insert(0, self.begin(own).await?);
        let version = begun.iter().map(|(_, since)| *since).max()?;

        let hashed = join_all(begun.iter().map(|(node, _)| self.hash(node, version))).await;
        let (_, own_scan) = hashed[0]?;
        let hashes = begun.iter().zip(hashed).filter_map(|((node, _), hashed)| Some((*node, hashed?.0)));
        let hashes: Vec<(&Participant, u64)> = hashes.collect();
        if hashes.len() > 1 {
            let verdict =
                judge(version, &hashes, participants, &self.replica.hash_check().findings().mismatches);
            let told = hashes
                .iter()
                .map(|(node, _)| self.insist(node, Step::Verdict { to: node.id, verdict: verdict.clone() }));
            join_all(told).await;
        }
        Some(own_scan)
    }

    async fn begin<'a>(&self, node: &'a Participant) -> Option<(&'a Participant, Version)> {
        match self.ask(node, Step::Begin).await? {
            HashReply::Recording { since } => Some((node, since)),
            HashReply::Progress(_) => None,
        }
    }

    /// Returns the node's hash, and the time that it took.
    async fn hash(&self, node: &Participant, version: Version) -> Option<(u64, Duration)> {
        let (started, mut pause) = (Instant::now(), POLL_PAUSE_MIN);
        while started.elapsed() < HASH_TIMEOUT {
            match self.insist(node, Step::Hash { version }).await? {
                HashReply::Progress(HashProgress::Done(hash)) => return Some((hash, started.elapsed())),
                HashReply::Progress(HashProgress::Waiting | HashProgress::Scanning) => sleep(pause).await,
                HashReply::Progress(HashProgress::Unavailable) | HashReply::Recording { .. } => break,
            }
            pause = (pause * 2).min(TICK);
        }
        None
    }

    async fn insist(&self, node: &Participant, step: Step) -> Option<HashReply> {
        for _ in 0..ATTEMPTS {
            if let Some(reply) = self.ask(node, step.clone()).await {
                return Some(reply);
            }
        }
        None
    }

    async fn ask(&self, node: &Participant, step: Step) -> Option<HashReply> {
        let request = HashRequest { epoch: self.epoch, step };
        match node.is_self {
            true => Some(self.replica.hash_check().handle(self.replica.held(), request)),
            false => self.replica.ask(node, request).await,
        }
    }
}
