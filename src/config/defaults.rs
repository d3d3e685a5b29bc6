//! The larger sections as they are when nothing is set: the defaults of the table, read like given values. Tests begin with these and change
//! what they need, so that a new setting does not touch them.

use super::errors::ConfigErrors;
use super::raw::RawConfig;
use super::values::Check;
use super::{Limits, MemberConfig};

fn read_nothing<T>(read: impl FnOnce(&mut Check<'_>) -> T) -> T {
    read(&mut Check { raw: &RawConfig::default(), errors: ConfigErrors::default() })
}

impl Default for Limits {
    fn default() -> Limits {
        read_nothing(|check| check.limits(None))
    }
}

/// The folder is that of a node without a name.
impl Default for MemberConfig {
    fn default() -> MemberConfig {
        let heartbeat_interval = Limits::default().heartbeat_interval;
        read_nothing(|check| check.member(None, "./data/".into(), heartbeat_interval))
    }
}
