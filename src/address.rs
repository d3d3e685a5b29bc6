//! The addresses of a node: for other nodes, and for clients.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use url::Url;

/// Takes a URL, or `host:port` for short.
fn parse_url(text: &str) -> Result<Url, String> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
    quorate_client::raw::parse_url(scheme, rest)
}

/// The base URL of a node, normalised (`http://host:port`, no trailing slash), so that equal addresses compare equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PeerUrl(String);

impl PeerUrl {
    /// Takes `http://host:port`, or `host:port` for short. The error says what is wrong with it.
    pub fn parse(text: &str) -> Result<PeerUrl, String> {
        match PeerUrl::parse_any(text)? {
            (_, true) => Err("scheme https is not supported, only http".into()),
            (url, false) => Ok(url),
        }
    }

    /// The same for `https` too, and whether it was that. A node has one address among the nodes, with or without TLS.
    pub(crate) fn parse_any(text: &str) -> Result<(PeerUrl, bool), String> {
        let url = parse_url(text)?;
        match url {
            _ if !["http", "https"].contains(&url.scheme()) => {
                Err(format!("scheme {} is not supported, only http and https", url.scheme()))
            }
            _ if !url.username().is_empty() || url.password().is_some() => {
                Err("a user or password does not belong in it (set CLUSTER_TOKEN)".into())
            }
            _ if url.path() != "/" || url.query().is_some() || url.fragment().is_some() => {
                Err("it must be a host and a port, without a path".into())
            }
            _ => {
                let host = url.host_str().filter(|host| !host.is_empty()).ok_or("it has no host")?;
                let port = url.port_or_known_default().ok_or("it has no port")?;
                Ok((PeerUrl(format!("http://{host}:{port}")), url.scheme() == "https"))
            }
        }
    }

    /// The same where TLS is decided elsewhere.
    pub(crate) fn parse_node(text: &str) -> Result<PeerUrl, String> {
        PeerUrl::parse_any(text).map(|(url, _)| url)
    }

    /// `host:port`: where to connect to.
    pub fn authority(&self) -> &str {
        self.0.trim_prefix("http://")
    }

    /// The host, without the brackets of an IPv6 address.
    pub(crate) fn host(&self) -> &str {
        let address = self.authority();
        address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
    }

    /// Returns true if this address leads every machine to itself.
    pub(crate) fn is_loopback(&self) -> bool {
        let host = self.host();
        host.rsplit('.').next() == Some("localhost")
            || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
    }

    /// The same port at this address.
    pub(crate) fn at(&self, address: IpAddr) -> PeerUrl {
        let port = self.0.rsplit(':').next().unwrap_or_default();
        PeerUrl(match address.to_canonical() {
            IpAddr::V4(address) => format!("http://{address}:{port}"),
            IpAddr::V6(address) => format!("http://[{address}]:{port}"),
        })
    }

    /// The only entry of `peers`, if that is a DNS name which may resolve to several nodes.
    pub(crate) fn shared_name<'a>(peers: &'a [PeerUrl], own: Option<&PeerUrl>) -> Option<&'a PeerUrl> {
        let [name] = peers else { return None };
        let is_one_node =
            Some(name) == own || name.host() == "localhost" || name.host().parse::<IpAddr>().is_ok();
        (!is_one_node).then_some(name)
    }

    /// The normalised URL.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PeerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where clients reach a node: `http` or `https`, perhaps below a path, without a trailing slash. Nodes never connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientUrl(Url);

impl ClientUrl {
    /// Takes a URL, or `host:port` for short. The error says what is wrong with it.
    pub(crate) fn parse(text: &str) -> Result<ClientUrl, String> {
        let url = parse_url(text)?;
        let problem = match url.scheme() {
            "http" | "https" if !url.username().is_empty() || url.password().is_some() => {
                "a user or password does not belong in it"
            }
            "http" | "https" if url.query().is_some() || url.fragment().is_some() => {
                "it must have no query and no fragment"
            }
            "http" | "https"
                if url.port() == Some(0) || matches!(url.host_str(), Some("0.0.0.0" | "[::]")) =>
            {
                "this address is unreachable"
            }
            "http" | "https" => return Ok(ClientUrl(url)),
            _ => "its scheme must be http or https",
        };
        Err(problem.to_owned())
    }

    /// The name under which browsers open the node.
    pub(crate) fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    /// The normalised URL, in ASCII and without spaces.
    pub(crate) fn as_str(&self) -> &str {
        self.0.as_str().trim_end_matches('/')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_for_clients_may_have_tls_and_a_path() {
        let url = |text| ClientUrl::parse(text).map(|url| url.as_str().to_owned());
        assert_eq!(url("LocalHost:8001").unwrap(), "http://localhost:8001");
        assert_eq!(url(" https://kv.example.org/n 1/ ").unwrap(), "https://kv.example.org/n%201");
        for nonsense in ["", "javascript://a/b", "a:0", "0.0.0.0:1", "a:1?x", "a:1#x", "u:p@a:1"] {
            assert!(url(nonsense).is_err(), "{nonsense} was accepted");
        }
    }

    #[test]
    fn addresses_are_normalised_and_nonsense_is_refused() {
        let url = |text| PeerUrl::parse(text).map(|url| url.0);
        assert_eq!(url("localhost:8001").unwrap(), "http://localhost:8001");
        assert_eq!(url("http://LocalHost:8001/").unwrap(), "http://localhost:8001");
        assert_eq!(url(" http://follower1 ").unwrap(), "http://follower1:80");
        for bare in ["::1:8001", "http://fe80::1:8001/", "2001:db8::1"] {
            assert!(url(bare).unwrap_err().contains("brackets"), "{bare}");
        }
        for nonsense in [
            "",
            "http://",
            "https://a:1",
            "http://a:1/x",
            "http://a:1?x",
            "a:99999",
            "http://u:p@a:1",
            "ftp://a",
        ] {
            assert!(url(nonsense).is_err(), "{nonsense} was accepted");
        }
    }
}
