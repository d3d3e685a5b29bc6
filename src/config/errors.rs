//! The errors in the settings, all at once, so that they can be corrected in one go.

use std::fmt;

use super::raw::Setting;

/// Longest value repeated in an error, in characters.
const VALUE_SHOWN_MAX: usize = 80;

/// One wrong setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigError {
    /// The variable.
    pub variable: &'static str,
    /// The value that was given, if it may be shown.
    pub value: Option<String>,
    /// The fault in it.
    pub problem: String,
    /// A valid example, as `NAME=value`.
    pub example: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.variable)?;
        if let Some(value) = &self.value {
            let shown: String = value.chars().take(VALUE_SHOWN_MAX).collect();
            let more = if shown.len() < value.len() { "…" } else { "" };
            write!(f, "={}{more}", shown.escape_debug())?;
        }
        write!(f, ": {} (for example {})", self.problem, self.example)
    }
}

/// An address may have a password in it, which belongs in no log.
fn without_password(value: &str) -> String {
    value.rsplit_once('@').map_or_else(|| value.to_owned(), |(_, address)| format!("…@{address}"))
}

/// Everything that is wrong with the settings; at least one thing when it is given as an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigErrors {
    /// The settings that are wrong.
    pub(crate) errors: Vec<ConfigError>,
    /// Possible reasons, in sentences.
    pub(crate) notes: Vec<String>,
    /// `LOG_FORMAT=json` is given: a program reads what this node writes.
    pub(crate) wants_json: bool,
}

impl ConfigErrors {
    pub(super) fn push(&mut self, setting: &Setting, value: Option<&str>, problem: impl Into<String>) {
        let example = format!("{}={}", setting.name, setting.example);
        self.push_with(setting, value, problem, example);
    }

    pub(super) fn push_with(
        &mut self,
        setting: &Setting,
        value: Option<&str>,
        problem: impl Into<String>,
        example: impl Into<String>,
    ) {
        self.errors.push(ConfigError {
            variable: setting.name,
            value: value.map(without_password),
            problem: problem.into(),
            example: example.into(),
        });
    }

    /// Returns true if this setting is wrong already: settings that depend on it then need no errors of their own.
    pub(super) fn has(&self, setting: &Setting) -> bool {
        self.errors.iter().any(|error| error.variable == setting.name)
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.errors.len() {
            1 => f.write_str("a setting is wrong:")?,
            n => write!(f, "{n} settings are wrong:")?,
        }
        self.errors.iter().try_for_each(|error| write!(f, "\n  {error}"))?;
        self.notes.iter().try_for_each(|note| write!(f, "\n  {note}"))
    }
}

impl std::error::Error for ConfigErrors {}
