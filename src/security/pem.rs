//! Certificates and keys as openssl and certbot write them. An error names the file and the cause, and never quotes it.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{Error, RootCertStore};
use x509_parser::certificate::X509Certificate;

use super::PROVIDER;
use super::reload::File;

/// Seconds of a day.
pub(super) const DAY: u64 = 24 * 60 * 60;

/// When the certificates of a file expire.
#[derive(Clone)]
pub(crate) struct Expiry {
    /// The setting that names the file.
    pub setting: &'static str,
    /// In Unix time.
    at: i64,
}

impl Expiry {
    /// Negative once they have expired.
    pub(crate) fn days_left(&self) -> f64 {
        (self.at - now()) as f64 / DAY as f64
    }
}

/// Unix time.
pub(super) fn now() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}

/// The fields of a certificate.
pub(super) fn fields<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, String> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.map(|(_, fields)| fields).map_err(|error| format!("a certificate cannot be read ({error})"))
}

/// Returns true unless the certificate is for other uses than a server's.
pub(super) fn is_for_servers(certificate: &CertificateDer<'_>) -> bool {
    fields(certificate).is_ok_and(|fields| {
        fields.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth))
    })
}

/// The certificates of a file: at least one.
pub(super) fn certificates(file: &File) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(file.text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(file.wrong(
            "it has no certificate in PEM (BEGIN CERTIFICATE); `openssl x509 -inform der` converts one in DER",
        )),
        Ok(found) => Ok(found),
        Err(_) => Err(file.wrong("its PEM is damaged or cut off")),
    }
}

/// The first and the last second of each certificate.
fn lifetimes(file: &File, certificates: &[CertificateDer<'_>]) -> Result<Vec<(i64, i64)>, String> {
    let lifetime = |certificate| {
        let fields = fields(certificate).map_err(|problem| file.wrong(problem))?;
        Ok((fields.validity().not_before.timestamp(), fields.validity().not_after.timestamp()))
    };
    certificates.iter().map(lifetime).collect()
}

/// The CAs of a file. They last as long as the newest, because an old one stays beside it during a rotation.
pub(super) fn roots(file: &File) -> Result<(Arc<RootCertStore>, Expiry), String> {
    let (certificates, mut roots) = (certificates(file)?, RootCertStore::empty());
    let at = lifetimes(file, &certificates)?.iter().map(|(_, end)| *end).max().unwrap_or_default();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| file.wrong(error))?;
    }
    Ok((Arc::new(roots), Expiry { setting: file.source.name, at }))
}

/// A certificate with its chain and its key.
pub(super) struct Identity {
    pub certified: Arc<CertifiedKey>,
    /// The first second in which all of the chain is valid.
    pub valid_from: i64,
    pub expiry: Expiry,
}

impl Identity {
    /// Both may be one file.
    pub(super) fn parse(cert: &File, key: &File) -> Result<Identity, String> {
        let chain = certificates(cert)?;
        let lifetimes = lifetimes(cert, &chain)?;
        if chain.first().is_some_and(|own| fields(own).is_ok_and(|fields| fields.version().0 < 2)) {
            return Err(
                cert.wrong("it is X.509 version 1: issue it with a subjectAltName, which makes it version 3")
            );
        }
        let private = PrivateKeyDer::from_pem_slice(key.text.as_bytes());
        if key.text.contains("ENCRYPTED PRIVATE KEY") || key.text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(
                key.wrong("the key is encrypted: `openssl pkey -in KEY -out NEW` removes the passphrase")
            );
        }
        let private =
            private.map_err(|_| key.wrong("it has no whole private key in PEM (PKCS#8, PKCS#1 or SEC1)"))?;
        let certified = CertifiedKey::from_der(chain, private, &PROVIDER).map_err(|error| match error {
            Error::InconsistentKeys(_) => key.wrong(format!(
                "the key does not match the first certificate in {}",
                cert.source.path.display()
            )),
            Error::InvalidCertificate(_) => cert.wrong(error),
            _ => key.wrong("the key is damaged, or none of RSA (2048 bits or more), ECDSA (P-256, P-384, P-521) and Ed25519"),
        })?;
        Ok(Identity {
            certified: Arc::new(certified),
            valid_from: lifetimes.iter().map(|(start, _)| *start).max().unwrap_or_default(),
            expiry: Expiry {
                setting: cert.source.name,
                at: lifetimes.iter().map(|(_, end)| *end).min().unwrap_or_default(),
            },
        })
    }

    /// Fails if others would reject it now.
    pub(super) fn check_time(&self, cert: &File) -> Result<(), String> {
        match now() {
            now if now > self.expiry.at => Err(cert.wrong("the certificate has expired")),
            now if now < self.valid_from => {
                Err(cert.wrong("the certificate is not valid yet: check the clock"))
            }
            _ => Ok(()),
        }
    }

    /// For rustls.
    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.certified.clone().into())
    }
}
