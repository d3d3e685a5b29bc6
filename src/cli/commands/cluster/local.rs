//! A cluster of child processes: starts, watches and stops them, and leaves nothing behind.
//!
//! Three mechanisms make sure that no node outlives its cluster: [`LocalCluster::stop`] (SIGTERM, and SIGKILL after a
//! deadline); dropping it (SIGKILL); and, if this process itself is killed, the children's own `--die-with-parent`. The
//! last one depends on the *thread* that starts them, so start a cluster from a thread that lives as long as the
//! cluster, such as the main one.
//!
//! Each child is in a process group of its own, so that Ctrl-C reaches only the parent, which then stops the children
//! in order instead of racing the terminal.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::ports::Ports;
use super::secrets::Secrets;
use crate::cli::commands::serve::PORT_TAKEN;
use crate::cli::logging::plain_line;
use crate::cli::output::shell_word;
use crate::cli::process::child::{own_program, terminate};
use crate::cli::process::notify::NOTIFY_SOCKET;
use crate::cli::process::signals::StopSignals;
use crate::config::{
    NO_DIRECTORY, SETTINGS, check_name, format_duration, format_size, memory_of_each, variables,
};
use crate::mode::{Durability, Mode};
use crate::security::random_hex;
use crate::wire::{Credentials, HttpClient, PeerUrl, Token};

/// Time for all nodes of a quiet cluster to be ready. Any other waits on, because an operator may have to help.
const READY_MAX: Duration = Duration::from_secs(30);
/// Time before each notice of why a node is not ready. It covers the default `RECOVERY_WAIT`.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
/// Time between two questions whether a node is ready, and for one answer.
const READY_POLL: Duration = Duration::from_millis(25);
const READY_ANSWER_MAX: Duration = Duration::from_secs(1);
/// Time for a node to stop by itself: its `SHUTDOWN_TIMEOUT` of 5 s and some.
const STOP_MAX: Duration = Duration::from_secs(7);
/// Time for the last lines of a node that has ended to arrive.
const LAST_LINES_MAX: Duration = Duration::from_millis(500);
/// Lines of a node's log kept for the message about its end.
const TAIL_LINES: usize = 20;
/// Other free ports are tried that many times when someone takes one first.
const PORT_TRIES: usize = 5;

/// The cluster to start. Settings of this process's environment do not reach the nodes.
#[derive(Clone, Debug)]
pub(crate) struct ClusterOptions {
    /// Followers beside the leader, 1 to 64.
    pub followers: usize,
    /// `WRITE_QUORUM` of the leader; in raft mode of all nodes.
    pub write_quorum: usize,
    /// `MIN_DELAY` of the leader.
    pub min_delay: Duration,
    /// `MAX_DELAY` of the leader.
    pub max_delay: Duration,
    /// The nodes' ports, the leader's first.
    pub ports: Ports,
    /// `LOG` of all nodes.
    pub log: String,
    /// Nobody watches: it prints neither the nodes' logs nor what a start waits for.
    pub quiet: bool,
    /// Raft mode ignores the delays, and its "leader" is the node that forms the cluster.
    pub mode: Mode,
    /// The directory with a subdirectory for each node. `None` keeps the data in memory, as only quorum mode can.
    pub data: Option<PathBuf>,
    /// TLS everywhere, and tokens.
    pub secrets: Option<Secrets>,
    /// More settings for every node; they win over those made from the fields above.
    pub env: Vec<(String, String)>,
}

/// The shortest and the longest delay. The default of one that is left out yields to the other.
pub(crate) fn choose_delays(
    min: Option<Duration>,
    max: Option<Duration>,
) -> Result<(Duration, Duration), String> {
    let min = min.unwrap_or_else(|| Duration::from_micros(100).min(max.unwrap_or(Duration::MAX)));
    let max = max.unwrap_or_else(|| Duration::from_millis(1).max(min));
    if min > max {
        let [min, max] = [min, max].map(format_duration);
        return Err(format!(
            "--min-delay or MIN_DELAY is {min}: it is above --max-delay or MAX_DELAY, which is {max}"
        ));
    }
    Ok((min, max))
}

/// The name of a node, and of its directory.
pub(super) fn node_id(mode: Mode, nth: usize) -> String {
    match (mode, nth) {
        (Mode::Raft, nth) => format!("node{}", nth + 1),
        (Mode::Quorum, 0) => "leader".to_owned(),
        (Mode::Quorum, nth) => format!("follower{nth}"),
    }
}

/// A running cluster of child processes on loopback.
pub(crate) struct LocalCluster {
    /// The leader's address.
    pub leader: PeerUrl,
    /// The followers' addresses.
    pub followers: Vec<PeerUrl>,
    /// The token made up for this cluster.
    pub cluster_token: String,
    /// What its clients need.
    pub credentials: Credentials,
    quiet: bool,
    nodes: Vec<NodeProcess>,
    /// Reads the nodes' logs, so that no pipe ever fills.
    readers: JoinSet<()>,
}

/// One node of a cluster.
pub(crate) struct NodeProcess {
    /// Its `NODE_ID`.
    pub id: String,
    /// Its address.
    pub url: PeerUrl,
    /// Its process.
    pub pid: u32,
    /// Its settings, for another start.
    env: Vec<(String, String)>,
    child: Child,
    exit: Option<ExitStatus>,
    tail: Arc<Mutex<VecDeque<String>>>,
}

impl NodeProcess {
    /// False once its end has been reported.
    pub(super) fn is_running(&self) -> bool {
        self.exit.is_none()
    }
}

/// The end of a node.
pub(crate) struct NodeExit {
    /// Its `NODE_ID`.
    pub id: String,
    /// It led.
    pub is_leader: bool,
    /// Its exit status, in words.
    pub status: String,
    /// Nodes that go on.
    pub left: usize,
}

/// Why a start came to nothing.
struct StartFailure {
    message: String,
    is_port_taken: bool,
}

impl From<String> for StartFailure {
    fn from(message: String) -> StartFailure {
        StartFailure { message, is_port_taken: false }
    }
}

impl LocalCluster {
    /// Starts the processes and returns when all say that they are ready. After an error, such as one of the
    /// `signals`, nothing is left running.
    pub(crate) async fn start(
        options: &ClusterOptions,
        signals: &mut StopSignals,
    ) -> Result<LocalCluster, String> {
        let count = options.followers + 1;
        for nth_try in 1.. {
            let ports = options.ports.find(count)?;
            match LocalCluster::start_on(options, &ports, signals).await {
                Ok(cluster) => return Ok(cluster),
                // Another process took a port after it was found to be free.
                Err(failure)
                    if failure.is_port_taken && options.ports == Ports::Any && nth_try < PORT_TRIES => {}
                Err(failure) => return Err(failure.message),
            }
        }
        Err("no free ports".into())
    }

    async fn start_on(
        options: &ClusterOptions,
        ports: &[u16],
        signals: &mut StopSignals,
    ) -> Result<LocalCluster, StartFailure> {
        let urls: Vec<PeerUrl> = ports
            .iter()
            .map(|port| PeerUrl::parse(&format!("127.0.0.1:{port}")))
            .collect::<Result<_, _>>()?;
        let Some((leader, followers)) = urls.split_first() else { return Err("no ports".to_owned().into()) };
        let mut cluster = LocalCluster {
            leader: leader.clone(),
            followers: followers.to_vec(),
            cluster_token: random_hex(16)?,
            credentials: options
                .secrets
                .as_ref()
                .map(|secrets| secrets.credentials.clone())
                .unwrap_or_default(),
            quiet: options.quiet,
            nodes: Vec::new(),
            readers: JoinSet::new(),
        };
        for (nth, (url, port)) in urls.iter().zip(ports).enumerate() {
            let id = node_id(options.mode, nth);
            let env = cluster.environment(options, nth == 0, &id, *port);
            let node = cluster.spawn(id, url.clone(), env)?;
            cluster.nodes.push(node);
        }

        // Followers that were killed instead of stopped would count as crashed at the next start.
        let ready = tokio::select! {
            ready = cluster.wait_until_ready(options) => ready,
            signal = signals.next() => Err(format!("{signal} before the cluster was ready: stopped").into()),
        };
        match ready {
            Ok(()) => Ok(cluster),
            Err(failure) => {
                cluster.stop().await;
                Err(failure)
            }
        }
    }

    fn environment(
        &self,
        options: &ClusterOptions,
        is_first: bool,
        id: &str,
        port: u16,
    ) -> Vec<(String, String)> {
        let mut env = vec![
            ("NODE_ID", id.to_owned()),
            ("HOST", "127.0.0.1".to_owned()),
            ("PORT", port.to_string()),
            ("CLUSTER_TOKEN", self.cluster_token.clone()),
            ("ALLOW_ANONYMOUS", "1".to_owned()),
            ("LOG", options.log.clone()),
            // Each would otherwise count on all of the machine's memory.
            ("MAX_MEMORY_BYTES", format_size(memory_of_each(options.followers + 1))),
        ];
        match &options.data {
            Some(data) => env.push(("DATA_DIR", data.join(id).to_string_lossy().into_owned())),
            None => env
                .extend([("DATA_DIR", NO_DIRECTORY.into()), ("DURABILITY", Durability::Memory.to_string())]),
        }
        if options.mode == Mode::Raft {
            let others: Vec<&str> = self.followers.iter().map(PeerUrl::as_str).collect();
            // The first one forms the cluster, if there is no data yet; the rest ask it to let them join.
            let peers = format!("{},{}", self.leader, others.join(","));
            env.extend([
                ("MODE", "raft".to_owned()),
                ("PEERS", peers.trim_end_matches(',').to_owned()),
                ("BOOTSTRAP", u8::from(is_first).to_string()),
            ]);
            // A majority is what it is without being asked for, also with other members later on.
            if options.write_quorum > options.followers.div_ceil(2) {
                env.push(("WRITE_QUORUM", options.write_quorum.to_string()));
            }
        } else if is_first {
            let followers: Vec<&str> = self.followers.iter().map(PeerUrl::as_str).collect();
            env.extend([
                ("ROLE", "leader".to_owned()),
                ("FOLLOWERS", followers.join(",")),
                ("WRITE_QUORUM", options.write_quorum.to_string()),
                ("MIN_DELAY", format_duration(options.min_delay)),
                ("MAX_DELAY", format_duration(options.max_delay)),
            ]);
        } else {
            env.push(("ROLE", "follower".to_owned()));
        }
        env.extend(options.secrets.iter().flat_map(Secrets::settings));
        let ours = env.into_iter().map(|(name, value)| (name.to_owned(), value));
        ours.chain(options.env.iter().cloned()).collect()
    }

    fn spawn(&mut self, id: String, url: PeerUrl, env: Vec<(String, String)>) -> Result<NodeProcess, String> {
        let executable = own_program();
        let mut command = Command::new(&executable);
        for name in SETTINGS.iter().flat_map(|setting| variables(setting.name)) {
            command.env_remove(name);
        }
        // A mistyped setting could stop a node, with advice that is no use here.
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        for name in names.filter(|name| check_name(name).is_some()) {
            command.env_remove(name);
        }
        let mut child = command
            .args(["serve", "--die-with-parent", &std::process::id().to_string()])
            .env_remove(NOTIFY_SOCKET)
            .envs(env.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", executable.display()))?;
        let tail = Arc::new(Mutex::new(VecDeque::new()));
        if let Some(stderr) = child.stderr.take() {
            self.readers.spawn(read_log(stderr, id.clone(), self.quiet, tail.clone()));
        }
        let pid = child.id().unwrap_or_default();
        Ok(NodeProcess { id, url, pid, env, child, exit: None, tail })
    }

    /// Crashes a node with SIGKILL, and returns when its port and its data directory are free.
    pub(super) async fn kill(&mut self, id: &str) -> Result<NodeExit, String> {
        let nth = self.position(id)?;
        let node = &mut self.nodes[nth];
        if !node.is_running() {
            return Err(format!("{0} is not running: type `start {0}`", node.id));
        }
        node.child.start_kill().map_err(|error| format!("cannot kill {}: {error}", node.id))?;
        let status = node.child.wait().await;
        Ok(self.record_exit(nth, status))
    }

    /// Starts a node that has ended, as it was started before. Does not wait until it is ready, which may take other nodes.
    pub(super) fn restart(&mut self, id: &str) -> Result<&NodeProcess, String> {
        let nth = self.position(id)?;
        let node = &mut self.nodes[nth];
        if matches!(node.child.try_wait(), Ok(None)) {
            return Err(format!("{} is already running as process {}", node.id, node.pid));
        }
        let (id, url, env) = (node.id.clone(), node.url.clone(), node.env.clone());
        while self.readers.try_join_next().is_some() {}
        self.nodes[nth] = self.spawn(id, url, env)?;
        Ok(&self.nodes[nth])
    }

    fn position(&self, id: &str) -> Result<usize, String> {
        self.nodes.iter().position(|node| node.id.eq_ignore_ascii_case(id)).ok_or_else(|| {
            let names = Vec::from_iter(self.nodes.iter().map(|node| node.id.as_str()));
            format!("no node is named {id:?}: the nodes are {}", names.join(", "))
        })
    }

    /// Asks the leader first, because its followers are not ready before it is.
    async fn wait_until_ready(&mut self, options: &ClusterOptions) -> Result<(), StartFailure> {
        let client = HttpClient::with(READY_ANSWER_MAX, self.credentials.clone())?;
        let begun = Instant::now();
        let mut next_notice_at = begun + NOTICE_AFTER;
        let mut last_notice = String::new();

        for nth in 0..self.nodes.len() {
            while let Err(reason) = check_ready(&client, &self.nodes[nth].url).await {
                // One that has ended will never be ready.
                if let Some(failure) = self.exit_failure().await {
                    return Err(failure);
                }

                let notice = format!("{} is not ready: {reason}", self.nodes[nth].id);
                if self.quiet && begun.elapsed() >= READY_MAX {
                    return Err(format!("after {}, {notice}", format_duration(READY_MAX)).into());
                }
                if !self.quiet && Instant::now() >= next_notice_at {
                    next_notice_at = Instant::now() + NOTICE_AFTER;
                    if notice != last_notice {
                        let access = self.access(options);
                        print_notice(&notice);
                        print_notice(&format!("still waiting; commands reach the cluster with {access}"));
                    }
                    last_notice = notice;
                }
                sleep(READY_POLL).await;
            }
        }
        Ok(())
    }

    /// The options with which a command reaches the leader as an operator.
    fn access(&self, options: &ClusterOptions) -> String {
        let url = self.credentials.url(self.leader.as_str());
        let ca = options
            .secrets
            .as_ref()
            .map(|secrets| format!(" --ca {}", shell_word(&secrets.ca().to_string_lossy())));
        format!("--url {url}{} --token {}", ca.unwrap_or_default(), self.operator_token())
    }

    /// The admin's token if there is one, and otherwise the cluster's.
    pub(super) fn operator_token(&self) -> String {
        self.credentials.token.as_ref().map_or_else(|| self.cluster_token.clone(), Token::current)
    }

    async fn exit_failure(&mut self) -> Option<StartFailure> {
        let node = self.nodes.iter_mut().find_map(|node| {
            let status = node.child.try_wait().ok().flatten()?;
            node.exit = Some(status);
            Some((node.id.clone(), status, node.tail.clone()))
        });
        let (id, status, tail) = node?;
        // Its pipe may still hold the line that says why.
        let _ = timeout(LAST_LINES_MAX, self.readers.join_next()).await;
        let lines: Vec<String> = tail.lock().iter().cloned().collect();
        let log = lines.join("\n");
        Some(StartFailure {
            is_port_taken: log.contains(PORT_TAKEN),
            message: match self.quiet {
                true => format!("{id} ended before the cluster was ready ({status}):\n{log}"),
                false => format!("{id} ended before the cluster was ready ({status}): see its log above"),
            },
        })
    }

    /// The nodes, the leader first, whether they still run or not.
    pub(crate) fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// The processes, the leader's first.
    #[cfg(feature = "bench")]
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.pid).collect()
    }

    /// Waits until a node ends by itself; `None` when none is left.
    pub(crate) async fn next_exit(&mut self) -> Option<NodeExit> {
        let mut waits: FuturesUnordered<_> = self
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(_, node)| node.is_running())
            .map(async |(nth, node)| (nth, node.child.wait().await))
            .collect();
        let (nth, status) = waits.next().await?;
        drop(waits);
        Some(self.record_exit(nth, status))
    }

    fn record_exit(&mut self, nth: usize, status: std::io::Result<ExitStatus>) -> NodeExit {
        // An error means that this child no longer exists: it has ended, and its exit status is unknown.
        let text = status.as_ref().map_or_else(ToString::to_string, ToString::to_string);
        self.nodes[nth].exit = Some(status.unwrap_or_default());
        NodeExit {
            id: self.nodes[nth].id.clone(),
            is_leader: nth == 0,
            status: text,
            left: self.nodes.iter().filter(|node| node.is_running()).count(),
        }
    }

    /// Stops all nodes and returns when none is left.
    pub(crate) async fn stop(mut self) {
        for node in &self.nodes {
            terminate(&node.child);
        }
        let all_ended = async { while self.next_exit().await.is_some() {} };
        if timeout(STOP_MAX, all_ended).await.is_err() {
            for node in self.nodes.iter_mut().filter(|node| node.is_running()) {
                print_notice(&format!("{} does not stop: killed", node.id));
                let _ = node.child.start_kill();
            }
            while self.next_exit().await.is_some() {}
        }
        let _ = timeout(LAST_LINES_MAX, async { while self.readers.join_next().await.is_some() {} }).await;
    }
}

/// Fails with the reason why a node is not ready.
async fn check_ready(client: &HttpClient, node: &PeerUrl) -> Result<(), String> {
    let response = client.get(&format!("{node}/ready"), &[]).await.map_err(|error| error.to_string())?;
    if response.status == 200 {
        return Ok(());
    }

    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    Err(body["message"].as_str().map_or_else(|| format!("status {}", response.status), str::to_owned))
}

/// Reads a node's log to its end; shows it with the node's name before each line, unless `quiet`.
async fn read_log(log: impl AsyncRead + Unpin, id: String, quiet: bool, tail: Arc<Mutex<VecDeque<String>>>) {
    let mut reader = BufReader::new(log);
    let mut bytes = Vec::new();
    while reader.read_until(b'\n', &mut bytes).await.is_ok_and(|read| read > 0) {
        let line = String::from_utf8_lossy(&bytes).trim_end().to_owned();
        bytes.clear();
        if !quiet {
            say_prefixed(&id, &line);
        }
        let mut tail = tail.lock();
        if tail.len() == TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(line);
    }
}

/// A line about the cluster, among those of its nodes.
pub(super) fn print_notice(line: &str) {
    say_prefixed("cluster", line);
}

fn say_prefixed(id: &str, line: &str) {
    plain_line(&format!("{id:<10} | {line}"));
}
