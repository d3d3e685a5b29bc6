//! Checks the settings that were read. Pure: text in, [`Config`] or all errors out.
//!
//! A check that depends on a wrong setting is skipped, so that one mistake gives one error. Settings that a follower
//! does not use (`WRITE_QUORUM`, delays) are only checked for their form, because nodes often share an environment. A
//! follower refuses `FOLLOWERS`, though: it was meant to be a leader, or got its settings by mistake.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use super::errors::ConfigErrors;
use super::raw::RawConfig;
use super::raw::names::*;
use super::values::{Check, parse_peer};
use super::{BackupConfig, Config, LeaderConfig, Limits, LogFormat, NO_DIRECTORY, ObserveConfig, RoleConfig};
use crate::address::PeerUrl;
use crate::input::QuorumSize;
use crate::mode::Durability;
use crate::security::check_token;
use crate::units::{format_duration, format_size};

/// Followers of one leader, at most.
pub const FOLLOWERS_MAX: usize = 64;

/// Connections of a node, at least: other nodes have some open as well, and a cluster must be able to form.
const CONNECTIONS_MIN: usize = 32;

/// Nodes that may be expected, at most.
pub(super) const EXPECT_NODES_MAX: u64 = FOLLOWERS_MAX as u64 + 1;

/// Characters of a node's name, at most.
const NODE_ID_CHARS_MAX: usize = 64;

/// Characters of a cluster's name, at most.
const CLUSTER_NAME_CHARS_MAX: usize = 255;

/// Bytes in a peer's message beside keys and values.
const MESSAGE_ROOM_BYTES: usize = 64 << 10;

pub(super) const MINUTE: Duration = Duration::from_secs(60);

const HOUR: Duration = Duration::from_secs(3600);

const NO_TIME: Duration = Duration::ZERO;

pub(super) const SHORTEST: Duration = Duration::from_millis(1);

/// Time between heartbeats in raft mode, unless set: two must fit into the shortest election time-out.
const RAFT_HEARTBEAT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeRole {
    Leader,
    Follower,
    Member,
}

/// Checks all settings. `errors` are those that reading them has given already. The system has `available` bytes of memory for the node.
pub(super) fn check(raw: &RawConfig, errors: ConfigErrors, available: usize) -> Result<Config, ConfigErrors> {
    let mut check = Check { raw, errors };
    let role = check.role();
    let port = check.number(&PORT, 0..=u16::MAX);
    let node_id = check.node_id(role, port);
    let host = check.host();
    let mut security = check.security();
    // Certificates then identify the nodes, and tokens the operators.
    security.cluster_token =
        check.cluster_token(host, security.requires_peer_tls() && !security.tokens.is_empty());
    security.closes_without_file = check.closes_without_file(&security);
    check.check_security(&security, role != Some(NodeRole::Member) || check.given(&PEERS).is_some());
    let advertise = check.advertise(role, host);
    let mut limits = check.limits(role);
    let leader = check.leader(role, &mut limits);
    check.not_its_own_follower(&leader, host, port, advertise.as_ref());
    let data_dir = check.data_dir(role, &node_id);
    let member = check.member(role, data_dir.clone().unwrap_or_default(), limits.heartbeat_interval);
    check.voter(role, &member);
    check.expected_nodes(role, &member, host, port, advertise.as_ref());
    let backup = check.backup();
    let mut config = Config {
        node_id,
        host,
        port,
        advertise,
        advertise_client: check.advertise_client(),
        cluster_name: check.cluster_name(),
        security,
        peer_stream: check.switch(&PEER_STREAM),
        consul_api: check.consul_api(&limits),
        worker_threads: check.number(&WORKER_THREADS, 1..=256),
        log: check.log(),
        log_format: check.log_format(),
        role: match role {
            Some(NodeRole::Leader) => RoleConfig::Leader(leader),
            Some(NodeRole::Member) => RoleConfig::Member(member),
            Some(NodeRole::Follower) | None => RoleConfig::Follower,
        },
        is_replica: !check.switch(&VOTER),
        durability: check.durability(),
        data_dir,
        checkpoint_every_bytes: check.snapshot_every_bytes(),
        limits,
        memory: check.memory(available),
        backup,
        observe: check.observe(),
        allow_faults: check.switch(&ALLOW_FAULTS),
        allowed_hosts: check.allowed_hosts(),
        cors_origins: check.cors_origins(),
    };
    config.memory.scale(raw, &mut config);
    if check.errors.errors.is_empty() { Ok(config) } else { Err(check.errors) }
}

impl Check<'_> {
    fn consul_api(&mut self, limits: &Limits) -> bool {
        let consul_api = self.switch(&CONSUL_API);
        self.rule([&CONSUL_API, &MAX_TAIL], !consul_api || limits.max_tail >= 3, || {
            (
                "the end of a session writes three keys at once, so MAX_TAIL must be at least 3".into(),
                "0".into(),
            )
        });
        consul_api
    }

    fn data_dir(&mut self, role: Option<NodeRole>, node_id: &str) -> Option<PathBuf> {
        match self.given(&DATA_DIR) {
            None => Some(format!("./data/{node_id}").into()),
            Some(path) if path.eq_ignore_ascii_case(NO_DIRECTORY) => {
                if role == Some(NodeRole::Member) {
                    self.reject(
                        &DATA_DIR,
                        "a raft member needs a directory, because it must not forget its vote",
                    );
                }
                None
            }
            Some(path) => Some(path.into()),
        }
    }

    fn durability(&mut self) -> Durability {
        self.read(&DURABILITY, |text| text.parse().map_err(|problem| format!("it {problem}")), |_| Ok(()))
    }

    /// The role of the node: given by `ROLE`, or found out by election.
    fn role(&mut self) -> Option<NodeRole> {
        match self.given(&MODE).unwrap_or(MODE.default) {
            "raft" => {
                for (setting, problem, example) in [
                    (
                        &ROLE,
                        "in raft mode the members elect their leader: leave it out",
                        "MODE=raft without ROLE".to_owned(),
                    ),
                    (
                        &FOLLOWERS,
                        "in raft mode a cluster knows its members: leave it out, and name some in PEERS to join",
                        format!("PEERS={}", PEERS.example),
                    ),
                ] {
                    if let Some(value) = self.given(setting) {
                        self.errors.push_with(setting, Some(value), problem, example);
                    }
                }
                return Some(NodeRole::Member);
            }
            "quorum" => {}
            other => {
                let (problem, example) = match other {
                    "grpc" => (
                        "there is no gRPC here, nodes speak HTTP: for an elected leader and a log on disk write raft",
                        "MODE=raft",
                    ),
                    _ => ("there is no such mode: write quorum or raft", "MODE=quorum"),
                };
                self.errors.push_with(&MODE, Some(other), problem, example);
                // Which role there must be depends on it.
                return None;
            }
        }
        match self.given(&ROLE) {
            Some("leader") => return Some(NodeRole::Leader),
            Some("follower") => return Some(NodeRole::Follower),
            Some(_) => self.reject(&ROLE, "it must be leader or follower"),
            None => {
                let belongs_to_raft = [&PEERS, &BOOTSTRAP];
                match belongs_to_raft.into_iter().find(|setting| self.given(setting).is_some()) {
                    Some(other) => self.errors.push_with(
                        &ROLE,
                        None,
                        format!(
                            "it is not set, as quorum mode needs it; {} belongs to raft mode",
                            other.name
                        ),
                        format!("MODE=raft with {}", other.name),
                    ),
                    None => {
                        self.reject(
                            &ROLE,
                            "it is not set: say whether this node is the leader or a follower",
                        );
                    }
                }
            }
        }
        None
    }

    fn node_id(&mut self, role: Option<NodeRole>, port: u16) -> String {
        let (setting, id) = match (self.given(&NODE_ID), self.given(&SERVER_ID)) {
            (Some(id), Some(other)) if id != other => {
                let problem =
                    format!("SERVER_ID={other} says otherwise, and both mean the same: set one of them");
                self.errors.push_with(&NODE_ID, Some(id), problem, format!("NODE_ID={id} without SERVER_ID"));
                return id.to_owned();
            }
            (Some(id), _) => (NODE_ID, id),
            (None, Some(id)) => (SERVER_ID, id),
            (None, None) if role == Some(NodeRole::Leader) => return format!("leader-{port}"),
            (None, None) if role == Some(NodeRole::Member) => return format!("node-{port}"),
            (None, None) => return format!("follower-{port}"),
        };
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if !id.chars().all(is_plain) || id.chars().count() > NODE_ID_CHARS_MAX {
            let problem = format!(
                "it must be at most {NODE_ID_CHARS_MAX} letters, digits, dots, hyphens and underscores"
            );
            self.reject(&setting, problem);
        }
        id.to_owned()
    }

    /// Nearly any text is a name, because the variable may be set for another program already, such as to an ARN.
    fn cluster_name(&mut self) -> Option<String> {
        let name = self.given(&CLUSTER_NAME)?;
        if name.chars().any(char::is_control) || name.chars().count() > CLUSTER_NAME_CHARS_MAX {
            let problem =
                format!("it must be at most {CLUSTER_NAME_CHARS_MAX} characters, without control characters");
            self.reject(&CLUSTER_NAME, problem);
        }
        Some(name.to_owned())
    }

    fn host(&mut self) -> IpAddr {
        let text = self.given(&HOST).unwrap_or(HOST.default);
        let text = if text == "localhost" { HOST.default } else { text.trim_matches(['[', ']']) };
        text.parse().unwrap_or_else(|_| {
            self.reject(&HOST, "it must be an IP address of this machine (0.0.0.0 for all of them)");
            IpAddr::from([127, 0, 0, 1])
        })
    }

    fn cluster_token(&mut self, host: IpAddr, is_optional: bool) -> Option<String> {
        let (token, has_file) = (
            self.given(&CLUSTER_TOKEN).map(quorate_client::raw::trim_token),
            self.given(&CLUSTER_TOKEN_FILE).is_some(),
        );
        // No error repeats the value, which is a secret.
        if let Some(Err(problem)) = token.map(check_token) {
            self.errors.push(&CLUSTER_TOKEN, None, problem);
        } else if token.is_none() && !has_file && !is_optional && !host.to_canonical().is_loopback() {
            let problem = format!(
                "it is not set, and HOST={host} can be reached from elsewhere, where a forged message could shut \
                 out the leader: give all nodes the same secret, or listen on 127.0.0.1"
            );
            self.errors.push(&CLUSTER_TOKEN, None, problem);
        }
        token.map(str::to_owned)
    }

    fn advertise(&mut self, role: Option<NodeRole>, host: IpAddr) -> Option<PeerUrl> {
        let Some(text) = self.given(&ADVERTISE) else {
            if matches!(role, Some(NodeRole::Leader | NodeRole::Member)) && host.is_unspecified() {
                let problem = format!(
                    "it is not set, and HOST={host} is unreachable: name the host and port that other nodes \
                     and clients use"
                );
                self.reject(&ADVERTISE, problem);
            }
            return None;
        };
        match parse_peer(text) {
            Ok(url) if url.host().parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) => {
                self.reject(&ADVERTISE, "this address is unreachable: name a host");
                None
            }
            Ok(url) => Some(url),
            Err(problem) => {
                self.reject(&ADVERTISE, problem);
                None
            }
        }
    }

    /// A leader's settings; of a follower only their form is checked, and that `FOLLOWERS` is not among them.
    /// A `WRITE_TIMEOUT` that is not set grows with `MAX_DELAY`.
    fn leader(&mut self, role: Option<NodeRole>, limits: &mut Limits) -> LeaderConfig {
        let followers = match role {
            Some(NodeRole::Follower) if self.given(&FOLLOWERS).is_some() => {
                let value = self.given(&FOLLOWERS);
                let problem = "only a leader has followers: leave it out, or is this ROLE=leader?";
                let example = "ROLE=follower without FOLLOWERS";
                self.errors.push_with(&FOLLOWERS, value, problem, example);
                Vec::new()
            }
            Some(NodeRole::Follower | NodeRole::Member) | None => Vec::new(),
            Some(NodeRole::Leader) => self.followers(),
        };
        let parse = |text: &str| {
            if text == "0" {
                return Err("a write always waits for a follower, so it must be at least 1".into());
            }
            let quorum =
                text.parse::<QuorumSize>().map(|quorum| quorum.of(followers.len().clamp(1, FOLLOWERS_MAX)));
            let quorum = quorum.ok().filter(|quorum| *quorum <= FOLLOWERS_MAX);
            quorum.ok_or_else(|| format!("it must be a whole number from 1 to {FOLLOWERS_MAX}, or all"))
        };
        let write_quorum = self.read(&WRITE_QUORUM, parse, |_| Ok(()));
        // Wrong by itself: the example must fit these followers.
        let wrong = self.errors.errors.iter_mut().find(|wrong| wrong.variable == WRITE_QUORUM.name);
        if let Some(wrong) = wrong.filter(|_| !followers.is_empty()) {
            wrong.example = format!("WRITE_QUORUM={}", followers.len().div_ceil(2));
        }
        if role == Some(NodeRole::Leader) && write_quorum > followers.len() {
            self.rule_quorum(write_quorum, followers.len());
        }
        let min_delay = self.duration(&MIN_DELAY, NO_TIME..=MINUTE);
        let max_delay = self.duration(&MAX_DELAY, NO_TIME..=MINUTE);
        self.rule([&MIN_DELAY, &MAX_DELAY], min_delay <= max_delay, || {
            let longest = format_duration(max_delay);
            (format!("it is above MAX_DELAY, which is {longest}"), longest)
        });
        // At a follower too, which may share the leader's environment, and relays requests to it.
        if role != Some(NodeRole::Member) && self.given(&WRITE_TIMEOUT).is_none() {
            limits.write_timeout = limits.write_timeout.max(2 * max_delay);
        }
        self.rule([&MAX_DELAY, &WRITE_TIMEOUT], max_delay < limits.write_timeout, || {
            let timeout = format_duration(limits.write_timeout);
            let problem = format!("it must be below WRITE_TIMEOUT, which is {timeout}, or writes time out");
            (problem, format_duration(limits.write_timeout / 2))
        });
        let recovery_wait = self.duration(&RECOVERY_WAIT, NO_TIME..=HOUR);
        LeaderConfig { followers, write_quorum, min_delay, max_delay, recovery_wait }
    }

    fn rule_quorum(&mut self, write_quorum: usize, followers: usize) {
        if self.errors.has(&FOLLOWERS) || self.errors.has(&WRITE_QUORUM) {
            return;
        }
        let there_are = match followers {
            1 => "there is 1 follower".to_owned(),
            n => format!("there are {n} followers"),
        };
        let problem = match self.given(&WRITE_QUORUM) {
            Some(_) => format!("{there_are}: it must be from 1 to {followers}"),
            None => {
                let allowed =
                    if followers == 1 { "1".to_owned() } else { format!("a number from 1 to {followers}") };
                format!("it is not set, which means {write_quorum}, but {there_are}: set it to {allowed}")
            }
        };
        let example = format!("WRITE_QUORUM={}", followers.div_ceil(2));
        self.errors.push_with(&WRITE_QUORUM, self.given(&WRITE_QUORUM), problem, example);
    }

    fn followers(&mut self) -> Vec<PeerUrl> {
        let Some(text) = self.given(&FOLLOWERS) else {
            self.reject(&FOLLOWERS, "it is not set: a leader needs at least one follower");
            return Vec::new();
        };
        let followers = self.addresses(&FOLLOWERS, text, "follower");
        if followers.len() > FOLLOWERS_MAX {
            let problem = format!("{} followers are too many: at most {FOLLOWERS_MAX}", followers.len());
            self.errors.push(&FOLLOWERS, None, problem);
        }
        followers
    }

    fn backup(&mut self) -> BackupConfig {
        let path = |text: Option<&str>| text.map(PathBuf::from);
        BackupConfig {
            restore_from: path(self.given(&RESTORE_FROM)),
            backup_dir: path(self.given(&BACKUP_DIR)),
            backup_every: self.duration(&BACKUP_EVERY, Duration::from_secs(1)..=HOUR * 24 * 365),
            backup_keep: self.number(&BACKUP_KEEP, 1..=100_000),
            backups_max: self.number(&BACKUPS_MAX, 1..=64),
            backup_buffer_bytes: self.size(&BACKUP_BUFFER_BYTES, 1 << 20..=64 << 30),
        }
    }

    fn observe(&mut self) -> ObserveConfig {
        ObserveConfig {
            predict_rows: self.number(&PREDICT_ROWS, 0..=1_000_000),
            probe_reads: self.number(&PROBE_READS, 0..=1_000),
            probe_writes: self.number(&PROBE_WRITES, 0..=5),
        }
    }

    fn not_its_own_follower(
        &mut self,
        leader: &LeaderConfig,
        host: IpAddr,
        port: u16,
        advertise: Option<&PeerUrl>,
    ) {
        let bound = std::net::SocketAddr::new(host, port).to_string();
        let own = [advertise.cloned(), PeerUrl::parse(&bound).ok()];
        if let Some(url) = own.iter().flatten().find(|url| leader.followers.contains(url)) {
            let problem = format!("{url} is this leader itself");
            self.errors.push(&FOLLOWERS, Some(url.as_str()), problem);
        }
    }

    fn log(&mut self) -> String {
        let text = self.given(&LOG).unwrap_or(LOG.default);
        let is_level = |level: &str| {
            ["off", "error", "warn", "info", "debug", "trace"]
                .iter()
                .any(|name| level.eq_ignore_ascii_case(name))
        };
        let directives: Vec<&str> = text.split(',').map(str::trim).collect();

        // The subscriber would take a mistyped level for the name of a target, and log nothing. Spans and
        // fields, which are in brackets, need no level.
        for directive in directives.iter().filter(|directive| !directive.contains('[')) {
            if !is_level(directive.rsplit_once('=').map_or(directive, |(_, level)| level)) {
                let problem = format!("{directive:?} is not a level: off, error, warn, info, debug or trace");
                self.reject(&LOG, problem);
            }
        }

        // The subscriber misreads a directive that begins with a space.
        let filter = directives.join(",");
        if let Err(error) = EnvFilter::try_new(&filter) {
            self.reject(&LOG, error.to_string());
        }
        filter
    }

    fn log_format(&mut self) -> LogFormat {
        match self.given(&LOG_FORMAT).unwrap_or(LOG_FORMAT.default) {
            "json" => LogFormat::Json,
            other => {
                if other != "text" {
                    self.reject(&LOG_FORMAT, "it must be text or json");
                }
                LogFormat::Text
            }
        }
    }

    pub(super) fn limits(&mut self, role: Option<NodeRole>) -> Limits {
        let heartbeat_interval = match self.duration(&HEARTBEAT_INTERVAL, SHORTEST..=MINUTE) {
            _ if role == Some(NodeRole::Member) && self.given(&HEARTBEAT_INTERVAL).is_none() => {
                RAFT_HEARTBEAT
            }
            given_or_default => given_or_default,
        };
        let limits = Limits {
            heartbeat_interval,
            max_missed_heartbeats: self.number(&MAX_MISSED_HEARTBEATS, 1..=1_000),
            max_key_bytes: self.size(&MAX_KEY_BYTES, 1..=1 << 20),
            max_body_bytes: self.size(&MAX_BODY_BYTES, 64..=1 << 30),
            max_peer_body_bytes: self.size(&MAX_PEER_BODY_BYTES, 64..=4 << 30),
            max_json_depth: self.number(&MAX_JSON_DEPTH, 1..=10_000),
            max_number_chars: self.number(&MAX_NUMBER_CHARS, 20..=1 << 30),
            header_timeout: self.duration(&HEADER_TIMEOUT, SHORTEST..=HOUR),
            max_connections: self.number(&MAX_CONNECTIONS, CONNECTIONS_MIN..=1_000_000),
            write_timeout: self.duration(&WRITE_TIMEOUT, SHORTEST..=HOUR),
            read_timeout: self.duration(&READ_TIMEOUT, SHORTEST..=HOUR),
            max_tail: self.number(&MAX_TAIL, 1..=1_000_000_000),
            backlog_max_bytes: self.size(&BACKLOG_MAX_BYTES, 1..=64 << 30),
            batch_max_bytes: self.size(&BATCH_MAX_BYTES, 1..=1 << 30),
            max_waiting_reads: self.number(&MAX_WAITING_READS, 1..=10_000_000),
            max_watches: self.number(&MAX_WATCHES, 0..=1_000_000),
            watch_buffer_bytes: self.size(&WATCH_BUFFER_BYTES, 1 << 10..=1 << 30),
            watch_history_bytes: self.size(&WATCH_HISTORY_BYTES, 1 << 10..=64 << 30),
            txn_ops_max: self.number(&TXN_OPS_MAX, 1..=1_024),
            idempotency_ttl: self
                .duration(&IDEMPOTENCY_TTL, Duration::from_secs(1)..=Duration::from_hours(7 * 24)),
            idempotency_max: self.number(&IDEMPOTENCY_MAX, 1..=1_000_000),
            leases_max: self.number(&LEASES_MAX, 0..=1_000_000),
            shutdown_timeout: self.duration(&SHUTDOWN_TIMEOUT, NO_TIME..=HOUR),
        };
        self.rule([&MAX_BODY_BYTES, &MAX_KEY_BYTES], limits.max_body_bytes > limits.max_key_bytes, || {
            let problem =
                format!("it must be above MAX_KEY_BYTES, which is {}", format_size(limits.max_key_bytes));
            (problem, format_size(limits.max_key_bytes * 2))
        });
        self.rule(
            [&BACKLOG_MAX_BYTES, &MAX_BODY_BYTES],
            limits.backlog_max_bytes >= limits.max_body_bytes,
            || {
                let least = format_size(limits.max_body_bytes);
                (format!("it must hold the largest write: at least MAX_BODY_BYTES, which is {least}"), least)
            },
        );
        let message = limits.batch_max_bytes + limits.max_body_bytes + MESSAGE_ROOM_BYTES;
        let fits = limits.max_peer_body_bytes >= message || self.errors.has(&BATCH_MAX_BYTES);
        self.rule([&MAX_PEER_BODY_BYTES, &MAX_BODY_BYTES], fits, || {
            let least = format_size(message);
            let problem = format!(
                "it must hold a batch and one entry: BATCH_MAX_BYTES, MAX_BODY_BYTES and some room are {least}"
            );
            (problem, least)
        });
        limits
    }
}
