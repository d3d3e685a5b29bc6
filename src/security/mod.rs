//! TLS and tokens: the files that hold them, what they mean, and their reloading. `http::middleware::auth` decides what a request may do.
//!
//! One port serves three kinds of connections ([`Channel`]). The first byte tells TLS from plain HTTP, and ALPN tells another node from a
//! client, so each kind has its own certificate and its own CA.
//!
//! ```text
//! reload.rs        files that are read again when they change
//! pem.rs           certificates and keys as people have them
//! server.rs        what a node shows to clients and to peers, and whom it trusts
//! accept.rs        the handshake of an accepted connection
//! client.rs        what a command trusts
//! tokens.rs        `AUTH_FILE` and `CLUSTER_TOKEN`, and what a token grants
//! floor.rs         when the name and prefixes of a token were first loaded
//! upkeep.rs        applies changed files, and finds what has stopped working
//! issue.rs         makes CAs and certificates
//! save.rs          replaces a file atomically
//! ```

mod accept;
mod client;
mod floor;
mod issue;
mod pem;
mod reload;
mod save;
mod server;
mod tokens;
mod upkeep;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use accept::Handshakes;
pub(crate) use accept::{Accepted, Channel, socket_of};
pub(crate) use client::ClientTls;
use floor::AddedNames;
pub(crate) use floor::{Loaded, Reached};
pub(crate) use issue::{CertificateDirectory, DAYS_DEFAULT, Holder};
use reload::Reloaded;
use server::{ForClients, ForPeers, check_separate};
use tokens::{ClusterTokens, Tokens};
pub(crate) use tokens::{Grant, Role, TokenFile, check_token};
use upkeep::Hosts;
pub(crate) use upkeep::SecurityStatus;

/// Under `PEER_TLS=prefer`, the time for which a peer gets plain messages before TLS is tried again.
const PLAIN_TIME: Duration = Duration::from_secs(3);

/// The cryptography of every TLS connection.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));

/// A file, and the setting or option that names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    /// For messages.
    pub name: &'static str,
    /// The file.
    pub path: PathBuf,
}

impl Source {
    /// An error that names this file.
    fn wrong(&self, problem: impl fmt::Display) -> String {
        format!("{} {}: {problem}", self.name, self.path.display())
    }

    /// The token in this file. Blocks.
    pub(crate) fn read_token(&self) -> Result<String, String> {
        Ok(ClusterTokens::parse(&[reload::File::read(self)?], None)?.own)
    }
}

/// The files of a node. An empty list turns that part off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `TLS_CERT` and `TLS_KEY`.
    pub(crate) clients: Vec<Source>,
    /// `TLS_CLIENT_CA`.
    pub(crate) client_ca: Option<Source>,
    /// `PEER_TLS_CERT`, `PEER_TLS_KEY` and `PEER_TLS_CA`.
    pub(crate) peers: Vec<Source>,
    /// `PEER_TLS=prefer`.
    pub(crate) allows_plain_peers: bool,
    /// `AUTH_FILE`.
    pub(crate) tokens: Vec<Source>,
    /// The node has a secret cluster token, and no `ALLOW_ANONYMOUS=1`.
    pub(crate) closes_without_file: bool,
    /// `CLUSTER_TOKEN`.
    pub cluster_token: Option<String>,
    pub(crate) cluster_token_file: Vec<Source>,
}

impl Settings {
    /// The tokens of clients. A node that must not be open, and has nothing else to close it, gets an empty list.
    fn client_tokens(&self) -> Result<Option<Reloaded<Tokens>>, String> {
        let nobody = || Reloaded::new(Tokens::default(), Vec::new(), Tokens::parse);
        let needs_list = self.closes_without_file && self.client_ca.is_none();
        Ok(Reloaded::open(&self.tokens, Tokens::parse)?.or_else(|| needs_list.then(nobody)))
    }

    /// Both settings may be given if they agree: an entrypoint may export the variable from the file.
    fn cluster_tokens(&self) -> Result<Option<Reloaded<ClusterTokens>>, String> {
        match (&self.cluster_token, Reloaded::open(&self.cluster_token_file, ClusterTokens::parse)?) {
            (Some(token), None) => {
                Ok(Some(Reloaded::new(ClusterTokens::new(token, None)?, Vec::new(), ClusterTokens::parse)))
            }
            (Some(token), Some(file)) if file.get().own != *token => {
                Err("CLUSTER_TOKEN is not the first token in CLUSTER_TOKEN_FILE: set one of them".into())
            }
            (_, file) => Ok(file),
        }
    }

    /// Returns true under `PEER_TLS=require`.
    pub(crate) fn requires_peer_tls(&self) -> bool {
        !self.peers.is_empty() && !self.allows_plain_peers
    }
}

/// What protects a node. The default is nothing. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Security(Arc<Parts>, PeerHosts);

/// The hosts for which a peer's certificate may be.
#[derive(Clone, Copy, Default)]
enum PeerHosts {
    /// The one that is called.
    #[default]
    Called,
    Any,
}

#[derive(Default)]
struct Parts {
    settings: Settings,
    clients: Option<Reloaded<ForClients>>,
    peers: Option<Reloaded<ForPeers>>,
    tokens: Option<Reloaded<Tokens>>,
    added_names: AddedNames,
    cluster_tokens: Option<Reloaded<ClusterTokens>>,
    hosts: Mutex<Hosts>,
    /// Why certificates in force do not work.
    defects: Mutex<Vec<String>>,
    logged_warnings: Mutex<Vec<String>>,
    handshakes: Handshakes,
    /// The peers with which TLS has failed last, and when.
    plain_peers: Mutex<BTreeMap<String, Instant>>,
}

impl Security {
    /// Reads the files. The error names one, and what is wrong with it. Blocks.
    pub(crate) fn load(settings: Settings) -> Result<Security, String> {
        let for_clients = [settings.clients.as_slice(), settings.client_ca.as_slice()].concat();
        let parts = Parts {
            clients: Reloaded::open(&for_clients, ForClients::parse)?,
            peers: Reloaded::open(&settings.peers, ForPeers::parse)?,
            tokens: settings.client_tokens()?,
            cluster_tokens: settings.cluster_tokens()?,
            settings,
            ..Parts::default()
        };
        if let (Some(clients), Some(peers)) = (&parts.clients, &parts.peers) {
            check_separate(&clients.get(), &peers.get())?;
        }
        Ok(Security(Arc::new(parts), PeerHosts::Called))
    }

    /// Returns true if some connections may be TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.serves_https() || self.0.peers.is_some()
    }

    /// Returns true if clients must use TLS.
    pub(crate) fn serves_https(&self) -> bool {
        self.0.clients.is_some()
    }

    /// Returns true if clients need a token: one of `AUTH_FILE`, or the cluster's.
    pub(crate) fn has_tokens(&self) -> bool {
        self.0.tokens.is_some()
    }

    pub(crate) fn has_auth_file(&self) -> bool {
        !self.0.settings.tokens.is_empty()
    }

    /// Returns true if clients need a token or a certificate.
    pub(crate) fn authenticates_clients(&self) -> bool {
        self.has_tokens() || self.0.settings.client_ca.is_some()
    }

    /// Returns true under `PEER_TLS=require`.
    pub(crate) fn requires_peer_tls(&self) -> bool {
        self.0.settings.requires_peer_tls()
    }

    /// What `token` grants, if `AUTH_FILE` lists it.
    pub(crate) fn grant(&self, token: &[u8]) -> Option<Arc<Grant>> {
        self.0.tokens.as_ref()?.get().find(token)
    }

    /// When the name of this token was loaded with its prefixes, unless that was at the start.
    pub(crate) fn loaded(&self, grant: &Grant) -> Option<Loaded> {
        self.0.added_names.get(&grant.record)
    }

    pub(crate) fn has_cluster_token(&self) -> bool {
        self.0.cluster_tokens.is_some()
    }

    /// The token that this node shows to others.
    pub(crate) fn cluster_token(&self) -> Option<String> {
        Some(self.0.cluster_tokens.as_ref()?.get().own.clone())
    }

    /// The rights of an admin, if `token` is the cluster's.
    pub(crate) fn cluster_grant(&self, token: &[u8]) -> Option<Arc<Grant>> {
        self.0.cluster_tokens.as_ref()?.get().accepted.find(token)
    }

    /// The TLS of connections to peers, if there is any.
    pub(crate) fn peer_tls(&self) -> Option<ClientTls> {
        let files = self.0.peers.as_ref()?.get();
        Some(match self.1 {
            PeerHosts::Called => files.outgoing.clone(),
            PeerHosts::Any => files.outgoing_to_any_host.clone(),
        })
    }

    /// The same files, for asking the node at an address for its host name. Its certificate must come from `PEER_TLS_CA`, but cannot be
    /// compared with a name that is not known yet.
    pub(crate) fn for_any_host(&self) -> Security {
        Security(self.0.clone(), PeerHosts::Any)
    }

    /// Grows whenever [`Security::peer_tls`] or the cluster's tokens change.
    pub(crate) fn peer_generation(&self) -> u64 {
        self.0.peers.as_ref().map_or(0, Reloaded::generation)
            + self.0.cluster_tokens.as_ref().map_or(0, Reloaded::generation)
    }

    /// Returns true if the next request to this peer is to use TLS.
    pub(crate) fn tries_tls(&self, peer: &str) -> bool {
        self.0.peers.is_some()
            && self.0.plain_peers.lock().get(peer).is_none_or(|at| at.elapsed() >= PLAIN_TIME)
    }

    /// Records that TLS with this peer has failed. Returns true if it may get plain requests instead.
    pub(crate) fn fall_back(&self, peer: &str, cause: &str) -> bool {
        if self.requires_peer_tls() {
            return false;
        }
        if self.0.plain_peers.lock().insert(peer.to_owned(), Instant::now()).is_none() {
            tracing::warn!(peer, cause, "TLS has failed: PEER_TLS=prefer sends to this peer in clear text");
        }
        true
    }

    /// Lets the next request to this peer use TLS. Returns true if it had fallen back.
    pub(crate) fn end_fallback(&self, peer: &str) -> bool {
        self.0.plain_peers.lock().remove(peer).is_some()
    }

    /// What anybody on the network could do to this node, in a sentence.
    pub(crate) fn exposure(&self) -> Option<String> {
        let risks = [
            (
                self.authenticates_clients(),
                "anybody who reaches it can read and delete every key (set a secret CLUSTER_TOKEN, without ALLOW_ANONYMOUS=1)",
            ),
            (self.serves_https(), "clients talk to it in clear text (set TLS_CERT)"),
            (self.requires_peer_tls(), "nodes may talk in clear text (set PEER_TLS_CERT)"),
        ];
        let open: Vec<&str> =
            risks.iter().filter(|(is_closed, _)| !is_closed).map(|(_, risk)| *risk).collect();
        (!open.is_empty()).then(|| format!("this node listens beyond loopback, and {}", open.join("; ")))
    }
}

/// `count` bytes of the system's randomness, in hexadecimal.
pub(crate) fn random_hex(count: usize) -> Result<String, String> {
    let mut bytes = vec![0; count];
    PROVIDER.secure_random.fill(&mut bytes).map_err(|_| "the system gives no random numbers")?;
    Ok(HEXLOWER.encode(&bytes))
}

/// A short digest of a set.
fn digest(items: impl Iterator<Item = Vec<u8>>) -> String {
    let sorted = std::collections::BTreeSet::from_iter(items);
    HEXLOWER.encode(&sorted.iter().fold(Sha256::new(), Sha256::chain_update).finalize()[..6])
}
