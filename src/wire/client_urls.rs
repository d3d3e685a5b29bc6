//! The addresses at which clients reach the nodes (`ADVERTISE_CLIENT`), as the nodes tell each other.
//!
//! They travel in [`ADDRESS_HEADER`] of every POST between nodes and of its response, so nothing is stored.
//! Messages on a stream need none: a stream begins with a POST, and ends with either process.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::address::{ClientUrl, PeerUrl};

/// The sender's address for nodes and, after a space, the one for clients if it has one.
pub(crate) const ADDRESS_HEADER: &str = "quorate-address";

/// Addresses that are remembered: far more than a cluster has nodes.
const NODES_MAX: usize = 1_024;

/// The addresses for clients, by the addresses for nodes. Cheap to clone; clones share them.
#[derive(Clone)]
pub(crate) struct ClientUrls {
    header: Bytes,
    known: Arc<RwLock<BTreeMap<String, ClientUrl>>>,
}

impl ClientUrls {
    /// Of a node that knows only its own addresses.
    pub(crate) fn new(advertise: &PeerUrl, own: Option<ClientUrl>) -> ClientUrls {
        let header =
            own.as_ref().map_or_else(|| advertise.to_string(), |own| format!("{advertise} {}", own.as_str()));
        let known = own.map(|own| (advertise.to_string(), own)).into_iter().collect();
        ClientUrls { header: header.into(), known: Arc::new(RwLock::new(known)) }
    }

    /// This node's value of [`ADDRESS_HEADER`].
    pub(crate) fn header(&self) -> Bytes {
        self.header.clone()
    }

    /// The address for clients of the node at `url`, if it is known to have one of its own.
    pub(crate) fn of(&self, url: &str) -> Option<String> {
        self.known.read().get(url).map(|known| known.as_str().to_owned())
    }

    /// Records what the header of a message says about its sender.
    pub(crate) fn record_sender(&self, header: &[u8]) {
        let (sender, client_url) = split(header);
        self.record(sender, client_url);
    }

    /// Records what a response from `url` says. That need not be the address which the node gives itself.
    pub(super) fn record_response(&self, url: &PeerUrl, header: Option<&[u8]>) {
        self.record(url.as_str(), header.and_then(|header| split(header).1));
    }

    fn record(&self, url: &str, client_url: Option<&str>) {
        // Nearly every message repeats what is known.
        if self.known.read().get(url).map(ClientUrl::as_str) == client_url {
            return;
        }
        let mut known = self.known.write();
        known.remove(url);
        // Checked like a setting: it becomes a link on the dashboard.
        let client_url = client_url.and_then(|text| ClientUrl::parse(text).ok());
        if let Some(client_url) = client_url.filter(|_| known.len() < NODES_MAX) {
            known.insert(url.to_owned(), client_url);
        }
    }
}

fn split(header: &[u8]) -> (&str, Option<&str>) {
    let mut parts = str::from_utf8(header).unwrap_or_default().split(' ');
    (parts.next().unwrap_or_default(), parts.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_word_of_a_node_counts() {
        let (own, other) = (PeerUrl::parse("a:1").unwrap(), PeerUrl::parse("b:1").unwrap());
        let urls = ClientUrls::new(&own, None);
        urls.record_sender(&ClientUrls::new(&other, ClientUrl::parse("https://kv/b").ok()).header());
        assert_eq!(urls.of("http://b:1").as_deref(), Some("https://kv/b"));
        urls.record_sender(b"http://b:1 javascript://kv/b");
        assert_eq!(urls.of("http://b:1"), None);
        urls.record_response(&other, Some(b"http://container:1 http://kv:2"));
        assert_eq!(urls.of("http://b:1").as_deref(), Some("http://kv:2"));
        urls.record_response(&other, None);
        assert_eq!(urls.of("http://b:1"), None, "a node without one has taken its place");
    }
}
