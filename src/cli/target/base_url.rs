//! The value of `--url`: where a node's routes begin, at the node itself or below a path of a gateway.

use std::fmt;

use crate::input::unquote;
use crate::wire::PeerUrl;

/// `http://host:port` or `https://host:port`, and an optional path prefix, without a trailing slash, so that a route can be appended.
///
/// It is no [`PeerUrl`], because nodes know each other by host and port alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct BaseUrl(String);

impl BaseUrl {
    /// Takes what [`PeerUrl::parse_any`] does, followed by any path.
    pub(in crate::cli) fn parse(text: &str) -> Result<BaseUrl, String> {
        let text = unquote(text).unwrap_or(text).trim();
        // A list was split at its commas before, and a path may end with a quote.
        if text.starts_with(['"', '\'']) {
            return Err("it begins with a quote: remove the quotes around the list".into());
        }
        if text.contains(['?', '#']) {
            return Err("it must have no query and no fragment".into());
        }
        let origin_of = |text| {
            let (origin, is_https) = PeerUrl::parse_any(text)?;
            Ok::<_, String>(format!("{}://{}", if is_https { "https" } else { "http" }, origin.authority()))
        };
        if let Ok(origin) = origin_of(text) {
            return Ok(BaseUrl(origin));
        }
        let host_at = text.find("://").map_or(0, |at| at + "://".len());
        let path_at = text[host_at..].find('/').map_or(text.len(), |at| host_at + at);
        let (origin, prefix) = text.split_at(path_at);
        if prefix.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err("its path has a space or a control character: percent-encode it".into());
        }
        Ok(BaseUrl(format!("{}{}", origin_of(origin)?, prefix.trim_end_matches('/'))))
    }

    /// The same, where a URL without a scheme means `https` if the command `expects_tls`.
    pub(in crate::cli) fn parse_for(text: &str, expects_tls: bool) -> Result<BaseUrl, String> {
        BaseUrl::parse(&with_scheme(text, expects_tls))
    }

    pub(in crate::cli) fn is_https(&self) -> bool {
        self.0.starts_with("https://")
    }

    pub(in crate::cli) fn as_str(&self) -> &str {
        &self.0
    }
}

fn with_scheme(text: &str, expects_tls: bool) -> String {
    match expects_tls && !text.contains("://") {
        true => format!("https://{}", unquote(text).unwrap_or(text).trim()),
        false => text.to_owned(),
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_prefix_is_kept_without_its_trailing_slash() {
        for (text, expected) in [
            ("LocalHost:8001/", "http://localhost:8001"),
            (" http://Host/KV-store/ ", "http://host:80/KV-store"),
            ("\"http://host:81/a\"", "http://host:81/a"),
            ("HTTPS://host/a", "https://host:443/a"),
            ("[::1]:81/a/b", "http://[::1]:81/a/b"),
        ] {
            assert_eq!(BaseUrl::parse(text).unwrap().as_str(), expected);
        }
        for wrong in ["", "/a/b", "http:///a/b", "ftp://a/b", "a:1/b?c", "a:1/b#c", "u:p@a:1/b", "a:1/b c"] {
            assert!(BaseUrl::parse(wrong).is_err(), "{wrong} was accepted");
        }
    }
}
