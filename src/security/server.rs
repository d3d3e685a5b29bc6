//! What a node shows to clients and to peers, and whose certificates it accepts.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::pem::{self, Expiry, Identity};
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

/// A certificate that is out of date replaces no other. At a start it is better than no node, and is reported.
fn identity(cert: &File, key: &File, old: Option<&Identity>) -> Result<Identity, String> {
    let identity = Identity::parse(cert, key)?;
    match identity.check_time(cert) {
        Err(problem) if old.is_some_and(|old| old.certified.cert != identity.certified.cert) => {
            return Err(problem);
        }
        Err(problem) if old.is_none() => tracing::warn!("{problem}"),
        _ => {}
    }
    Ok(identity)
}

/// `TLS_CERT`, `TLS_KEY` and `TLS_CLIENT_CA`.
pub(super) struct ForClients {
    pub incoming: Incoming,
    pub expiries: Vec<Expiry>,
    identity: Identity,
}

impl ForClients {
    pub(super) fn parse(files: &[File], old: Option<&ForClients>) -> Result<ForClients, String> {
        let [cert, key, ca @ ..] = files else { return Err("TLS_CERT needs TLS_KEY".into()) };
        let identity = identity(cert, key, old.map(|old| &old.identity))?;
        let (roots, ca_expiry) = ca.first().map(pem::roots).transpose()?.unzip();
        let incoming = Incoming::new(&identity, roots, &[b"http/1.1", b"http/1.0"])?;
        Ok(ForClients {
            incoming,
            expiries: [identity.expiry.clone()].into_iter().chain(ca_expiry).collect(),
            identity,
        })
    }
}

/// `PEER_TLS_CERT`, `PEER_TLS_KEY` and `PEER_TLS_CA`.
pub(super) struct ForPeers {
    pub incoming: Incoming,
    pub outgoing: ClientTls,
    /// See [`Security::for_any_host`](super::Security::for_any_host).
    pub outgoing_to_any_host: ClientTls,
    pub expiries: Vec<Expiry>,
    identity: Identity,
}

impl ForPeers {
    pub(super) fn parse(files: &[File], old: Option<&ForPeers>) -> Result<ForPeers, String> {
        let [cert, key, ca] = files else {
            return Err("PEER_TLS_CERT needs PEER_TLS_KEY and PEER_TLS_CA".into());
        };
        let (identity, (roots, ca_expiry)) =
            (identity(cert, key, old.map(|old| &old.identity))?, pem::roots(ca)?);
        let incoming = Incoming::new(&identity, Some(roots.clone()), &[PEER_PROTOCOL])?;
        let chain = &identity.certified.cert;
        let usable = match chain.first().is_some_and(pem::is_for_servers) {
            true => incoming.verify(chain, identity.valid_from),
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
            .with_root_certificates(roots.clone())
            .with_client_cert_resolver(identity.resolver());
        outgoing.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
        outgoing.resumption = Resumption::disabled();
        let expiries = vec![identity.expiry.clone(), ca_expiry];
        let outgoing = ClientTls(Arc::new(outgoing));
        let outgoing_to_any_host = outgoing.for_any_host(roots);
        Ok(ForPeers { incoming, outgoing, outgoing_to_any_host, expiries, identity })
    }
}

/// A certificate that `TLS_CLIENT_CA` accepts is never a peer's, so with one CA for both no node could reach another.
pub(super) fn check_separate(clients: &ForClients, peers: &ForPeers) -> Result<(), String> {
    match clients.incoming.verify(&peers.identity.certified.cert, peers.identity.valid_from) {
        Ok(()) => Err("TLS_CLIENT_CA accepts PEER_TLS_CERT, so a client could not be told from a node: give clients a CA of their own".into()),
        Err(_) => Ok(()),
    }
}
