//! The settings of TLS and access control. Pure: the files are read by `security`.

use super::raw::Setting;
use super::raw::names::*;
use super::values::Check;
use crate::security::{Settings, Source};

/// The default token of the compose files, which everybody knows.
const PUBLIC_TOKEN: &str = "local-only";

/// Returns true if the value is the contents of a PEM file, which may be a private key.
pub(super) fn is_pem(value: &str) -> bool {
    value.contains("-----BEGIN")
}

impl Check<'_> {
    pub(super) fn security(&mut self) -> Settings {
        let mode = self.given(&PEER_TLS).map(str::to_ascii_lowercase);
        let peer_files = [PEER_TLS_CERT, PEER_TLS_KEY, PEER_TLS_CA];
        let peers = match mode.as_deref() {
            None => self.files(&peer_files, &[]),
            Some("prefer" | "require") => self.files(&peer_files, &[PEER_TLS]),
            Some("off") => Vec::new(),
            Some(_) => {
                self.reject(&PEER_TLS, "it must be off, prefer or require");
                Vec::new()
            }
        };
        Settings {
            clients: self.files(&[TLS_CERT, TLS_KEY], &[TLS_CLIENT_CA]),
            client_ca: self.files(&[TLS_CLIENT_CA], &[]).pop(),
            peers,
            allows_plain_peers: mode.as_deref() == Some("prefer"),
            tokens: self.files(&[AUTH_FILE], &[]),
            closes_without_file: false,
            cluster_token: None,
            cluster_token_file: self.files(&[CLUSTER_TOKEN_FILE], &[]),
        }
    }

    /// The files of settings that are given together, and must be if one of `dependants` is.
    fn files(&mut self, settings: &[Setting], dependants: &[Setting]) -> Vec<Source> {
        let Some(cause) = settings.iter().chain(dependants).find(|setting| self.given(setting).is_some())
        else {
            return Vec::new();
        };
        let mut sources = Vec::new();
        for setting in settings {
            match self.given(setting) {
                None => self.reject(setting, format!("it is not set, and {} needs it", cause.name)),
                Some(text) if is_pem(text) => {
                    self.errors.push(setting, None, "it must name a file, not hold its contents")
                }
                Some(path) => sources.push(Source { name: setting.name, path: path.into() }),
            }
        }
        sources
    }

    /// Returns true if the cluster's token protects the keys too. A file's always does, because it may change.
    pub(super) fn closes_without_file(&mut self, settings: &Settings) -> bool {
        let is_given = self.given(&ALLOW_ANONYMOUS).is_some();
        if is_given && self.switch(&ALLOW_ANONYMOUS) {
            return false;
        }

        let token = settings.cluster_token.as_deref();
        let is_public = token == Some(PUBLIC_TOKEN);
        if is_public && is_given && !self.errors.has(&ALLOW_ANONYMOUS) {
            let problem = format!(
                "{PUBLIC_TOKEN} is no secret, so it cannot keep clients out as ALLOW_ANONYMOUS=0 asks: give all \
                 nodes a secret, such as the output of `openssl rand -hex 32`"
            );
            self.errors.push(&CLUSTER_TOKEN, None, problem);
        }
        (token.is_some() && !is_public) || !settings.cluster_token_file.is_empty()
    }

    /// The rules that join these settings with others. `has_peers`: this node cannot do its work alone.
    pub(super) fn check_security(&mut self, settings: &Settings, has_peers: bool) {
        for setting in [FOLLOWERS, PEERS, ADVERTISE] {
            let has_https =
                self.given(&setting).is_some_and(|text| text.to_ascii_lowercase().contains("https://"));
            if has_https && settings.peers.is_empty() {
                self.reject(&setting, "without PEER_TLS_CERT nodes speak only http, not https");
            }
        }
        let cause = [AUTH_FILE, TLS_CLIENT_CA].into_iter().find(|setting| self.given(setting).is_some());
        let has_credentials = self.given(&CLUSTER_TOKEN).or(self.given(&CLUSTER_TOKEN_FILE)).is_some()
            || settings.requires_peer_tls();
        if let Some(cause) =
            cause.filter(|_| has_peers && !has_credentials && !self.errors.has(&CLUSTER_TOKEN))
        {
            let problem = format!(
                "it is not set, and with {} nodes must prove that they are no clients: give all the same secret, or PEER_TLS=require",
                cause.name
            );
            self.errors.push(&CLUSTER_TOKEN, None, problem);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    const PEER: &str = "PEER_TLS_CERT=c PEER_TLS_KEY=k PEER_TLS_CA=a";

    fn errors(line: &str) -> String {
        let pairs = line.split(' ').filter_map(|pair| pair.split_once('=')).chain([("ROLE", "follower")]);
        Config::from_vars(&Vec::from_iter(pairs)).err().map(|all| all.to_string()).unwrap_or_default()
    }

    #[test]
    fn what_would_leave_a_node_more_open_than_was_meant_stops_the_start() {
        for (line, expected) in [
            ("TLS_CERT=c", "TLS_KEY: it is not set, and TLS_CERT needs it"),
            ("TLS_CLIENT_CA=a CLUSTER_TOKEN=t", "TLS_CERT: it is not set"),
            ("PEER_TLS=require", "PEER_TLS_CA: it is not set"),
            ("PEER_TLS=yes", "off, prefer or require"),
            ("AUTH_FILE=f", "with AUTH_FILE nodes must prove"),
            (&format!("AUTH_FILE=f PEER_TLS=prefer {PEER}"), "with AUTH_FILE nodes must prove"),
            (&format!("HOST=0.0.0.0 {PEER}"), "CLUSTER_TOKEN: it is not set"),
            ("CLUSTER_TOKEN=local-only ALLOW_ANONYMOUS=0", "CLUSTER_TOKEN: local-only is no secret"),
            ("ADVERTISE=https://a:1", "only http"),
            ("TLS_CERT=c TLS_KEY=-----BEGIN-secret", "TLS_KEY: it must name a file"),
        ] {
            assert!(
                errors(line).contains(expected) && !errors(line).contains("-secret"),
                "{line}: {}",
                errors(line)
            );
        }
        for line in
            [&format!("HOST=0.0.0.0 AUTH_FILE=f ADVERTISE=https://a:1 {PEER}"), "PEER_TLS=Off PEER_TLS_CA=a"]
        {
            assert_eq!(errors(line), "", "{line}");
        }
    }
}
