//! The simulated network: messages are lost, late, doubled, cut off or held up, as a seeded generator says. What loses, delays and
//! cuts off one of them is [`Fault::draw`], as on a real node whose faults were set by hand.
//!
//! It carries the very bytes that HTTP would. A message goes its own way once it is posted: that its sender has given up
//! on it, or died, does not keep it from arriving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate::address::PeerUrl;
use quorate::mode::Mode;
use quorate::tasks::Tasks;
use quorate::wire::{
    Cut, Fault, Payload, PeerError, PeerMark, PeerPath, PeerResponse, Refusal, Transport, Versions,
};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// How often each fault fired, and what the protocol did about it. Summed over all seeds, none may stay zero.
#[derive(Clone, Debug, Default)]
pub struct Counts(pub BTreeMap<&'static str, u64>);

impl Counts {
    pub fn add(&mut self, what: &'static str, n: u64) {
        *self.0.entry(what).or_default() += n;
    }

    pub fn merge(&mut self, other: &Counts) {
        other.0.iter().for_each(|(what, n)| self.add(what, *n));
    }
}

/// What goes wrong with messages, in per mille.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weather {
    pub lost: u32,
    pub delayed: u32,
    pub doubled: u32,
    pub doubled_late: u32,
    /// Answered by a gateway between the nodes, whether the message has arrived or not.
    pub gateway: u32,
}

/// How long and how slow all ways are: the same for a whole seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Way {
    pub round_trip: Duration,
    /// For each direction between two nodes; zero means no limit.
    pub bytes_per_second: u64,
}

impl Way {
    /// One seed in four has long ways of that many milliseconds, and one in four has slow ones.
    pub fn draw(rng: &mut fastrand::Rng, round_trip_ms: std::ops::Range<u64>) -> Way {
        let (is_long, is_slow) = (rng.u8(..4) == 0, rng.u8(..4) == 0);
        Way {
            round_trip: Duration::from_millis(if is_long { rng.u64(round_trip_ms) } else { 0 }),
            bytes_per_second: if is_slow { rng.u64(20_000..200_000) } else { 0 },
        }
    }
}

/// Messages up to this size share the way with others, and do not wait for them.
const SMALL_BYTES: usize = 1_000;

/// Who messages are for: a node of either mode.
pub trait Addressee: Clone + Send + 'static {
    const MODE: Mode;

    /// Handles a message.
    fn handle(&self, path: PeerPath, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>>;

    /// How it signs its answers.
    fn mark(&self) -> PeerMark;

    /// Whether it has crashed: then nothing that it still says is heard.
    fn is_dead(&self) -> bool;
}

struct State<Node> {
    rng: fastrand::Rng,
    nodes: BTreeMap<PeerUrl, Node>,
    cut: BTreeSet<(PeerUrl, PeerUrl)>,
    /// By caller and callee.
    cut_calls: BTreeMap<(PeerUrl, PeerUrl), Cut>,
    paused: BTreeSet<PeerUrl>,
    weather: Weather,
    way: Way,
    /// When the large messages from one node to another that were sent so far have passed.
    passed_at: BTreeMap<(PeerUrl, PeerUrl), Instant>,
    counts: Counts,
    hides_leaders: bool,
}

/// The network. Cheap to clone.
#[derive(Clone)]
pub struct Network<Node> {
    state: Arc<Mutex<State<Node>>>,
    resumed: Arc<Notify>,
    tasks: Tasks,
}

/// What happens to one message.
struct Fate {
    lost: bool,
    reply_lost: bool,
    /// What is lost is lost with the connection, and the sender hears of it at once.
    reset: bool,
    delay: Duration,
    reply_delay: Duration,
    again_after: Option<Duration>,
    gateway: Option<Gateway>,
    /// A gateway loses the answer, sends the message again after this, and passes on the answer to that.
    relayed_again_after: Option<Duration>,
}

/// What a gateway does with a message that it answers by itself.
#[derive(Clone, Copy)]
enum Gateway {
    /// It gives up on the peer, which gets the message nevertheless.
    GivesUp,
    /// It does not pass the message on.
    Refuses,
    /// It says that all is well, in words of its own.
    Affirms,
}

impl Gateway {
    /// Its answer, read as an answer over HTTP is.
    fn answer(self) -> Result<PeerResponse, PeerError> {
        let (is_success, status, body) = match self {
            Gateway::GivesUp => {
                (false, 504, r#"{"error":"Gateway Timeout","message":"upstream request timeout"}"#)
            }
            Gateway::Refuses => (false, 503, r#"{"error":"unavailable","message":"no healthy upstream"}"#),
            Gateway::Affirms => (true, 200, r#"{"status":"success","node_id":"gateway"}"#),
        };
        PeerResponse::read(is_success, status, None, Bytes::from_static(body.as_bytes()))
    }
}

impl<Node: Addressee> Network<Node> {
    pub fn new(seed: u64, tasks: Tasks) -> Network<Node> {
        let state = State {
            rng: fastrand::Rng::with_seed(seed),
            nodes: BTreeMap::new(),
            cut: BTreeSet::new(),
            cut_calls: BTreeMap::new(),
            paused: BTreeSet::new(),
            weather: Weather::default(),
            way: Way::default(),
            passed_at: BTreeMap::new(),
            counts: Counts::default(),
            hides_leaders: false,
        };
        Network { state: Arc::new(Mutex::new(state)), resumed: Arc::new(Notify::new()), tasks }
    }

    /// The way out of a node. It ends with the sender's `tasks`.
    pub fn transport(&self, from: &PeerUrl, tasks: &Tasks) -> Arc<dyn Transport> {
        Arc::new(SimTransport {
            network: self.clone(),
            from: from.clone(),
            tasks: tasks.clone(),
            versions: Versions::new(Node::MODE),
        })
    }

    pub fn put(&self, url: &PeerUrl, node: Node) {
        self.state.lock().nodes.insert(url.clone(), node);
    }

    pub fn remove(&self, url: &PeerUrl) {
        self.state.lock().nodes.remove(url);
    }

    pub fn node(&self, url: &PeerUrl) -> Option<Node> {
        self.state.lock().nodes.get(url).cloned()
    }

    pub fn count(&self, what: &'static str) {
        self.state.lock().counts.add(what, 1);
    }

    pub fn counts(&self) -> Counts {
        self.state.lock().counts.clone()
    }

    pub fn set_weather(&self, weather: Weather) {
        self.state.lock().weather = weather;
    }

    /// Followers tell no starting leader which one they hear. So it deposes that one, which tests the fencing.
    pub fn hide_leaders(&self) {
        self.state.lock().hides_leaders = true;
    }

    pub fn set_way(&self, way: Way) {
        self.state.lock().way = way;
    }

    /// How long that many bytes from one node to another take from now on, behind those that were sent before.
    fn passage(&self, from: &PeerUrl, to: &PeerUrl, bytes: usize) -> Duration {
        let mut state = self.state.lock();
        let Some(micros) = (bytes as u64 * 1_000_000).checked_div(state.way.bytes_per_second) else {
            return Duration::ZERO;
        };
        let takes = Duration::from_micros(micros);
        if bytes <= SMALL_BYTES {
            return takes;
        }
        state.counts.add("large message on a slow link", 1);
        let now = Instant::now();
        let passed_at = state.passed_at.entry((from.clone(), to.clone())).or_insert(now);
        *passed_at = (*passed_at).max(now) + takes;
        *passed_at - now
    }

    fn half_round_trip(&self) -> Duration {
        let mut state = self.state.lock();
        let half = state.way.round_trip / 2;
        if !half.is_zero() {
            state.counts.add("long way", 1);
        }
        half
    }

    /// Cuts messages from `a` to `b` (not the other way).
    pub fn cut(&self, a: &PeerUrl, b: &PeerUrl) {
        self.state.lock().cut.insert((a.clone(), b.clone()));
    }

    /// Cuts the requests of `caller` to `callee` or their responses, and not the calls of `callee`: as a firewall or `/faults` does.
    pub fn cut_calls(&self, caller: &PeerUrl, callee: &PeerUrl, cut: Cut) {
        self.state.lock().cut_calls.insert((caller.clone(), callee.clone()), cut);
    }

    pub fn mend(&self) {
        let mut state = self.state.lock();
        state.cut.clear();
        state.cut_calls.clear();
    }

    pub fn pause(&self, url: &PeerUrl) {
        self.state.lock().paused.insert(url.clone());
    }

    pub fn resume_all(&self) {
        self.state.lock().paused.clear();
        self.resumed.notify_waiters();
    }

    fn fate(&self, from: &PeerUrl, to: &PeerUrl) -> Fate {
        let mut state = self.state.lock();
        let is_cut = |from: &PeerUrl, to: &PeerUrl| state.cut.contains(&(from.clone(), to.clone()));
        let cut = match (is_cut(from, to), is_cut(to, from)) {
            (false, false) => state.cut_calls.get(&(from.clone(), to.clone())).copied().unwrap_or_default(),
            (true, false) => Cut::To,
            (false, true) => Cut::From,
            (true, true) => Cut::Both,
        };
        let state = &mut *state;
        let (rng, counts, weather) = (&mut state.rng, &mut state.counts, state.weather);
        let loss = f64::from(weather.lost) / 1_000.0;
        let short = Some((Duration::ZERO, Duration::from_millis(4)));
        let reply = Fault { delay: short, loss, cut: Cut::None }.draw(rng);
        let mut happens = |per_mille: u32, what: &'static str| {
            let happens = rng.u32(..1_000) < per_mille;
            if happens {
                counts.add(what, 1);
            }
            happens
        };
        let long = happens(weather.delayed, "delay")
            .then_some((Duration::from_millis(10), Duration::from_millis(150)));
        let doubled = happens(weather.doubled, "duplicate");
        let doubled_late = happens(weather.doubled_late, "late duplicate");
        let is_by_gateway = happens(weather.gateway, "gateway's answer");
        let is_relayed_again = happens(weather.gateway, "gateway's repetition");
        let message = Fault { delay: long.or(short), loss, cut }.draw(rng);
        let (lost, reply_lost) = (message.is_lost, message.is_reply_lost || reply.is_lost);
        // A cut is silent.
        let is_by_chance = cut == Cut::None && (lost || reply_lost);
        let reset = is_by_chance && rng.bool();
        for (has_happened, what) in [(is_by_chance, "loss"), (reset, "reset")] {
            if has_happened {
                counts.add(what, 1);
            }
        }
        // Tokio's clock knows no others, and would round up: nothing would arrive at once.
        let whole_ms = |delay: Duration| Duration::from_millis(delay.as_millis() as u64);
        // Late is later than any time-out.
        let again = if doubled_late { rng.u64(200..4_000) } else { rng.u64(0..5) };
        let gateways = [Gateway::GivesUp, Gateway::GivesUp, Gateway::Refuses, Gateway::Affirms];
        let gateway = is_by_gateway.then(|| gateways[rng.usize(..gateways.len())]);
        let relayed_again_after = is_relayed_again.then(|| Duration::from_millis(rng.u64(0..1_500)));
        Fate {
            lost,
            reply_lost,
            reset,
            delay: whole_ms(message.delay),
            reply_delay: whole_ms(reply.delay),
            again_after: (doubled || doubled_late).then(|| Duration::from_millis(again)),
            gateway,
            relayed_again_after,
        }
    }

    /// Waits while either end is paused. Returns false if the way is cut.
    async fn passable(&self, from: &PeerUrl, to: &PeerUrl) -> bool {
        loop {
            let resumed = self.resumed.notified();
            tokio::pin!(resumed);
            resumed.as_mut().enable();
            {
                let state = self.state.lock();
                if !state.paused.contains(from) && !state.paused.contains(to) {
                    return !state.cut.contains(&(from.clone(), to.clone()));
                }
            }
            resumed.await;
        }
    }

    async fn carry(
        self,
        from: PeerUrl,
        to: PeerUrl,
        path: PeerPath,
        body: Bytes,
        answer: oneshot::Sender<Result<PeerResponse, PeerError>>,
    ) {
        if let Some(verdict) = crate::hashes::verdict_in(path, &body) {
            self.count(verdict);
        }
        let fate = self.fate(&from, &to);
        let lose = |answer: oneshot::Sender<_>| {
            if fate.reset {
                let _ = answer.send(Err(PeerError::NoResponse("connection reset".into())));
            }
        };
        if fate.lost {
            return lose(answer);
        }
        // Heartbeats are five times as frequent here as by default, and would fill the slowest ways by themselves.
        let bytes = if path == PeerPath::Heartbeat { body.len().min(SMALL_BYTES) } else { body.len() };
        sleep(fate.delay + self.half_round_trip() + self.passage(&from, &to, bytes)).await;
        if !self.passable(&from, &to).await {
            return;
        }
        if let Some(after) = fate.again_after {
            let (network, from, to, body) = (self.clone(), from.clone(), to.clone(), body.clone());
            self.tasks.spawn("duplicate", async move {
                sleep(after).await;
                if network.passable(&from, &to).await
                    && let Some(node) = network.node(&to)
                {
                    let _ = node.handle(path, body).await;
                }
            });
        }
        if let Some(gateway @ (Gateway::Refuses | Gateway::Affirms)) = fate.gateway {
            sleep(fate.reply_delay).await;
            let _ = answer.send(gateway.answer());
            return;
        }
        if let Some(after) = fate.relayed_again_after {
            if let Some(node) = self.node(&to) {
                let first = node.handle(path, body.clone());
                self.tasks.spawn("first copy", async move {
                    let _ = first.await;
                });
            }
            sleep(after).await;
            if !self.passable(&from, &to).await {
                return;
            }
        }
        let Some(node) = self.node(&to) else {
            // Another copy has arrived, or still may.
            let error = match fate.again_after.or(fate.relayed_again_after) {
                Some(_) => PeerError::NoResponse("connection refused".into()),
                None => PeerError::NotSent("connection refused".into()),
            };
            let _ = answer.send(Err(error));
            return;
        };
        let mut answer = answer;
        let is_addition = path == PeerPath::Snapshot && body.windows(7).any(|text| text == b"\"onto\":");
        let handled = node.handle(path, body);
        let result = match fate.gateway {
            Some(gateway) => {
                // It does not wait for the peer.
                let (instead, _) = oneshot::channel();
                sleep(fate.reply_delay).await;
                let _ = std::mem::replace(&mut answer, instead).send(gateway.answer());
                handled.await
            }
            None => handled.await,
        };
        if is_addition && result.is_ok() {
            self.count("stores added to");
        }
        if fate.reply_lost || node.is_dead() {
            return lose(answer);
        }
        // A node that is stopped meanwhile must let go of its directory.
        let mark = node.mark();
        drop(node);
        if !self.passable(&to, &from).await {
            return;
        }
        sleep(fate.reply_delay + self.half_round_trip()).await;
        let _ = answer.send(Ok(PeerResponse { mark, result }));
    }
}

fn without_heard_leader(promise: Bytes) -> Bytes {
    let mut fields: serde_json::Map<String, serde_json::Value> =
        serde_json::from_slice(&promise).expect("JSON");
    fields.remove("heard");
    serde_json::to_vec(&fields).expect("JSON").into()
}

struct SimTransport<Node> {
    network: Network<Node>,
    from: PeerUrl,
    tasks: Tasks,
    versions: Versions,
}

impl<Node: Addressee> Transport for SimTransport<Node> {
    fn versions(&self) -> Versions {
        self.versions.clone()
    }

    fn post(
        &self,
        to: &PeerUrl,
        path: PeerPath,
        body: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let body = body.into_bytes();
        if self.tasks.is_stopping() {
            return std::future::ready(Err(PeerError::NotSent("the sender is dead".into()))).boxed();
        }
        let (answer, answered) = oneshot::channel();
        let (network, from, to) = (self.network.clone(), self.from.clone(), to.clone());
        let task = network.clone().carry(from.clone(), to.clone(), path, body, answer);
        self.network.tasks.spawn("message", task);
        let versions = self.versions();
        async move {
            let answered = async {
                match answered.await {
                    Ok(answer) => answer,
                    // Lost: nobody will ever say so.
                    Err(_) => std::future::pending().await,
                }
            };
            let answer = timeout(deadline, answered).await;
            let mut answer = answer.unwrap_or_else(|_| Err(PeerError::NoResponse("deadline".into())))?;
            if path == PeerPath::Promise && network.state.lock().hides_leaders {
                answer.result = answer.result.map(without_heard_leader);
            }
            // As over HTTP, only a response tells a node which features its peer has.
            versions.record_own(&to);
            // It begins to arrive within the deadline, and adds the time of its bytes to it.
            let bytes = answer.result.as_ref().map_or(0, Bytes::len);
            sleep(network.passage(&to, &from, bytes)).await;
            Ok(answer)
        }
        .boxed()
    }
}
