//! Applies changed files, and finds certificates that have stopped working. What cannot work is not put in force; at a start, where there
//! is nothing to fall back on, it is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;

use super::pem::Expiry;
use super::reload::Reloaded;
use super::server::{check_separate, check_successor};
use super::{Channel, Loaded, PLAIN_TIME, Parts, Security};

/// The time between two readings of the files. A change applies once two in a row agree.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Hosts that are remembered. A wildcard certificate has any number.
const HOSTS_MAX: usize = 64;

/// The hosts at which a node is reached.
#[derive(Clone, Default)]
pub(super) struct Hosts {
    for_clients: Option<String>,
    /// The one that it tells other nodes. A follower of quorum mode needs none.
    advertised: Option<String>,
    /// Those at which other nodes have connected, and those at which clients have.
    called: [BTreeSet<String>; 2],
}

/// The state of the files, for `/health` and `/metrics`.
pub(crate) struct SecurityStatus {
    /// One for each file with certificates.
    pub expiries: Vec<Expiry>,
    /// Of the tokens and CAs in force, by their settings.
    pub digests: BTreeMap<&'static str, String>,
    /// The cluster tokens that it accepts. They have no digest, because people choose them, and a weak one could be guessed from it.
    pub cluster_tokens: usize,
    /// Clients need a token.
    pub has_tokens: bool,
    /// Why changed files are not in force.
    pub rejected: Vec<String>,
    /// Why certificates in force do not work.
    pub defects: Vec<String>,
    /// Why tokens in force may grant more than was meant.
    pub warnings: Vec<String>,
    /// The peers to which this node has lately sent without TLS.
    pub plain_peers: Vec<String>,
}

impl Security {
    /// Tells the hosts for which the certificates must stay valid.
    pub(crate) fn serve_at(&self, for_clients: &str, advertised: Option<&str>) {
        *self.0.hosts.lock() = Hosts {
            for_clients: Some(for_clients.into()),
            advertised: advertised.map(Into::into),
            called: Default::default(),
        };
        self.0.find_defects();
    }

    /// Records the host of a connection, if the certificate that it was shown is valid for that.
    pub(super) fn called_at(&self, channel: Channel, host: String) {
        let Parts { clients, peers, hosts, .. } = &*self.0;
        let called = &mut hosts.lock().called[usize::from(channel == Channel::Client)];
        let is_valid = || match channel {
            Channel::Client => clients.iter().any(|files| files.get().identity.is_valid_for(&host)),
            _ => peers.iter().any(|files| files.get().identity.is_valid_for(&host)),
        };
        if called.len() < HOSTS_MAX && !called.contains(&host) && is_valid() {
            called.insert(host);
        }
    }

    fn has_files(&self) -> bool {
        self.has_tls() || self.has_auth_file() || !self.0.settings.cluster_token_file.is_empty()
    }

    /// Applies changes of the files, for ever. Ends at once if there are none. `now` finds out how far the cluster is.
    pub(crate) async fn follow_files(self, now: impl Fn() -> Loaded + Clone + Send + 'static) {
        while self.has_files() {
            sleep(READ_INTERVAL).await;
            let parts = self.0.clone();
            let now = now.clone();
            // It fails only if the runtime ends.
            drop(tokio::task::spawn_blocking(move || parts.refresh(now)).await);
        }
    }

    /// `None` if this node has no such files.
    pub(crate) fn status(&self) -> Option<SecurityStatus> {
        if !self.has_files() {
            return None;
        }
        let Parts { clients, peers, tokens, cluster_tokens, defects, plain_peers, .. } = &*self.0;
        let rejected = (clients.iter().flat_map(Reloaded::problem))
            .chain(peers.iter().flat_map(Reloaded::problem))
            .chain(tokens.iter().flat_map(Reloaded::problem))
            .chain(cluster_tokens.iter().flat_map(Reloaded::problem));
        let (clients, peers) = (clients.as_ref().map(Reloaded::get), peers.as_ref().map(Reloaded::get));
        let identities =
            clients.iter().map(|files| &files.identity).chain(peers.iter().map(|files| &files.identity));
        let roots =
            clients.iter().flat_map(|files| &files.roots).chain(peers.iter().map(|files| &files.roots));
        let digests = roots.clone().map(|roots| (roots.expiry.setting, roots.digest.clone()));
        let auth_file = tokens.as_ref().filter(|_| self.has_auth_file());
        let plain_peers = plain_peers.lock();
        let lately = plain_peers.iter().filter(|(_, at)| at.elapsed() < PLAIN_TIME * 2);
        Some(SecurityStatus {
            expiries: identities
                .map(|own| &own.expiry)
                .chain(roots.map(|roots| &roots.expiry))
                .cloned()
                .collect(),
            digests: digests.chain(auth_file.map(|file| ("AUTH_FILE", file.get().digest.clone()))).collect(),
            cluster_tokens: cluster_tokens.as_ref().map_or(0, |file| file.get().accepted.count()),
            has_tokens: self.has_tokens(),
            rejected: rejected.collect(),
            defects: defects.lock().clone(),
            warnings: self.0.token_warnings(),
            plain_peers: lately.map(|(peer, _)| peer.clone()).collect(),
        })
    }
}

impl Parts {
    /// Blocks.
    fn refresh(&self, now: impl Fn() -> Loaded) {
        let Parts { clients, peers, tokens, cluster_tokens, .. } = self;
        let Hosts { for_clients, advertised, called: [by_peers, by_clients] } = self.hosts.lock().clone();
        if let Some(files) = clients {
            files.refresh(|new| {
                let hosts = Vec::from_iter(by_clients.into_iter().chain(for_clients));
                check_successor(&new.identity, &files.get().identity, &hosts)?;
                peers.iter().try_for_each(|peers| check_separate(new, &peers.get()))
            });
        }
        if let Some(files) = peers {
            files.refresh(|new| {
                let old = files.get();
                check_successor(
                    &new.identity,
                    &old.identity,
                    &Vec::from_iter(by_peers.into_iter().chain(advertised)),
                )?;
                if old.check_chain().is_ok() {
                    new.check_chain()?;
                }
                clients.iter().try_for_each(|clients| check_separate(&clients.get(), new))
            });
        }
        if let Some(file) = tokens {
            file.refresh(|new| {
                self.added_names.note(&file.get(), new, &now);
                Ok(())
            });
        }
        cluster_tokens.iter().for_each(|file| file.refresh(|_| Ok(())));
        self.find_defects();
    }

    fn token_warnings(&self) -> Vec<String> {
        let of_clients = self.tokens.iter().flat_map(|file| file.get().warnings.clone());
        of_clients
            .chain(self.cluster_tokens.iter().flat_map(|file| file.get().accepted.warnings.clone()))
            .collect()
    }

    fn find_defects(&self) {
        let warnings = self.token_warnings();
        let logged = std::mem::replace(&mut *self.logged_warnings.lock(), warnings.clone());
        for warning in warnings.iter().filter(|warning| !logged.contains(warning)) {
            tracing::warn!("{warning}");
        }
        let advertised = self.hosts.lock().advertised.clone();
        let for_clients = self.clients.iter().map(|files| files.get().identity.check_serving([].iter()));
        let for_peers = self.peers.iter().map(Reloaded::get);
        let for_peers =
            for_peers.map(|files| files.identity.check_serving(advertised.iter()).and(files.check_chain()));
        let found = Vec::from_iter(for_clients.chain(for_peers).filter_map(Result::err));
        let known = std::mem::replace(&mut *self.defects.lock(), found.clone());
        for defect in found.iter().filter(|defect| !known.contains(defect)) {
            tracing::error!("{defect}; new connections fail until it is replaced");
        }
    }
}
