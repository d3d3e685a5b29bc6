//! The measurement: every quorum in turn, several times, and after each time whether all nodes are equal.
//!
//! The quorums take turns, forwards and then backwards, because a machine changes its speed while it is measured on: what
//! comes later would seem slower or faster than it is.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::converge::{Convergence, converge};
use super::health;
use super::ideal::ideal;
use super::load::{
    Load, LoadFigures, LoadOptions, LoadPhase, LoadWatch, RequestTemplate, RunLength, Workload,
    on_own_thread, quorate_answer,
};
use super::others::{CpuClocks, share_in_pause};
use super::report::{QuorumFigures, Report, Round};
use super::settings::Settings;
use super::{QUESTION_TIMEOUT, cost};
use crate::mode::Durability;
use crate::wire::{HttpClient, PeerUrl, Token};

/// Bytes that an answer may have beyond the value it repeats.
const ANSWER_BYTES: usize = 64 * 1024;

/// The progress of a run.
#[derive(Default)]
pub(crate) struct BenchProgress {
    /// The measurement that is under way.
    pub round: Mutex<Option<RoundProgress>>,
    /// The load.
    pub load: Arc<LoadWatch>,
}

/// The measurement that is under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundProgress {
    /// Its quorum.
    pub quorum: usize,
    /// The number of the repetition, from 1.
    pub repeat: u64,
    /// The time at which the warm-up was over.
    pub began: Option<Instant>,
}

/// Measures every quorum of `quorums` as the report's settings say; `pids` are the nodes, if they are on this machine. What was
/// measured when it ends, however it ends, is in `report`.
pub(crate) async fn measure(
    client: &HttpClient,
    quorums: &[usize],
    pids: &[u32],
    progress: &BenchProgress,
    report: &mut Report,
) -> Result<(), String> {
    let settings = report.settings.clone();
    let address = reachable(&settings.leader).await?;
    let run = BenchRun { client, settings: &settings, address, pids, progress };
    let ideal = |quorum| settings.delay.map(|delay| ideal(quorum, settings.followers.len(), delay));
    // Those on disk come after the others.
    let durabilities =
        [settings.durability].into_iter().chain(settings.adds_disk.then_some(Some(Durability::Disk)));
    let cases: Vec<Case> = durabilities
        .flat_map(|durability| quorums.iter().map(move |&quorum| Case { quorum, durability }))
        .collect();
    let mut rounds: Vec<Vec<Round>> = cases.iter().map(|_| Vec::new()).collect();
    let began = if pids.is_empty() { None } else { CpuClocks::read(pids) };
    if pids.is_empty() {
        report.others_cpu_share = share_in_pause().await;
    }
    for repeat in 1..=settings.repeats {
        let mut turn: Vec<usize> = (0..cases.len()).collect();
        if repeat % 2 == 0 {
            turn.reverse();
        }
        for nth in turn {
            let quorum = cases[nth].quorum;
            let round = run.measure(cases[nth], repeat).await?;
            let failure = match (round.load.latency.count(), round.convergence.failure()) {
                (_, Some(failure)) => Some(format!("after quorum {quorum}: {failure}")),
                (0, None) => Some(format!("not one write succeeded with quorum {quorum}")),
                (_, None) => None,
            };
            rounds[nth].push(round);
            if let Some(began) = began {
                report.others_cpu_share = CpuClocks::read(pids).and_then(|now| now.share_since(began));
            }
            let figures = |rounds: &[Vec<Round>]| {
                let of_quorums = quorums.iter().zip(rounds);
                of_quorums
                    .filter_map(|(quorum, rounds)| QuorumFigures::of(*quorum, ideal(*quorum), rounds))
                    .collect()
            };
            (report.quorums, report.disk_quorums) = (figures(&rounds), figures(&rounds[quorums.len()..]));
            if let Some(failure) = failure {
                return Err(failure);
            }
        }
    }
    if let (true, Some(before)) = (pids.is_empty(), report.others_cpu_share) {
        report.others_cpu_share = Some(before.midpoint(share_in_pause().await.unwrap_or(before)));
    }
    Ok(())
}

/// What the writes of one measurement ask for.
#[derive(Clone, Copy)]
struct Case {
    quorum: usize,
    durability: Option<Durability>,
}

/// The parts that all measurements of a run have in common.
struct BenchRun<'a> {
    client: &'a HttpClient,
    settings: &'a Settings,
    address: SocketAddr,
    pids: &'a [u32],
    progress: &'a BenchProgress,
}

impl BenchRun<'_> {
    /// Measures one quorum once.
    async fn measure(&self, case: Case, repeat: u64) -> Result<Round, String> {
        let Settings { leader, followers, value_bytes, converge_timeout, .. } = self.settings;
        *self.progress.round.lock() = Some(RoundProgress { quorum: case.quorum, repeat, began: None });
        let delays_before = health::fetch(self.client, leader).await?.delays;
        let (warm, warmed) = oneshot::channel();
        let load = on_own_thread(self.progress.load.clone(), self.load(case, repeat, warm));
        let note_warm = async {
            // Nothing comes if the load fails before.
            let began = warmed.await.ok();
            if let Some(round) = &mut *self.progress.round.lock() {
                round.began = began;
            }
        };
        let (load, ()) = tokio::join!(load, note_warm);
        let (load, nodes_cpu) = load?;
        let convergence = converge(self.client, leader, followers, *value_bytes, *converge_timeout).await;
        // After convergence: by then the slowest followers' delays have been counted too.
        let delays_after = match convergence {
            Convergence::NotReached { .. } => None,
            _ => health::fetch(self.client, leader).await?.delays,
        };
        Ok(Round { load, nodes_cpu, delay: health::injected(delays_before, delays_after), convergence })
    }

    /// The load of one measurement, and what it cost the nodes. It blocks its thread, and says when it is warm.
    fn load(
        &self,
        Case { quorum, durability }: Case,
        repeat: u64,
        warm: oneshot::Sender<Instant>,
    ) -> impl FnOnce(&LoadWatch) -> Result<(LoadFigures, Option<Duration>), String> + use<> {
        let settings = self.settings;
        // Values of its own, so that nodes are not found equal because of what an earlier measurement wrote.
        let run = (repeat << 32) + (u64::from(durability == Some(Durability::Disk)) << 16) + quorum as u64;
        let durability = durability.map(|durability| format!("&durability={durability}")).unwrap_or_default();
        let workload = Workload::new(settings.keys, settings.value_bytes, settings.seed, run);
        let max_body_bytes = settings.value_bytes + ANSWER_BYTES;
        let credentials = self.client.credentials();
        let tls = credentials
            .tls
            .clone()
            .filter(|_| credentials.is_https_only)
            .map(|tls| (tls, settings.leader.host().to_owned()));
        let options = LoadOptions {
            addresses: vec![self.address],
            clients: settings.writers,
            timeout: settings.request_timeout,
            workload,
            request: RequestTemplate::write_to(
                &workload,
                settings.leader.authority(),
                &format!("/write?quorum={quorum}{durability}"),
                &settings.key_prefix,
            )
            .with_token(credentials.token.as_ref().map(Token::current).as_deref()),
            read_answer: Box::new(move |bytes| quorate_answer(bytes, max_body_bytes)),
        };
        let warm_up = LoadPhase::closed(RunLength::Requests(settings.warmup_writes));
        let measured = LoadPhase { rate: settings.rate_per_s, ..LoadPhase::closed(settings.length) };
        let pids = self.pids.to_vec();
        move |watch| {
            let mut load = Load::new(options).map_err(|error| format!("cannot start the load: {error}"))?;
            if let Some((tls, host)) = tls {
                load.use_tls(&tls, &host)?;
            }
            load.run(warm_up, watch)?;
            // The progress is of interest to nobody if this fails.
            let _ = warm.send(Instant::now());
            let nodes_cpu = || if pids.is_empty() { None } else { cost::cpu_of(&pids) };
            let before = nodes_cpu();
            let figures = load.run(measured, watch)?;
            let spent = nodes_cpu().zip(before).and_then(|(after, before)| after.checked_sub(before));
            Ok((figures, spent))
        }
    }
}

/// The first address of a node that takes a connection: `localhost` has two, and a node listens on one.
async fn reachable(node: &PeerUrl) -> Result<SocketAddr, String> {
    let host = node.authority();
    let addresses = tokio::net::lookup_host(host).await.map_err(|error| format!("{host}: {error}"))?;
    let mut failure = format!("{host} has no address");
    for address in addresses {
        match tokio::time::timeout(QUESTION_TIMEOUT, tokio::net::TcpStream::connect(address)).await {
            Ok(Ok(_)) => return Ok(address),
            Ok(Err(error)) => failure = format!("{host}: {error}"),
            Err(_) => failure = format!("{host} does not respond"),
        }
    }
    Err(failure)
}
