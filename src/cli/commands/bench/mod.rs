//! `quorate bench`: starts a cluster, or takes a running one, measures it, and shows the progress and the report.
//!
//! Owns the arguments, the cluster of its own, the progress bar, the interruption by a signal, and the files. What is measured, and how, is
//! the business of [`crate::bench`].

mod args;
mod output;
mod running;
#[cfg(test)]
mod tests;

use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressStyle};

pub(crate) use args::BenchArgs;

use super::cluster::variables::OF_QUORUM_MODE;
use super::cluster::{ClusterOptions, LocalCluster, Ports, Secrets, Temporary};
use crate::bench::ideal::Uniform;
use crate::bench::machine::{self, MachineInfo};
use crate::bench::{BenchProgress, MeasuredNodes, PAGE, QUESTION_TIMEOUT, Report, measure};
use crate::cli::output::{remark, shell_word};
use crate::cli::process::signals::StopSignals;
use crate::cli::{CliError, print};
use crate::config::env_value;
use crate::mode::Mode;
use crate::wire::HttpClient;
use args::{MeasuredCluster, Plan};
use output::ReportOutput;

/// Between two looks of the progress bar. Each costs the nodes some CPU.
const BAR_INTERVAL: Duration = Duration::from_millis(100);
const BAR_STEPS: u64 = 1000;

/// Runs the benchmark, prints its report, and fails if a follower differed from the leader.
pub(crate) async fn run(args: BenchArgs) -> Result<(), CliError> {
    let mut text = String::new();
    let outcome = bench(args, &mut text).await;
    // What went wrong before is the more important failure.
    outcome.and(print(&text))
}

/// Runs it and writes its files. What is to be printed, however it ends, is in `text`.
async fn bench(mut args: BenchArgs, text: &mut String) -> Result<(), CliError> {
    let is_own = args.leader.is_none();
    if is_own {
        args.take_variables().map_err(CliError::Usage)?;
    }
    let plan = args.check().map_err(CliError::Usage)?;
    let mut output =
        ReportOutput::open(args.json.as_deref(), args.report.as_deref()).map_err(CliError::Usage)?;
    let mut interrupt = StopSignals::catch()?;
    // Outlives the nodes that write there.
    let data = (is_own && (args.mode == Mode::Raft || args.durability.is_some()))
        .then(|| Temporary::new("bench"))
        .transpose()?;
    let for_secrets = args.tls.then(|| Temporary::new("secrets")).transpose()?;
    let secrets = for_secrets
        .as_ref()
        .map(|folder| Secrets::provide(folder.path()))
        .transpose()
        .map_err(CliError::Failed)?;
    let cluster = match plan.target {
        MeasuredCluster::Own { followers } => {
            Some(start(args.mode, plan.delay, followers, data.as_ref(), secrets, &mut interrupt).await?)
        }
        MeasuredCluster::Foreign { .. } => None,
    };
    let mut report = None;
    let outcome = tokio::select! {
        outcome = measure_all(&args, &plan, cluster.as_ref(), &mut report) => outcome,
        _ = interrupt.next() => Err(interrupted()),
    };
    if let Some(cluster) = cluster {
        cluster.stop().await;
    }
    // Of a run that was broken off, what was measured is still worth something.
    if let Some(mut report) = report {
        report.failure = outcome.as_ref().err().map(|error| error.message().to_owned());
        // They may show what went wrong, and writes may still be in flight.
        if outcome.is_err() && !report.settings.is_own_cluster {
            running::remark_keys_left(&report.settings);
        }
        if !report.quorums.is_empty() {
            text.push_str(&format!("{}\n", report.text().trim_end()));
        } else if outcome == Err(interrupted()) {
            output.skip_empty_report();
            if args.report.is_some() && !args.omit_report_path {
                remark("no quorum was measured yet, so there is no new report");
            }
        }
        match (output.write(&report), &output.folder) {
            (Ok(()), Some(folder)) if !args.omit_report_path => {
                text.push_str(&format!("report: {}\n", folder.join(PAGE).display()));
            }
            (Ok(()), _) => {}
            (Err(error), _) if outcome.is_err() => text.push_str(&format!("{error}\n")),
            (Err(error), _) => return Err(CliError::Failed(error)),
        }
    }
    outcome
}

/// Its own cluster. Its `WRITE_QUORUM` is 1, so that every quorum asked for is the one that is waited for.
async fn start(
    mode: Mode,
    delay: Option<Uniform>,
    followers: usize,
    data: Option<&Temporary>,
    secrets: Option<Secrets>,
    signals: &mut StopSignals,
) -> Result<LocalCluster, CliError> {
    let (min_delay, max_delay) = delay.map_or_else(Default::default, |delay| (delay.min, delay.max));
    let options = ClusterOptions {
        followers,
        write_quorum: 1,
        min_delay,
        max_delay,
        ports: Ports::Any,
        log: "warn".into(),
        mode,
        data: data.map(|directory| directory.path().to_owned()),
        quiet: true,
        secrets,
        env: Vec::new(),
    };
    LocalCluster::start(&options, signals)
        .await
        .map_err(|error| CliError::Failed(format!("the cluster did not start: {error}")))
}

/// Finds the nodes and measures them. What is done when it ends, however it ends, is in `report`.
async fn measure_all(
    args: &BenchArgs,
    plan: &Plan,
    cluster: Option<&LocalCluster>,
    report: &mut Option<Report>,
) -> Result<(), CliError> {
    let credentials = match cluster {
        Some(cluster) => cluster.credentials.clone(),
        None => {
            let typed = args.leader.iter().chain(&args.followers).filter_map(|(_, is_https)| *is_https);
            args.identity.credentials(typed.max().unwrap_or(args.identity.expects_tls()))?
        }
    };
    let client = HttpClient::with(QUESTION_TIMEOUT, credentials).map_err(CliError::Failed)?;
    let nodes = find(&client, args.mode, plan, cluster).await.map_err(CliError::Failed)?;
    let quorums = args.quorums_of(nodes.followers.len()).map_err(CliError::Usage)?;
    // A report is passed around, so it must not hold the token.
    let shown = |word: &str| match args.identity.token.as_deref().filter(|token| !token.is_empty()) {
        Some(token) if word.trim_prefix("--token=") == token => word.replace(token, "TOKEN"),
        _ => shell_word(word),
    };
    let words: Vec<String> = std::env::args_os().skip(1).map(|word| shown(&word.to_string_lossy())).collect();
    // The report's command must repeat the run in another shell.
    let taken: &[&str] = if cluster.is_some() && args.mode == Mode::Quorum { &OF_QUORUM_MODE } else { &[] };
    let assignment = |name: &&str| Some(format!("{name}={} ", shell_word(&env_value(name)?)));
    let variables: String = taken.iter().filter_map(assignment).collect();

    let mut settings = args.settings(plan, nodes);
    if !settings.is_own_cluster {
        settings.key_prefix = running::key_prefix(args.ordinary_keys);
        if settings.delay.is_none() {
            settings.delay = running::delays(&client, &settings.leader).await;
        }
        remark(&format!(
            "writing keys that begin with {}, and deleting them afterwards",
            settings.key_prefix
        ));
    }
    let report = report.insert(Report {
        program: format!("quorate {}", env!("CARGO_PKG_VERSION")),
        command: format!("{variables}quorate {}", words.join(" ")),
        began: machine::now(),
        machine: MachineInfo::look(),
        settings: settings.clone(),
        quorums: Vec::new(),
        disk_quorums: Vec::new(),
        others_cpu_share: None,
        is_sampled: false,
        failure: None,
    });
    let pids = cluster.map(LocalCluster::pids).unwrap_or_default();
    let progress = BenchProgress::default();
    // Hidden by itself where standard error is no terminal.
    let bar = Bar(ProgressBar::new(BAR_STEPS));
    let announce = |time: Duration| {
        let time = HumanDuration(time.max(Duration::from_secs(1)));
        bar.0.suspend(|| remark(&format!("measuring for about {time}; Ctrl-C ends it early")));
    };
    tokio::select! {
        outcome = measure(&client, &quorums, &pids, &progress, announce, report) => outcome.map_err(CliError::Failed)?,
        never = show_progress(&bar.0, &progress) => match never {},
    }
    drop(bar);
    if !settings.is_own_cluster {
        running::delete_keys(&client, &settings).await;
    }
    Ok(())
}

async fn find(
    client: &HttpClient,
    mode: Mode,
    plan: &Plan,
    cluster: Option<&LocalCluster>,
) -> Result<MeasuredNodes, String> {
    let (leader, followers) = match (&plan.target, cluster) {
        (_, Some(cluster)) => (cluster.leader.clone(), cluster.followers.clone()),
        (MeasuredCluster::Foreign { leader, followers }, None) => (leader.clone(), followers.clone()),
        (MeasuredCluster::Own { .. }, None) => return Err("its own cluster is not there".into()),
    };
    match (mode, cluster) {
        (Mode::Raft, Some(_)) => {
            MeasuredNodes::elected(client, std::iter::once(leader).chain(followers).collect()).await
        }
        _ => MeasuredNodes::find(client, mode, leader, followers).await,
    }
}

/// Shows how far a run has come, until it is dropped.
async fn show_progress(bar: &ProgressBar, progress: &BenchProgress) -> ! {
    if let Ok(style) = ProgressStyle::with_template("{wide_bar} {percent:>3} %  {msg:28}") {
        bar.set_style(style);
    }
    loop {
        if let Some((share, activity)) = progress.now() {
            bar.set_position((share * BAR_STEPS as f64) as u64);
            bar.set_message(activity);
        }
        tokio::time::sleep(BAR_INTERVAL).await;
    }
}

/// A bar that leaves nothing behind.
struct Bar(ProgressBar);

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

fn interrupted() -> CliError {
    CliError::Failed("interrupted".into())
}
