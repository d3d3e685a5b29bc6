//! The sending end of TLS, and what a command trusts: the CAs of `--ca`, or else those of the system.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::pem::{self, Identity};
use super::reload::File;
use super::{PROVIDER, Source};

/// Whom a client trusts, and the certificate that it shows. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ClientTls(pub Arc<ClientConfig>);

impl ClientTls {
    /// `identity` is a certificate and its key. Blocks.
    pub(crate) fn load(
        ca: Option<&Source>,
        identity: Option<(&Source, &Source)>,
    ) -> Result<ClientTls, String> {
        let trust = match ca.map(File::read).transpose()? {
            Some(file) => Trust {
                roots: pem::Roots::parse(&file)?.store.into(),
                listed: pem::certificates(&file)?,
                ignores_host: false,
            },
            None => Trust::default(),
        };
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust));
        Ok(ClientTls(Arc::new(match identity {
            Some((cert, key)) => builder.with_client_cert_resolver(
                Identity::parse(&File::read(cert)?, &File::read(key)?)?.resolver(),
            ),
            None => builder.with_no_client_auth(),
        })))
    }

    /// The same, accepting a server's certificate from these CAs whichever host it is for.
    pub(super) fn for_any_host(&self, roots: Arc<RootCertStore>) -> ClientTls {
        let trust = Trust { roots: roots.into(), listed: Vec::new(), ignores_host: true };
        let mut config = ClientConfig::clone(&self.0);
        config.dangerous().set_certificate_verifier(Arc::new(trust));
        ClientTls(Arc::new(config))
    }
}

/// The checks of rustls, with two differences. The system's CAs are read only for the first handshake, because most commands make none.
/// And a certificate that is itself listed needs no issuer: `openssl req -x509` marks a self-signed one as a CA, which rustls would reject.
#[derive(Debug, Default)]
struct Trust {
    roots: OnceLock<Arc<RootCertStore>>,
    listed: Vec<CertificateDer<'static>>,
    /// The certificate may be for any host.
    ignores_host: bool,
}

fn system_roots() -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        if !self.listed.contains(own) {
            let (roots, algorithms) =
                (self.roots.get_or_init(system_roots), PROVIDER.signature_verification_algorithms);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms.all)?;
        } else if !pem::fields(own).is_ok_and(|fields| fields.validity().is_valid()) {
            return Err(CertificateError::Expired.into());
        }
        if !self.ignores_host {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns true if the server has rejected this client's certificate. In TLS 1.3 a client learns that only after it has sent its request,
/// which the server never reads.
pub(crate) fn is_certificate_rejected(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, UnknownCA,
    };
    let inner = error.downcast_ref::<std::io::Error>().and_then(|error| error.get_ref()?.downcast_ref());
    matches!(
        inner,
        Some(Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRequired | CertificateUnknown | UnknownCA
        ))
    )
}
