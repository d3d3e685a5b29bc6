//! Validates predictions: predicts every quorum from writes at 3, really runs the cluster at each of the others, and compares.
//!
//! *Latency.* With the default delays, an open loop writes, and the cluster runs at quorum 3 and at another one in turns of half a
//! second: the machine is not the same a minute later, but it is the same for both. The writes at 3 predict the other quorum, and
//! the writes at that one show what is true. A check is one quantile of one quorum: whether both values lie within their joint 95 % band, and
//! within 10 % of each other.
//!
//! *The floor.* Every other turn at quorum 3 is compared with those between them in the same way. Nothing differs there but the moment.
//!
//! *Clients.* Closed-loop clients write at quorum 3, the leader predicts `client_p50_ms`, and the same clients measure it at each quorum.

use std::sync::Arc;
use std::time::Duration;

use quorate::bench::load::{LoadPhase, LoadWatch, RunLength};
use quorate::bench::report::numbers::spread;
use quorate::bench::report::table::markdown;
use quorate::observe::predict::{LatencyBand, Prediction, Question, predict};
use quorate::observe::rows::{Row, decode};
use serde_json::{Value, json};

use crate::peers::{self, Cluster, Peer, Programs};
use crate::requests;
use crate::rows::{BASE, Work};

/// The quorum at which predictions are made.
const QUORUM: usize = 3;
/// The others, at which the cluster then really runs.
const OTHERS: [usize; 4] = [1, 2, 4, 5];
/// The clients of the open loop, and their writes a second. The leader records a row for each write.
const OPEN_CLIENTS: usize = 64;
const OPEN_RATE: f64 = 600.0;
/// The rows that the leader keeps: fewer than a load has, so that none of an earlier one is left.
const OPEN_ROWS: u32 = 2_400;
/// The time for which the cluster runs in one way before it is the turn of the other.
const TURN: Duration = Duration::from_millis(500);

/// The closed-loop clients, and the quorums, with which `client_p50_ms` is measured.
const CLIENTS: [usize; 4] = [1, 4, 16, 64];
const CLIENT_QUORUMS: [usize; 3] = [1, QUORUM, 5];

/// How many checks there were, and how many held.
#[derive(Clone, Copy, Default)]
struct Tally {
    checks: u32,
    in_band: u32,
    close: u32,
}

impl Tally {
    fn add(&mut self, other: Tally) {
        self.checks += other.checks;
        self.in_band += other.in_band;
        self.close += other.close;
    }

    fn share(count: u32, of: u32) -> String {
        match of {
            0 => "–".to_owned(),
            _ => format!("{:.0} %", 100.0 * f64::from(count) / f64::from(of)),
        }
    }
}

/// A table of the checks for single writes with the default delays, summed over the repetitions, and that of the clients.
pub(super) fn summary(programs: &Programs, repetitions: usize) -> Result<String, String> {
    let [latency, floor] = Run::start(programs, OPEN_CLIENTS, OPEN_ROWS)?.check_quorums(repetitions)?;
    let row = |name: &str, tally: Tally| {
        let close = Tally::share(tally.close, tally.checks);
        vec![name.to_owned(), tally.checks.to_string(), Tally::share(tally.in_band, tally.checks), close]
    };
    let checks = markdown(&[
        ["check", "count", "in the 95 % band", "within 10 %"].map(str::to_owned).to_vec(),
        row("latency", latency),
        row("noise floor", floor),
    ]);
    Ok(format!("{checks}\n{}", client_table(programs, repetitions)?))
}

/// A table of `client_p50_ms`, and its error against what clients measure, with the default delays: the
/// medians of the repetitions.
fn client_table(programs: &Programs, repetitions: usize) -> Result<String, String> {
    let head = CLIENT_QUORUMS.map(|quorum| format!("quorum {quorum}"));
    let mut rows = vec![[&["closed-loop clients".to_owned()], &head[..]].concat()];
    for clients in CLIENTS {
        // Fewer rows than one client's load has, so that none of the turns at other quorums is left.
        let run = Run::start(programs, clients, 1_000)?;
        let checks: Vec<_> = (0..repetitions).map(|_| run.check_clients()).collect::<Result<_, _>>()?;
        let cell = |nth: usize| {
            let median = |which: usize| Some(spread(checks.iter().map(|check| check[nth][which]))?[0]);
            let (predicted, real) = median(0).zip(median(1))?;
            Some(format!("{predicted:.2} ({:+.0} %)", error_percent(predicted, real)))
        };
        let cells = (0..CLIENT_QUORUMS.len()).map(|nth| cell(nth).unwrap_or_default());
        rows.push(std::iter::once(clients.to_string()).chain(cells).collect());
    }
    Ok(markdown(&rows))
}

fn error_percent(predicted: f64, real: f64) -> f64 {
    100.0 * (predicted / real - 1.0)
}

/// The median latency of a closed loop that runs for so many turns.
fn closed_p50_ms(cluster: &Cluster, work: &Work, turns: u32) -> Result<f64, String> {
    let mut load = requests::load(Peer::Quorate, work, &[cluster.leader])?;
    let seen = load.run(LoadPhase::closed(RunLength::Duration(TURN * turns)), &LoadWatch::default())?;
    let latency =
        seen.latency.summary().ok_or_else(|| format!("no success: {:?}", seen.errors.describe()))?;
    Ok(latency.p50_us / 1e3)
}

fn prediction_of(cluster: &Cluster) -> Result<Value, String> {
    serde_json::from_str(&ask(cluster, "GET", "/predict", "")?).map_err(|error| error.to_string())
}

/// The body of an answer with status 200.
fn ask(cluster: &Cluster, method: &str, path: &str, body: &str) -> Result<String, String> {
    // HTTP/1.0: a body without a length ends with the connection, and does not come in chunks.
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    let answer = peers::ask(cluster.leader, &request).map_err(|error| format!("{method} {path}: {error}"))?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(format!("{method} {path}: {answer}")),
    }
}

/// The rows of one load.
type Rows = Vec<Arc<Row>>;

/// A cluster under one kind of load.
struct Run {
    cluster: Cluster,
    work: Work,
}

impl Run {
    /// The leader keeps `kept` rows.
    fn start(programs: &Programs, clients: usize, kept: u32) -> Result<Run, String> {
        let mut programs = programs.clone();
        for (name, value) in [("PREDICT_ROWS", &*kept.to_string()), ("PROBE_READS", "300")] {
            programs.settings.push((name.to_owned(), value.to_owned()));
        }
        let work = Work { clients, quorum: None, has_delay: true, ..BASE };
        Ok(Run { cluster: Cluster::start(Peer::Quorate, &work, &programs)?, work })
    }

    /// Predicts and runs each of the other quorums. Returns the checks of latency, and of the floor.
    fn check_quorums(&self, repetitions: usize) -> Result<[Tally; 2], String> {
        let [mut tally, mut again] = [Tally::default(); 2];
        for quorum in OTHERS.repeat(repetitions) {
            let turns = self.load([QUORUM, quorum])?;
            let (at_this, at_other) = in_turns(&turns, |row| row.quorum == QUORUM);
            let predicted = prediction_from(&at_this.concat());
            let real = prediction_from(&at_other.concat());
            tally.add(latencies(&predicted, &real, quorum));

            let half = |nth| prediction_from(&every_other(&at_this, nth));
            let halves = (half(0), half(1));
            (1..=5).for_each(|quorum| again.add(latencies(&halves.0, &halves.1, quorum)));
        }
        Ok([tally, again])
    }

    /// For each of [`CLIENT_QUORUMS`]: the median of a closed loop in milliseconds, as predicted and as measured afterwards.
    fn check_clients(&self) -> Result<Vec<[f64; 2]>, String> {
        let p50_ms = |quorum: usize, turns: u32| {
            self.set_quorum(quorum)?;
            closed_p50_ms(&self.cluster, &self.work, turns)
        };
        p50_ms(QUORUM, 4)?;
        let prediction = prediction_of(&self.cluster)?;
        let check = |quorum: usize| {
            let predicted = prediction["quorums"][quorum - 1]["client_p50_ms"]["value"].as_f64();
            Ok([predicted.ok_or_else(|| format!("no client_p50_ms in {prediction}"))?, p50_ms(quorum, 2)?])
        };
        CLIENT_QUORUMS.into_iter().map(check).collect()
    }

    /// Writes at the two quorums in turns, until the leader has only rows of this load, and returns them.
    fn load(&self, quorums: [usize; 2]) -> Result<Rows, String> {
        let turns = 1.3 * f64::from(OPEN_ROWS) / OPEN_RATE / TURN.as_secs_f64();
        let phase = LoadPhase { rate: Some(OPEN_RATE), ..LoadPhase::closed(RunLength::Duration(TURN)) };
        let mut load = requests::load(Peer::Quorate, &self.work, &[self.cluster.leader])?;
        for quorum in quorums.into_iter().cycle().take(turns.ceil() as usize) {
            self.set_quorum(quorum)?;
            load.run(phase, &LoadWatch::default())?;
        }
        let mut rows = decode(&ask(&self.cluster, "GET", "/predict/rows", "")?)?;
        rows.sort_unstable_by_key(|row| row.version);
        Ok(rows)
    }

    fn set_quorum(&self, quorum: usize) -> Result<(), String> {
        ask(&self.cluster, "PUT", "/config", &json!({ "write_quorum": quorum }).to_string()).map(drop)
    }
}

/// The rows of each turn.
type Turns<'a> = Vec<&'a [Arc<Row>]>;

/// The turns in which each row is as asked, and the others.
fn in_turns(rows: &[Arc<Row>], is_first: impl Fn(&Row) -> bool) -> (Turns<'_>, Turns<'_>) {
    rows.chunk_by(|one, next| is_first(one) == is_first(next)).partition(|turn| is_first(&turn[0]))
}

fn every_other(turns: &Turns<'_>, first: usize) -> Rows {
    turns.iter().skip(first).step_by(2).copied().flatten().cloned().collect()
}

fn prediction_from(rows: &[Arc<Row>]) -> Prediction {
    predict(rows, &Question::default())
}

/// Compares the latencies of a quorum as predicted and as they were.
fn latencies(predicted: &Prediction, real: &Prediction, quorum: usize) -> Tally {
    let (Some(predicted), Some(real)) = (predicted.quorums.get(quorum - 1), real.quorums.get(quorum - 1))
    else {
        return Tally::default();
    };
    let bands =
        [(predicted.p50_ms, real.p50_ms), (predicted.p95_ms, real.p95_ms), (predicted.p99_ms, real.p99_ms)];
    let mut tally = Tally::default();
    for (predicted, real) in bands.into_iter().filter_map(|(predicted, real)| predicted.zip(real)) {
        tally.add(compare(predicted, real).unwrap_or_default());
    }
    tally
}

/// `None` if one of the bands has no end.
fn compare(predicted: LatencyBand, real: LatencyBand) -> Option<Tally> {
    let half = |band: LatencyBand| Some((band.high? - band.low) / 2.0);
    let difference = (predicted.value - real.value).abs();
    Some(Tally {
        checks: 1,
        in_band: u32::from(difference <= half(predicted)?.hypot(half(real)?)),
        close: u32::from(difference <= 0.1 * real.value),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_compares_both_bands() {
        let band = |value: f64, half: f64| LatencyBand { value, low: value - half, high: Some(value + half) };
        for (real, in_band, close) in
            [(band(1.04, 0.04), 1, 1), (band(1.2, 0.04), 0, 0), (band(1.2, 0.3), 1, 0)]
        {
            let tally = compare(band(1.0, 0.03), real).unwrap();
            assert_eq!((tally.checks, tally.in_band, tally.close), (1, in_band, close));
        }
        assert!(compare(band(1.0, 0.1), LatencyBand { high: None, ..band(1.0, 0.1) }).is_none());
    }
}
