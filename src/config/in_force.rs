//! The settings in force, as text: the values that were given, and the defaults. For the node's log and `serve
//! --print-settings`. Pure. Secrets are never included.

use super::raw::names::*;
use super::raw::{RawConfig, SETTINGS, Setting};
use super::{Config, RoleConfig, format_duration, format_size};

/// One setting in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InForce {
    /// The variable.
    pub name: &'static str,
    /// Its value, as it could be given; a word in parentheses where there is none, or where it is a secret.
    pub value: String,
    /// It was not given.
    pub is_default: bool,
}

/// All settings, in the order of [`SETTINGS`].
pub(super) fn in_force(raw: &RawConfig, config: &Config) -> Vec<InForce> {
    let entry = |setting: &Setting| match setting.given(raw).map(str::trim) {
        // A secret.
        Some(value) if setting.name == CLUSTER_TOKEN.name || super::security::is_pem(value) => {
            ("(set, not shown)".to_owned(), false)
        }
        Some(value) => (value.to_owned(), false),
        None => (default_of(setting, config), true),
    };
    let settings = SETTINGS.iter();
    settings
        .map(|setting| {
            let (value, is_default) = entry(setting);
            InForce { name: setting.name, value, is_default }
        })
        .collect()
}

/// The value that holds for a setting that was not given.
fn default_of(setting: &Setting, config: &Config) -> String {
    let member = match &config.role {
        RoleConfig::Member(member) => Some(member),
        _ => None,
    };
    let memory = config.memory;
    let scaled = [
        (MAX_MEMORY_BYTES, Some(memory.memory_bytes)),
        (MAX_STORE_BYTES, Some(memory.store_bytes)),
        (IDEMPOTENCY_MAX_BYTES, Some(memory.idempotency_bytes)),
        (KEY_HISTORY_BYTES, Some(memory.key_history_bytes)),
        (BACKLOG_MAX_BYTES, Some(config.limits.backlog_max_bytes)),
        (WATCH_HISTORY_BYTES, Some(config.limits.watch_history_bytes)),
        (WATCH_BUFFER_BYTES, Some(config.limits.watch_buffer_bytes)),
        (BACKUP_BUFFER_BYTES, Some(config.backup.backup_buffer_bytes)),
        (UNSYNCED_MAX_BYTES, member.map(|member| member.unsynced_max_bytes)),
        (SNAPSHOT_EVERY_BYTES, member.map(|member| member.snapshot_every_bytes as usize)),
    ];
    if let Some((_, Some(bytes))) = scaled.iter().find(|(other, _)| other.name == setting.name) {
        return format_size(*bytes);
    }
    match (setting.name, member) {
        (name, _) if name == MAX_CONNECTIONS.name => config.limits.max_connections.to_string(),
        (name, _) if name == NODE_ID.name => config.node_id.clone(),
        (name, _) if name == ADVERTISE.name => "(the address it listens on)".to_owned(),
        (name, _) if name == HEARTBEAT_INTERVAL.name => format_duration(config.limits.heartbeat_interval),
        (name, _) if name == WRITE_TIMEOUT.name => format_duration(config.limits.write_timeout),
        (name, _) if name == DATA_DIR.name => {
            config.data_dir.clone().unwrap_or_default().display().to_string()
        }
        (name, Some(_)) if name == WRITE_QUORUM.name => "(a majority)".to_owned(),
        _ if setting.default.is_empty() => "(not set)".to_owned(),
        _ => setting.default.to_owned(),
    }
}
