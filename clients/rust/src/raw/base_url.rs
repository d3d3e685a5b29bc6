//! Where a node's routes begin: at the node itself, or below a path of a gateway.

use std::fmt;

use url::Url;

/// `http://host:port` or `https://host:port`, and an optional path prefix, without a trailing slash, so that a route can be appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseUrl(String);

impl BaseUrl {
    /// Takes a URL, or `host:port` for short. The error says what is wrong with it.
    pub fn parse(text: &str) -> Result<BaseUrl, String> {
        BaseUrl::parse_for(text, false)
    }

    /// The same, where a URL without a scheme means `https` if the client `expects_tls`.
    pub fn parse_for(text: &str, expects_tls: bool) -> Result<BaseUrl, String> {
        let text = unquote(text).unwrap_or(text).trim();
        // A list was split at its commas before, and a path may end with a quote.
        if text.starts_with(['"', '\'']) {
            return Err("it begins with a quote: remove the quotes around the list".into());
        }
        if text.contains(['?', '#']) {
            return Err("it must have no query and no fragment".into());
        }
        let (scheme, rest) =
            text.split_once("://").unwrap_or((if expects_tls { "https" } else { "http" }, text));
        let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if prefix.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err("its path has a space or a control character: percent-encode it".into());
        }
        let url = parse_url(scheme, authority)?;
        match (url.scheme(), url.host_str(), url.port_or_known_default()) {
            _ if !url.username().is_empty() || url.password().is_some() => {
                Err("a user or password does not belong in it (set QUORATE_TOKEN or CLUSTER_TOKEN)".into())
            }
            (scheme @ ("http" | "https"), Some(host), Some(port)) => {
                Ok(BaseUrl(format!("{scheme}://{host}:{port}{}", prefix.trim_end_matches('/'))))
            }
            (scheme, ..) => Err(format!("scheme {scheme} is not supported, only http and https")),
        }
    }

    pub fn is_https(&self) -> bool {
        self.0.starts_with("https://")
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Parses `scheme://rest`. The error explains an IPv6 address without brackets.
pub fn parse_url(scheme: &str, rest: &str) -> Result<Url, String> {
    Url::parse(&format!("{scheme}://{rest}")).map_err(|error| match rest.split('/').next() {
        Some(host) if !host.contains(['[', '@']) && host.matches(':').count() > 1 => {
            "an IPv6 address is written in brackets: [::1]:8001".into()
        }
        _ => error.to_string(),
    })
}

/// The text inside one pair of quotes. `docker run --env-file` and compose's lists keep them, unlike a shell.
pub fn unquote(text: &str) -> Option<&str> {
    [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')].into_iter().find_map(|(open, close)| {
        let inner = text.trim().strip_circumfix(open, close)?;
        (!inner.contains([open, close])).then_some(inner)
    })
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
        assert_eq!(BaseUrl::parse_for("'a:1'", true).unwrap().as_str(), "https://a:1");
        assert_eq!(BaseUrl::parse_for("http://a:1", true).unwrap().as_str(), "http://a:1");
    }

    #[test]
    fn only_one_whole_pair_of_quotes_is_removed() {
        for quoted in ["\"a b\"", "'a b'", "“a b”", " \"a b\"\r"] {
            assert_eq!(unquote(quoted), Some("a b"), "{quoted}");
        }
        for other in ["a", "\"", "\"a", "\"a'", "\"a\",\"b\"", "./\"a\""] {
            assert_eq!(unquote(other), None, "{other}");
        }
    }
}
