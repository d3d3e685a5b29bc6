//! Settings: what was read from the environment ([`RawConfig`]) and what was checked ([`Config`]).
//!
//! A node takes its settings from environment variables alone, read here and nowhere else. Wrong ones stop the start
//! with every error at once: the variable, what is wrong, a valid example. [`SETTINGS`] is the table of all of
//! them. This floor knows what a setting may be; what is done with it is the business of the floors above.

mod access;
mod check;
mod defaults;
mod errors;
mod in_force;
mod member;
mod memory;
mod paths;
mod quotes;
mod raw;
mod security;
mod system;
#[cfg(test)]
mod tests;
mod unknown;
mod values;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::address::{ClientUrl, PeerUrl};
use crate::mode::Durability;

pub use crate::units::{format_duration, format_size, parse_duration, parse_size};
pub use check::FOLLOWERS_MAX;
pub use errors::ConfigErrors;
pub(crate) use in_force::InForce;
pub use memory::MemoryConfig;
use raw::RawConfig;
pub use raw::{SETTINGS, Setting};
pub(crate) use system::{available_memory, memory_of_each};
pub(crate) use unknown::check_name;

/// The `DATA_DIR` of a node in quorum mode that keeps nothing on disk.
pub(crate) const NO_DIRECTORY: &str = ":memory:";

/// All settings of a node, checked. They are read once, and passed down from here.
#[derive(Clone, Debug)]
pub struct Config {
    /// `NODE_ID` (or `SERVER_ID`).
    pub node_id: String,
    /// `HOST`.
    pub host: IpAddr,
    /// `PORT`; 0 lets the system choose.
    pub port: u16,
    /// `ADVERTISE`: where other nodes reach this one; `None` means the address it is bound to.
    pub advertise: Option<PeerUrl>,
    /// `ADVERTISE_CLIENT`.
    pub(crate) advertise_client: Option<ClientUrl>,
    /// `CLUSTER_NAME`.
    pub cluster_name: Option<String>,
    /// Tokens and TLS.
    pub security: crate::security::Settings,
    /// `PEER_STREAM`.
    pub peer_stream: bool,
    /// `CONSUL_API`.
    pub consul_api: bool,
    /// `WORKER_THREADS`.
    pub worker_threads: usize,
    /// `LOG`: a filter in the syntax of tracing-subscriber's `EnvFilter`.
    pub log: String,
    /// `LOG_FORMAT`.
    pub log_format: LogFormat,
    /// `MODE` and `ROLE`, and what goes with them.
    pub role: RoleConfig,
    /// `VOTER=0`.
    pub is_replica: bool,
    /// `DURABILITY`.
    pub durability: Durability,
    /// `DATA_DIR`; `None` for [`NO_DIRECTORY`].
    pub data_dir: Option<PathBuf>,
    /// `SNAPSHOT_EVERY_BYTES` in quorum mode.
    pub checkpoint_every_bytes: u64,
    /// Limits and time-outs that every role has.
    pub limits: Limits,
    /// The limits on memory.
    pub memory: MemoryConfig,
    /// Backups, and the one to begin with.
    pub backup: BackupConfig,
    /// The measurements of the node.
    pub observe: ObserveConfig,
    /// `ALLOW_FAULTS`.
    pub allow_faults: bool,
    /// `ALLOWED_HOSTS`, in small letters.
    pub allowed_hosts: Vec<String>,
    /// `CORS_ORIGINS`.
    pub cors_origins: Vec<String>,
}

impl Config {
    /// Checks these variables as `quorate serve` checks its environment. Of a name given twice, the last
    /// counts.
    pub fn from_vars(vars: &[(&str, &str)]) -> Result<Config, ConfigErrors> {
        Loaded::new(BTreeMap::new(), vars).map(|loaded| loaded.config)
    }
}

/// Rows of writes, and what is read and written to check predictions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObserveConfig {
    /// `PREDICT_ROWS`.
    pub predict_rows: usize,
    /// `PROBE_READS`.
    pub probe_reads: u32,
    /// `PROBE_WRITES`. A rate and not a share of the writes, so that an idle cluster is measured too.
    pub probe_writes: u32,
}

/// The backups that are made, and the one that the cluster begins with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// `RESTORE_FROM`.
    pub restore_from: Option<PathBuf>,
    /// `BACKUP_DIR`.
    pub backup_dir: Option<PathBuf>,
    /// `BACKUP_EVERY`.
    pub backup_every: Duration,
    /// `BACKUP_KEEP`.
    pub backup_keep: usize,
    /// `BACKUPS_MAX`.
    pub backups_max: usize,
    /// `BACKUP_BUFFER_BYTES`.
    pub backup_buffer_bytes: usize,
}

/// The form of the lines of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// The settings that only one role needs.
#[derive(Clone, Debug)]
pub enum RoleConfig {
    /// `ROLE=leader`
    Leader(LeaderConfig),
    /// `ROLE=follower`
    Follower,
    /// `MODE=raft`: the members elect who leads.
    Member(MemberConfig),
}

/// The settings that only a leader in quorum mode needs: `1 ≤ write_quorum ≤ followers.len() ≤` [`FOLLOWERS_MAX`], no follower twice.
#[derive(Clone, Debug)]
pub struct LeaderConfig {
    /// `FOLLOWERS`, in the order given.
    pub followers: Vec<PeerUrl>,
    /// `WRITE_QUORUM`.
    pub write_quorum: usize,
    /// `MIN_DELAY`.
    pub min_delay: Duration,
    /// `MAX_DELAY`.
    pub max_delay: Duration,
    /// `RECOVERY_WAIT`.
    pub recovery_wait: Duration,
}

/// The settings that only raft mode needs: [`Limits::heartbeat_interval`] `< election_timeout_min < election_timeout_max`.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// `DATA_DIR`.
    pub data_dir: PathBuf,
    /// `PEERS`, in the order given.
    pub peers: Vec<PeerUrl>,
    /// `BOOTSTRAP`.
    pub bootstrap: bool,
    /// `EXPECT_NODES`; `None`: the node forms a cluster only if `BOOTSTRAP` says so.
    pub expect_nodes: Option<u64>,
    /// `WRITE_QUORUM`; `None`: the followers that a majority needs; `usize::MAX`: all that vote.
    pub write_quorum: Option<usize>,
    /// `ELECTION_TIMEOUT_MIN`.
    pub election_timeout_min: Duration,
    /// `ELECTION_TIMEOUT_MAX`.
    pub election_timeout_max: Duration,
    /// `SNAPSHOT_EVERY`.
    pub snapshot_every: u64,
    /// `SNAPSHOT_EVERY_BYTES`.
    pub snapshot_every_bytes: u64,
    /// `UNSYNCED_MAX_BYTES`.
    pub unsynced_max_bytes: usize,
    /// `SYNCHRONOUS`.
    pub synchronous: Synchronous,
}

/// The way in which a member's commits are synced, in SQLite's words. Anything weaker than `Full` may lose acknowledged writes in a power
/// cut, though not when a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synchronous {
    /// Each commit is on disk before it is acknowledged; the high-water mark is synced after it.
    Full,
    /// SQLite syncs when it moves its log into the database; the high-water mark is not synced.
    Normal,
    /// Nothing is synced.
    Off,
}

impl Synchronous {
    /// As it is written in settings and in SQLite.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Synchronous::Full => "full",
            Synchronous::Normal => "normal",
            Synchronous::Off => "off",
        }
    }
}

/// Limits and time-outs, each an environment variable of the same name in capitals.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Time between heartbeats.
    pub heartbeat_interval: Duration,
    /// Heartbeats in a row that a node may miss before it counts as down.
    pub max_missed_heartbeats: u32,
    /// Bytes of a key.
    pub max_key_bytes: usize,
    /// Bytes of a client's request body.
    pub max_body_bytes: usize,
    /// Bytes of a peer's request body.
    pub max_peer_body_bytes: usize,
    /// Nesting of a JSON body.
    pub max_json_depth: usize,
    /// Characters of a number in a JSON body.
    pub max_number_chars: usize,
    /// Time for a request's head, and again for its body, to arrive.
    pub header_timeout: Duration,
    /// Connections open at a time.
    pub max_connections: usize,
    /// Time for a write to reach its quorum.
    pub write_timeout: Duration,
    /// Time a waiting read may wait.
    pub read_timeout: Duration,
    /// Versions assigned above what `WRITE_QUORUM` complete followers hold contiguously.
    pub max_tail: u64,
    /// Bytes of the backlog.
    pub backlog_max_bytes: usize,
    /// Bytes of entries in one message to a follower (one entry may be larger).
    pub batch_max_bytes: usize,
    /// Reads that wait at a time.
    pub max_waiting_reads: usize,
    /// Watches open at a time.
    pub max_watches: usize,
    /// Bytes of changes that wait for the reader of a watch.
    pub watch_buffer_bytes: usize,
    /// Bytes of changes kept for watches that resume.
    pub watch_history_bytes: usize,
    /// Comparisons of a transaction, and operations in each of its branches.
    pub txn_ops_max: usize,
    /// The time for which the outcome of a request with an `Idempotency-Key` is remembered.
    pub idempotency_ttl: Duration,
    /// Such outcomes, at most.
    pub idempotency_max: usize,
    /// Leases at a time.
    pub leases_max: usize,
    /// Time for open requests to finish when the node stops.
    pub shutdown_timeout: Duration,
}

impl Limits {
    /// The time without an answer after which a node counts as down.
    pub(crate) fn down_after(&self) -> Duration {
        self.heartbeat_interval * self.max_missed_heartbeats
    }
}

/// A node's settings with what there is to say about them.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub config: Config,
    /// All of them as text, without secrets.
    pub in_force: Vec<InForce>,
    /// Variables that look like settings and are none, and valid values that may be mistakes.
    pub warnings: Vec<String>,
}

impl Loaded {
    /// The settings in this process's environment; those in `overrides`, by name, win.
    pub(crate) fn from_env(overrides: &[(&str, &str)]) -> Result<Loaded, ConfigErrors> {
        // Not `vars()`: that panics at the first variable of anyone that is not UTF-8.
        let env = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        Loaded::new(env.collect(), overrides)
    }

    fn new(mut env: BTreeMap<String, OsString>, overrides: &[(&str, &str)]) -> Result<Loaded, ConfigErrors> {
        env.extend(overrides.iter().map(|&(name, value)| (name.into(), value.into())));
        let given = env.iter().filter(|(_, value)| !value.is_empty());
        let near_misses = Vec::from_iter(given.filter_map(|(name, _)| check_name(name)));
        let mut errors = ConfigErrors::default();

        let mut vars = Vec::new();
        for setting in SETTINGS {
            let Some(value) = variables(setting.name).iter().find_map(|name| env.remove(name)) else {
                continue;
            };
            match value.into_string() {
                Ok(value) => vars.push((setting.name.to_owned(), value)),
                Err(_) => errors.push(setting, None, "it is not valid UTF-8"),
            }
        }
        let mut warnings = quotes::remove(&mut vars);
        let raw = read(vars);

        warnings.extend(near_misses.into_iter().filter_map(|near| near.report(&raw, &mut errors)));
        warnings.extend(paths::check(&raw, &mut errors));
        let config = match check::check(&raw, errors, available_memory()) {
            Ok(config) => config,
            Err(errors) => {
                let wants_json = raw.log_format.as_deref() == Some("json");
                // A warning is often the very reason for an error about a setting that is missing.
                return Err(ConfigErrors { notes: warnings, wants_json, ..errors });
            }
        };

        warnings.extend(config.memory.warning());
        Ok(Loaded { in_force: in_force::in_force(&raw, &config), config, warnings })
    }
}

/// The variables that give a setting. The first that exists counts, even if it is empty.
///
/// Compose cannot leave out a variable that has no value, so under the setting's own name it would override a user's `env_file`.
pub(crate) fn variables(setting: &str) -> [String; 2] {
    [setting.to_owned(), format!("{setting}_IF_UNSET")]
}

/// The value of a variable in this process's environment, unless it is empty.
pub(crate) fn env_value(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?.into_string().ok()?;
    Some(crate::input::unquote(&value).unwrap_or(&value).trim().to_owned()).filter(|value| !value.is_empty())
}

fn read(vars: impl IntoIterator<Item = (String, String)>) -> RawConfig {
    // envy ignores case and would trip over `host` beside `HOST`: only the exact names get through. Of a name given
    // twice the last counts.
    let known: BTreeMap<String, String> =
        vars.into_iter().filter(|(name, _)| SETTINGS.iter().any(|setting| setting.name == name)).collect();
    // Optional texts under names that are there once each: nothing is left that could fail.
    let mut raw: RawConfig = envy::from_iter(known).unwrap_or_default();
    let keywords = [&mut raw.mode, &mut raw.role, &mut raw.host, &mut raw.log_format, &mut raw.synchronous];
    keywords.into_iter().flatten().for_each(|keyword| keyword.make_ascii_lowercase());
    raw
}
