//! `quorate predict`: what every quorum would cost and buy. A node is asked, or the same digits are worked out from a file of rows.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use serde::Deserialize;

use crate::cli::output::table;
use crate::cli::remote::{Effect, QueryParams, Target};
use crate::cli::{CliError, print};
use crate::input;
use crate::mode::{Durability, Mode};
use crate::observe::predict::{Needs, Question, ROWS_MIN, WhatIf, advise, outlook};
use crate::observe::rows::{decode, decode_cycles};

// The rows to predict from, and the reads and writes to predict for.
#[derive(Args)]
#[command(group(ArgGroup::new("failures").multiple(true).conflicts_with_all(["follower", "prefix", "what_if"])))]
pub(crate) struct PredictArgs {
    /// Rows as `GET /predict/rows` sends them; - reads standard input [default: ask the node]
    file: Option<PathBuf>,
    /// Recommend a quorum with which an acknowledged write survives this many failures
    #[arg(long, value_name = "N", group = "failures")]
    survive: Option<u64>,
    /// Recommend a quorum with which this many failures do not stop writes
    #[arg(long, value_name = "N", group = "failures")]
    tolerate: Option<u64>,
    /// The recommended quorum's highest p99 latency at the leader, in milliseconds
    #[arg(long, value_name = "MS", requires = "failures", value_parser = |text: &str| number_up_to(text, 3.6e6))]
    p99_ms: Option<f64>,
    /// The recommended quorum's highest share of stale reads at the first time of --t-ms, from 0 to 1
    #[arg(long, value_name = "SHARE", requires = "failures", value_parser = |text: &str| number_up_to(text, 1.0))]
    max_stale: Option<f64>,
    /// The number of followers that a read queries
    #[arg(long, default_value_t = 1)]
    r: usize,
    /// Times after the response for which staleness is predicted, in milliseconds; the table has the first
    #[arg(long, value_delimiter = ',', value_name = "MS")]
    t_ms: Vec<f64>,
    /// Only reads at this follower
    #[arg(long, value_name = "NAME")]
    follower: Option<String>,
    /// Only writes of keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Simulate a different link, such as follower3:delay=5ms..9ms or follower2:down; may be repeated
    #[arg(long = "if", value_name = "CHANGE")]
    what_if: Vec<WhatIf>,
    #[command(flatten)]
    target: Target,
}

fn number_up_to(text: &str, max: f64) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| (0.0..=max).contains(number));
    number.ok_or_else(|| format!("expected a number from 0 to {max}"))
}

#[derive(Deserialize)]
struct AdviceFields {
    why: String,
    write_quorum: u64,
}

/// The fields of an answer that the table needs.
#[derive(Deserialize)]
struct PredictionFields {
    write_quorum: Option<u64>,
    rows: usize,
    n_eff: usize,
    saturated: bool,
    quorums: Vec<QuorumFields>,
    #[serde(default)]
    disk: Vec<DiskFields>,
    durability: Option<String>,
    message: Option<String>,
    note: Option<String>,
}

#[derive(Deserialize)]
struct DiskFields {
    quorum: u64,
    p50_ms: f64,
}

#[derive(Deserialize)]
struct QuorumFields {
    quorum: u64,
    p50_ms: Option<ValueField>,
    p95_ms: Option<ValueField>,
    p99_ms: Option<ValueField>,
    client_p50_ms: Option<ValueField>,
    losses_survived: u64,
    fresh_99_ms: Option<f64>,
    stale: Vec<StaleFields>,
}

#[derive(Deserialize)]
struct ValueField {
    value: f64,
}

#[derive(Deserialize)]
struct StaleFields {
    t_ms: f64,
    p: f64,
}

/// Prints a table, or with `--json` what `/predict` answers.
pub(crate) async fn run(args: PredictArgs) -> Result<(), CliError> {
    if args.survive.or(args.tolerate).is_some() {
        return recommend(args).await;
    }
    let Some(file) = &args.file else {
        let times: Vec<String> = args.t_ms.iter().map(f64::to_string).collect();
        let query = QueryParams::default()
            .with("r", Some(args.r))
            .with("t_ms", (!times.is_empty()).then(|| times.join(",")))
            .with("follower", args.follower)
            .with("prefix", args.prefix)
            .with_each("if", &args.what_if);
        let answer = args.target.get("/predict", query).await?;
        return args.target.finish(&answer, Effect::Read, |answer| describe(&answer.body));
    };
    let wrong = |error: String| CliError::Usage(format!("{}: {error}", file.display()));
    let text = read(file).map_err(|error| wrong(error.to_string()))?;
    let (rows, cycles_us) = (decode(&text).map_err(wrong)?, decode_cycles(&text).map_err(wrong)?);
    let question = Question {
        r: args.r,
        times_ms: if args.t_ms.is_empty() { Question::default().times_ms } else { args.t_ms },
        follower: args.follower,
        prefix: args.prefix,
        what_if: args.what_if,
    };
    let failed = |error: serde_json::Error| CliError::Failed(error.to_string());
    let prediction =
        serde_json::to_string(&outlook(&rows, cycles_us.as_deref(), &question)).map_err(failed)?;
    match args.target.json {
        true => print(&format!("{prediction}\n")),
        false => print(&describe(prediction.as_bytes()).map_err(failed)?),
    }
}

/// Prints the advice, or with `--json` what `/predict/recommend` returns.
async fn recommend(args: PredictArgs) -> Result<(), CliError> {
    let needs = Needs {
        survive: args.survive.unwrap_or(0),
        tolerate: args.tolerate.unwrap_or(0),
        p99_ms: args.p99_ms,
        max_stale: args.max_stale,
        t_ms: args.t_ms.first().copied().unwrap_or(0.0),
        r: args.r,
    };
    let Some(file) = &args.file else {
        let query = QueryParams::default()
            .with("survive", Some(needs.survive))
            .with("tolerate", Some(needs.tolerate))
            .with("p99_ms", needs.p99_ms)
            .with("max_stale", needs.max_stale)
            .with("t_ms", Some(needs.t_ms))
            .with("r", Some(needs.r));
        let response = args.target.get("/predict/recommend", query).await?;
        return args.target.finish(&response, Effect::Read, |response| {
            let AdviceFields { why, write_quorum } = serde_json::from_slice(&response.body)?;
            Ok(format!("{why}\nThis cluster runs with quorum {write_quorum}.\n"))
        });
    };
    let wrong = |error: String| CliError::Usage(format!("{}: {error}", file.display()));
    let rows = decode(&read(file).map_err(|error| wrong(error.to_string()))?).map_err(wrong)?;
    let newest =
        rows.last().ok_or_else(|| wrong("it has no rows, so the cluster's size is unknown".to_owned()))?;
    // A file does not have the cluster's setting, so the default holds.
    let durability = (newest.mode == Mode::Quorum).then_some(Durability::Disk);
    let advice = advise(&rows, durability, &needs, newest.mode, newest.followers.len());
    let text = match args.target.json {
        true => serde_json::to_string(&advice).map_err(|error| CliError::Failed(error.to_string()))?,
        false => advice.choice.why,
    };
    print(&format!("{text}\n"))
}

fn read(file: &Path) -> std::io::Result<String> {
    std::io::read_to_string(input::reader(std::io::BufReader::new(crate::cli::source::open(file)?))?)
}

/// A line for each quorum.
fn describe(prediction: &[u8]) -> Result<String, serde_json::Error> {
    let PredictionFields {
        write_quorum,
        rows: writes,
        n_eff,
        saturated,
        quorums,
        disk,
        durability,
        message,
        note,
    } = serde_json::from_slice(prediction)?;
    if let Some(message) = message {
        return Ok(format!("{message}\n"));
    }
    let time = |ms: Option<f64>| ms.map_or("-".to_owned(), |ms| format!("{ms} ms"));
    let stale = |quorum: &QuorumFields| match quorum.stale.first() {
        Some(stale) => format!("{:.1} %", stale.p * 100.0),
        None => "-".to_owned(),
    };
    let stale_at = quorums.iter().find_map(|quorum| quorum.stale.first()).map_or(0.0, |stale| stale.t_ms);
    let stale_head = match stale_at {
        0.0 => "STALE AT ONCE".to_owned(),
        t_ms => format!("STALE AFTER {t_ms} MS"),
    };
    let heads =
        ["QUORUM", "P50", "P95", "P99", &stale_head, "99 % FRESH AFTER", "LOSSES SURVIVED", "CLIENT P50"];
    let mut rows = vec![heads.map(str::to_owned)];
    rows.extend(quorums.iter().map(|quorum| {
        [
            quorum.quorum.to_string(),
            time(quorum.p50_ms.as_ref().map(|p50| p50.value)),
            time(quorum.p95_ms.as_ref().map(|p95| p95.value)),
            time(quorum.p99_ms.as_ref().map(|p99| p99.value)),
            stale(quorum),
            time(quorum.fresh_99_ms),
            quorum.losses_survived.to_string(),
            time(quorum.client_p50_ms.as_ref().map(|p50| p50.value)),
        ]
    }));
    let on_disk: Vec<String> =
        disk.iter().map(|each| format!("quorum {}: {} ms", each.quorum, each.p50_ms)).collect();
    let is_disk_default = durability.as_deref() == Some("disk");
    let remarks = [
        (!on_disk.is_empty()).then(|| format!("The table is for durability=memory. P50 with durability=disk: {}.", on_disk.join(", "))),
        is_disk_default.then(|| {
            "This cluster's default is durability=disk: such a write takes longer than in the table, and no more reads are stale after it."
                .to_owned()
        }),
        Some(
            "P50, P95 and P99 are at the leader. CLIENT P50 is at a client next to it, if all clients changed to that quorum."
                .to_owned(),
        ),
        write_quorum.map(|now| format!("This cluster runs with quorum {now}.")),
        saturated.then(|| {
            "These writes were recorded at saturation: they mostly waited for each other, not for their quorum.".to_owned()
        }),
        (n_eff < ROWS_MIN).then(|| {
            format!("The figures are rough: {writes} writes count as {n_eff} independent ones. --json has the bands.")
        }),
        note,
    ];
    let remarks: Vec<String> = remarks.into_iter().flatten().collect();
    Ok(format!("{}\n{}\n", table(&rows), remarks.join("\n")))
}
