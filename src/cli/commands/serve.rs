//! `quorate serve`: a node as a process: settings, log, runtime, signals. What a node is, `node` knows.

use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use crate::cli::logging::Logger;
use crate::cli::output::wrap;
use crate::cli::process::child::die_with_parent;
use crate::cli::process::random;
use crate::cli::process::signals::StopSignals;
use crate::cli::process::{descriptors, notify};
use crate::cli::{CliError, print};
use crate::config::{Config, ConfigErrors, InForce, Loaded, LogFormat, RoleConfig, SETTINGS};
use crate::node::{Node, StartFailure};

/// The time to wait for threads that still block after the node has stopped.
const RUNTIME_STOP_MAX: Duration = Duration::from_secs(1);
/// In the message about a port that is taken; `cluster` recognizes it and tries other ports.
pub(crate) const PORT_TAKEN: &str = "is already in use";

#[derive(Args)]
#[command(after_help = settings_help())]
pub(crate) struct ServeArgs {
    /// Exit when this process, which must be the parent, exits
    #[arg(long, value_name = "PID", hide = true)]
    die_with_parent: Option<i32>,
    /// Form a raft cluster even with PEERS set, if DATA_DIR is empty (as BOOTSTRAP=1)
    #[arg(long)]
    bootstrap: bool,
    /// Print the settings in force, without secrets, and exit
    #[arg(long)]
    print_settings: bool,
}

pub(crate) fn run(args: ServeArgs) -> Result<(), CliError> {
    if let Some(parent) = args.die_with_parent {
        die_with_parent(parent)?;
    }
    let overrides: &[(&str, &str)] = if args.bootstrap { &[("BOOTSTRAP", "1")] } else { &[] };
    let loaded = Loaded::from_env(overrides).map_err(|errors| wrong_settings(&errors))?;
    let Loaded { mut config, in_force, warnings } = loaded;
    if args.bootstrap && !matches!(config.role, RoleConfig::Member(_)) {
        return Err(CliError::Usage("--bootstrap forms a raft cluster: it needs MODE=raft".into()));
    }
    if args.print_settings {
        let notes: String = warnings.iter().map(|warning| format!("\n{warning}\n")).collect();
        return print(&format!("{}{notes}", settings_table(&in_force)));
    }
    let log = Logger::start(&config.log, config.log_format)?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let given = in_force.iter().filter(|setting| !setting.is_default);
    let given: Vec<String> = given.map(|setting| format!("{}={}", setting.name, setting.value)).collect();
    tracing::info!(
        "settings: {}; all others have their defaults (quorate serve --print-settings)",
        given.join(" ")
    );
    descriptors::fit(&mut config);
    let result = run_node(config);
    if let Err(error) = &result {
        log.log_exit(error.message());
    }
    log.flush();
    // Said in the log: stderr itself may be a pipe that nobody reads.
    result.map_err(CliError::without_message)
}

/// Reports wrong settings in the form of the log, if that is known.
fn wrong_settings(errors: &ConfigErrors) -> CliError {
    let error = CliError::Usage(errors.to_string());
    match errors.wants_json.then(|| Logger::start("error", LogFormat::Json)) {
        Some(Ok(log)) => {
            log.log_exit(error.message());
            log.flush();
            error.without_message()
        }
        _ => error,
    }
}

fn run_node(config: Config) -> Result<(), CliError> {
    use_small_pages();
    let mut builder = if config.worker_threads == 1 {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    let runtime = builder
        .worker_threads(config.worker_threads)
        .on_thread_start(random::seed)
        .enable_all()
        .build()
        .map_err(|error| CliError::Failed(format!("cannot start the runtime: {error}")))?;
    let result = runtime.block_on(serve(config));
    runtime.shutdown_timeout(RUNTIME_STOP_MAX);
    result
}

async fn serve(config: Config) -> Result<(), CliError> {
    let mut signals = StopSignals::catch()?;
    let node_id = config.node_id.clone();
    let scheme = if config.security.clients.is_empty() { "http" } else { "https" };
    let node = tokio::select! {
        node = Node::start(config) => node.map_err(|error| not_started(&error))?,
        // It may have to wait for others.
        (signal, result) = next_stop(&mut signals) => {
            tracing::info!("{signal}: stopping before the node has started");
            return result;
        }
    };
    tracing::info!(node_id, "listening on {scheme}://{}", node.addr());
    let status = || match node.ready() {
        Ok(()) => format!("ready, listening on {scheme}://{}", node.addr()),
        Err(why) => format!("not ready, listening on {scheme}://{}: {why}", node.addr()),
    };
    let result = tokio::select! {
        (signal, result) = next_stop(&mut signals) => {
            tracing::info!("{signal}: stopping");
            result
        }
        () = node.failed() => Err(CliError::Failed("the node has failed: the lines above say why".into())),
        never = notify::report_running(status) => match never {},
    };
    notify::report_stopping().await;
    tokio::select! {
        () = node.stop() => tracing::info!("stopped"),
        (signal, _) = next_stop(&mut signals) => {
            return Err(CliError::Failed(format!("{signal} again: open requests were cut off")));
        }
    }
    result
}

/// Waits for a signal that stops a node, and returns it with the node's result. Only SIGINT and SIGTERM end it with success, after which
/// a supervisor leaves it down.
async fn next_stop(signals: &mut StopSignals) -> (&'static str, Result<(), CliError>) {
    loop {
        match signals.next_kind().await {
            (name, Signal::INT | Signal::TERM) => return (name, Ok(())),
            (name, Signal::QUIT) => {
                return (name, Err(CliError::CommandEnded(131, format!("stopped by {name}"))));
            }
            (name, Signal::HUP) => tracing::info!(
                "{name}: changed certificates and tokens apply within a second; settings need a restart"
            ),
            (name, _) => tracing::warn!("{name} is ignored: SIGTERM stops a node"),
        }
    }
}

fn not_started(error: &StartFailure) -> CliError {
    use std::io::ErrorKind;
    match error {
        StartFailure::Bind { address, error } if error.kind() == ErrorKind::AddrInUse => {
            CliError::Usage(format!(
                "port {} {PORT_TAKEN} on {}: set PORT to another, or to 0 for any",
                address.port(),
                address.ip()
            ))
        }
        StartFailure::Bind { .. } => CliError::Usage(format!("{error}: check HOST and PORT")),
        StartFailure::Security(_) | StartFailure::Restore(_) => CliError::Usage(error.to_string()),
        StartFailure::Transport(_) | StartFailure::Directory { .. } | StartFailure::Raft(_) => {
            CliError::Failed(error.to_string())
        }
    }
}

/// Memory in pages of the usual size. The kernel may hand out huge ones unasked, and the first touch of each can take milliseconds,
/// in which nobody is answered: while a leader's backlog fills up, they double the p99 of 256 clients. With a million keys they would
/// save about 12 % of CPU time.
#[cfg(target_os = "linux")]
fn use_small_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "the kernel may give this process huge pages");
    }
}

#[cfg(not(target_os = "linux"))]
fn use_small_pages() {}

/// A line a setting: name, value, and whether it is the default.
fn settings_table(in_force: &[InForce]) -> String {
    let width = in_force.iter().map(|setting| setting.value.chars().count()).max().unwrap_or(0);
    let line = |InForce { name, value, is_default }: &InForce| {
        let source = if *is_default { "default" } else { "given" };
        format!("{name:<22}  {value:<width$}  {source}\n")
    };
    in_force.iter().map(line).collect()
}

/// Columns of the settings in `--help`. Lines that are longer than the terminal would be continued at its left edge.
const HELP_COLUMNS: usize = 80;
/// The column in which the meaning of a setting begins, and its continued lines.
const HELP_INDENT: usize = 25;

fn settings_help() -> String {
    let mut text = String::from("Environment variables (defaults in brackets):");
    for setting in SETTINGS {
        let default =
            if setting.default.is_empty() { String::new() } else { format!(" [{}]", setting.default) };
        let lines = wrap(&format!("{}{default}", setting.what), HELP_COLUMNS - HELP_INDENT);
        let meaning = lines.join(&format!("\n{:HELP_INDENT$}", ""));
        text.push_str(&format!("\n  {:<22} {meaning}", setting.name));
    }
    text.push_str(
        "\nSizes are in bytes, or such as 64MiB, 512Mi, 2gb; durations need a unit (but 0):\nns, us, ms, s, m, h, d, or several, as in 1h30m.",
    );
    text
}
