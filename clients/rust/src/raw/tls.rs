//! Which servers a client trusts.

use std::sync::{Arc, LazyLock, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
// With a provider's feature, cargo would report it as unused.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
use rustls_graviola as _;

/// The provider of the crate's features, or else the program's. It is passed explicitly, so that the program keeps its own default.
fn provider() -> Result<&'static Arc<CryptoProvider>, Error> {
    const BUILT_IN: &[fn() -> CryptoProvider] = &[
        #[cfg(feature = "aws-lc-rs")]
        rustls::crypto::aws_lc_rs::default_provider,
        #[cfg(feature = "ring")]
        rustls::crypto::ring::default_provider,
    ];
    static CHOSEN: LazyLock<Option<Arc<CryptoProvider>>> =
        LazyLock::new(|| BUILT_IN.first().map(|make| Arc::new(make())));
    const LAST_RESORT: &[fn() -> CryptoProvider] = &[
        #[cfg(not(any(feature = "aws-lc-rs", feature = "ring", feature = "custom-provider")))]
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        rustls_graviola::default_provider,
    ];
    static FALLBACK: LazyLock<Option<Arc<CryptoProvider>>> =
        LazyLock::new(|| LAST_RESORT.first().map(|make| Arc::new(make())));
    CHOSEN.as_ref().or_else(CryptoProvider::get_default).or(FALLBACK.as_ref()).ok_or_else(|| {
        Error::General("install a rustls CryptoProvider first, or turn on the feature aws-lc-rs or ring of quorate-client".into())
    })
}

/// The checks of rustls, with two differences. The system's CAs are read only for the first handshake, because most clients make none.
/// And a certificate that is itself listed needs no issuer: `openssl req -x509` marks a self-signed one as a CA, which rustls would reject.
#[derive(Debug, Default)]
pub struct Trust {
    /// The system's, unless set.
    pub roots: OnceLock<Arc<RootCertStore>>,
    pub listed: Vec<CertificateDer<'static>>,
    /// The certificate may be for any host.
    pub ignores_host: bool,
}

impl Trust {
    pub fn into_builder(self) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, String> {
        let builder = provider().and_then(|provider| {
            ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()
        });
        Ok(builder
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self)))
    }
}

/// PEM with each section on a line of its own. `cat` joins files as they are: with a byte order mark, or without a last line end, and a
/// reader would pass over the section after that.
pub fn pem_sections(text: &str) -> String {
    text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ")
}

fn system_roots() -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
}

/// rustls checks a certificate's dates first, so these errors come before any about its issuer or its use as a CA.
fn concerns_issuer(error: &Error) -> bool {
    use CertificateError::{BadEncoding, Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    !matches!(
        error,
        Error::InvalidCertificate(
            BadEncoding | Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        )
    )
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
        let (parsed, is_listed) = (ParsedCertificate::try_from(own)?, self.listed.contains(own));
        let (roots, algorithms) =
            (self.roots.get_or_init(system_roots), provider()?.signature_verification_algorithms);
        let chain = if is_listed { &[] } else { intermediates };
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, algorithms.all) {
            Err(error) if is_listed && concerns_issuer(&error) => {}
            verified => verified?,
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
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &provider()?.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &provider()?.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .map(|provider| provider.signature_verification_algorithms.supported_schemes())
            .unwrap_or_default()
    }
}

/// Whether the server has rejected this client's certificate. In TLS 1.3 a client learns that only after it has sent its request, which
/// the server never reads.
pub(super) fn is_certificate_rejected(error: &(dyn std::error::Error + 'static)) -> bool {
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

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// Keeps out a rustls that checks in another order, and so would let an expired certificate pass.
    #[test]
    fn a_listed_certificate_needs_no_issuer_but_its_dates_and_its_name() {
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let is_accepted = |years: [i32; 2], host: &'static str, is_listed: bool| {
                let mut params = CertificateParams::new(["node".to_owned()]).unwrap();
                [params.not_before, params.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
                params.is_ca = is_ca;
                let own = params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone();
                let listed = Vec::from_iter(is_listed.then(|| own.clone()));
                let trust =
                    Trust { roots: Arc::new(RootCertStore::empty()).into(), listed, ignores_host: false };
                trust.verify_server_cert(&own, &[], &host.try_into().unwrap(), &[], UnixTime::now()).is_ok()
            };
            assert!(is_accepted([2000, 3000], "node", true));
            assert!(!is_accepted([2000, 3000], "node", false));
            assert!(!is_accepted([2000, 3000], "other", true));
            assert!(!is_accepted([2000, 2001], "node", true));
            assert!(!is_accepted([2999, 3000], "node", true));
        }
    }
}
