//! How the leader turns a batch into entries of the log: usually one.
//!
//! A *plain* write, of one key or as a transaction, goes into the log as it came, and runs through this file from top
//! to bottom. An *intent*, such as a prefix delete, takes two more steps, which are in [`intents`].

mod intents;

use std::cell::OnceCell;

use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use tokio::time::{Instant, timeout_at};

use super::batch::{Attempted, Delivered, Failed, InFlight, fail_forwarded, last_deadline, undecided};
use super::capacity::{Capacity, Room, bound_records};
use super::origin::Origin;
use super::sampling::record_row;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{OLDER_THAN_RECORDS, WriteFailure};
use crate::replication::raft::cluster::voters::RequiredAcks;
use crate::replication::raft::cluster::{Cluster, Leader, poll_until};
use crate::replication::raft::types::proposal::Proposal;
use crate::replication::raft::types::{Command, Identified, LogId, Types};
use intents::{Rehearsed, Resolver, must_confirm};

/// One attempt of a leader to append a batch.
struct Proposer<'a> {
    cluster: &'a Cluster,
    origin: &'a Origin,
    capacity: &'a Capacity,
    leader: &'a Leader,
    /// The next barrier must have a majority confirm this leader.
    must_confirm: bool,
    /// The writes that are in no entry yet. Intents come first.
    waiting: Vec<InFlight>,
    /// The writes that need another attempt.
    attempted: Attempted,
}

/// Why an attempt ends before its last entry is committed.
enum Halt {
    /// No waiting write was appended, and this node may no longer lead.
    NotAppended,
    /// This leader cannot commit, for lack of a majority or of a working disk.
    Rejected(Unavailable),
    /// An entry was given to openraft, and may still be committed.
    Unknown(String),
}

/// A write of the next entry.
struct Admitted {
    write: InFlight,
    /// Its origin waits for no outcome up to this sequence, so the state machine may forget those.
    settled: u64,
    plan: Plan,
}

/// What is appended for a write, and what its response needs.
struct Plan {
    proposal: Proposal,
    quorum: RequiredAcks,
    /// Only a new intent has this.
    rehearsed: Option<Rehearsed>,
}

/// What the writes of one entry are checked against.
struct Admission<'a> {
    cluster: &'a Cluster,
    room: Room<'a>,
    /// The number of idempotency records that fit into their memory.
    records_max: Option<usize>,
    followers_up: OnceCell<usize>,
    /// The size of the entry so far.
    bytes: usize,
}

/// Appends a batch as the leader. Returns the writes without a known outcome.
pub(super) async fn propose(
    cluster: &Cluster,
    origin: &Origin,
    capacity: &Capacity,
    leader: &Leader,
    mut waiting: Vec<InFlight>,
) -> Attempted {
    waiting.sort_by_key(|write| !write.pending.is_intent());
    let must_confirm = waiting.iter().any(must_confirm);
    let mut proposer = Proposer {
        cluster,
        origin,
        capacity,
        leader,
        must_confirm,
        waiting,
        attempted: Attempted::default(),
    };

    let appended = proposer.append_all().await;
    for write in proposer.waiting {
        match &appended {
            Err(Halt::Rejected(why)) => proposer.attempted.refuse(write, WriteFailure::Refused(why.clone())),
            _ => proposer.attempted.left.push(write),
        }
    }
    proposer.attempted
}

impl Proposer<'_> {
    /// Appends entries until no write waits, each in a turn of its own.
    async fn append_all(&mut self) -> Result<(), Halt> {
        while let Some(deadline) = last_deadline(&self.waiting) {
            // Checked before anything is appended: a rejection is of more use to a client than a timeout.
            self.cluster.check_quorum().map_err(Halt::Rejected)?;

            // An entry with intents needs the log for itself. Entries of plain writes only stay out of its way.
            if self.waiting[0].pending.is_intent() {
                let barrier = Box::pin(self.barrier(deadline)).await?;
                self.append_entry(Some(barrier.blank), deadline).await?;
            } else {
                let _turn = self.cluster.appends.shared_turn().await;
                self.append_entry(None, deadline).await?;
            }

            self.waiting.retain(|write| write.pending.is_awaited());
        }
        Ok(())
    }

    /// Appends as many of the waiting writes as one entry takes, and responds to them once it is applied.
    async fn append_entry(&mut self, blank: Option<LogId>, deadline: Instant) -> Result<(), Halt> {
        // "The store is full" would be false of a retry whose first attempt is in the log, but not applied yet.
        let may_overflow = !self.capacity.fits(&self.waiting);
        if may_overflow && !self.capacity.settle(self.cluster).await {
            return Err(Halt::NotAppended);
        }

        let entry = self.admit(may_overflow).await;
        if entry.is_empty() {
            return Ok(());
        }

        // Each identity goes into the log, where the state machine recognizes a repeat by it.
        let command = Command::identified(entry.iter().map(|Admitted { write, settled, plan }| Identified {
            proposal: plan.proposal.clone(),
            id: write.id,
            settled: *settled,
        }));
        let proposed_at = Instant::now();
        let halt = match self.commit(command, blank, deadline).await {
            Ok(response) => {
                respond(self.cluster, entry, response, proposed_at);
                return Ok(());
            }
            Err(halt) => halt,
        };

        // This node may have lost the leadership, and the next leader may commit the entry. Only its origin sends a
        // write again, so a forwarded one goes back as unknown. The next barrier must allow for the entry, too.
        let mut writes = Vec::from_iter(entry.into_iter().map(|admitted| admitted.write));
        if let Halt::Unknown(why) = &halt {
            self.cluster.appends.lose_track();
            fail_forwarded(&mut writes, || undecided(why));
            writes.iter_mut().for_each(|write| write.is_unsure = true);
            self.attempted.unknown = Some(why.clone());
        }
        self.attempted.left.extend(writes);
        Err(halt)
    }

    /// Takes the writes of the next entry, and rejects those that must not be appended.
    async fn admit(&mut self, may_overflow: bool) -> Vec<Admitted> {
        let Proposer { cluster, capacity, .. } = *self;
        let store = capacity.reader.store();
        let mut admission = Admission {
            cluster,
            room: capacity.room(&store),
            records_max: store.requests_within(capacity.memory.idempotency_bytes),
            followers_up: OnceCell::new(),
            bytes: 0,
        };
        let mut resolver = Resolver::default();
        let own_settled = self.origin.settled();

        // Resolved intents may have outgrown the batch. What is left then waits for the next entry.
        let mut entry = Vec::with_capacity(self.waiting.len());
        let mut waiting = std::mem::take(&mut self.waiting).into_iter();
        while admission.bytes < cluster.settings.limits.batch_max_bytes
            && let Some(write) = waiting.next()
        {
            // This comes before all rejections, which would claim that no other attempt is stored.
            if write.pending.is_older_than_records(&store) {
                write.reply(Err(Failed::forgotten(OLDER_THAN_RECORDS)));
                continue;
            }

            // The log cannot hold an intent, so only a plain write is a proposal already.
            let settled = write.pending.forwarded.map_or(own_settled, |(_, settled)| settled);
            let planned = match Proposal::of(&write.pending.action) {
                Ok(proposal) => admission.plan_plain(&write, proposal, may_overflow),
                Err(intent) => resolver.plan(&mut admission, capacity, &write, settled, intent).await,
            };
            match planned {
                Ok(plan) => entry.push(Admitted { write, settled, plan }),
                Err(error) => self.attempted.refuse(write, error),
            }
        }

        self.waiting.extend(waiting);
        entry
    }

    /// Appends a command, and waits until it is applied. Behind a barrier, only the term of its `blank` entry will do.
    async fn commit(
        &self,
        command: Command,
        blank: Option<LogId>,
        deadline: Instant,
    ) -> Result<ClientWriteResponse<Types>, Halt> {
        let core = &self.cluster.core;
        let applied = async {
            let Some(blank) = blank else { return core.client_write(command).await };
            let (responder, applied) = ProgressResponder::complete_only();
            let request = core.write(command).with_leader(blank.leader_id).responder(responder);
            request.await.map_err(RaftError::Fatal)?;
            applied.await.map_err(|_| RaftError::Fatal(Fatal::Stopped))?.map_err(RaftError::APIError)
        };

        // openraft gives `ForwardToLeader` only before it appends. A truncated entry gets `LogEntryDiscarded`, and
        // another member may still have that.
        self.while_leading(deadline, applied).await?.map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Halt::NotAppended,
            error => Halt::Unknown(error.to_string()),
        })
    }

    /// Waits for a commit. A deposed leader would wait until its entry is committed or discarded, which may take long.
    async fn while_leading<T>(&self, deadline: Instant, commit: impl Future<Output = T>) -> Result<T, Halt> {
        let done = tokio::select! {
            biased;
            // Polled first, so that an outcome that has arrived is not reported as unknown.
            done = timeout_at(deadline, commit) => done.or(Err("it was not committed in time")),
            () = poll_until(|| !self.cluster.leads_in(self.leader.term)) => Err("this node is no longer the leader"),
        };
        done.map_err(|why| Halt::Unknown(why.into()))
    }
}

impl Admission<'_> {
    /// Plans a write or a transaction. Its room is reserved last, so that a rejected one takes none.
    fn plan_plain(
        &mut self,
        write: &InFlight,
        proposal: Proposal,
        may_overflow: bool,
    ) -> Result<Plan, WriteFailure> {
        let plan = self.check(write, proposal)?;
        if may_overflow {
            self.room.reserve(&plan.proposal)?;
        }

        self.bytes += write.pending.size_bytes();
        Ok(plan)
    }

    /// Checks that enough members are up for the quorum of a proposal, and that they would apply it.
    fn check(&self, write: &InFlight, mut proposal: Proposal) -> Result<Plan, WriteFailure> {
        bound_records(&mut proposal, self.records_max);
        let quorum = self.cluster.admit(write.pending.quorum, &self.followers_up)?;

        if !self.cluster.is_member(write.id.origin) {
            let message = "the node that took the write is no member of the cluster: nothing was stored; ask another node";
            return Err(WriteFailure::Refused(Unavailable::new(Reason::Removed, message)));
        }
        Ok(Plan { proposal, quorum, rehearsed: None })
    }
}

/// Gives each write of an applied entry its outcome.
fn respond(
    cluster: &Cluster,
    entry: Vec<Admitted>,
    response: ClientWriteResponse<Types>,
    proposed_at: Instant,
) {
    let index = response.log_id.index;
    let outcomes = response.data.0;
    assert_eq!(outcomes.len(), entry.len(), "R51: an entry has another number of outcomes than of writes");

    let counted = cluster.peers.rows.observer().counted();
    counted.batches.record(entry.len());
    counted.commits.record(proposed_at.elapsed());
    let committed_at = Instant::now();
    for (Admitted { write, plan, .. }, outcome) in entry.iter().zip(&outcomes) {
        record_row(cluster, index, committed_at, &write.pending, plan.quorum.followers, outcome);
    }

    for (Admitted { write, plan, .. }, outcome) in entry.into_iter().zip(outcomes) {
        let report = plan.rehearsed.and_then(|rehearsed| rehearsed.report_of(&outcome));
        write.reply(Ok(Delivered::Applied { index, outcome, quorum: plan.quorum, report }));
    }
}
