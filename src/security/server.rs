//! What a node shows to clients and to peers, and whose certificates it accepts.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::pem::{self, Identity, Roots};
use super::reload::File;
use super::{ClientTls, PROVIDER};

/// The ALPN name by which a node asks for the peers' certificate. What follows the handshake is HTTP/1.1.
pub(super) const PEER_PROTOCOL: &[u8] = b"quorate-peer";

/// The receiving end of one kind of connections.
pub(super) struct Incoming {
    pub config: Arc<ServerConfig>,
    /// `None` if no certificate is asked for.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
}

impl Incoming {
    fn new(
        identity: &Identity,
        roots: Option<Arc<RootCertStore>>,
        protocols: &[&[u8]],
    ) -> Result<Incoming, String> {
        let verifier =
            roots.map(|roots| WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone()).build());
        let verifier = verifier.transpose().map_err(|error| error.to_string())?;
        let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier.clone().unwrap_or_else(WebPkiClientVerifier::no_client_auth))
            .with_cert_resolver(identity.resolver());
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        // A resumed session would not notice that its certificate has expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Incoming { config: Arc::new(config), verifier })
    }

    /// Succeeds if certificates are asked for, and this chain was a good one at Unix time `at`.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], at: i64) -> Result<(), String> {
        let (verifier, (own, rest)) =
            self.verifier.as_ref().zip(chain.split_first()).ok_or("no certificate")?;
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at.try_into().unwrap_or_default()));
        verifier.verify_client_cert(own, rest, at).map(drop).map_err(|error| error.to_string())
    }
}

/// `TLS_CERT`, `TLS_KEY` and `TLS_CLIENT_CA`.
pub(super) struct ForClients {
    pub incoming: Incoming,
    pub identity: Identity,
    pub roots: Option<Roots>,
}

impl ForClients {
    pub(super) fn parse(files: &[File], _old: Option<&ForClients>) -> Result<ForClients, String> {
        let [cert, key, ca @ ..] = files else { return Err("TLS_CERT needs TLS_KEY".into()) };
        let (identity, roots) = (Identity::parse(cert, key)?, ca.first().map(Roots::parse).transpose()?);
        let trusted = roots.as_ref().map(|roots| roots.store.clone());
        Ok(ForClients {
            incoming: Incoming::new(&identity, trusted, &[b"http/1.1", b"http/1.0"])?,
            identity,
            roots,
        })
    }
}

/// `PEER_TLS_CERT`, `PEER_TLS_KEY` and `PEER_TLS_CA`.
pub(super) struct ForPeers {
    pub incoming: Incoming,
    pub outgoing: ClientTls,
    /// See [`Security::for_any_host`](super::Security::for_any_host).
    pub outgoing_to_any_host: ClientTls,
    pub identity: Identity,
    pub roots: Roots,
}

impl ForPeers {
    /// Fails if other nodes would reject its chain now.
    pub(super) fn check_chain(&self) -> Result<(), String> {
        self.identity.check_time()?;
        let verified = self.incoming.verify(&self.identity.certified.cert, pem::now());
        // Without the error's text, which has the present time in it.
        verified.map_err(|_| self.identity.source.wrong("a certificate of its chain is not valid now"))
    }

    pub(super) fn parse(files: &[File], _old: Option<&ForPeers>) -> Result<ForPeers, String> {
        let [cert, key, ca] = files else {
            return Err("PEER_TLS_CERT needs PEER_TLS_KEY and PEER_TLS_CA".into());
        };
        let (identity, roots) = (Identity::parse(cert, key)?, Roots::parse(ca)?);
        let incoming = Incoming::new(&identity, Some(roots.store.clone()), &[PEER_PROTOCOL])?;
        let chain = &identity.certified.cert;
        let usable = match chain.first().is_some_and(pem::is_for_servers) {
            // At a start, one that is out of date is better than no node.
            true => {
                incoming.verify(chain, pem::now()).or_else(|_| incoming.verify(chain, identity.valid_from))
            }
            false => Err("it is only for clients".to_owned()),
        };
        usable.map_err(|error| {
            cert.wrong(format!(
                "nodes would reject it ({error}): it must come from a CA in {}, for both serverAuth and clientAuth",
                ca.source.path.display()
            ))
        })?;
        let mut outgoing = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots.store.clone())
            .with_client_cert_resolver(identity.resolver());
        outgoing.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
        outgoing.resumption = Resumption::disabled();
        let outgoing = ClientTls(Arc::new(outgoing));
        let outgoing_to_any_host = outgoing.for_any_host(roots.store.clone());
        Ok(ForPeers { incoming, outgoing, outgoing_to_any_host, identity, roots })
    }
}

/// A certificate replaces another only if it works now, at all the `hosts` at which the old one does.
pub(super) fn check_successor(new: &Identity, old: &Identity, hosts: &[String]) -> Result<(), String> {
    match new.certified.cert == old.certified.cert {
        true => Ok(()),
        false => new.check_serving(hosts.iter().filter(|host| old.is_valid_for(host))),
    }
}

/// A certificate that `TLS_CLIENT_CA` accepts is never a peer's, so with one CA for both no node could reach another.
pub(super) fn check_separate(clients: &ForClients, peers: &ForPeers) -> Result<(), String> {
    match clients.incoming.verify(&peers.identity.certified.cert, peers.identity.valid_from) {
        Ok(()) => Err("TLS_CLIENT_CA accepts PEER_TLS_CERT, so a client could not be told from a node: give clients a CA of their own".into()),
        Err(_) => Ok(()),
    }
}
