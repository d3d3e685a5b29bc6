//! One turn of one quorum: its load, and the check of the followers after it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::converge::{Convergence, Scope, converge};
use super::load::{
    Load, LoadFigures, LoadOptions, LoadPhase, LoadWatch, RequestTemplate, RunLength, Workload,
    on_own_thread, quorate_answer,
};
use super::progress::BenchProgress;
use super::report::Round;
use super::settings::Settings;
use super::{QUESTION_TIMEOUT, cost, health};
use crate::mode::Durability;
use crate::wire::{HttpClient, PeerUrl, Token};

/// Bytes that an answer may have beyond the value it repeats.
const ANSWER_BYTES: usize = 64 * 1024;
/// A larger store is compared only once.
const SMALL_STORE_BYTES: usize = 1 << 20;

/// What the writes of one measurement ask for.
#[derive(Clone, Copy)]
pub(super) struct Case {
    pub quorum: usize,
    pub durability: Option<Durability>,
}

/// The parts that all turns of a run have in common.
pub(super) struct Turns<'a> {
    client: &'a HttpClient,
    address: SocketAddr,
    pids: &'a [u32],
    progress: &'a BenchProgress,
    /// The connections of short turns. With new ones for each, many writers would use up the ports.
    kept: Option<Load>,
}

impl<'a> Turns<'a> {
    pub(super) async fn new(
        client: &'a HttpClient,
        leader: &PeerUrl,
        pids: &'a [u32],
        progress: &'a BenchProgress,
    ) -> Result<Turns<'a>, String> {
        Ok(Turns { client, address: reachable(leader).await?, pids, progress, kept: None })
    }

    /// Writes for `time`, in no figure of the report, and returns how long a write of the cases takes.
    pub(super) async fn trial(
        &mut self,
        settings: &Settings,
        cases: &[Case],
        time: Duration,
    ) -> Result<Duration, String> {
        let (each, mut sum) = (time / cases.len() as u32, Duration::ZERO);
        let settings = Settings { length: RunLength::Duration(each), warmup_writes: 0, ..settings.clone() };
        for case in cases {
            let (figures, _) = self.write(&settings, *case, 0).await?;
            // If all have failed, the first turn reports why.
            sum += figures.latency.quantile(0.5).unwrap_or(each);
        }
        Ok(sum / cases.len() as u32)
    }

    /// Measures one quorum once.
    pub(super) async fn measure(
        &mut self,
        settings: &Settings,
        case: Case,
        repeat: u64,
    ) -> Result<Round, String> {
        self.progress.begin_turn(case.quorum, repeat);
        let before = health::fetch(self.client, &settings.leader).await?;
        let (mut load, nodes_cpu) = self.write(settings, case, repeat).await?;
        // At the end, writers are idle until the last one is done. In a short turn, that would lower the rate.
        if let (Some(_), Some(mean), 0) = (settings.time_plan, load.latency.mean(), load.errors.count()) {
            load.elapsed = mean.mul_f64(load.latency.count() as f64 / settings.writers as f64);
        }
        let is_sampled =
            settings.time_plan.is_some() || before.store.is_some_and(|store| store.bytes > SMALL_STORE_BYTES);
        // To compare a key costs less than to write it, so a sample takes less time than its turn.
        let scope = if is_sampled { Scope::Sample(load.latency.count()) } else { Scope::Store };
        let convergence = converge(self.client, settings, scope).await;
        // After convergence: by then the slowest followers' delays have been counted too.
        let delays_after = match convergence {
            Convergence::NotReached { .. } => None,
            _ => health::fetch(self.client, &settings.leader).await?.delays,
        };
        Ok(Round {
            load,
            nodes_cpu,
            delay: health::injected(before.delays, delays_after),
            convergence,
            is_sampled,
        })
    }

    /// Returns the figures of the writes after the warm-up, and the CPU time of the nodes.
    async fn write(
        &mut self,
        settings: &Settings,
        case: Case,
        repeat: u64,
    ) -> Result<(LoadFigures, Option<Duration>), String> {
        let mut load = self.load(settings, case, repeat)?;
        let warm_up = LoadPhase::closed(RunLength::Requests(settings.warmup_writes));
        let measured = LoadPhase { rate: settings.rate_per_s, ..LoadPhase::closed(settings.length) };
        let (pids, (warm, warmed)) = (self.pids.to_vec(), oneshot::channel());
        let work = move |watch: &LoadWatch| {
            load.run(warm_up, watch)?;
            // The progress is of interest to nobody if this fails.
            let _ = warm.send(Instant::now());
            let nodes_cpu = || if pids.is_empty() { None } else { cost::cpu_of(&pids) };
            let before = nodes_cpu();
            let figures = load.run(measured, watch)?;
            let spent = nodes_cpu().zip(before).and_then(|(after, before)| after.checked_sub(before));
            Ok((load, figures, spent))
        };
        let progress = self.progress;
        // Nothing comes if the load fails before.
        let note_warm = async { warmed.await.map(|at| progress.end_warm_up(at)) };
        let (load, figures, spent) = tokio::join!(on_own_thread(progress.load.clone(), work), note_warm).0?;
        self.kept = settings.time_plan.and(Some(load));
        Ok((figures, spent))
    }

    /// The writers of one turn.
    fn load(
        &mut self,
        settings: &Settings,
        Case { quorum, durability }: Case,
        repeat: u64,
    ) -> Result<Load, String> {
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
        if let Some(load) = self.kept.take() {
            return Ok(load.with_requests(options.workload, options.request));
        }
        let mut load = Load::new(options).map_err(|error| format!("cannot start the load: {error}"))?;
        if let Some((tls, host)) = tls {
            load.use_tls(&tls, &host)?;
        }
        Ok(load)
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
