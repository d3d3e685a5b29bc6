//! `quorate cluster`: a whole cluster on this machine, watched until it is told to stop.
//!
//! The nodes are child processes of this executable, as real as any: they can be killed, frozen and looked at one by
//! one. [`LocalCluster`] starts and stops them, for this command and for `bench`; here is only what a person sees.

mod console;
mod holding;
mod local;
mod ports;
mod secrets;
pub(super) mod variables;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::address::PeerUrl;
use crate::cli::output::shell_word;
use crate::cli::process::signals::StopSignals;
use crate::cli::{CliError, print};
use crate::config::{FOLLOWERS_MAX, format_duration, parse_duration};
use crate::input::QuorumSize;
use crate::mode::{Durability, Mode};
use crate::storage::create_ignored_folder;

use console::NodeCommand;
use local::NodeProcess;
pub(crate) use local::{ClusterOptions, LocalCluster, NodeExit, choose_delays};
pub(crate) use ports::Ports;
pub(crate) use secrets::Secrets;
use variables::{check_unprotected, default_from, remark_ignored_settings};

#[derive(Args)]
pub(crate) struct ClusterArgs {
    /// The cluster's mode: quorum (a fixed leader) or raft (an elected one)
    #[arg(long, value_enum, ignore_case = true, default_value_t = Mode::Quorum)]
    mode: Mode,
    /// The number of followers (quorum mode) [default: 5]
    #[arg(long, value_name = "N")]
    followers: Option<usize>,
    /// Members (raft mode) [default: 5]
    #[arg(long, value_name = "N")]
    nodes: Option<usize>,
    /// Keep the data of all nodes in this directory; the next start has the same nodes and ports [default:
    /// ./data/MODE-PORT, such as ./data/quorum-8000]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep the data in a temporary directory, and discard it at Ctrl-C. So does --base-port 0 without --data
    #[arg(long, conflicts_with = "data")]
    temporary: bool,
    /// The default durability of writes (quorum mode) [default: $DURABILITY, or disk]
    #[arg(long, value_enum, ignore_case = true)]
    durability: Option<Durability>,
    /// Followers that must hold a write before it is acknowledged, or all [default: $WRITE_QUORUM, or 3,
    /// or N if that is less; raft mode: the followers that a majority needs]
    #[arg(long, value_name = "W", value_parser = |text: &str| QuorumSize::parse(text, 0))]
    write_quorum: Option<QuorumSize>,
    /// Shortest delay injected before an entry goes to a follower (quorum mode) [default: $MIN_DELAY, or 0.1ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    min_delay: Option<Duration>,
    /// Longest delay injected before an entry goes to a follower (quorum mode) [default: $MAX_DELAY, or 1ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_delay: Option<Duration>,
    /// The first node's port, the others having the next ones; 0 for any that are free [default: 8000, raft
    /// mode: 9000, or those that the members of --data have]
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Secure it: TLS for clients and between nodes, and tokens. The CA and the tokens are kept with the data, in
    /// secrets/. A directory that has secrets/ implies --tls
    #[arg(long)]
    tls: bool,
    /// Serve Consul's KV and session API too, as CONSUL_API=1
    #[arg(long)]
    consul: bool,
    /// The filter of the nodes' logs, as LOG of `serve`; info shows their starts and elections
    #[arg(long, value_name = "FILTER", default_value = "warn")]
    log: String,
}

impl ClusterArgs {
    /// Takes the settings of a quorum cluster from the environment, and remarks on all others.
    fn take_variables(&mut self) -> Result<(), String> {
        // Its nodes always allow faults.
        let mut exempt = vec!["ALLOW_FAULTS"];
        if self.mode == Mode::Quorum {
            exempt.push("WRITE_QUORUM");
            default_from("WRITE_QUORUM", &mut self.write_quorum, |text| QuorumSize::parse(text, 1))?;
            default_from("MIN_DELAY", &mut self.min_delay, parse_duration)?;
            default_from("MAX_DELAY", &mut self.max_delay, parse_duration)?;
            default_from("DURABILITY", &mut self.durability, str::parse)?;
        }

        remark_ignored_settings(self.mode, &OPTIONS, &exempt);
        Ok(())
    }

    fn default_port(&self) -> u16 {
        if self.mode == Mode::Raft { 9000 } else { 8000 }
    }

    /// The directory in which the data outlasts this run, if it does.
    fn kept_data(&self) -> Option<PathBuf> {
        let port = self.base_port.unwrap_or(self.default_port());
        let is_temporary = self.temporary || port == 0;
        self.data.clone().or_else(|| (!is_temporary).then(|| format!("./data/{}-{port}", self.mode).into()))
    }

    /// Refuses flags of the other mode, which would have no effect.
    fn check_mode(&self) -> Result<(), String> {
        let (others, other) = match self.mode {
            Mode::Raft => (
                vec![
                    ("--followers", self.followers.is_some()),
                    ("--min-delay", self.min_delay.is_some()),
                    ("--max-delay", self.max_delay.is_some()),
                ],
                "quorum mode; in raft mode say --nodes, and there are no injected delays",
            ),
            Mode::Quorum => {
                (vec![("--nodes", self.nodes.is_some())], "--mode raft; in quorum mode say --followers")
            }
        };
        match others.into_iter().find(|(_, is_given)| *is_given) {
            Some((flag, _)) => Err(format!("{flag} belongs to {other}")),
            None => Ok(()),
        }
    }
}

/// Settings, and the options that stand for them.
const OPTIONS: [(&str, &str); 6] = [
    ("WRITE_QUORUM", "--write-quorum"),
    ("FOLLOWERS", "--followers"),
    ("DATA_DIR", "--data"),
    ("PORT", "--base-port"),
    ("CONSUL_API", "--consul"),
    ("LOG", "--log"),
];

/// Runs the cluster until SIGINT or SIGTERM; fails when all its nodes are dead, unless somebody is there to start them.
pub(crate) async fn run(mut args: ClusterArgs) -> Result<(), CliError> {
    let mut signals = StopSignals::catch()?;
    args.check_mode().map_err(CliError::Usage)?;
    let is_raft = args.mode == Mode::Raft;
    let kept = args.kept_data().map(std::path::absolute).transpose();
    let kept =
        kept.map_err(|error| CliError::Failed(format!("cannot find the working directory: {error}")))?;
    let temporary = kept.is_none().then(|| Temporary::new("cluster")).transpose()?;
    let data =
        temporary.as_ref().map(Temporary::path).or(kept.as_deref()).map(Path::to_owned).unwrap_or_default();

    // Data that an earlier run has protected must not be served openly.
    let secrets = data.join("secrets");
    let is_secured = args.tls || secrets.is_dir();
    if !is_secured {
        check_unprotected().map_err(CliError::Usage)?;
    }
    args.take_variables().map_err(CliError::Usage)?;

    let held = holding::read(&data, args.mode).map_err(CliError::Usage)?;
    let ports = match (args.base_port, &held) {
        (None | Some(0), Some(held)) if args.data.is_some() => Ports::Held(held.ports.clone()),
        (Some(0), _) => Ports::Any,
        (base, _) => Ports::From(base.unwrap_or(args.default_port())),
    };
    let followers = match is_raft {
        true => args.nodes.or(held.as_ref().map(|held| held.ports.len())).unwrap_or(5).checked_sub(1),
        false => {
            Some(args.followers.or(held.as_ref().map(|held| held.ports.len().saturating_sub(1))).unwrap_or(5))
        }
    };
    let Some(followers) = followers else {
        return Err(CliError::Usage("--nodes 0: a cluster has at least one member".into()));
    };
    let (min_delay, max_delay) = choose_delays(args.min_delay, args.max_delay).map_err(CliError::Usage)?;
    let mut options = ClusterOptions {
        followers,
        write_quorum: args.write_quorum.map(|quorum| quorum.of(followers)).unwrap_or(if is_raft {
            followers.div_ceil(2)
        } else {
            followers.clamp(1, 3)
        }),
        min_delay,
        max_delay,
        ports,
        mode: args.mode,
        data: Some(data.clone()),
        log: args.log,
        quiet: false,
        secrets: None,
        // It is there to be tried out, and whoever sets a fault needs the token.
        env: vec![("ALLOW_FAULTS".into(), "1".into())],
    };
    options.env.extend(args.durability.map(|durability| ("DURABILITY".into(), durability.to_string())));
    options.env.extend(args.consul.then(|| ("CONSUL_API".into(), "1".into())));
    check(&options).map_err(CliError::Usage)?;
    if let Some(held) = &held {
        held.check(&data, args.mode, followers + 1, &options.ports).map_err(CliError::Usage)?;
    }
    options.ports.find(options.followers + 1).map_err(CliError::Usage)?;

    let has_directories = (0..=followers).any(|nth| data.join(local::node_id(args.mode, nth)).exists());
    let origin = match (has_directories, &held) {
        (false, _) => "is new",
        (true, Some(_)) => "was resumed",
        // They may be empty after a start that has failed, or have data whose record was removed.
        (true, None) => "has what an earlier start has left",
    };
    let fate = match kept {
        None => "The data is temporary: Ctrl-C discards it.".to_owned(),
        Some(_) => format!("This cluster {origin}. The data is kept in {}", data.display()),
    };

    create(&data)?;
    if is_secured {
        create(&secrets)?;
        options.secrets = Some(Secrets::provide(&secrets).map_err(CliError::Failed)?);
    }
    let mut cluster = LocalCluster::start(&options, &mut signals).await.map_err(CliError::Failed)?;
    holding::write(&data, args.mode, &cluster).map_err(CliError::Failed)?;
    // Whether anybody can read it or not, the cluster runs.
    let _ = print(&announcement(&cluster, &options, args.durability, &fate));

    let result = tokio::select! {
        () = supervise(&mut cluster, is_raft) => Err(CliError::Failed("no node is left".into())),
        signal = signals.next() => {
            let _ = print(&format!("{signal}: stopping the cluster\n"));
            Ok(())
        }
    };
    tokio::select! {
        () = cluster.stop() => result,
        signal = signals.next() => Err(CliError::Failed(format!("{signal} again: the nodes were killed"))),
    }
}

/// Creates a directory of the cluster. It gets the usual mode, because other users' clients may need the CA.
fn create(directory: &Path) -> Result<(), CliError> {
    create_ignored_folder(directory, 0o777).map_err(|error| {
        let directory = directory.display();
        CliError::Failed(format!("cannot create {directory}: {error}; use --data DIR, or --temporary"))
    })
}

/// Reports the nodes that end, and executes the commands on standard input. Returns when no node is left and no `start` is expected.
async fn supervise(cluster: &mut LocalCluster, is_raft: bool) {
    let mut lines = console::lines();
    // An open input alone is no sign of a user: a script that waits for the exit code may have passed on its own.
    let (mut is_open, mut is_attended) = (true, false);
    loop {
        let line = tokio::select! {
            exit = cluster.next_exit(), if !is_attended || cluster.nodes().iter().any(NodeProcess::is_running) => {
                let Some(exit) = exit else { return };
                report(&exit, is_raft, is_open && (is_attended || exit.left > 0));
                continue;
            }
            line = lines.recv(), if is_open => line,
        };
        let Some(line) = line else {
            (is_open, is_attended) = (false, false);
            continue;
        };
        let command = NodeCommand::parse(&line);
        is_attended |= command.is_ok();
        let outcome = match command {
            Ok(NodeCommand::Kill(id)) => cluster.kill(id).await.map(|exit| report(&exit, is_raft, true)),
            Ok(NodeCommand::Start(id)) => cluster
                .restart(id)
                .map(|node| local::print_notice(&format!("{} started as process {}", node.id, node.pid))),
            Err(problem) => Err(problem),
        };
        outcome.unwrap_or_else(|problem| local::print_notice(&problem));
    }
}

/// A new, empty folder below the system's one for temporary files. It is removed when this is dropped, with all that is in it.
pub(crate) struct Temporary(tempfile::TempDir);

impl Temporary {
    /// Makes one whose name begins with `quorate-` and `what`, and is nobody else's.
    pub(crate) fn new(what: &str) -> Result<Temporary, CliError> {
        let made = tempfile::Builder::new().prefix(&format!("quorate-{what}-")).tempdir();
        made.map(Temporary).map_err(|error| {
            let place = std::env::temp_dir();
            CliError::Failed(format!(
                "cannot make a directory for the data in {}: {error}; set TMPDIR to another",
                place.display()
            ))
        })
    }

    /// The path of the folder.
    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

fn check(options: &ClusterOptions) -> Result<(), String> {
    if options.mode == Mode::Raft {
        return match options.followers {
            FOLLOWERS_MAX.. => Err(format!("--nodes {}: at most {FOLLOWERS_MAX}", options.followers + 1)),
            followers if options.write_quorum > followers => Err(format!(
                "--write-quorum {}: it counts followers, of which there are {followers}",
                options.write_quorum
            )),
            _ => Ok(()),
        };
    }
    if !(1..=FOLLOWERS_MAX).contains(&options.followers) {
        return Err(format!("--followers {}: it must be from 1 to {FOLLOWERS_MAX}", options.followers));
    }
    if options.write_quorum == 0 {
        return Err("--write-quorum 0: a write always waits for a follower, so it must be at least 1".into());
    }
    if options.write_quorum > options.followers {
        return Err(format!(
            "--write-quorum or WRITE_QUORUM is {}: it must be from 1 to the number of followers, {}",
            options.write_quorum, options.followers
        ));
    }
    Ok(())
}

fn announcement(
    cluster: &LocalCluster,
    options: &ClusterOptions,
    durability: Option<Durability>,
    fate: &str,
) -> String {
    let url = |node: &PeerUrl| cluster.credentials.url(node.as_str());
    let token = cluster.operator_token();
    // In the fragment, which a browser sends to no server.
    let mut text = format!("\n  Dashboard: {}/#token={token}\n\n", url(&cluster.leader));
    for node in cluster.nodes() {
        text.push_str(&format!("  {:<11} {:<24} process {}\n", node.id, url(&node.url), node.pid));
    }
    let (leader, follower) =
        (url(&cluster.leader), url(cluster.followers.first().unwrap_or(&cluster.leader)));
    let (mut exports, mut curl) = (String::new(), "curl");
    if let Some(secrets) = &options.secrets {
        let [ca, tokens] = [secrets.ca(), secrets.tokens()].map(|path| shell_word(&path.to_string_lossy()));
        text.push_str(&format!("\nMore tokens: quorate token new --file {tokens} --name NAME --role read\n"));
        exports = format!("export QUORATE_URL={leader} QUORATE_CA={ca} QUORATE_TOKEN={token}\n  ");
        curl = r#"curl --cacert "$QUORATE_CA" --oauth2-bearer "$QUORATE_TOKEN""#;
    }
    let nodes = options.followers + 1;
    let promise = match options.mode {
        Mode::Raft => {
            let members = options.write_quorum.max(nodes / 2) + 1;
            format!("a write is acknowledged once {members} of {nodes} members have it on disk")
        }
        Mode::Quorum => {
            let place = if durability == Some(Durability::Memory) { "in memory" } else { "on disk" };
            let (quorum, followers) = (options.write_quorum, options.followers);
            let [min, max] = [options.min_delay, options.max_delay].map(format_duration);
            format!(
                "a write is acknowledged by {quorum} of {followers} followers once they have it {place}.\n\
                 It reaches each after a delay of {min} to {max}"
            )
        }
    };
    text.push_str(&format!(
        "\nTheir CLUSTER_TOKEN, made up for this run: {}\n\n\
         The cluster is ready: {promise}. Try:\n\n  \
         {exports}{curl} --json '{{\"key\":\"greeting\",\"value\":\"hello\"}}' {leader}/write\n  \
         {curl} '{follower}/read?key=greeting'\n  \
         quorate status --url {leader}\n\n\
         Type `kill {first}` here to crash that node, and `start {first}` to start it again.\n\
         {fate}\n\
         Ctrl-C stops it.\n\n",
        cluster.cluster_token,
        first = cluster.nodes()[0].id,
    ));
    text
}

fn report(exit: &NodeExit, is_raft: bool, can_start: bool) {
    let consequence = match (exit.left, exit.is_leader && !is_raft) {
        (0, _) => "no node is left".to_owned(),
        (left, true) => {
            format!(
                "without its leader the cluster does not accept writes; {left} others still run and serve reads"
            )
        }
        (left, false) => format!("{left} others still run"),
    };
    let hint =
        if can_start { format!(". Type `start {}` to start it again", exit.id) } else { String::new() };
    local::print_notice(&format!("{} has ended ({}): {consequence}{hint}", exit.id, exit.status));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> ClusterOptions {
        ClusterOptions {
            followers: 5,
            write_quorum: 3,
            min_delay: Duration::ZERO,
            max_delay: Duration::ZERO,
            ports: Ports::Any,
            mode: Mode::Quorum,
            data: None,
            log: "info".into(),
            quiet: true,
            secrets: None,
            env: Vec::new(),
        }
    }

    #[test]
    fn what_belongs_to_the_other_mode_is_refused() {
        #[derive(clap::Parser)]
        struct ClusterCli {
            #[command(flatten)]
            args: ClusterArgs,
        }
        let check = |line: &str| {
            let words = std::iter::once("cluster").chain(line.split_whitespace());
            <ClusterCli as clap::Parser>::parse_from(words).args.check_mode()
        };
        for right in [
            "",
            "--data x --durability disk",
            "--followers 3 --min-delay 0ms",
            "--mode raft --nodes 3 --data x --write-quorum 2",
        ] {
            assert_eq!(check(right), Ok(()), "{right}");
        }
        for wrong in ["--nodes 3", "--mode raft --followers 3", "--mode raft --max-delay 1ms"] {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn impossible_options_are_refused_before_a_start() {
        assert!(check(&options()).is_ok());
        for wrong in [
            ClusterOptions { followers: 0, ..options() },
            ClusterOptions { followers: 65, ..options() },
            ClusterOptions { write_quorum: 0, ..options() },
            ClusterOptions { write_quorum: 6, ..options() },
        ] {
            assert!(check(&wrong).is_err(), "{wrong:?}");
        }
        let raft = || ClusterOptions { mode: Mode::Raft, followers: 4, ..options() };
        assert!(check(&raft()).is_ok());
        assert!(check(&ClusterOptions { write_quorum: 5, ..raft() }).is_err());
        assert!(check(&ClusterOptions { followers: FOLLOWERS_MAX, ..raft() }).is_err());
    }
}
