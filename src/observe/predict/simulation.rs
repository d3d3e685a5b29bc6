//! A leader in miniature, for tests: it makes rows that depend on each other as those of a real one do.
//!
//! Clients wait for their answer before they write again. Each entry has a delay of its own for each follower. A link has
//! one message under way at a time, and entries that fall due meanwhile leave together in the next one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use fastrand::Rng;

use crate::mode::{Durability, Mode};
use crate::observe::rows::{FollowerTimes, Probe, Row};

/// The load and the links that are simulated. Times are microseconds.
#[derive(Clone, Debug)]
pub(super) struct SimulatedLoad {
    pub clients: usize,
    /// The mean pause between an answer and the next write of the same client.
    pub pause_us: f64,
    /// Followers that writes wait for, in turn.
    pub quorums: Vec<usize>,
    /// The injected delays of each follower.
    pub delays_us: Vec<Range<f64>>,
    /// The shortest round trip of a message, and by how much others are longer on average.
    pub round_trip_us: (f64, f64),
    /// The standard deviation by which the injected delays wander, relative, and the number of writes for which they remember it.
    pub wandering: (f64, f64),
}

impl SimulatedLoad {
    /// Clients of a cluster with five followers, close to each other.
    pub(super) fn new(clients: usize) -> SimulatedLoad {
        SimulatedLoad {
            clients,
            pause_us: 0.0,
            quorums: vec![3],
            delays_us: vec![100.0..1000.0; 5],
            round_trip_us: (80.0, 60.0),
            wandering: (0.0, 1.0),
        }
    }
}

/// The leader's own work on each write.
const SERVICE_US: f64 = 15.0;

/// The times after an answer for which reads are planned, in microseconds.
const PROBE_TIMES_US: [u64; 4] = [0, 200, 500, 1000];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Write { client: usize },
    Due { follower: usize, entry: usize },
    Acked { follower: usize },
}

#[derive(Default)]
struct SimulatedLink {
    due: Vec<usize>,
    under_way: Vec<usize>,
    messages: u64,
}

struct SimulatedWrite {
    client: usize,
    acks: usize,
    cycle_us: Option<u64>,
    row: Row,
}

struct SimulatedLeader<'a> {
    load: &'a SimulatedLoad,
    rng: Rng,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    links: Vec<SimulatedLink>,
    entries: Vec<SimulatedWrite>,
    /// The arrival of each client's last write.
    wrote_at: Vec<Option<u64>>,
    free_at: f64,
    wandered: f64,
}

/// The rows of `count` writes. The first ones that the simulated leader gets are left out, because they all arrive at once.
pub(super) fn rows(load: &SimulatedLoad, count: usize, seed: u64) -> Vec<Arc<Row>> {
    recorded(load, count, seed).0
}

/// The same, and the cycles of their connections.
pub(super) fn recorded(load: &SimulatedLoad, count: usize, seed: u64) -> (Vec<Arc<Row>>, Vec<Option<u64>>) {
    let mut leader = SimulatedLeader {
        load,
        rng: Rng::with_seed(seed),
        events: (0..load.clients).map(|client| Reverse((client as u64, Event::Write { client }))).collect(),
        links: load.delays_us.iter().map(|_| SimulatedLink::default()).collect(),
        entries: Vec::new(),
        wrote_at: vec![None; load.clients],
        free_at: 0.0,
        wandered: 0.0,
    };
    let warm_up = 20 * load.clients;
    while let Some(Reverse((now_us, event))) = leader.events.pop() {
        match event {
            Event::Write { client } if leader.entries.len() < warm_up + count => leader.write(now_us, client),
            // The writes so far are brought to their end.
            Event::Write { .. } => {}
            Event::Due { follower, entry } => {
                leader.links[follower].due.push(entry);
                leader.send(now_us, follower);
            }
            Event::Acked { follower } => leader.acked(now_us, follower),
        }
    }
    let SimulatedLeader { entries, mut rng, .. } = leader;
    let cycles_us = entries.iter().skip(warm_up).map(|entry| entry.cycle_us).collect();
    (entries.into_iter().skip(warm_up).map(|entry| Arc::new(probed(entry, &mut rng))).collect(), cycles_us)
}

impl SimulatedLeader<'_> {
    fn write(&mut self, now_us: u64, client: usize) {
        let (size, memory) = self.load.wandering;
        let kept = (-1.0 / memory).exp();
        let shock: f64 = (0..12).map(|_| self.rng.f64()).sum::<f64>() - 6.0;
        self.wandered = kept * self.wandered + (1.0 - kept * kept).sqrt() * shock;

        let entry = self.entries.len();
        self.free_at = self.free_at.max(now_us as f64) + SERVICE_US;
        let mut followers = Vec::new();
        for (follower, range) in self.load.delays_us.iter().enumerate() {
            let drawn_us = range.start + (range.end - range.start) * self.rng.f64();
            let delay_us = drawn_us * (1.0 + size * self.wandered).max(0.1);
            self.events.push(Reverse(((self.free_at + delay_us) as u64, Event::Due { follower, entry })));
            followers.push(FollowerTimes {
                node_id: format!("follower{}", follower + 1).into(),
                delay_us: delay_us as u64,
                sent_us: None,
                visible_us: None,
                ack_us: None,
                synced_us: None,
                batch: None,
            });
        }
        let row = Row {
            version: entry as u64 + 1,
            key: format!("key/{}", entry % 10).into(),
            bytes: 100,
            mode: Mode::Quorum,
            durability: None,
            arrived_us: now_us,
            quorum: self.load.quorums[entry % self.load.quorums.len()],
            timeout_us: 2_000_000,
            answered_us: None,
            commit_us: None,
            followers,
            probes: Vec::new(),
        };
        let cycle_us = self.wrote_at[client].replace(now_us).map(|before_us| now_us - before_us);
        self.entries.push(SimulatedWrite { client, acks: 0, cycle_us, row });
    }

    /// Sends what is due, unless a message is under way.
    fn send(&mut self, now_us: u64, follower: usize) {
        let link = &mut self.links[follower];
        if link.due.is_empty() || !link.under_way.is_empty() {
            return;
        }
        link.under_way = take(&mut link.due);
        link.messages += 1;
        let (shortest, longer) = self.load.round_trip_us;
        let round_trip = shortest + exponential(&mut self.rng, longer) + link.under_way.len() as f64;
        for entry in &link.under_way {
            let row = &mut self.entries[*entry].row;
            let sent_us = now_us - row.arrived_us;
            row.followers[follower].sent_us = Some(sent_us);
            row.followers[follower].batch = Some(link.messages);
        }
        self.events.push(Reverse((now_us + round_trip as u64, Event::Acked { follower })));
    }

    fn acked(&mut self, now_us: u64, follower: usize) {
        for entry in take(&mut self.links[follower].under_way) {
            let SimulatedWrite { client, acks, row, .. } = &mut self.entries[entry];
            let ack_us = now_us - row.arrived_us;
            let times = &mut row.followers[follower];
            times.ack_us = Some(ack_us);
            times.visible_us = times.sent_us.map(|sent_us| [sent_us, ack_us]);
            *acks += 1;
            if *acks == row.quorum {
                row.answered_us = Some(ack_us);
                let pause_us = 50.0 + exponential(&mut self.rng, 20.0 + self.load.pause_us);
                self.events.push(Reverse((now_us + pause_us as u64, Event::Write { client: *client })));
            }
        }
        self.send(now_us, follower);
    }
}

/// The row, for every tenth write with a read at some follower.
fn probed(entry: SimulatedWrite, rng: &mut Rng) -> Row {
    let mut row = entry.row;
    if let (Some(answered_us), 0) = (row.answered_us, rng.u8(0..10)) {
        let follower = rng.usize(0..row.followers.len());
        let t_us = PROBE_TIMES_US[rng.usize(0..PROBE_TIMES_US.len())];
        let sent_us = answered_us + t_us + rng.u64(0..50);
        let seen_us = sent_us + rng.u64(50..150);
        // The read takes the way of the write's message, and does not overtake it.
        let stale = row.followers[follower].sent_us.is_none_or(|left_us| left_us > sent_us);
        row.probes.push(Probe {
            follower: row.followers[follower].node_id.clone(),
            t_us,
            sent_us,
            seen_us,
            stale,
        });
    }
    row
}

fn exponential(rng: &mut Rng, mean: f64) -> f64 {
    -mean * (1.0 - rng.f64()).ln()
}

/// The same rows as `disk` writes, which every follower has synced after this time.
pub(super) fn on_disk(rows: &[Arc<Row>], synced_us: u64) -> Vec<Arc<Row>> {
    let synced = |row: &Arc<Row>| {
        let mut row = Row { durability: Some(Durability::Disk), ..Row::clone(row) };
        row.followers.iter_mut().for_each(|times| times.synced_us = Some(synced_us));
        Arc::new(row)
    };
    rows.iter().map(synced).collect()
}
