//! Real nodes as real processes, to be killed, frozen and brought back; and a client that knows what it does not know.
//!
//! Each node is a `quorate serve` on loopback, tied to the test's thread as `quorate cluster` ties its nodes to itself:
//! dropped or orphaned, it dies, frozen or not. Only processes started here are ever signalled, and only while their
//! number is surely theirs (an unreaped child keeps it).

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::turns;
use crate::json_text;

/// How long a condition may take to come true: far longer than it does, for machines under load.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(40);
/// Lines of each node's log kept for the report of a failed test.
const LOG_LINES: usize = 40;
/// A busy machine stalls a member for longer than the defaults allow, and its cluster then rejects a write or elects another leader.
/// A write must outlast the slower failover, also with a split vote.
pub(crate) const STEADY_TIMEOUTS: [(&str, &str); 3] =
    [("ELECTION_TIMEOUT_MIN", "500ms"), ("ELECTION_TIMEOUT_MAX", "1200ms"), ("WRITE_TIMEOUT", "5500ms")];
pub(crate) const TOKEN: &str = "known-to-the-nodes-alone";

/// A line past the capture of the test's output.
pub(crate) fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// A text for a test, not a setting of a node.
#[expect(clippy::disallowed_methods, reason = "the test's own knobs; a node's settings are read in config")]
pub(crate) fn text_knob(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// A number for a test.
pub(crate) fn knob(name: &str) -> Option<u64> {
    text_knob(name)?.parse().ok()
}

/// Asks until the answer is `Ok`; fails with the last reason after [`TIME_LIMIT`].
pub(crate) fn until<T>(what: &str, mut ask: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIME_LIMIT;
    loop {
        match ask() {
            Ok(answer) => return answer,
            Err(reason) if Instant::now() > deadline => panic!("not within {TIME_LIMIT:?}: {what}: {reason}"),
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// A port that stays this node's own while the node is down. Bound, though nobody listens, it is handed out neither to
/// a listener nor to a connection; and because both sides allow reuse, the node can bind it all the same.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) number: u16,
    _held: Arc<TcpSocket>,
}

impl Port {
    /// From below the ports that the system hands out. One of those may belong to a node of `quorate cluster --base-port 0` that is
    /// down or has yet to start, which would bind it all the same too.
    pub(crate) fn take() -> Port {
        // Tests that choose their own ports begin above these.
        const PORTS: Range<u16> = 11_000..17_000;
        // In turn, so that a port is not reused while nodes still call it. Each process begins elsewhere.
        static NEXT: LazyLock<AtomicUsize> = LazyLock::new(|| fastrand::usize(..PORTS.len()).into());
        let next = || PORTS.clone().nth(NEXT.fetch_add(1, Ordering::Relaxed) % PORTS.len());
        let take = |number| {
            let held = TcpSocket::new_v4().unwrap();
            // On all addresses: some nodes listen at others than 127.0.0.1, and some clients connect from others.
            held.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, number))).ok()?;
            // Only now, so that binding fails for a port that another test holds.
            held.set_reuseaddr(true).unwrap();
            Some(Port { number, _held: Arc::new(held) })
        };
        PORTS.into_iter().find_map(|_| take(next()?)).expect("a free port")
    }

    /// Two ports that follow each other.
    pub(crate) fn take_pair() -> [Port; 2] {
        let mut pairs = std::iter::repeat_with(|| [Port::take(), Port::take()]);
        pairs.find(|[first, second]| first.number + 1 == second.number).unwrap()
    }
}

/// A URL where nobody listens. Its port stays taken, or another server of the tests could get it.
pub(crate) fn dead_url() -> String {
    static PORT: LazyLock<Port> = LazyLock::new(Port::take);
    format!("http://127.0.0.1:{}", PORT.number)
}

/// This build.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// One node, running or not.
pub(crate) struct Process {
    /// The binary for the next start.
    pub(crate) program: String,
    pub(crate) working_directory: PathBuf,
    host: Ipv4Addr,
    port: Port,
    env: BTreeMap<String, String>,
    /// The limit of file descriptors for the next start.
    descriptors: Option<u32>,
    child: Option<Child>,
    log: Arc<Mutex<VecDeque<String>>>,
    /// Fills `log`, until the process has ended.
    log_reader: Option<JoinHandle<()>>,
}

impl Process {
    fn new(env: &[(&str, &str)]) -> Process {
        let port = Port::take();
        let mut process = Process {
            program: PROGRAM.into(),
            working_directory: ".".into(),
            host: Ipv4Addr::LOCALHOST,
            port,
            env: BTreeMap::new(),
            descriptors: None,
            child: None,
            log: Arc::default(),
            log_reader: None,
        };
        let number = process.port.number.to_string();
        let always = [
            ("HOST", "127.0.0.1"),
            ("CLUSTER_TOKEN", TOKEN),
            ("ALLOW_ANONYMOUS", "1"),
            ("RECOVERY_WAIT", "1s"),
            ("PORT", &number),
        ];
        for (name, value) in always.iter().chain(env) {
            process.set(name, value);
        }
        process
    }

    /// A setting for the next start.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.env.insert(name.into(), value.into());
    }

    /// No such setting, from the next start on.
    pub(crate) fn unset(&mut self, name: &str) {
        self.env.remove(name);
    }

    /// The same, only if it has this value.
    pub(crate) fn unset_if(&mut self, name: &str, value: &str) {
        self.env.retain(|other, own| (other.as_str(), own.as_str()) != (name, value));
    }

    /// A limit of file descriptors, soft and hard, from the next start on.
    pub(crate) fn limit_descriptors(&mut self, limit: u32) {
        self.descriptors = Some(limit);
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        SocketAddr::from((self.host, self.port.number))
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.addr())
    }

    pub(crate) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Starts it, under the port and the settings it has.
    pub(crate) fn start(&mut self) {
        self.start_with_log(Stdio::piped());
    }

    /// Starts it with its log to `stderr`, which is kept only if it is a pipe made for it.
    pub(crate) fn start_with_log(&mut self, stderr: Stdio) {
        assert!(self.child.is_none(), "it runs already");
        super::signals::reset_for_children();
        let mut command = match self.descriptors {
            None => Command::new(&self.program),
            Some(limit) => {
                let mut shell = Command::new("/bin/sh");
                shell.args(["-c", &format!("ulimit -n {limit} && exec \"$0\" \"$@\""), &self.program]);
                shell
            }
        };
        let value = |name: &str| self.env.get(name).map_or("", String::as_str);
        // That spares a founder the second for which it listens. A test of that second sets `BOOTSTRAP=0`.
        let founds = value("MODE") == "raft" && value("PEERS").is_empty() && value("EXPECT_NODES").is_empty();
        // Most tests want a node to forget when it is killed. An empty value gives the default.
        let in_memory = [("DATA_DIR", ":memory:"), ("DURABILITY", "memory")];
        let mut child = command
            .args(["serve", "--die-with-parent", &std::process::id().to_string()])
            .env_clear()
            .current_dir(&self.working_directory)
            .envs(founds.then_some(("BOOTSTRAP", "1")))
            .envs(in_memory.into_iter().filter(|_| value("MODE") != "raft"))
            .envs(&self.env)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .unwrap();
        let (stderr, log) = (child.stderr.take(), self.log.clone());
        self.log_reader = Some(std::thread::spawn(move || {
            let Some(stderr) = stderr else { return };
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                let mut log = log.lock();
                if log.len() == LOG_LINES {
                    log.pop_front();
                }
                log.push_back(line);
            }
        }));
        self.child = Some(child);
    }

    /// Starts it at any free port, with all else as it is.
    pub(crate) fn start_at_another_port(&mut self) {
        self.move_to_another_port();
        self.start();
    }

    /// It will start at any free port.
    pub(crate) fn move_to_another_port(&mut self) {
        assert!(self.child.is_none(), "it runs");
        self.port = Port::take();
        self.set("PORT", &self.port.number.to_string());
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().unwrap().id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.pid().cast_signed()).unwrap(), signal).unwrap();
    }

    /// kill -9, and its end.
    pub(crate) fn kill(&mut self) {
        let mut child = self.child.take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        self.log.lock().push_back("---- killed ----".into());
    }

    /// SIGSTOP. Returns when it has come to rest.
    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
        until("the process is stopped", || {
            let stat = self.proc_file("stat");
            let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
            if state == Some('T') { Ok(()) } else { Err(stat) }
        });
    }

    /// SIGCONT.
    pub(crate) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// SIGTERM.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// SIGTERM, and its end with success.
    pub(crate) fn stop(&mut self) {
        self.terminate();
        assert!(self.exit().success());
    }

    /// Waits for its end.
    pub(crate) fn exit(&mut self) -> ExitStatus {
        until("the process ends", || self.has_ended().ok_or_else(|| "it runs".to_owned()))
    }

    /// Whether it has ended by itself, and how. Its log is complete then, and it can be started again.
    pub(crate) fn has_ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().unwrap()?;
        self.child = None;
        self.log_reader.take().unwrap().join().unwrap();
        Some(status)
    }

    fn proc_file(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.pid())).unwrap()
    }

    /// The last lines of its log. While it runs they lag behind its responses, so a test that expects a
    /// line calls `wait_for_log`.
    pub(crate) fn log(&self) -> String {
        self.log.lock().iter().cloned().collect::<Vec<_>>().join("\n")
    }

    /// Waits until its log has a line with this text: it is written by a thread of its own, soon but not at once.
    pub(crate) fn wait_for_log(&self, text: &str) {
        until("it is in the log", || {
            let log = self.log();
            if log.contains(text) { Ok(()) } else { Err(format!("{text:?} is not in {log}")) }
        });
    }

    /// A line of its `/proc/<pid>/status` that counts memory (`VmRSS`, `VmHWM`), in MB.
    pub(crate) fn memory_mb(&self, name: &str) -> f64 {
        let status = self.proc_file("status");
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let kib: f64 = line.trim_matches([':', '\t', ' ']).trim_end_matches(" kB").parse().unwrap();
        kib * 1024.0 / 1e6
    }

    /// Asks for something on a connection of its own.
    pub(crate) fn get(&self, target: &str) -> Result<Answer, String> {
        let mut client = Client::new(self.addr(), TIME_LIMIT);
        client.send("GET", target, None).map_err(|silence| silence.to_string())
    }

    pub(crate) fn post(&self, target: &str, body: &Value) -> Result<Answer, String> {
        let mut client = Client::new(self.addr(), TIME_LIMIT);
        client.send("POST", target, Some(&body.to_string())).map_err(|silence| silence.to_string())
    }

    /// `query` is empty, or begins with `?`.
    pub(crate) fn try_write(&self, query: &str, key: &str, value: impl Serialize) -> Answer {
        self.post(&format!("/write{query}"), &json!({"key": key, "value": value})).unwrap()
    }

    /// A write that must be acknowledged. Returns its version.
    #[track_caller]
    pub(crate) fn write(&self, query: &str, key: &str, value: impl Serialize) -> u64 {
        self.try_write(query, key, value).ok()["version"].as_u64().unwrap()
    }

    /// Repeats a write until it is acknowledged, so it may be stored more than once.
    pub(crate) fn write_eventually(&self, key: &str, value: impl Serialize) {
        until("a write is acknowledged", || {
            match self.post("/write", &json!({"key": key, "value": value}))? {
                Answer { status: 200, .. } => Ok(()),
                answer => Err(format!("{answer:?}")),
            }
        });
    }

    pub(crate) fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.text("GET", "/metrics", None);
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("{name} is not in {text}")).parse().unwrap()
    }

    /// Sends a write and does not wait for its answer, which may come as long as the connection is kept.
    pub(crate) fn begin_write(&self, body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.addr()).unwrap();
        let (addr, length) = (self.addr(), body.len());
        let head = format!(
            "POST /write HTTP/1.1\r\nhost: {addr}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
        );
        stream.write_all(format!("{head}{body}").as_bytes()).unwrap();
        stream
    }

    /// Asks for something, or sends a body as it is. Returns the status, and the body as it came.
    pub(crate) fn text(&self, method: &str, target: &str, body: Option<&str>) -> (u16, String) {
        Client::new(self.addr(), TIME_LIMIT).send_text(method, target, body).unwrap()
    }

    /// Waits until it can do its role.
    pub(crate) fn wait_ready(&self) {
        until("the node is ready", || match self.get("/ready")? {
            Answer { status: 200, .. } => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
    }

    pub(crate) fn health(&self) -> Value {
        self.get("/health").unwrap().body
    }

    /// All it holds.
    pub(crate) fn data(&self) -> Result<Data, String> {
        Process::data_of(self.addr(), TIME_LIMIT)
    }

    /// All that the node there holds, if it answers in time.
    pub(crate) fn data_of(addr: SocketAddr, time_limit: Duration) -> Result<Data, String> {
        let answer = Client::new(addr, time_limit).send("GET", "/data?consistency=local", None);
        let answer = answer.map_err(|silence| silence.to_string())?;
        let Some(entries) = answer.body["data"].as_object() else { return Err(format!("{answer:?}")) };
        let number = |value: &Value| value.as_u64().unwrap();
        let held = entries.iter();
        Ok(held
            .map(|(key, held)| {
                (
                    key.clone(),
                    (number(&held["version"]), json_text::number_in(&held["value"].to_string()).unwrap()),
                )
            })
            .collect())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            say(&format!("---- {:?} at {}:\n{}", self.env.get("ROLE"), self.url(), self.log()));
        }
    }
}

/// What a node holds: key → (version, number of the write).
pub(crate) type Data = BTreeMap<String, (u64, u64)>;

/// A cluster of processes. In quorum mode node 0 is the leader, the followers come next, then what a test adds.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Process>,
    pub(crate) kills: usize,
}

impl Cluster {
    /// A leader with that many followers, all ready. `settings` are for all of them.
    pub(crate) fn start(followers: usize, write_quorum: usize, settings: &[(&str, &str)]) -> Cluster {
        turns::take_one();
        let mut cluster = Cluster { nodes: vec![Process::new(&[("ROLE", "leader")])], kills: 0 };
        for (name, value) in settings {
            cluster.nodes[0].set(name, value);
        }
        for _ in 0..followers {
            cluster.add_follower(settings);
        }
        let all: Vec<usize> = (1..=followers).collect();
        cluster.configure_leader(0, &all, write_quorum);
        cluster.nodes[0].start();
        cluster.nodes.iter().for_each(Process::wait_ready);
        cluster
    }

    /// The same with a directory for each follower below `folder`, and none of them started.
    pub(crate) fn with_disks(
        followers: usize,
        write_quorum: usize,
        folder: &std::path::Path,
        settings: &[(&str, &str)],
    ) -> Cluster {
        turns::take_one();
        let mut nodes = vec![Process::new(&[("ROLE", "leader")])];
        nodes.extend((1..=followers).map(|nth| {
            Process::new(&[
                ("ROLE", "follower"),
                ("DATA_DIR", &folder.join(format!("f{nth}")).to_string_lossy()),
            ])
        }));
        nodes.iter_mut().for_each(|node| settings.iter().for_each(|(name, value)| node.set(name, value)));
        let mut cluster = Cluster { nodes, kills: 0 };
        cluster.configure_leader(0, &Vec::from_iter(1..=followers), write_quorum);
        cluster
    }

    /// So many nodes of raft mode, none of them started, with data in a folder each below `folder`. The first forms a cluster
    /// when it is started, the others ask all of them to let them join.
    pub(crate) fn members(count: usize, folder: &std::path::Path, settings: &[(&str, &str)]) -> Cluster {
        turns::take_one();
        // Without a token anybody may change the members, on loopback.
        let mut nodes: Vec<Process> =
            (0..count).map(|_| Process::new(&[("MODE", "raft"), ("CLUSTER_TOKEN", "")])).collect();
        let urls: Vec<String> = nodes.iter().map(Process::url).collect();
        for (nth, node) in nodes.iter_mut().enumerate() {
            let name = format!("n{nth}");
            node.set("NODE_ID", &name);
            node.set("DATA_DIR", &folder.join(name).to_string_lossy());
            node.set("PEERS", &if nth == 0 { String::new() } else { urls.join(",") });
            if count > 1 && !settings.iter().any(|(name, _)| name.starts_with("ELECTION_TIMEOUT")) {
                STEADY_TIMEOUTS.iter().for_each(|(name, value)| node.set(name, value));
            }
            settings.iter().for_each(|(name, value)| node.set(name, value));
        }
        Cluster { nodes, kills: 0 }
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// One more follower, started; nobody leads it yet.
    pub(crate) fn add_follower(&mut self, settings: &[(&str, &str)]) -> usize {
        let mut process = Process::new(&[("ROLE", "follower")]);
        for (name, value) in settings {
            process.set(name, value);
        }
        process.start();
        self.nodes.push(process);
        self.nodes.len() - 1
    }

    /// One more leader, not started.
    pub(crate) fn add_leader(&mut self, followers: &[usize], write_quorum: usize) -> usize {
        self.nodes.push(Process::new(&[("ROLE", "leader")]));
        let leader = self.nodes.len() - 1;
        self.configure_leader(leader, followers, write_quorum);
        leader
    }

    /// A node that is set up like `node`, its port included; not started.
    pub(crate) fn twin(&self, node: usize) -> Process {
        let Process { host, port, env, .. } = &self.nodes[node];
        Process {
            program: PROGRAM.into(),
            working_directory: ".".into(),
            host: *host,
            port: port.clone(),
            env: env.clone(),
            descriptors: None,
            child: None,
            log: Arc::default(),
            log_reader: None,
        }
    }

    /// A node, which is not running, will start at the port of node 0 on another loopback address.
    pub(crate) fn move_to_host(&mut self, node: usize, host: Ipv4Addr) {
        let port = self.nodes[0].port.clone();
        let node = &mut self.nodes[node];
        node.set("HOST", &host.to_string());
        node.set("PORT", &port.number.to_string());
        (node.host, node.port) = (host, port);
    }

    /// Two nodes, which are not running, will start at each other's port.
    pub(crate) fn exchange_ports(&mut self, one: usize, other: usize) {
        let (at_one, at_other) = (self.nodes[one].port.clone(), self.nodes[other].port.clone());
        for (node, port) in [(one, at_other), (other, at_one)] {
            self.nodes[node].set("PORT", &port.number.to_string());
            self.nodes[node].port = port;
        }
    }

    /// Followers and quorum for the next start of a leader.
    pub(crate) fn configure_leader(&mut self, leader: usize, followers: &[usize], write_quorum: usize) {
        let urls: Vec<String> = followers.iter().map(|node| self.nodes[*node].url()).collect();
        self.nodes[leader].set("FOLLOWERS", &urls.join(","));
        self.nodes[leader].set("WRITE_QUORUM", &write_quorum.to_string());
    }

    /// kill -9, all before any of them is waited for.
    pub(crate) fn kill(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].signal(Signal::KILL));
        nodes.iter().for_each(|node| self.nodes[*node].kill());
        self.kills += nodes.len();
    }

    pub(crate) fn restart(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].start());
    }

    /// Waits until all nodes are up and know their leader.
    pub(crate) fn leader_of_all(&self) -> usize {
        until("the cluster is whole", || {
            let mut leader = Err("no leader".to_owned());
            for (nth, node) in self.nodes.iter().enumerate() {
                let health = node.get("/health")?.body;
                if node.get("/ready")?.status != 200 || health["role"] == "learner" {
                    return Err(health.to_string());
                }
                if health["role"] == "leader"
                    && health["followers"].as_array().is_some_and(|all| all.len() + 1 == self.nodes.len())
                {
                    leader = Ok(nth);
                }
            }
            leader
        })
    }

    /// Waits until `leader` serves and all its followers are up and complete.
    pub(crate) fn wait_whole(&self, leader: usize) {
        let begun = Instant::now();
        until("all followers are up and complete", || {
            // Until it hears from a follower that has restarted, a leader reports the state of the earlier start.
            let waited_ms = begun.elapsed().as_millis();
            let status = self.nodes[leader].get("/api/status")?.body;
            let is_stale =
                |node: &Value| node["last_contact_ms"].as_u64().is_some_and(|ms| u128::from(ms) >= waited_ms);
            if status["nodes"].as_array().is_none_or(|nodes| nodes.iter().any(is_stale)) {
                return Err(status.to_string());
            }
            let health = self.nodes[leader].get("/health")?.body;
            if health["status"] == "healthy" { Ok(()) } else { Err(health.to_string()) }
        });
    }

    /// Waits until all `nodes` hold the same and have seen the same versions, without a write that would help. Returns
    /// what they hold.
    pub(crate) fn converged(&self, nodes: &[usize]) -> Data {
        until("all nodes hold the same", || {
            let first = self.state(nodes[0])?;
            for node in &nodes[1..] {
                let other = self.state(*node)?;
                if other != first {
                    let differs = |(key, held): &(&String, &(u64, u64))| other.1.get(*key) != Some(*held);
                    return Err(format!(
                        "node {node} is at version {}, node {} at {}; of {} and {} keys these differ: {:?}",
                        other.0,
                        nodes[0],
                        first.0,
                        other.1.len(),
                        first.1.len(),
                        first.1.iter().filter(differs).take(5).collect::<Vec<_>>()
                    ));
                }
            }
            Ok(first.1)
        })
    }

    fn state(&self, node: usize) -> Result<(u64, Data), String> {
        let health = self.nodes[node].get("/health")?.body;
        Ok((health["version"].as_u64().unwrap(), self.nodes[node].data()?))
    }

    /// What `leader` says about `follower` in /health.
    pub(crate) fn follower_health(&self, leader: usize, follower: usize) -> Value {
        let (health, url) = (self.nodes[leader].health(), self.nodes[follower].url());
        let followers = health["followers"].as_array().unwrap();
        followers.iter().find(|health| health["url"] == url).unwrap().clone()
    }

    /// Runs `quorate recover` against a leader.
    pub(crate) fn accept_loss(&self, leader: usize, epoch: &str) -> Output {
        let url = self.nodes[leader].url();
        Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["recover", "--accept-loss", epoch, "--url", &url])
            .env_clear()
            .env("CLUSTER_TOKEN", TOKEN)
            .output()
            .unwrap()
    }
}

/// An answer, whatever its status.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) body: Value,
}

impl Answer {
    /// The body of a response that must be 200.
    #[track_caller]
    pub(crate) fn ok(self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.body
    }
}

/// No answer, and what is known all the same.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Silence {
    /// There was no connection: nothing can have been stored.
    #[error("not sent: {0}")]
    NotSent(ErrorKind),
    /// The request, or a part of it, left; nobody knows the outcome of it.
    #[error("no answer: {0}")]
    Unknown(ErrorKind),
}

/// A client with one kept connection. It never sends a request twice.
pub(crate) struct Client {
    addr: SocketAddr,
    time_limit: Duration,
    stream: Option<BufReader<TcpStream>>,
}

impl Client {
    pub(crate) fn new(addr: SocketAddr, time_limit: Duration) -> Client {
        Client { addr, time_limit, stream: None }
    }

    pub(crate) fn send(&mut self, method: &str, target: &str, body: Option<&str>) -> Result<Answer, Silence> {
        let (status, text) = self.send_text(method, target, body)?;
        let body = serde_json::from_str(&text).map_err(|_| Silence::Unknown(ErrorKind::InvalidData))?;
        Ok(Answer { status, body })
    }

    /// The same. Returns the status, and the body as it came.
    pub(crate) fn send_text(
        &mut self,
        method: &str,
        target: &str,
        body: Option<&str>,
    ) -> Result<(u16, String), Silence> {
        let mut stream = match self.stream.take().filter(is_open) {
            Some(stream) => stream,
            None => self.connect().map_err(|error| Silence::NotSent(error.kind()))?,
        };
        let body = body.unwrap_or_default();
        let length = body.len();
        let request = format!(
            "{method} {target} HTTP/1.1\r\nhost: {}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}",
            self.addr
        );
        let unknown = |error: std::io::Error| Silence::Unknown(error.kind());
        stream.get_mut().write_all(request.as_bytes()).map_err(unknown)?;
        let (answer, is_kept) = read_answer(&mut stream).map_err(unknown)?;
        self.stream = is_kept.then_some(stream);
        Ok(answer)
    }

    fn connect(&self) -> std::io::Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect_timeout(&self.addr, self.time_limit)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(self.time_limit))?;
        Ok(BufReader::new(stream))
    }
}

/// Whether a kept connection is still there: a request sent into one that has ended would count as unknown.
fn is_open(stream: &BufReader<TcpStream>) -> bool {
    let stream = stream.get_ref();
    let is_open = stream.set_nonblocking(true).is_ok()
        && stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    is_open && stream.set_nonblocking(false).is_ok()
}

/// An answer, and whether another request may follow on the connection.
fn read_answer(stream: &mut impl BufRead) -> std::io::Result<((u16, String), bool)> {
    let line = read_line(stream)?;
    let status = line.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or(ErrorKind::InvalidData)?;
    let (mut length, mut is_chunked, mut is_kept) = (0, false, true);
    loop {
        let line = read_line(stream)?.to_ascii_lowercase();
        match line.split_once(": ") {
            _ if line.is_empty() => break,
            Some(("content-length", value)) => length = value.parse().map_err(|_| ErrorKind::InvalidData)?,
            Some(("transfer-encoding", "chunked")) => is_chunked = true,
            Some(("connection", "close")) => is_kept = false,
            _ => {}
        }
    }
    let mut body = Vec::new();
    loop {
        if is_chunked {
            length = usize::from_str_radix(&read_line(stream)?, 16).map_err(|_| ErrorKind::InvalidData)?;
        }
        let start = body.len();
        body.resize(start + length, 0);
        stream.read_exact(&mut body[start..])?;
        if is_chunked {
            read_line(stream)?;
        }
        if !is_chunked || length == 0 {
            break;
        }
    }
    let body = String::from_utf8(body).map_err(|_| ErrorKind::InvalidData)?;
    Ok(((status, body), is_kept))
}

fn read_line(stream: &mut impl BufRead) -> std::io::Result<String> {
    let mut line = String::new();
    if stream.read_line(&mut line)? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(line.trim_end().to_owned())
}
