//! Certificates and keys as openssl and certbot write them. An error names the file and the cause, and never quotes it.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{Error, RootCertStore};
use x509_parser::certificate::X509Certificate;

use super::reload::File;
use super::{PROVIDER, Source, digest};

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

pub(super) fn sections(file: &File) -> String {
    quorate_client::raw::pem_sections(&file.text)
}

/// The certificates of a file: at least one.
pub(super) fn certificates(file: &File) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(sections(file).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(file.wrong(
            "it has no certificate in PEM (BEGIN CERTIFICATE); `openssl x509 -inform der` converts one in DER",
        )),
        Ok(found) => Ok(found),
        Err(_) => Err(file.wrong("its PEM is damaged or cut off")),
    }
}

/// The CAs of a file.
pub(super) struct Roots {
    pub store: Arc<RootCertStore>,
    /// That of the newest, because an old one stays next to it during a rotation.
    pub expiry: Expiry,
    pub digest: String,
}

impl Roots {
    pub(super) fn parse(file: &File) -> Result<Roots, String> {
        let (certificates, mut store, mut at) = (certificates(file)?, RootCertStore::empty(), 0);
        for certificate in &certificates {
            at = at.max(
                fields(certificate).map_err(|problem| file.wrong(problem))?.validity().not_after.timestamp(),
            );
            store.add(certificate.clone()).map_err(|error| file.wrong(error))?;
        }
        let digest = digest(certificates.iter().map(|certificate| certificate.to_vec()));
        Ok(Roots { store: Arc::new(store), expiry: Expiry { setting: file.source.name, at }, digest })
    }
}

/// The first and the last second in which a chain's first certificate and its issuer are valid. Of several versions of the issuer the best
/// one counts. The rest may be spares, such as a cross-signed root.
fn lifetime(chain: &[CertificateDer<'_>]) -> Result<(i64, i64), String> {
    let chain = chain.iter().map(fields).collect::<Result<Vec<_>, _>>()?;
    let (own, rest) = chain.split_first().ok_or("no certificate")?;
    let issuers =
        rest.iter().filter(|other| other.subject() == own.issuer() && other.subject() != other.issuer());
    let issuer = issuers.map(|issuer| issuer.validity()).max_by_key(|time| (time.is_valid(), time.not_after));
    let (own, issuer) = (own.validity(), issuer.unwrap_or(own.validity()));
    Ok((own.not_before.max(issuer.not_before).timestamp(), own.not_after.min(issuer.not_after).timestamp()))
}

/// A certificate with its chain and its key.
pub(super) struct Identity {
    pub certified: Arc<CertifiedKey>,
    pub source: Source,
    /// The first second in which it is valid.
    pub valid_from: i64,
    pub expiry: Expiry,
}

impl Identity {
    /// Both may be one file.
    pub(super) fn parse(cert: &File, key: &File) -> Result<Identity, String> {
        let chain = certificates(cert)?;
        let (valid_from, at) = lifetime(&chain).map_err(|problem| cert.wrong(problem))?;
        if chain.first().is_some_and(|own| fields(own).is_ok_and(|fields| fields.version().0 < 2)) {
            return Err(
                cert.wrong("it is X.509 version 1: issue it with a subjectAltName, which makes it version 3")
            );
        }
        let private = PrivateKeyDer::from_pem_slice(sections(key).as_bytes());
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
            source: cert.source.clone(),
            valid_from,
            expiry: Expiry { setting: cert.source.name, at },
        })
    }

    /// Fails if others would reject it now.
    pub(super) fn check_time(&self) -> Result<(), String> {
        match now() {
            now if now > self.expiry.at => Err(self.source.wrong("the certificate has expired")),
            now if now < self.valid_from => {
                Err(self.source.wrong("the certificate is not valid yet: check the clock"))
            }
            _ => Ok(()),
        }
    }

    /// Fails if others would reject it now as a server's, at one of these hosts.
    pub(super) fn check_serving<'a>(
        &self,
        mut hosts: impl Iterator<Item = &'a String>,
    ) -> Result<(), String> {
        self.check_time()?;
        if !self.certified.cert.first().is_some_and(is_for_servers) {
            return Err(self.source.wrong("the certificate is only for clients: it needs serverAuth"));
        }
        match hosts.find(|host| !self.is_valid_for(host)) {
            Some(host) => Err(self
                .source
                .wrong(format!("the certificate is not valid for {host}, at which this node is reached"))),
            None => Ok(()),
        }
    }

    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        let own = self.certified.cert.first().and_then(|own| ParsedCertificate::try_from(own).ok());
        let host = ServerName::try_from(host.trim_matches(['[', ']'])).ok();
        own.zip(host).is_some_and(|(own, host)| rustls::client::verify_server_name(&own, &host).is_ok())
    }

    /// For rustls.
    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.certified.clone().into())
    }
}
