//! The measurement: every quorum in turn, several times, and after each time whether all nodes are equal.
//!
//! The quorums take turns, forwards and then backwards, because a machine changes its speed while it is measured on: what
//! comes later would seem slower or faster than it is.

use std::pin::pin;
use std::time::Duration;

use super::converge::{Convergence, Scope, converge};
use super::ideal::{Ideal, ideal};
use super::others::{CpuClocks, share_in_pause};
use super::plan::{SLOW_WRITE, expected_time};
use super::progress::BenchProgress;
use super::report::{QuorumFigures, Report, Round};
use super::settings::Settings;
use super::turn::{Case, Turns};
use crate::mode::Durability;
use crate::wire::HttpClient;

/// The time in which a run learns how long a write takes.
const TRIAL: Duration = Duration::from_millis(500);

/// Measures every quorum of `quorums` as the report's settings say; `pids` are the nodes, if they are on this machine. What was
/// measured when it ends, however it ends, is in `report`. `announce` gets the time that the turns should take.
pub(crate) async fn measure(
    client: &HttpClient,
    quorums: &[usize],
    pids: &[u32],
    progress: &BenchProgress,
    announce: impl Fn(Duration),
    report: &mut Report,
) -> Result<(), String> {
    let mut settings = report.settings.clone();
    let mut turns = Turns::new(client, &settings.leader, pids, progress).await?;
    // Those on disk come after the others.
    let durabilities =
        [settings.durability].into_iter().chain(settings.adds_disk.then_some(Some(Durability::Disk)));
    let cases: Vec<Case> = durabilities
        .flat_map(|durability| quorums.iter().map(move |&quorum| Case { quorum, durability }))
        .collect();
    let clocks = if pids.is_empty() { None } else { CpuClocks::read(pids) };
    if pids.is_empty() {
        report.others_cpu_share = share_in_pause().await;
    }

    let mut latency = mean_delay(&settings, &cases);
    let mut is_latency_known = latency >= SLOW_WRITE;
    if let Some(plan) = settings.time_plan {
        if !is_latency_known {
            (latency, is_latency_known) = (turns.trial(&settings, &cases, TRIAL).await?, true);
        }
        plan.apply(&mut settings, cases.len(), latency);
        report.settings = settings.clone();
    }
    let announce = |latency: Duration| announce(expected_time(&settings, cases.len(), latency));
    if is_latency_known {
        announce(latency);
    }

    let mut results = Results { report, quorums, rounds: cases.iter().map(|_| Vec::new()).collect() };
    let (began, mut last) = (progress.begin(&settings, cases.len()), 0);
    for repeat in 1.. {
        if settings.time_plan.is_some() {
            results.report.settings.repeats = repeat;
        }
        for place in 0..cases.len() {
            last = if repeat % 2 == 0 { cases.len() - 1 - place } else { place };
            let mut turn = pin!(turns.measure(&settings, cases[last], repeat));
            let mut round = None;
            // A named length is all that may be written, so the first turn serves as its trial.
            if !std::mem::replace(&mut is_latency_known, true) {
                round = tokio::time::timeout(TRIAL, &mut turn).await.ok().transpose()?;
                let overhead = progress.time_per_write().saturating_sub(mean_delay(&settings, &cases[..1]));
                announce(latency + overhead);
            }
            results.rounds[last].push(match round {
                Some(round) => round,
                None => turn.await?,
            });
            if let Some(clocks) = clocks {
                results.report.others_cpu_share =
                    CpuClocks::read(pids).and_then(|now| now.share_since(clocks));
            }
            results.check(last)?;
        }
        let has_room = settings.time_plan.is_some_and(|plan| plan.has_room(repeat, began.elapsed()));
        if repeat >= settings.repeats && !has_room {
            break;
        }
    }
    if results.is_sampled() {
        progress.compare();
        results.conclude(last, converge(client, &settings, Scope::Store).await)?;
    }
    if let (true, Some(before)) = (pids.is_empty(), &mut results.report.others_cpu_share) {
        *before = before.midpoint(share_in_pause().await.unwrap_or(*before));
    }
    Ok(())
}

fn ideal_of(settings: &Settings, quorum: usize) -> Option<Ideal> {
    settings.delay.map(|delay| ideal(quorum, settings.followers.len(), delay))
}

/// What the injected delays add to a write of these cases, on average.
fn mean_delay(settings: &Settings, cases: &[Case]) -> Duration {
    let ideals = cases.iter().filter_map(|case| ideal_of(settings, case.quorum));
    ideals.map(|ideal| Duration::from_micros(ideal.mean_us as u64)).sum::<Duration>() / cases.len() as u32
}

/// The turns so far, for each case. They enter the report when this is dropped, which an interruption does
/// too: to add up their histograms takes longer than a turn.
struct Results<'a> {
    report: &'a mut Report,
    quorums: &'a [usize],
    rounds: Vec<Vec<Round>>,
}

impl Results<'_> {
    fn is_sampled(&self) -> bool {
        self.rounds.iter().flatten().any(|round| round.is_sampled)
    }

    /// Fails if the last turn of this case ends the run.
    fn check(&self, case: usize) -> Result<(), String> {
        let (quorum, rounds) = (self.quorums[case % self.quorums.len()], &self.rounds[case]);
        if let Some(failure) = rounds.last().and_then(|round| round.convergence.failure()) {
            return Err(format!("after quorum {quorum}: {failure}"));
        }
        // A brief outage can cover all of a short turn.
        let judged = if self.report.settings.time_plan.is_some() { rounds.len() } else { 1 };
        if rounds.iter().rev().take(judged).all(|round| round.load.latency.count() == 0) {
            return Err(format!("not one write succeeded with quorum {quorum}"));
        }
        Ok(())
    }

    /// Adds the comparison of the whole stores, which came after the turn of the case `last`.
    fn conclude(&mut self, last: usize, whole: Convergence) -> Result<(), String> {
        for round in self.rounds.iter_mut().filter_map(|rounds| rounds.last_mut()) {
            let both = Convergence::sum(&[round.convergence.clone(), whole.clone()]);
            round.convergence = both.unwrap_or_else(|| whole.clone());
        }
        self.check(last)
    }
}

impl Drop for Results<'_> {
    fn drop(&mut self) {
        self.report.is_sampled = self.is_sampled();
        let figures = |rounds: &[Vec<Round>]| {
            let of_quorums = self.quorums.iter().copied().zip(rounds);
            let ideal = |quorum| ideal_of(&self.report.settings, quorum);
            of_quorums
                .filter_map(|(quorum, rounds)| QuorumFigures::of(quorum, ideal(quorum), rounds))
                .collect()
        };
        (self.report.quorums, self.report.disk_quorums) =
            (figures(&self.rounds), figures(&self.rounds[self.quorums.len()..]));
    }
}
