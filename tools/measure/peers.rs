//! Who is measured: which processes make a cluster, when it is ready, what it has used of the processors, and its end.
//!
//! Ports are of the system's choice and on loopback. Nobody needs the data afterwards, so nodes are simply killed: by
//! their parent when the cluster is dropped, and by the kernel if the parent dies in any other way (`setpriv
//! --pdeathsig`). What nodes keep on disk is in a folder of the cluster's own, which goes with it.
//!
//! Owns the child processes. Refuses to know what is sent to them, and what the figures mean.

use std::fmt::{self, Display, Formatter};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use nix::sys::signal::{self, Signal};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use quorate::bench::cost;

use crate::rows::{DELAY, Disks, Work};

/// Time for a cluster to be ready, and between two looks.
const READY_MAX: Duration = Duration::from_secs(30);
const READY_POLL: Duration = Duration::from_millis(10);
/// Time for one answer to the question whether a node is ready.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Someone may take a port between our finding it free and a node's taking it: then others are tried.
const STARTS: usize = 3;

/// A system that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Peer {
    /// This project.
    Quorate,
    /// Valkey with replicas: `SET`, and `WAIT` or `WAITAOF`.
    Valkey,
    /// Redis in the place of Valkey, which redis-py's client-side cache rejects.
    Redis,
    /// This project in raft mode: on the disks of a majority.
    Raft,
    /// etcd through its JSON gateway.
    Etcd,
    /// etcd through its native gRPC.
    EtcdGrpc,
}

impl Peer {
    /// Whether it is this project, and not another one.
    pub(super) fn is_own(self) -> bool {
        matches!(self, Peer::Quorate | Peer::Raft)
    }

    /// Whether it is etcd, through either protocol.
    pub(super) fn is_etcd(self) -> bool {
        matches!(self, Peer::Etcd | Peer::EtcdGrpc)
    }

    /// Whether it syncs a write to disk before it answers.
    pub(super) fn is_durable(self) -> bool {
        matches!(self, Peer::Raft | Peer::Etcd | Peer::EtcdGrpc)
    }
}

impl Display for Peer {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.pad(match self {
            Peer::Quorate => "quorate",
            Peer::Valkey => "valkey",
            Peer::Redis => "redis",
            Peer::Raft => "raft",
            Peer::Etcd => "etcd",
            Peer::EtcdGrpc => "etcd-grpc",
        })
    }
}

/// Where the programs are, and what the nodes of this project get beside what the work asks for.
#[derive(Clone)]
pub(super) struct Programs {
    pub quorate: PathBuf,
    pub valkey: PathBuf,
    pub redis: PathBuf,
    pub etcd: PathBuf,
    pub etcd_flags: &'static [&'static str],
    pub python: PathBuf,
    /// Where folders for nodes' data are made: on a disk, not in memory.
    pub data: PathBuf,
    pub settings: Vec<(String, String)>,
}

impl Programs {
    /// The program that runs the nodes of a system.
    pub(super) fn of(&self, peer: Peer) -> &Path {
        match peer {
            Peer::Quorate | Peer::Raft => &self.quorate,
            Peer::Valkey => &self.valkey,
            Peer::Redis => &self.redis,
            Peer::Etcd | Peer::EtcdGrpc => &self.etcd,
        }
    }

    /// The version that this program reports. `None` if it does not run.
    pub(super) fn version(&self, peer: Peer) -> Option<String> {
        let output = Command::new(self.of(peer)).arg("--version").output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let mut words = text.split([' ', '=', '\n']);
        words.find(|word| word.starts_with(|first: char| first.is_ascii_digit())).map(str::to_owned)
    }
}

/// A running cluster.
pub(super) struct Cluster {
    peer: Peer,
    /// Where the load goes.
    pub leader: SocketAddr,
    /// The leader first.
    nodes: Vec<(SocketAddr, Child)>,
    /// What starts each of them.
    commands: Vec<Command>,
    /// Holds the data of all nodes.
    pub folder: PathBuf,
}

impl Cluster {
    /// Starts what this peer needs for this work, and returns when it is ready.
    pub(super) fn start(peer: Peer, work: &Work, programs: &Programs) -> Result<Cluster, String> {
        let mut failure = String::new();
        for _ in 0..STARTS {
            match Cluster::try_start(peer, work, programs) {
                Ok(cluster) => return Ok(cluster),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn try_start(peer: Peer, work: &Work, programs: &Programs) -> Result<Cluster, String> {
        let count = work.followers + 1;
        let addresses = free_addresses(count).map_err(|error| format!("no free ports: {error}"))?;
        let leader = addresses[0];
        let folder = programs.data.join(format!("measured-{}-{}", std::process::id(), leader.port()));
        let mut cluster = Cluster { peer, leader, nodes: Vec::new(), commands: Vec::new(), folder };
        // etcd's nodes talk to each other on ports of their own.
        let peer_ports = if peer.is_etcd() { count } else { 0 };
        let peer_ports = free_addresses(peer_ports).map_err(|error| format!("no free ports: {error}"))?;
        let followers: Vec<String> = addresses[1..].iter().map(ToString::to_string).collect();
        for (nth, address) in addresses.iter().enumerate() {
            let mut command = command_that_ends_with_us();
            let directory = cluster.folder.join(format!("n{nth}"));
            match peer {
                Peer::Quorate => {
                    let data = if work.disks == Disks::None { PathBuf::from(":memory:") } else { directory };
                    command.env("DATA_DIR", data);
                    quorate(&mut command, nth, address.port(), &followers, work, programs);
                }
                Peer::Valkey | Peer::Redis => {
                    valkey(command.arg(programs.of(peer)), nth, address.port(), leader.port());
                    if work.disks != Disks::None {
                        std::fs::create_dir_all(&directory)
                            .map_err(|error| format!("no directory: {error}"))?;
                        let sync = if work.disks == Disks::Synced { "always" } else { "everysec" };
                        command.args(["--appendonly", "yes", "--appendfsync", sync, "--dir"]).arg(directory);
                    }
                }
                Peer::Raft => raft(&mut command, nth, &addresses, &cluster.folder, programs),
                Peer::Etcd | Peer::EtcdGrpc => {
                    command.arg(&programs.etcd).args(programs.etcd_flags);
                    etcd(&mut command, nth, *address, &peer_ports, &cluster.folder)
                }
            }
            if peer.is_etcd() {
                // It says a lot, and none of it is about what is measured.
                command.stderr(Stdio::null());
            }
            cluster.nodes.push((*address, start(&mut command)?));
            cluster.commands.push(command);
        }
        cluster.wait_until_ready()?;
        if let Some(leader) = addresses.iter().find(|address| leads(peer, **address)) {
            cluster.leader = *leader;
        }
        Ok(cluster)
    }

    /// Waits until every node is ready.
    pub(super) fn wait_until_ready(&mut self) -> Result<(), String> {
        let end = Instant::now() + READY_MAX;
        let (peer, replicas) = (self.peer, self.nodes.len() - 1);
        for (nth, (address, child)) in self.nodes.iter_mut().enumerate() {
            // The first of Valkey knows its replicas, every member of a raft cluster knows all the others.
            let others = if nth == 0 || peer == Peer::Raft { replicas } else { 0 };
            while !is_ready(peer, *address, others) {
                if let Ok(Some(status)) = child.try_wait() {
                    return Err(format!("node {nth} of {peer} has ended: {status}"));
                }
                if Instant::now() > end {
                    return Err(format!("node {nth} of {peer} was not ready within {READY_MAX:?}"));
                }
                std::thread::sleep(READY_POLL);
            }
        }
        Ok(())
    }

    /// The addresses of all nodes.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.nodes.iter().map(|(address, _)| *address)
    }

    /// The memory that the leader uses.
    pub(super) fn leader_megabytes(&self) -> Result<f64, String> {
        let leader = self.nodes.iter().position(|(address, _)| *address == self.leader).ok_or("no leader")?;
        self.megabytes(leader)
    }

    /// The memory of a node.
    pub(super) fn megabytes(&self, nth: usize) -> Result<f64, String> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.nodes[nth].1.id()));
        let status = status.map_err(|error| format!("node {nth} is gone: {error}"))?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
        let kib: f64 = kib.and_then(|kib| kib.parse().ok()).ok_or("its memory is not known")?;
        Ok(kib * 1024.0 / 1e6)
    }

    /// The address of a node.
    pub(super) fn address(&self, nth: usize) -> SocketAddr {
        self.nodes[nth].0
    }

    /// Kills a node, which closes its connections.
    pub(super) fn kill(&mut self, nth: usize) {
        kill(&mut self.nodes[nth].1);
    }

    /// Sends a node `SIGTERM`, and waits for its end.
    pub(super) fn stop(&mut self, nth: usize) -> Result<(), String> {
        let (_, child) = &mut self.nodes[nth];
        let told =
            signal::kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).map_err(std::io::Error::from);
        told.and_then(|()| child.wait()).map(drop).map_err(|error| format!("cannot stop node {nth}: {error}"))
    }

    /// Stops all threads of a node. Its connections stay open, and are silent.
    pub(super) fn freeze(&self, nth: usize) -> Result<(), String> {
        let pid = Pid::from_raw(self.nodes[nth].1.id() as i32);
        let stopped =
            signal::kill(pid, Signal::SIGSTOP).and_then(|()| waitpid(pid, Some(WaitPidFlag::WUNTRACED)));
        stopped.map(drop).map_err(|error| format!("cannot freeze node {nth}: {error}"))
    }

    /// Kills these nodes, and then starts them again. They need not be ready yet.
    pub(super) fn restart(&mut self, nodes: &[usize]) -> Result<(), String> {
        nodes.iter().for_each(|nth| kill(&mut self.nodes[*nth].1));
        for nth in nodes {
            self.nodes[*nth].1 = start(&mut self.commands[*nth])?;
        }
        Ok(())
    }

    /// The CPU time of all nodes so far, as the system counts it.
    pub(super) fn cpu(&self) -> Result<Duration, String> {
        let times = self.nodes.iter().map(|(_, child)| cost::cpu_of(&[child.id()]));
        times.sum::<Option<Duration>>().ok_or_else(|| "a node is gone".to_owned())
    }
}

/// A command without a program yet, whose process the kernel kills if this one dies.
pub(super) fn command_that_ends_with_us() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).env_clear();
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

fn start(command: &mut Command) -> Result<Child, String> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn();
    child.map_err(|error| format!("cannot run setpriv: {error}"))
}

fn kill(child: &mut Child) {
    // It may have ended by itself.
    let _ = child.kill();
    let _ = child.wait();
}

/// The injected delays, in microseconds.
fn delay_us(work: &Work) -> (u128, u128) {
    if work.has_delay { (DELAY.min.as_micros(), DELAY.max.as_micros()) } else { (0, 0) }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(|(_, child)| kill(child));
        // It was never made, if nothing goes to disk.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

fn quorate(
    command: &mut Command,
    nth: usize,
    port: u16,
    followers: &[String],
    work: &Work,
    programs: &Programs,
) {
    let node_id = if nth == 0 { "leader".to_owned() } else { format!("follower{nth}") };
    command.arg(&programs.quorate).arg("serve");
    command.env("PORT", port.to_string()).env("NODE_ID", node_id).env("LOG", "warn");
    if nth == 0 {
        let (min, max) = delay_us(work);
        command.env("ROLE", "leader").env("FOLLOWERS", followers.join(","));
        command.envs(work.quorum.map(|quorum| ("WRITE_QUORUM", quorum.to_string())));
        command.env("DURABILITY", if work.disks == Disks::Synced { "disk" } else { "memory" });
        command.env("MIN_DELAY", format!("{min}us")).env("MAX_DELAY", format!("{max}us"));
    } else {
        command.env("ROLE", "follower");
    }
    command.envs(programs.settings.iter().map(|(name, value)| (name, value)));
}

fn raft(command: &mut Command, nth: usize, addresses: &[SocketAddr], folder: &Path, programs: &Programs) {
    command.arg(&programs.quorate).arg("serve");
    command.env("MODE", "raft").env("LOG", "warn");
    command.env("PORT", addresses[nth].port().to_string()).env("NODE_ID", format!("n{nth}"));
    command.env("DATA_DIR", folder.join(format!("n{nth}")));
    if nth > 0 {
        command.env("PEERS", addresses[0].to_string());
    }
    command.envs(programs.settings.iter().map(|(name, value)| (name, value)));
}

fn etcd(command: &mut Command, nth: usize, address: SocketAddr, peers: &[SocketAddr], folder: &Path) {
    let url = |address: SocketAddr| format!("http://{address}");
    let members = peers.iter().enumerate().map(|(nth, peer)| format!("n{nth}={}", url(*peer)));
    command.args(["--name", &format!("n{nth}"), "--log-level", "error"]);
    command.arg("--data-dir").arg(folder.join(format!("n{nth}")));
    command.args(["--listen-client-urls", &url(address), "--advertise-client-urls", &url(address)]);
    command.args(["--listen-peer-urls", &url(peers[nth]), "--initial-advertise-peer-urls", &url(peers[nth])]);
    command.args(["--initial-cluster", &members.collect::<Vec<_>>().join(",")]);
}

fn valkey(command: &mut Command, nth: usize, port: u16, leader_port: u16) {
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
    // Replicas get their first copy at once and over the wire: nothing touches the disk.
    command.args(["--appendonly", "no", "--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"]);
    command.args(["--repl-diskless-load", "swapdb"]);
    if nth > 0 {
        command.args(["--replicaof", "127.0.0.1", &leader_port.to_string()]);
    }
}

/// Addresses of the system's choice. All are held until the last is found, so that they differ.
fn free_addresses(count: usize) -> std::io::Result<Vec<SocketAddr>> {
    let held: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    held.iter().map(TcpListener::local_addr).collect()
}

/// Whether a node answers and, if it is Valkey or a member of a raft cluster, knows that many others.
fn is_ready(peer: Peer, address: SocketAddr, others: usize) -> bool {
    match peer {
        Peer::Valkey | Peer::Redis => {
            let info = ask(address, "INFO replication persistence\r\nQUIT\r\n").unwrap_or_default();
            // A replica begins its append-only file with a rewrite, and confirms no sync until that has ended.
            if info.contains("aof_rewrite_in_progress:1") || info.contains("aof_rewrite_scheduled:1") {
                return false;
            }
            let has_data = info.contains("role:master") || info.contains("master_link_status:up");
            has_data && info.matches("state=online").count() >= others
        }
        Peer::Etcd | Peer::EtcdGrpc => {
            get(address, "/health").is_ok_and(|answer| answer.contains(r#""health":"true""#))
        }
        Peer::Raft => {
            let members = get(address, "/cluster/members").unwrap_or_default();
            members.matches(r#""voter""#).count() > others && answers_ready(address)
        }
        Peer::Quorate => answers_ready(address),
    }
}

fn answers_ready(address: SocketAddr) -> bool {
    get(address, "/ready").is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

/// Whether a node says that it leads. Only where leaders are elected.
pub(super) fn leads(peer: Peer, address: SocketAddr) -> bool {
    match peer {
        Peer::Raft => get(address, "/health").is_ok_and(|answer| answer.contains(r#""role":"leader""#)),
        Peer::Etcd | Peer::EtcdGrpc => {
            let answer = send(address, "POST", "/v3/maintenance/status", "{}").unwrap_or_default();
            let id = |name: &str| answer.split_once(name)?.1.split(['"', ',']).find(|id| id.len() > 1);
            id(r#""member_id":"#).is_some_and(|own| id(r#""leader":"#) == Some(own))
        }
        _ => false,
    }
}

pub(super) fn get(address: SocketAddr, path: &str) -> std::io::Result<String> {
    ask(address, &format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n"))
}

/// Sends a body of JSON, and returns the whole answer.
pub(super) fn send(address: SocketAddr, method: &str, path: &str, body: &str) -> std::io::Result<String> {
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    ask(address, &request)
}

/// Everything that is answered until the other side closes the connection, as this request asks it to.
pub(super) fn ask(address: SocketAddr, request: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_MAX)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
