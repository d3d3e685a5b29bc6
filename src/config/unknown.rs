//! Environment variables that look like settings and are none: a mistyped name would otherwise be ignored. PURE.
//!
//! Most variables of a process are not meant for this program, so a name is only taken for a mistake if it is very close
//! to a setting's.

use super::raw::names::*;
use super::raw::{RawConfig, SETTINGS, Setting};
use super::{ConfigErrors, parse_duration};

/// Names up to this length differ from too many ordinary ones: a single difference is tolerated.
const SHORT_NAME_CHARS: usize = 6;
/// Differences (a character more, less, other, or two exchanged) tolerated in a longer name.
const DISTANCE_MAX: usize = 2;
/// A prefix that some users expect before every setting.
const PREFIX: &str = "QUORATE_";
/// Ordinary variables that are close to a setting by chance.
const ORDINARY: [&str; 1] = ["NODE"];
/// Units that people append to a name, each with the one that a value takes.
const UNITS: [(&[&str], &str); 8] = [
    (&["US", "MICROS", "MICROSECONDS"], "us"),
    (&["MS", "MSEC", "MILLIS", "MILLISECONDS"], "ms"),
    (&["S", "SEC", "SECS", "SECONDS"], "s"),
    (&["MINS", "MINUTES"], "m"),
    (&["HOURS"], "h"),
    (&["KB", "KIB"], "KiB"),
    (&["MB", "MIB"], "MiB"),
    (&["GB", "GIB"], "GiB"),
];

/// Without one of these, a node runs without its disk, its peers, its tokens or TLS.
const PROTECTIONS: [Setting; 15] = [
    DATA_DIR,
    DURABILITY,
    PEERS,
    EXPECT_NODES,
    CLUSTER_NAME,
    CLUSTER_TOKEN,
    CLUSTER_TOKEN_FILE,
    AUTH_FILE,
    TLS_CERT,
    TLS_KEY,
    TLS_CLIENT_CA,
    PEER_TLS,
    PEER_TLS_CERT,
    PEER_TLS_KEY,
    PEER_TLS_CA,
];

/// A variable that seems to be meant as a setting.
pub(crate) struct NearMiss {
    variable: String,
    setting: String,
    advice: String,
}

impl NearMiss {
    /// Records an error if a protection is off because of it. Otherwise it returns a warning.
    pub(super) fn report(self, raw: &RawConfig, errors: &mut ConfigErrors) -> Option<String> {
        let NearMiss { variable, setting, advice } = self;
        let Some(unset) = PROTECTIONS.iter().find(|one| one.name == setting && !is_on(one, raw)) else {
            return Some(format!("{variable} is not a setting and was ignored: {advice}"));
        };
        let mut problem =
            format!("it is not set, and {variable} is not a setting: set {setting}, or unset {variable}");
        if setting == DATA_DIR.name {
            problem.push_str(". If the node has run without it, move ./data/<NODE_ID> there first");
        }
        errors.push(unset, None, problem);
        None
    }
}

/// Returns true if the protection is set. Either of two settings gives the token.
fn is_on(protection: &Setting, raw: &RawConfig) -> bool {
    let tokens = [CLUSTER_TOKEN, CLUSTER_TOKEN_FILE];
    match tokens.iter().any(|token| token.name == protection.name) {
        true => tokens.iter().any(|token| token.given(raw).is_some()),
        false => protection.given(raw).is_some(),
    }
}

/// Returns the setting that this variable seems to be meant as.
pub(crate) fn check_name(name: &str) -> Option<NearMiss> {
    let meant = |setting: &str, advice: String| {
        Some(NearMiss { variable: name.to_owned(), setting: setting.to_owned(), advice })
    };
    let is_setting = |name: &str| SETTINGS.iter().any(|setting| setting.name == name);
    if is_setting(name) || ORDINARY.contains(&name) {
        return None;
    }
    if let Some(rest) = name.strip_prefix(PREFIX)
        && is_setting(rest)
    {
        return meant(rest, format!("settings have no prefix, so write {rest}"));
    }
    let capitals = name.to_ascii_uppercase();
    if let Some((setting, unit)) = split_unit(capitals.trim_start_matches(PREFIX)) {
        return meant(setting, format!("the unit belongs in the value, as in {setting}=100{unit}"));
    }
    // Short words in small letters are common names of other programs' variables.
    if is_setting(&capitals) && name.len() > SHORT_NAME_CHARS {
        return meant(&capitals, format!("write {capitals}"));
    }
    if capitals != name {
        return None;
    }
    let is_near = |known: &str| {
        let tolerated = if known.len() <= SHORT_NAME_CHARS { 1 } else { DISTANCE_MAX };
        let difference = strsim::osa_distance(name, known);
        (difference <= tolerated).then_some(difference)
    };
    let near = SETTINGS.iter().filter_map(|setting| Some((is_near(setting.name)?, setting.name)));
    let (_, nearest) = near.min()?;
    meant(nearest, format!("did you mean {nearest}?"))
}

/// The setting and the unit of a name such as `MAX_DELAY_MS` or `MAX_STORE_MB`.
fn split_unit(name: &str) -> Option<(&'static str, &'static str)> {
    let (stem, suffix) = name.rsplit_once('_')?;
    let (_, unit) = UNITS.iter().find(|(suffixes, _)| suffixes.contains(&suffix))?;
    let setting =
        SETTINGS.iter().find(|setting| matches!(setting.name.strip_prefix(stem), Some("" | "_BYTES")))?;
    let fits = match unit.ends_with('B') {
        true => setting.name.ends_with("_BYTES"),
        false => parse_duration(setting.example).is_ok_and(|example| !example.is_zero()),
    };
    fits.then_some((setting.name, unit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Loaded;

    #[test]
    fn a_mistyped_setting_is_named_with_the_nearest() {
        for (name, expected) in [
            ("WRITE_QOURUM", "WRITE_QUORUM"),
            ("WRITEQUORUM", "WRITE_QUORUM"),
            ("FOLOWERS", "FOLLOWERS"),
            ("FOLLOWER", "FOLLOWERS"),
            ("PEER", "PEERS"),
            ("DATADIR", "DATA_DIR"),
            ("CLUSTER_TOKENS", "CLUSTER_TOKEN"),
            ("write_quorum", "WRITE_QUORUM"),
            ("QUORATE_MODE", "MODE"),
            ("MAX_DELAY_MS", "MAX_DELAY=100ms"),
            ("min_delay_s", "MIN_DELAY=100s"),
            ("QUORATE_WRITE_TIMEOUT_SECONDS", "as in WRITE_TIMEOUT=100s"),
            ("HEARTBEAT_INTERVAL_MS", "HEARTBEAT_INTERVAL=100ms"),
            ("MAX_STORE_MB", "MAX_STORE_BYTES=100MiB"),
        ] {
            let NearMiss { advice, .. } = check_name(name).unwrap();
            assert!(advice.contains(expected), "{name}: {advice:?}");
        }
    }

    /// Keeps out a node that is open and `healthy` with `AUTHFILE`, or runs without its disk with `DATADIR`.
    #[test]
    fn a_near_miss_of_an_unset_protection_stops_the_start() {
        let load = |more: &[(&str, &str)]| {
            Loaded::new(Default::default(), &[&[("ROLE", "follower")], more].concat())
        };
        for setting in PROTECTIONS {
            let mut variables = vec![format!("QUORATE_{}", setting.name), format!("{}X", setting.name)];
            variables.extend(setting.name.contains('_').then(|| setting.name.replacen('_', "", 1)));
            for variable in variables {
                let error = load(&[(&variable, "x")]).unwrap_err().to_string();
                assert!(error.contains(&format!("set {}, or unset {variable}", setting.name)), "{error}");
            }
        }

        assert!(load(&[("DATADIR", "x")]).unwrap_err().to_string().contains("move ./data/<NODE_ID>"));
        assert_eq!(load(&[("DATADIR", "")]).unwrap().warnings, [""; 0]);

        for harmless in [
            &[("DURABILTY", "x"), ("DURABILITY", "disk")][..],
            &[("CLUSTER_TOKEN_FILES", "x"), ("CLUSTER_TOKEN", "known-to-the-nodes-alone")],
            &[("WRITE_QOURUM", "2")],
        ] {
            let warnings = load(harmless).unwrap().warnings;
            assert!(warnings[0].starts_with(&format!("{} is not a setting", harmless[0].0)), "{warnings:?}");
        }
    }

    #[test]
    fn ordinary_variables_are_not_taken_for_mistakes() {
        for name in [
            "HOME",
            "PATH",
            "HOSTNAME",
            "LANG",
            "TERM",
            "USER",
            "SHELL",
            "PWD",
            "OLDPWD",
            "LOGNAME",
            "MAIL",
            "TZ",
            "NODE",
            "NODE_ENV",
            "NODE_NAME",
            "POD_NAME",
            "POD_IP",
            "HOSTTYPE",
            "TMPDIR",
            "DEBUG",
            "RUST_LOG",
            "RUST_BACKTRACE",
            "KUBERNETES_PORT",
            "SHLVL",
            "COLUMNS",
            "LINES",
            "EDITOR",
            "PAGER",
            "IFS",
            "PS1",
            "LC_ALL",
            "XDG_DATA_DIRS",
            "http_proxy",
            "host",
            "port",
            "log",
            "mode",
            "QUORATE_URL",
            "QUORATE_TOKEN",
            "DATA",
            "LESS",
            "INVOCATION_ID",
            "JOURNAL_STREAM",
            "HTTP_PROXY",
            "NO_PROXY",
            "CI",
            "GOPATH",
            "SSH_TTY",
            "DISPLAY",
            "HOST_US",
            "LOG_MB",
            "TIMEOUT_MS",
        ] {
            assert!(check_name(name).is_none(), "{name}");
        }
        for setting in SETTINGS {
            assert!(check_name(setting.name).is_none(), "{}", setting.name);
        }
    }
}
