//! Checks one setting at a time: its text, its type and its limits. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::errors::ConfigErrors;
use super::raw::{RawConfig, Setting};
use crate::address::PeerUrl;
use crate::units::{format_duration, format_size, parse_duration, parse_size};

/// The settings as they were given, and what is wrong with them.
pub(super) struct Check<'a> {
    pub(super) raw: &'a RawConfig,
    pub(super) errors: ConfigErrors,
}

impl<'a> Check<'a> {
    pub(super) fn given(&self, setting: &Setting) -> Option<&'a str> {
        setting.given(self.raw).map(str::trim)
    }

    pub(super) fn reject(&mut self, setting: &Setting, problem: impl Into<String>) {
        let value = self.given(setting);
        if !self.errors.has(setting) {
            self.errors.push(setting, value, problem);
        }
    }

    /// Reports an error with a valid value and the reason, unless `holds`. Does nothing if one of the settings that the
    /// rule depends on is wrong itself.
    pub(super) fn rule(
        &mut self,
        about: [&Setting; 2],
        holds: bool,
        problem: impl FnOnce() -> (String, String),
    ) {
        if !holds && !about.iter().any(|setting| self.errors.has(setting)) {
            let value = self.given(about[0]).unwrap_or(about[0].default);
            let (problem, example) = problem();
            self.errors.push_with(about[0], Some(value), problem, format!("{}={example}", about[0].name));
        }
    }

    /// The given value or the default, parsed by `parse`. After an error it is the type's default.
    pub(super) fn read<T: Default>(
        &mut self,
        setting: &Setting,
        parse: impl Fn(&str) -> Result<T, String>,
        allowed: impl Fn(&T) -> Result<(), String>,
    ) -> T {
        if let Some(value) = self.given(setting) {
            match parse(value).and_then(|value| allowed(&value).map(|()| value)) {
                Ok(value) => return value,
                Err(problem) => self.reject(setting, problem),
            }
        }
        parse(setting.default).unwrap_or_default()
    }

    pub(super) fn number<T>(&mut self, setting: &Setting, range: RangeInclusive<T>) -> T
    where
        T: std::str::FromStr + PartialOrd + std::fmt::Display + Default,
    {
        let problem = || format!("it must be a whole number from {} to {}", range.start(), range.end());
        self.read(
            setting,
            |text| text.parse().map_err(|_| problem()),
            |number| range.contains(number).ok_or_else(problem),
        )
    }

    pub(super) fn size(&mut self, setting: &Setting, range: RangeInclusive<usize>) -> usize {
        let (least, most) = (format_size(*range.start()), format_size(*range.end()));
        self.read(setting, parse_size, |size| {
            range.contains(size).ok_or_else(|| format!("it must be from {least} to {most}"))
        })
    }

    pub(super) fn duration(&mut self, setting: &Setting, range: RangeInclusive<Duration>) -> Duration {
        let (least, most) = (format_duration(*range.start()), format_duration(*range.end()));
        self.read(setting, parse_duration, |duration| {
            range.contains(duration).ok_or_else(|| format!("it must be from {least} to {most}"))
        })
    }

    /// Addresses separated by commas, none of them twice.
    pub(super) fn addresses(&mut self, setting: &Setting, text: &str, what: &str) -> Vec<PeerUrl> {
        let mut addresses = Vec::new();
        for (nth, part) in text.split(',').enumerate() {
            match parse_peer(part.trim()) {
                Ok(url) if addresses.contains(&url) => {
                    self.errors.push(setting, Some(part), format!("{url} is listed twice"));
                }
                Ok(url) => addresses.push(url),
                Err(problem) => {
                    let problem = address_mistake(part.trim()).map_or(problem, str::to_owned);
                    self.errors.push(setting, Some(part), format!("{what} {}: {problem}", nth + 1));
                }
            }
        }
        addresses
    }
}

/// The mistake in a part of a list of addresses, if it is a common one.
fn address_mistake(part: &str) -> Option<&'static str> {
    match part {
        "" => Some("it is empty: there is a comma too many, or a variable without a value between two"),
        _ if part.contains([' ', ';', '\n', '\t']) => Some("addresses are separated by commas"),
        _ => None,
    }
}

/// An address that names its port, unless it is a full URL, whose port is 80 by custom.
pub(super) fn parse_peer(text: &str) -> Result<PeerUrl, String> {
    let url = PeerUrl::parse_node(text)?;
    let port = text.rsplit_once(':').map(|(_, port)| port.trim_end_matches('/')).unwrap_or_default();
    let has_port = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    if !has_port && !text.contains("://") {
        return Err("it has no port: write host:port".into());
    }
    if url.as_str().ends_with(":0") {
        return Err("port 0 cannot be reached".into());
    }
    Ok(url)
}
