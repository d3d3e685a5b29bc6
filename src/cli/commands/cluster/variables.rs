//! Settings in the environment of `cluster` and `bench`, whose nodes inherit none of them.
//!
//! A quorum cluster takes a few as the defaults of their options. The others may be meant for another program,
//! or for a `quorate serve` in the same shell, so they only get a remark.

use crate::cli::output::remark;
use crate::config::{SETTINGS, env_value};
use crate::mode::Mode;

/// The settings that both commands take for a quorum cluster.
pub(crate) const OF_QUORUM_MODE: [&str; 3] = ["MIN_DELAY", "MAX_DELAY", "DURABILITY"];

/// Clients read these too, so a shell often has them.
const OF_CLIENTS: [&str; 2] = ["CLUSTER_TOKEN", "CLUSTER_TOKEN_FILE"];

/// Whoever sets one of these expects a protected cluster, and must not get an open one.
const PROTECTIONS: [&str; 2] = ["AUTH_FILE", "TLS_CERT"];

/// Settings, and the options that both commands have for them.
const SHARED_OPTIONS: [(&str, &str); 2] = [("MODE", "--mode"), ("EXPECT_NODES", "--nodes")];

/// Gives an option that was left out the value of the variable `name`, unless that is empty.
pub(crate) fn default_from<T>(
    name: &str,
    option: &mut Option<T>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<(), String> {
    if option.is_none()
        && let Some(text) = env_value(name)
    {
        *option = Some(parse(&text).map_err(|problem| format!("{name}={}: {problem}", text.escape_debug()))?);
    }
    Ok(())
}

/// Fails if the environment asks for a protection, which only `--tls` gives.
pub(crate) fn check_unprotected() -> Result<(), String> {
    match PROTECTIONS.into_iter().find(|name| env_value(name).is_some()) {
        Some(name) => Err(format!(
            "{name} is set, but this cluster would have neither tokens nor TLS: add --tls, which makes its own, or \
             unset {name}"
        )),
        None => Ok(()),
    }
}

/// Remarks on each setting that is neither taken nor `exempt`. `options` are those of one command. No value is
/// shown.
pub(crate) fn remark_ignored_settings(mode: Mode, options: &[(&str, &str)], exempt: &[&str]) {
    for name in SETTINGS.iter().map(|setting| setting.name) {
        if env_value(name).is_none() || OF_CLIENTS.contains(&name) || exempt.contains(&name) {
            continue;
        }

        let advice = match options.iter().chain(&SHARED_OPTIONS).find(|(setting, _)| *setting == name) {
            Some((_, option)) => format!("use {option}"),
            None if !OF_QUORUM_MODE.contains(&name) => "it is for `quorate serve`".to_owned(),
            None if mode == Mode::Raft => "it is for quorum mode".to_owned(),
            None => continue,
        };
        remark(&format!("the variable {name} is ignored: {advice}"));
    }
}
