//! Validates predictions: predicts every quorum from writes at 3, really runs the cluster at each of the others, and compares.
//!
//! *Latency.* For each setting of the delays, an open loop writes, and the cluster runs at quorum 3 and at another one in turns of half a
//! second: the machine is not the same a minute later, but it is the same for both. The writes at 3 predict the other quorum, and
//! the writes at that one show what is true. A check is one quantile of one quorum: whether both values lie within their joint 95 % band, and
//! within 10 % of each other.
//!
//! *Staleness.* Meanwhile the leader reads followers at random moments. A check is one quorum and one time: whether as many of these reads
//! missed the write as was predicted at quorum 3 for the instants at which they were made. Where hardly any read misses a write, or nearly
//! all do, there is nothing to check.
//!
//! *The floor.* Every other turn at quorum 3 is compared with those between them in the same way. Nothing differs there but the moment.
//!
//! *Clients.* Closed-loop clients write at quorum 3, the leader predicts `client_p50_ms`, and the same clients measure it at each quorum.
//!
//! *Disks.* Closed-loop clients write with `durability=memory`, the leader predicts `disk[]`, and they then write with `disk` at each quorum.
//!
//! *What-if.* One follower is supposed to be slow, and really made slow in every other turn.

use std::sync::Arc;
use std::time::Duration;

use quorate::bench::load::{LoadPhase, LoadWatch, RunLength};
use quorate::bench::report::numbers::spread;
use quorate::bench::report::table::markdown;
use quorate::observe::predict::{LatencyBand, Prediction, Question, WhatIf, predict};
use quorate::observe::rows::{Row, decode};
use serde_json::{Value, json};

use crate::peers::{self, Cluster, Peer, Programs};
use crate::rows::{BASE, DELAY, Disks, Work};
use crate::{Section, requests};

/// The quorum at which predictions are made.
const QUORUM: usize = 3;
/// The others, at which the cluster then really runs.
const OTHERS: [usize; 4] = [1, 2, 4, 5];
/// Shortest and longest delay, in microseconds. The first ones depend least on what else the machine does.
const DELAYS_US: [(u64, u64); 10] = [
    (5_000, 10_000),
    (2_000, 10_000),
    (2_000, 4_000),
    (1_000, 5_000),
    (1_000, 2_000),
    (500, 2_000),
    (500, 1_000),
    (100, 1_000),
    (100, 300),
    (0, 0),
];
/// Rows that a leader records in a second, about.
const ROWS_PER_SECOND_MAX: f64 = 1_000.0;
/// Clients and writes a second of each load, and the rows that the leader keeps: fewer than a load has, so that none of an
/// earlier one is left. Writes that share messages say less, so it takes more of them.
const LOADS: [(&str, usize, f64, u32); 2] = [("single", 64, 600.0, 2_400), ("batched", 256, 3_000.0, 8_192)];
/// The time for which the cluster runs in one way before it is the turn of the other.
const TURN: Duration = Duration::from_millis(500);
/// As many reads that miss the write, and as many that do not, have to be expected for a check.
const EXPECTED_MIN: f64 = 5.0;
/// The follower that is made slow, and its delays in milliseconds.
const SLOW: (&str, u64, u64) = ("follower3", 5, 9);

/// The closed-loop clients, and the quorums, with which `client_p50_ms` is measured.
const CLIENTS: [usize; 4] = [1, 4, 16, 64];
const CLIENT_QUORUMS: [usize; 3] = [1, QUORUM, 5];

/// The closed-loop clients with which `disk[]` is checked.
const DISK_CLIENTS: [usize; 2] = [1, 16];

/// The parts of `scripts/prediction_truth.sh`, by their names for `--rows`.
pub(super) const SECTIONS: [(&str, Section); 3] = [
    ("quorums", |args, programs| quorum_table(programs, args.delays, args.repetitions)),
    ("clients", |args, programs| client_table(programs, args.repetitions)),
    ("disks", |args, programs| disk_table(programs, args.repetitions)),
];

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

/// Runs all settings, or the first `settings_max` of them, each so many times, and returns the report.
fn quorum_table(programs: &Programs, settings_max: usize, repetitions: usize) -> Result<String, String> {
    let head = [
        "load and delays",
        "latency checks",
        "in the joint band",
        "within 10 %",
        "floor: in the band",
        "floor: within 10 %",
        "staleness checks",
        "in the band",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let (mut all, mut all_again, mut all_stale) = (Tally::default(), Tally::default(), Tally::default());
    for (name, clients, rate, kept) in LOADS {
        let run = Run::start(programs, clients, rate, kept)?;
        for (min, max) in DELAYS_US.iter().take(settings_max) {
            let [tally, again, stale] = run.check_quorums((*min, *max), repetitions)?;
            rows.push(line(&format!("{name}, {min}–{max} µs"), tally, again, stale));
            all.add(tally);
            all_again.add(again);
            all_stale.add(stale);
        }
        let (mut tally, mut stale) = (Tally::default(), Tally::default());
        for _ in 0..repetitions {
            run.check_what_if(&mut tally, &mut stale)?;
        }
        rows.push(line(&format!("{name}, {} made slow", SLOW.0), tally, Tally::default(), stale));
        all.add(tally);
        all_stale.add(stale);
    }
    rows.push(line("all", all, all_again, all_stale));
    let report = markdown(&rows);
    // No machine is so restless: then the predictions are wrong.
    if 4 * all.close < all.checks || 4 * all_stale.in_band < all_stale.checks {
        return Err(format!("less than a quarter of the predictions hold:\n{report}"));
    }
    Ok(report)
}

/// A table of the checks for single writes with the default delays, summed over the repetitions, and that of the clients.
pub(super) fn summary(programs: &Programs, repetitions: usize) -> Result<String, String> {
    let (_, clients, rate, kept) = LOADS[0];
    let delays_us = (DELAY.min.as_micros() as u64, DELAY.max.as_micros() as u64);
    // A repetition has only one check of the staleness, which is too few for a share.
    let [latency, floor, _] =
        Run::start(programs, clients, rate, kept)?.check_quorums(delays_us, repetitions)?;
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

/// A table of `client_p50_ms` and of what clients measure, with the default delays: the medians of the repetitions.
fn client_table(programs: &Programs, repetitions: usize) -> Result<String, String> {
    let head = CLIENT_QUORUMS.map(|quorum| format!("quorum {quorum}: `client_p50_ms` / measured"));
    let mut rows = vec![[&["closed-loop clients".to_owned()], &head[..]].concat()];
    for clients in CLIENTS {
        // Fewer rows than one client's load has, so that none of the turns at other quorums is left.
        let run = Run::start(programs, clients, 0.0, 1_000)?;
        let checks: Vec<_> = (0..repetitions).map(|_| run.check_clients()).collect::<Result<_, _>>()?;
        let cell = |nth: usize| {
            let median = |which: usize| Some(spread(checks.iter().map(|check| check[nth][which]))?[0]);
            let (predicted, real) = median(0).zip(median(1))?;
            Some(format!("{predicted:.2} / {real:.2} ({:+.0} %)", 100.0 * (predicted / real - 1.0)))
        };
        let cells = (0..CLIENT_QUORUMS.len()).map(|nth| cell(nth).unwrap_or_default());
        rows.push(std::iter::once(clients.to_string()).chain(cells).collect());
    }
    Ok(markdown(&rows))
}

/// An entry of `disk[]`, and the median that clients measured afterwards.
struct DiskCheck {
    clients: usize,
    quorum: usize,
    entry: Value,
    real_ms: f64,
}

/// Each repetition has new clusters, which have seen no `disk` write.
fn disk_checks(programs: &Programs, repetitions: usize) -> Result<Vec<DiskCheck>, String> {
    let mut checks = Vec::new();
    for clients in DISK_CLIENTS.repeat(repetitions) {
        let work = Work { clients, has_delay: true, disks: Disks::Background, ..BASE };
        let cluster = Cluster::start(Peer::Quorate, &work, programs)?;
        closed_p50_ms(&cluster, &work, 10)?;
        let prediction = prediction_of(&cluster)?;
        for quorum in 1..=work.followers {
            let on_disk = Work { quorum: Some(quorum), disks: Disks::Synced, ..work };
            let real_ms = closed_p50_ms(&cluster, &on_disk, 2)?;
            let mut entries = prediction["disk"].as_array().into_iter().flatten();
            let entry = entries.find(|entry| entry["quorum"] == quorum).cloned().unwrap_or_default();
            checks.push(DiskCheck { clients, quorum, entry, real_ms });
        }
    }
    Ok(checks)
}

/// A row for each check of `disk[]`, and their summary.
fn disk_table(programs: &Programs, repetitions: usize) -> Result<String, String> {
    let head =
        ["clients", "quorum", "source", "predicted p50 (band), ms", "measured, ms", "error", "in the band"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let checks = disk_checks(programs, repetitions)?;
    for DiskCheck { clients, quorum, entry, real_ms } in &checks {
        let cells = check_disk(entry, *real_ms, &mut Tally::default());
        rows.push([clients.to_string(), quorum.to_string()].into_iter().chain(cells).collect());
    }
    Ok(format!("{}\n{}", markdown(&rows), summarise_disks(&checks)))
}

/// The checks of `disk[]`, summed over the repetitions: a single one depends too much on the disk's moment.
pub(super) fn disk_summary(programs: &Programs, repetitions: usize) -> Result<String, String> {
    Ok(summarise_disks(&disk_checks(programs, repetitions)?))
}

fn summarise_disks(checks: &[DiskCheck]) -> String {
    let head = ["clients", "estimates", "error: median (min to max)", "within 15 %", "in the band"];
    let row = |clients: Option<usize>| {
        let own =
            || checks.iter().filter(move |check| clients.is_none_or(|clients| clients == check.clients));
        let mut tally = Tally::default();
        for check in own() {
            check_disk(&check.entry, check.real_ms, &mut tally);
        }
        let errors = own().filter_map(|check| Some(error_percent(disk_p50_ms(&check.entry)?, check.real_ms)));
        let error =
            spread(errors).map(|[median, min, max]| format!("{median:+.0} % ({min:+.0} to {max:+.0})"));
        vec![
            clients.map_or("all".to_owned(), |clients| clients.to_string()),
            tally.checks.to_string(),
            error.unwrap_or_else(|| "–".to_owned()),
            Tally::share(tally.close, tally.checks),
            Tally::share(tally.in_band, tally.checks),
        ]
    };
    let rows = DISK_CLIENTS.map(Some).into_iter().chain([None]).map(row);
    markdown(&Vec::from_iter([head.map(str::to_owned).to_vec()].into_iter().chain(rows)))
}

fn disk_p50_ms(entry: &Value) -> Option<f64> {
    // 0.3.0 has only the latency at the leader.
    entry.get("client_p50_ms").map_or(&entry["p50_ms"], |band| &band["value"]).as_f64()
}

fn error_percent(predicted: f64, real: f64) -> f64 {
    100.0 * (predicted / real - 1.0)
}

/// Counts the check of one entry of `disk[]`, and returns its cells. A missing prediction counts as a wrong one.
fn check_disk(entry: &Value, real: f64, tally: &mut Tally) -> [String; 5] {
    let band = &entry["client_p50_ms"];
    let predicted = disk_p50_ms(entry);
    let error = predicted.map(|predicted| error_percent(predicted, real));
    let band = band["low"].as_f64().map(|low| (low, band["high"].as_f64().unwrap_or(f64::INFINITY)));
    let is_in_band = band.map(|(low, high)| (low..=high).contains(&real));
    let is_close = error.is_some_and(|error| error.abs() <= 15.0);
    tally.add(Tally { checks: 1, in_band: u32::from(is_in_band == Some(true)), close: u32::from(is_close) });
    let band = band.map_or(String::new(), |(low, high)| format!(" ({low:.2}–{high:.2})"));
    let cells = [
        entry["source"].as_str().map(str::to_owned),
        predicted.map(|predicted| format!("{predicted:.2}{band}")),
        Some(format!("{real:.2}")),
        error.map(|error| format!("{error:+.0} %")),
        is_in_band.map(|is_in| if is_in { "yes" } else { "no" }.to_owned()),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "–".to_owned()))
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

fn line(name: &str, latency: Tally, again: Tally, stale: Tally) -> Vec<String> {
    vec![
        name.to_owned(),
        latency.checks.to_string(),
        Tally::share(latency.in_band, latency.checks),
        Tally::share(latency.close, latency.checks),
        Tally::share(again.in_band, again.checks),
        Tally::share(again.close, again.checks),
        stale.checks.to_string(),
        Tally::share(stale.in_band, stale.checks),
    ]
}

/// The rows of one load.
type Rows = Vec<Arc<Row>>;

/// A cluster under one kind of load.
struct Run {
    cluster: Cluster,
    work: Work,
    rate: f64,
    /// Rows that the leader keeps.
    kept: u32,
}

impl Run {
    fn start(programs: &Programs, clients: usize, rate: f64, kept: u32) -> Result<Run, String> {
        let mut programs = programs.clone();
        for (name, value) in
            [("PREDICT_ROWS", &*kept.to_string()), ("PROBE_READS", "300"), ("ALLOW_FAULTS", "1")]
        {
            programs.settings.push((name.to_owned(), value.to_owned()));
        }
        let work = Work { clients, quorum: None, has_delay: true, ..BASE };
        Ok(Run { cluster: Cluster::start(Peer::Quorate, &work, &programs)?, work, rate, kept })
    }

    /// Predicts and runs each of the other quorums with these delays. Returns the checks of latency, of the floor, and of staleness.
    fn check_quorums(&self, (min, max): (u64, u64), repetitions: usize) -> Result<[Tally; 3], String> {
        self.change(&json!({"min_delay": format!("{min}us"), "max_delay": format!("{max}us")}))?;
        let [mut tally, mut again, mut stale] = [Tally::default(); 3];
        for quorum in OTHERS.repeat(repetitions) {
            let turns = self.load([QUORUM, quorum].map(|quorum| {
                let setting = json!({ "write_quorum": quorum }).to_string();
                ("PUT", "/config".to_owned(), setting)
            }))?;
            let (at_this, at_other) = in_turns(&turns, |row| row.quorum == QUORUM);
            let writes = at_this.concat();
            let (predicted, real) = (supposing(&writes, &[]), supposing(&at_other.concat(), &[]));
            tally.add(latencies(&predicted, &real, quorum));
            stale.add(staleness(&writes, &real, quorum, &[]));
            let half = |nth| supposing(&every_other(&at_this, nth), &[]);
            let halves = (half(0), half(1));
            (1..=5).for_each(|quorum| again.add(latencies(&halves.0, &halves.1, quorum)));
        }
        Ok([tally, again, stale])
    }

    /// For each of [`CLIENT_QUORUMS`]: the median of a closed loop in milliseconds, as predicted and as measured afterwards.
    fn check_clients(&self) -> Result<Vec<[f64; 2]>, String> {
        let p50_ms = |quorum: usize, turns: u32| {
            self.change(&json!({ "write_quorum": quorum }))?;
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

    /// Writes until the leader has only rows of this load, and returns them. Every other turn begins with the first request, and
    /// the others with the second.
    fn load(&self, ways: [(&str, String, String); 2]) -> Result<Rows, String> {
        // Of more writes than that, not each has a row.
        let rows_per_s = self.rate.min(ROWS_PER_SECOND_MAX);
        let turns = 1.3 * f64::from(self.kept) / rows_per_s / TURN.as_secs_f64();
        let phase = LoadPhase { rate: Some(self.rate), ..LoadPhase::closed(RunLength::Duration(TURN)) };
        let mut load = requests::load(Peer::Quorate, &self.work, &[self.cluster.leader])?;
        for (method, path, body) in ways.iter().cycle().take(turns.ceil() as usize) {
            ask(&self.cluster, method, path, body)?;
            load.run(phase, &LoadWatch::default())?;
        }
        let mut rows = decode(&ask(&self.cluster, "GET", "/predict/rows", "")?)?;
        rows.sort_unstable_by_key(|row| row.version);
        Ok(rows)
    }

    fn change(&self, body: &Value) -> Result<(), String> {
        ask(&self.cluster, "PUT", "/config", &body.to_string()).map(drop)
    }

    /// Supposes that a follower is slow, makes it so, and compares all quorums.
    fn check_what_if(&self, latency: &mut Tally, stale: &mut Tally) -> Result<(), String> {
        self.change(&json!({"write_quorum": QUORUM, "min_delay": "100us", "max_delay": "1ms"}))?;
        let (follower, min, max) = SLOW;
        let path = format!("/faults/{follower}");
        let fault = json!({"delay_min": format!("{min}ms"), "delay_max": format!("{max}ms")}).to_string();
        let turns = self.load([("PUT", path.clone(), fault), ("DELETE", path, String::new())])?;
        ask(&self.cluster, "DELETE", "/faults", "")?;
        let is_fast = |row: &Row| row.followers.iter().all(|times| times.delay_us < min * 1_000);
        let (fast, slow) = in_turns(&turns, is_fast);
        let (fast, slow) = (fast.concat(), slow.concat());
        let supposed = [format!("{follower}:delay={min}ms..{max}ms").parse()?];
        let (predicted, real) = (supposing(&fast, &supposed), supposing(&slow, &[]));
        (1..=5).for_each(|quorum| latency.add(latencies(&predicted, &real, quorum)));
        stale.add(staleness(&fast, &real, QUORUM, &supposed));
        Ok(())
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

/// What these rows predict if links were as supposed.
fn supposing(rows: &[Arc<Row>], what_if: &[WhatIf]) -> Prediction {
    predict(rows, &Question { what_if: what_if.to_vec(), ..Question::default() })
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

/// Compares the share of reads that missed a write of this quorum with what `rows` predict for the instants at which they were made.
fn staleness(rows: &[Arc<Row>], real: &Prediction, quorum: usize, what_if: &[WhatIf]) -> Tally {
    let mut tally = Tally::default();
    let measured = real.quorums.get(quorum - 1).and_then(|real| real.measured.as_ref());
    for measured in measured.into_iter().flat_map(|measured| &measured.stale) {
        let question =
            Question { times_ms: vec![measured.read_ms], what_if: what_if.to_vec(), ..Question::default() };
        let prediction = predict(rows, &question);
        let Some(predicted) = prediction.quorums.get(quorum - 1).and_then(|quorum| quorum.stale.first())
        else {
            continue;
        };
        if measured.probes as f64 * predicted.p.min(1.0 - predicted.p) < EXPECTED_MIN {
            continue;
        }
        let error = ((predicted.high - predicted.low) / 2.0).hypot((measured.high - measured.low) / 2.0);
        let range = predicted.clock_low - error..=predicted.clock_high + error;
        tally.checks += 1;
        tally.in_band += u32::from(range.contains(&measured.p));
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_check_takes_the_band_or_an_older_median_and_counts_a_missing_one() {
        let mut tally = Tally::default();
        let mut check = |entry: Value| check_disk(&entry, 2.0, &mut tally).join("|");
        let band = json!({"value": 2.5, "low": 1.5, "high": 3.0});
        let entry = json!({"source": "estimated", "p50_ms": 2.0, "client_p50_ms": band});
        assert_eq!(check(entry), "estimated|2.50 (1.50–3.00)|2.00|+25 %|yes");
        assert_eq!(check(json!({"p50_ms": 1.8})), "–|1.80|2.00|-10 %|–");
        assert_eq!(check(json!({"p50_ms": 2.0, "client_p50_ms": null})), "–|–|2.00|–|–");
        assert_eq!((tally.checks, tally.in_band, tally.close), (3, 1, 1));
    }

    #[test]
    fn the_summary_of_disks_counts_bad_runs_too() {
        let entry = json!({"client_p50_ms": {"value": 2.0, "low": 1.5, "high": 3.0}});
        let checks = [(1, 2.0), (1, 1.0), (1, 2.5), (16, 2.0), (16, 2.0)]
            .map(|(clients, real_ms)| DiskCheck { clients, quorum: 3, entry: entry.clone(), real_ms });
        let summary = summarise_disks(&checks).replace(' ', "");
        let expected = [
            "|1|3|+0%(-20to+100)|33%|67%|",
            "|16|2|+0%(+0to+0)|100%|100%|",
            "|all|5|+0%(-20to+100)|60%|80%|",
        ];
        assert_eq!(Vec::from_iter(summary.lines().skip(2)), expected);
    }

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
