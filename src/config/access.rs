//! The settings that say what clients and browsers may do beside reading and writing. Pure.

use super::raw::Setting;
use super::raw::names::*;
use super::values::Check;
use crate::address::ClientUrl;
use crate::input::parse_bool;

impl Check<'_> {
    pub(super) fn switch(&mut self, setting: &Setting) -> bool {
        self.read(setting, |text| parse_bool(text).map_err(|problem| format!("it {problem}")), |_| Ok(()))
    }

    pub(super) fn advertise_client(&mut self) -> Option<ClientUrl> {
        let text = self.given(&ADVERTISE_CLIENT)?;
        let scheme = if self.given(&TLS_CERT).is_some() && !text.contains("://") { "https://" } else { "" };
        let parsed = ClientUrl::parse(&[scheme, text].concat());
        parsed.map_err(|problem| self.reject(&ADVERTISE_CLIENT, problem)).ok()
    }

    pub(super) fn allowed_hosts(&mut self) -> Vec<String> {
        let names = self.given(&ALLOWED_HOSTS).unwrap_or_default().split(',').map(str::trim);
        let allowed_hosts: Vec<String> =
            names.filter(|name| !name.is_empty()).map(str::to_ascii_lowercase).collect();
        let is_name = |name: &String| name.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
        if let Some(wrong) = allowed_hosts.iter().find(|name| !is_name(name)) {
            self.reject(
                &ALLOWED_HOSTS,
                format!("{wrong:?} is no host name: write it without scheme and port"),
            );
        }
        allowed_hosts
    }

    pub(super) fn cors_origins(&mut self) -> Vec<String> {
        let origins = self.given(&CORS_ORIGINS).unwrap_or_default().split(',').map(str::trim);
        let origins: Vec<String> =
            origins.filter(|origin| !origin.is_empty()).map(str::to_ascii_lowercase).collect();
        let is_origin = |origin: &str| {
            let host = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
            host.is_some_and(|host| {
                !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
            })
        };
        if let Some(wrong) =
            origins.iter().find(|origin| !is_origin(origin) && (*origin != "*" || origins.len() > 1))
        {
            let message = format!(
                "{wrong:?} is no origin: write scheme, host and port without a path, or * alone for all"
            );
            self.reject(&CORS_ORIGINS, message);
        }
        origins
    }
}
