//! The load: clients that each have one request under way, on one thread, and what they saw.
//!
//! It shares the machine with the nodes that it measures, so it must cost little. The clients are entries of a table behind
//! one epoll, not tasks, which takes a third less processor time for each request. A request is laid out once, and only its
//! key and value change ([`RequestTemplate`]). An answer is read only as far as necessary ([`ResponseReader`]).
//!
//! Owns the connections, the time-outs and the counting. It does not know which system it talks to, or what the figures
//! mean.

mod answer;
mod arrivals;
mod client;
mod errors;
mod template;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustls::pki_types::ServerName;
use tokio::sync::oneshot;

pub use answer::{Failure, LoadResponse, ParsedResponse, parse_http, quorate_answer};
pub(super) use arrivals::as_seconds;
use arrivals::{Arrivals, LoopRecord};
pub use arrivals::{OpenLoop, RunLength};
use client::{Client, SentRequest};
pub use errors::Errors;
pub use template::{KEY_PREFIX, RequestTemplate, Workload};

use super::cost;
use crate::observe::LatencyRecorder;
use crate::timer::TimerFd;
use crate::wire::ClientTls;

/// The pause of a client of the closed loop after an error: a node that refuses would otherwise be asked without end, and
/// a run of 10,000 writes be over in no time.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(5);
/// The interval at which the load looks for requests that have timed out, and for its own cancellation.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Events taken from epoll at a time.
const EVENTS: usize = 256;
/// Bytes read from a connection at a time.
const READ_BYTES: usize = 128 << 10;
/// The timer's token; those of clients are their places in the table.
const TIMER: Token = Token(usize::MAX - 1);

/// Reads an answer from the bytes that it begins with. `None` until it is whole; the error says why it can be no answer.
pub type ResponseReader = Box<dyn FnMut(&[u8]) -> Result<Option<LoadResponse>, String> + Send>;

/// The clients of a load, their requests, and the nodes that get them.
pub struct LoadOptions {
    /// The addresses that the clients connect to, in turn.
    pub addresses: Vec<SocketAddr>,
    /// Their number.
    pub clients: usize,
    /// The time that a request may take, the connecting included.
    pub timeout: Duration,
    /// The keys and values.
    pub workload: Workload,
    /// The template of the requests.
    pub request: RequestTemplate,
    /// The reader of the answers.
    pub read_answer: ResponseReader,
}

/// A part of the load: the warm-up, or what is measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LoadPhase {
    /// The length of the phase.
    pub length: RunLength,
    /// Requests a second of an open loop; `None` for a closed one.
    pub rate: Option<f64>,
    /// Keys are taken in their order, each once, and not at random.
    pub is_fill: bool,
}

impl LoadPhase {
    /// A closed loop with random keys.
    pub fn closed(length: RunLength) -> LoadPhase {
        LoadPhase { length, rate: None, is_fill: false }
    }
}

/// A handle of a running load: its progress, and the way to stop it.
#[derive(Debug, Default)]
pub struct LoadWatch {
    /// Requests of this phase that are over, with success or not.
    pub done: AtomicU64,
    /// Set to end the load early.
    pub is_cancelled: AtomicBool,
}

/// The measurements of a phase.
#[derive(Clone, Default)]
pub struct LoadFigures {
    /// Of the requests that succeeded: from their first byte (open loop: from when they were due) to the answer's last.
    pub latency: LatencyRecorder,
    /// The other requests.
    pub errors: Errors,
    /// From the first request to the last answer.
    pub elapsed: Duration,
    /// The record of the open loop, if it was one.
    pub open_loop: Option<OpenLoop>,
    /// Processor time of the load's thread.
    pub cpu: Duration,
}

/// Does `work`, a load, on a thread of its own. If the future is dropped, the load is cancelled.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    watch: Arc<LoadWatch>,
    work: impl FnOnce(&LoadWatch) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (ended, end) = oneshot::channel();
    let cancel = DropGuard::new(watch.clone(), |watch| watch.is_cancelled.store(true, Ordering::Relaxed));
    std::thread::Builder::new()
        .name("bench-load".into())
        // Nobody waits for the result of a load that was cancelled.
        .spawn(move || drop(ended.send(work(&watch))))
        .map_err(|error| format!("cannot start a thread for the load: {error}"))?;
    let outcome = end.await.map_err(|_| "the load's thread failed".to_owned());
    DropGuard::dismiss(cancel);
    outcome?
}

/// The clients. Their connections stay open from phase to phase.
pub struct Load {
    poll: Poll,
    timer: TimerFd,
    timeout: Duration,
    workload: Workload,
    request: RequestTemplate,
    read_answer: ResponseReader,
    clients: Vec<Client>,
    /// Requests sent so far: the number of the next one.
    sent: u64,
    buffer: Vec<u8>,
}

impl Load {
    /// Makes the clients. They connect with their first requests.
    pub fn new(options: LoadOptions) -> io::Result<Load> {
        let LoadOptions { addresses, clients, timeout, workload, request, read_answer } = options;
        let (poll, timer) = (Poll::new()?, TimerFd::new()?);
        poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
        let clients = addresses.iter().cycle().take(clients).map(|address| Client::new(*address)).collect();
        let buffer = vec![0; READ_BYTES];
        Ok(Load { poll, timer, timeout, workload, request, read_answer, clients, sent: 0, buffer })
    }

    /// The same clients and connections, with other requests.
    pub(super) fn with_requests(self, workload: Workload, request: RequestTemplate) -> Load {
        Load { workload, request, ..self }
    }

    /// Makes the clients speak TLS with a server of this name.
    pub(crate) fn use_tls(&mut self, tls: &ClientTls, host: &str) -> Result<(), String> {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| format!("{host}: {error}"))?;
        self.clients.iter_mut().for_each(|client| client.tls = Some((tls.clone(), name.clone())));
        Ok(())
    }

    /// Runs a phase to its end, on this thread.
    pub fn run(&mut self, phase: LoadPhase, watch: &LoadWatch) -> Result<LoadFigures, String> {
        let (start, cpu) = (Instant::now(), cost::thread_cpu());
        watch.done.store(0, Ordering::Relaxed);
        let mut run = Run {
            watch,
            arrivals: Arrivals::new(start, phase.length, phase.rate),
            first_of_fill: phase.is_fill.then_some(self.sent),
            free: (0..self.clients.len()).rev().collect(),
            resting: VecDeque::new(),
            under_way: 0,
            next_check: start + CHECK_INTERVAL,
            figures: LoadFigures::default(),
            record: LoopRecord::default(),
        };
        let mut events = Events::with_capacity(EVENTS);
        loop {
            run.end_rests(Instant::now());
            self.send_due(&mut run);
            if run.under_way == 0 && run.arrivals.are_over(Instant::now()) {
                break;
            }
            self.wait(&mut events, &run).map_err(|error| format!("cannot wait for responses: {error}"))?;
            for event in events.iter().filter(|event| event.token() != TIMER) {
                self.handle(event, &mut run);
                // At once, not after the other events: a closed loop has no pause between its requests.
                self.send_due(&mut run);
            }
            if Instant::now() >= run.next_check {
                if watch.is_cancelled.load(Ordering::Relaxed) {
                    return Err("cancelled".into());
                }
                self.give_up_late(&mut run);
                run.next_check = Instant::now() + CHECK_INTERVAL;
            }
        }
        let LoopRecord { last_begun, last_done, .. } = run.record;
        let since = |instant: Option<Instant>| instant.map_or_default(|instant| instant - start);
        let open_loop = phase.rate.map(|rate| {
            let lag = run.record.lag.mean().zip(run.record.lag.max());
            OpenLoop::judge(rate, run.arrivals.begun(), run.arrivals.not_begun(), since(last_begun), lag)
        });
        let cpu = cost::thread_cpu().saturating_sub(cpu);
        Ok(LoadFigures { elapsed: since(last_done), open_loop, cpu, ..run.figures })
    }

    /// Lets free clients send the requests that are due.
    fn send_due(&mut self, run: &mut Run<'_>) {
        while let Some(nth) = run.free.last().copied() {
            let begun = Instant::now();
            let Some(arrival) = run.arrivals.take(begun) else { return };
            run.free.pop();
            run.under_way += 1;
            run.record.begin(begun, arrival.due);
            let key = run.first_of_fill.map(|first| self.sent - first);
            let request = self.request.fill(&self.workload, self.sent, key);
            self.sent += 1;
            let client = &mut self.clients[nth];
            client.pending = Some(SentRequest { begun, due: arrival.due });
            if let Err(failure) = client.send(request, self.poll.registry(), Token(nth)) {
                self.finish(nth, Err(failure), run);
            }
        }
    }

    /// Waits until something happens, or something is due.
    fn wait(&mut self, events: &mut Events, run: &Run<'_>) -> io::Result<()> {
        let now = Instant::now();
        let due = if run.free.is_empty() { None } else { run.arrivals.next_due(now) };
        if let Some(due) = due {
            let Some(wait) = due.checked_duration_since(now).filter(|wait| !wait.is_zero()) else {
                events.clear();
                return Ok(());
            };
            // epoll itself waits for whole milliseconds, many times as long as a write takes.
            self.timer.set(wait)?;
        }
        let rested = run.resting.front().map(|(until, _)| *until);
        let until = rested.map_or(run.next_check, |rested| rested.min(run.next_check));
        match self.poll.poll(events, Some(until.saturating_duration_since(now))) {
            // After the process was stopped and continued.
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            other => other,
        }
    }

    fn handle(&mut self, event: &Event, run: &mut Run<'_>) {
        let nth = event.token().0;
        if event.is_writable()
            && let Err(failure) = self.clients[nth].send_rest()
        {
            return self.finish(nth, Err(failure), run);
        }
        if (event.is_readable() || event.is_read_closed() || event.is_error())
            && let Some(outcome) = self.clients[nth].receive(event, &mut self.read_answer, &mut self.buffer)
        {
            self.finish(nth, outcome, run);
        }
    }

    /// Ends the requests that have taken too long.
    fn give_up_late(&mut self, run: &mut Run<'_>) {
        let now = Instant::now();
        for nth in 0..self.clients.len() {
            let client = &mut self.clients[nth];
            if client.pending.is_some_and(|pending| now - pending.begun >= self.timeout) {
                client.disconnect();
                let failure = Failure::new("timeout", format!("no response within {:?}", self.timeout));
                self.finish(nth, Err(failure), run);
            }
        }
    }

    /// Counts a request that is over.
    fn finish(&mut self, nth: usize, outcome: Result<(), Failure>, run: &mut Run<'_>) {
        let Some(SentRequest { begun, due }) = self.clients[nth].pending.take() else { return };
        let now = Instant::now();
        run.under_way -= 1;
        run.record.last_done = Some(now);
        run.watch.done.fetch_add(1, Ordering::Relaxed);
        match outcome {
            Ok(()) => run.figures.latency.record(now - due.unwrap_or(begun)),
            Err(failure) => {
                run.figures.errors.count_one(failure.kind, failure.message);
                if due.is_none() {
                    return run.resting.push_back((now + PAUSE_AFTER_ERROR, nth));
                }
            }
        }
        run.free.push(nth);
    }
}

/// The state of a phase.
struct Run<'a> {
    watch: &'a LoadWatch,
    arrivals: Arrivals,
    /// The number of the first request, if every key is to be written once.
    first_of_fill: Option<u64>,
    /// Clients without a request.
    free: Vec<usize>,
    /// Clients that pause after an error, and until when.
    resting: VecDeque<(Instant, usize)>,
    under_way: usize,
    next_check: Instant,
    figures: LoadFigures,
    record: LoopRecord,
}

impl Run<'_> {
    fn end_rests(&mut self, now: Instant) {
        while let Some((_, nth)) = self.resting.pop_front_if(|(until, _)| *until <= now) {
            self.free.push(nth);
        }
    }
}
