//! Asks the followers of a starting leader what they hold, and then for their promises.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Mismatch, Recovery};
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::replication::quorum::progress::Progress;
use crate::replication::quorum::recovery::PromiseResponse;
use crate::replication::status::diagnosis::{diagnose, diagnose_refusal, needs_operator};
use crate::store::{Ages, Graces};
use crate::wire::{Addressee, Epoch, PeerError, PeerPath, PromiseReply, RefusalReason, call};

/// Times that a leader that starts outbids a higher epoch before it takes itself for deposed.
const OUTBIDS_MAX: u32 = 8;
/// 2 s by default.
const PROMISE_TIMEOUT_FACTOR_MAX: u32 = 4;

/// A request to a follower, and its outcome.
pub(super) struct Asked {
    pub url: PeerUrl,
    /// The epoch that it was asked to promise; [`Epoch::ZERO`] in an inquiry.
    pub epoch: Epoch,
    pub at: Instant,
    pub result: Result<PromiseReply, PeerError>,
}

/// How far a starting leader is with one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It is asked what it holds, which changes nothing there.
    Inquiring,
    /// It is asked to promise, until it does.
    Promising,
    /// It has promised, so its answer stays true.
    Promised,
}

impl<'a> Recovery<'a> {
    /// Asks a follower what it holds or, at a later stage, to follow this epoch and no lower one.
    pub(super) fn ask(&self, url: PeerUrl, after_wait: bool) -> impl Future<Output = Asked> + use<'a> {
        let (shared, origin) = (self.shared, self.origin);
        let is_inquiry = self.stages.get(&url) == Some(&Stage::Inquiring);
        let epoch = if is_inquiry { Epoch::ZERO } else { self.epoch };
        let limits = &shared.settings.limits;
        let wait = if after_wait { limits.heartbeat_interval } else { Duration::ZERO };
        // A follower may be busy dropping a large store: it gets more time than the time between two heartbeats.
        let deadline = limits.down_after() * self.promise_timeout_factor;
        async move {
            sleep(wait).await;
            let request = shared.promise_request(epoch, origin);
            let transport = &*shared.env.transport;
            let at = Instant::now();
            let result =
                call(transport, &url, Addressee::Anyone, PeerPath::Promise, &request, deadline).await;
            Asked { url, epoch, at, result }
        }
    }

    /// Takes an answer in. Returns the followers to ask (again), and whether to wait before; fails if deposed.
    pub(super) fn answered(
        &mut self,
        Asked { url, epoch, at, result }: Asked,
    ) -> Result<Vec<(PeerUrl, bool)>, Epoch> {
        let is_inquiry = epoch == Epoch::ZERO;
        let mismatch = match &result {
            Err(PeerError::Refused(refusal)) => Mismatch::of(refusal, is_inquiry),
            _ => None,
        };
        match mismatch {
            Some(mismatch) => self.mismatches.insert(url.clone(), mismatch),
            None => self.mismatches.remove(&url),
        };
        match result {
            // It has been asked to promise since.
            _ if is_inquiry && self.stages.get(&url) != Some(&Stage::Inquiring) => return Ok(Vec::new()),
            // It has promised an epoch that this leader has outbid since.
            _ if !is_inquiry && epoch != self.epoch => return Ok(vec![(url, false)]),
            Ok(reply) => {
                let PromiseReply { incarnation, directory, withholds, .. } = reply;
                self.note_progress(&url, |progress| {
                    progress.promised(incarnation, reply.node_id);
                    progress.set_directory(directory);
                    progress.record_contact(Instant::now());
                });
                self.note_heard(&url, reply.heard, at);
                self.ages.insert(url.clone(), Ages::of(&reply.ages, Instant::now()));
                self.downtimes.insert(url.clone(), reply.downtime.map(|downtime| (downtime, Instant::now())));
                self.graces
                    .insert(url.clone(), reply.graces.map(|report| Graces::of(&report, Instant::now())));
                let answer = PromiseResponse { incarnation, directory, complete: reply.complete, withholds };
                if is_inquiry {
                    self.answers.insert(url.clone(), answer);
                    return Ok(vec![(url, true)]);
                }
                tracing::debug!(follower = %url, state = ?answer.complete, "promised");
                self.answers.insert(url.clone(), answer);
                self.stages.insert(url, Stage::Promised);
                return Ok(Vec::new());
            }
            Err(PeerError::Refused(refusal)) => match refusal.promised {
                Some(promised) if promised > self.epoch => {
                    self.note_progress(&url, Progress::alive);
                    self.outbids += 1;
                    if self.outbids > OUTBIDS_MAX {
                        return Err(promised);
                    }
                    self.outbid(promised);
                    // All followers have to promise the new epoch. Those that are being asked now are asked again after
                    // their answer.
                    let promised = self.stages.iter_mut().filter(|(_, stage)| **stage == Stage::Promised);
                    let again = promised.map(|(url, stage)| {
                        *stage = Stage::Promising;
                        (url.clone(), false)
                    });
                    return Ok(again.chain([(url, false)]).collect());
                }
                _ => {
                    let problem = diagnose_refusal(&refusal);
                    tracing::warn!(target: REPEATED, follower = %url, problem, "the follower does not promise");
                    self.note_progress(&url, |progress| {
                        progress.mark_unusable(problem);
                    });
                    // The choice of the cluster may still change.
                    if refusal.reason == RefusalReason::WrongCluster {
                        self.stages.insert(url.clone(), Stage::Inquiring);
                    }
                }
            },
            Err(error) => {
                self.promise_timeout_factor =
                    (self.promise_timeout_factor * 2).min(PROMISE_TIMEOUT_FACTOR_MAX);
                let problem = diagnose(&error);
                if needs_operator(&error) {
                    tracing::warn!(target: REPEATED, follower = %url, problem, "the follower cannot be used");
                }
                self.note_progress(&url, |progress| {
                    progress.went_down();
                    progress.set_problem(problem);
                });
            }
        }
        self.answers.remove(&url);
        self.rivals.remove(&url);
        Ok(vec![(url, true)])
    }

    /// Records what an answer, or none, says about one of the followers: for `/health`. The links begin again.
    pub(super) fn note_progress(&self, url: &PeerUrl, note: impl FnOnce(&mut Progress)) {
        let place = self.shared.membership.followers.iter().position(|follower| follower == url);
        let mut core = self.shared.core.lock();
        if let Some(progress) = place.and_then(|place| core.progress.get_mut(place)) {
            note(progress);
        }
    }

    fn outbid(&mut self, promised: Epoch) {
        let number = (self.shared.env.unix_ms)().max(promised.number + 1);
        tracing::info!(%promised, number, "a follower has promised a higher epoch: outbidding it");
        self.epoch = Epoch { number, leader: self.shared.incarnation };
        self.shared.core.lock().epoch = self.epoch;
    }
}
