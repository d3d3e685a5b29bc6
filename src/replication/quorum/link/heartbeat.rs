//! Heartbeats to one follower: they notice that it is down or up again, obtain its promise, and confirm this leader to
//! reads that wait for it.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};

use super::Link;
use crate::replication::flow::window::{RoundTrips, Window};
use crate::replication::outcome::millis;
use crate::replication::quorum::leader::{Core, Phase};
use crate::replication::quorum::progress::Brought;
use crate::replication::quorum::recovery::is_overlooked;
use crate::replication::status::diagnosis::{diagnose, diagnose_refusal};
use crate::wire::{
    Addressee, Epoch, Header, HeartbeatReply, HeartbeatRequest, Incarnation, PeerError, PeerPath,
    PromiseReply, RefusalReason,
};

/// Heartbeats to one follower that are in flight at a time, unless reads ask for more; each has a connection of its own.
const HEARTBEATS_IN_FLIGHT_MAX: usize = 8;

impl Link {
    pub(super) async fn beat(&self) {
        let mut tick = tokio::time::interval(self.shared.settings.limits.heartbeat_interval);
        // After a pause of this process, every tick of a burst would count as a missed heartbeat.
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // On a slow network, a heartbeat leaves before the previous one is answered. A read that waits for a
        // confirmation starts one as soon as the window allows, which serves all reads that arrived meanwhile.
        let (mut window, mut round_trips) = (Window::default(), RoundTrips::default());
        let mut in_flight = FuturesUnordered::new();
        let (mut is_first, mut answered, mut is_wanted) = (true, false, false);
        let mut last_error = None;
        loop {
            let is_tick = tokio::select! {
                biased;
                Some((outcome, took)) = in_flight.next(), if !in_flight.is_empty() => {
                    window.close(0);
                    match outcome {
                        Ok(()) => {
                            answered = true;
                            round_trips.record(took);
                        }
                        Err(error) => last_error = Some(error),
                    }
                    continue;
                }
                _ = tick.tick() => true,
                () = window.slot(1, || round_trips.shortest()), if is_wanted => false,
                () = self.handle().beat.notified() => {
                    is_wanted = true;
                    continue;
                }
            };
            // The first tick comes at once, before there is a heartbeat that could have been answered.
            if is_tick && !std::mem::take(&mut is_first) && !std::mem::take(&mut answered) {
                // No answer arrived in a whole interval, not even to an earlier heartbeat.
                let silent = || PeerError::NoResponse("nothing within a heartbeat interval".into());
                self.missed(&last_error.take().unwrap_or_else(silent));
            }
            // Read again for each heartbeat: a follower that has restarted must promise the epoch first.
            let (to, epoch) = {
                let core = self.shared.core.lock();
                if self.is_over(&core.phase) {
                    return;
                }
                (core.progress[self.index].incarnation(), core.epoch)
            };
            if !is_tick || in_flight.len() < HEARTBEATS_IN_FLIGHT_MAX {
                is_wanted = false;
                window.open(0);
                in_flight.push(async move {
                    let sent_at = Instant::now();
                    let outcome = match to {
                        Some(to) => self.heartbeat(epoch, to).await,
                        None => self.promise(epoch).await,
                    };
                    (outcome, sent_at.elapsed())
                });
            }
        }
    }

    /// The time for the answer to a heartbeat. It delays nothing, because further heartbeats leave meanwhile.
    fn heartbeat_timeout(&self) -> Duration {
        self.rpc_timeout() * 2
    }

    fn missed(&self, error: &PeerError) {
        let mut core = self.shared.core.lock();
        let progress = &mut core.progress[self.index];
        let is_down_now = progress.note_missed();
        if progress.is_reachable() {
            return;
        }
        let (problem, missed) = (diagnose(error), progress.missed());
        if is_down_now {
            tracing::warn!(follower = %self.url(), missed, problem, "down: heartbeats are not acknowledged");
        }
        progress.set_problem(problem);
    }

    /// Any answer shows that the follower is up.
    pub(super) fn alive(&self, to: Incarnation, round: u64) {
        let mut core = self.shared.core.lock();
        // An earlier start of the follower has answered.
        if core.progress[self.index].incarnation() != Some(to) {
            return;
        }

        core.progress[self.index].confirm(round);
        self.shared.update_roster(&mut core);
        self.shared.alive(&mut core, self.index);
        drop(core);
        self.shared.notify_reads();
    }

    async fn heartbeat(&self, epoch: Epoch, to: Incarnation) -> Result<(), PeerError> {
        let graces = self.shared.machine.expirations.graces();
        let (round, request) = {
            let core = self.shared.core.lock();
            let request = HeartbeatRequest {
                header: Header { epoch, to },
                leader: self.shared.env.advertise.clone(),
                membership: core.record.membership().clone(),
                floor: core.backlog.floor(),
                stable: self.shared.final_version(&core),
                serving: matches!(core.phase, Phase::Serving),
                interval_ms: Some(millis(self.shared.settings.limits.heartbeat_interval)),
                graces,
            };
            // Rounds asked for from here on are not confirmed by this heartbeat: it has left.
            (core.record.round(), request)
        };

        let sent_at = Instant::now();
        match self
            .call::<_, HeartbeatReply>(
                Addressee::Node(to.0),
                PeerPath::Heartbeat,
                &request,
                self.heartbeat_timeout(),
            )
            .await
        {
            Ok(reply) => {
                self.shared.core.lock().progress[self.index].note_round_trip(sent_at.elapsed());
                self.shared.synced(self.index, to, reply.synced_through, &[]);
                self.shared.stalled(self.index, to, reply.stalled);
                self.alive(to, round);
                Ok(())
            }
            Err(PeerError::Refused(refusal)) => {
                if !self.handle_rejection(to, &refusal) {
                    self.mark_unusable(&mut self.shared.core.lock(), diagnose_refusal(&refusal));
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn promise(&self, epoch: Epoch) -> Result<(), PeerError> {
        let (origin, is_founding) = {
            let core = self.shared.core.lock();
            (core.record.origin(), core.findings.adopted.is_none() && matches!(core.phase, Phase::Recovering))
        };
        let request = self.shared.promise_request(epoch, Some(origin));
        let reply = self
            .call::<_, PromiseReply>(Addressee::Anyone, PeerPath::Promise, &request, self.heartbeat_timeout())
            .await;
        match reply {
            Ok(reply) => self.promised(&reply),
            Err(PeerError::Refused(refusal)) => match (refusal.reason, refusal.promised) {
                // Two leaders that found a cluster on the same followers have different ids, and one must give way.
                (reason, Some(promised))
                    if promised > epoch && (reason == RefusalReason::StaleEpoch || is_founding) =>
                {
                    self.shared.deposed(promised)
                }
                _ => self.mark_unusable(&mut self.shared.core.lock(), diagnose_refusal(&refusal)),
            },
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn promised(&self, reply: &PromiseReply) {
        let mut core = self.shared.core.lock();
        if let Some(claim) = &reply.complete {
            // The history may have changed since the request, by which the follower has judged.
            if let Err(problem) = claim.check(&core.record.origin()) {
                return self.mark_unusable(&mut core, problem);
            }
            if !core.record.origin().differs(&claim.origin())
                && is_overlooked(claim, core.record.lineage(), core.epoch)
            {
                drop(core);
                return self.shared.step_down(format!(
                    "this leader began with directories that had been replaced, and {} holds later writes: restart this leader \
                     while that follower runs, and it says how to keep them or give them up",
                    self.url()
                ));
            }
        }

        // A link that has ended would never give the node or its directory up again.
        if self.is_over(&core.phase) {
            return;
        }

        let twin = core.progress.iter().enumerate().find(|(other, progress)| {
            *other != self.index && progress.incarnation() == Some(reply.incarnation)
        });
        if let Some((twin, _)) = twin {
            // If it counted twice, one copy would pass for two.
            if !self.takes_precedence(&core, twin) {
                let url = &self.shared.links()[twin].url;
                return self
                    .mark_unusable(&mut core, format!("this address leads to the same node as {url}"));
            }
            self.shared.forget(&mut core, twin);
        }
        if let Err(problem) = self.claim_directory(&mut core, reply.directory) {
            return self.mark_unusable(&mut core, problem);
        }

        if core.progress[self.index].incarnation().is_some_and(|known| known != reply.incarnation) {
            // Several promises may be in flight, and the follower may have restarted between two of them. What the earlier start
            // acknowledged is lost, so it must not count for writes that still wait.
            self.shared.forget(&mut core, self.index);
        }
        if core
            .findings
            .responded
            .get(self.index)
            .is_some_and(|answered| *answered != Some(reply.incarnation))
        {
            core.findings.forget_addition(self.index);
        }

        core.progress[self.index].promised(reply.incarnation, reply.node_id.clone());
        core.progress[self.index].set_directory(reply.directory);
        core.progress[self.index].set_brought(Brought::of(reply));
        self.shared.update_roster(&mut core);

        drop(core);
        self.handle().snapshot.notify_one();
        // It may have been down, and complete.
        self.handle().stream.notify_one();
    }

    /// Returns true if this link takes a node or a directory from `other`, whose promise came first. A recovering leader waits
    /// for the first of the links that lead to one node, and would never serve if a later one kept it.
    fn takes_precedence(&self, core: &Core, other: usize) -> bool {
        matches!(core.phase, Phase::Recovering)
            && self.index < other
            && core.findings.members[self.index].is_some()
    }

    /// Makes sure that a directory counts for one link only. One that has moved here from a follower that is gone leaves that link.
    fn claim_directory(&self, core: &mut Core, directory: Option<Incarnation>) -> Result<(), String> {
        for other in (0..core.progress.len()).filter(|other| *other != self.index && directory.is_some()) {
            let progress = &core.progress[other];
            if progress.directory() != directory || progress.incarnation().is_none() {
                continue;
            }
            if progress.is_reachable() && !self.takes_precedence(core, other) {
                let url = &self.shared.links()[other].url;
                return Err(format!(
                    "runs on a copy of the DATA_DIR of {url}: start it with an empty directory"
                ));
            }
            self.shared.forget(core, other);
        }
        Ok(())
    }
}
