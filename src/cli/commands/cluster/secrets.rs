//! The certificate and the token of a cluster that `--tls` secures.

use std::path::{Path, PathBuf};

use crate::security::{CertificateDirectory, ClientTls, DAYS_DEFAULT, Holder, Role, Source, TokenFile};
use crate::wire::{Credentials, Token};

/// The name of the admin's token.
const ADMIN: &str = "admin";

/// The files, and what a client needs. All nodes are on loopback, so they share a certificate.
#[derive(Clone, Debug)]
pub(crate) struct Secrets {
    directory: PathBuf,
    /// The admin's.
    pub credentials: Credentials,
}

impl Secrets {
    /// Keeps the CA and the other tokens that `directory` has. The admin gets a new token, because only its hash is stored.
    pub(crate) fn provide(directory: &Path) -> Result<Secrets, String> {
        CertificateDirectory::open(directory)?.provide(&Holder::node("node")?, DAYS_DEFAULT)?;
        let directory = std::path::absolute(directory).map_err(|error| error.to_string())?;
        let mut secrets = Secrets { directory, credentials: Credentials::default() };
        let mut tokens = TokenFile::open(&secrets.tokens(), true)?;
        tokens.revoke(ADMIN, false);
        let token = Some(Token::fixed(tokens.add(ADMIN, Role::Admin, None)?));
        tokens.save()?;
        let tls = Some(ClientTls::load(Some(&Source { name: "the CA", path: secrets.ca() }), None)?);
        secrets.credentials = Credentials { token, tls, is_https_only: true };
        Ok(secrets)
    }

    /// The CA's certificate.
    pub(crate) fn ca(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// `AUTH_FILE`.
    pub(crate) fn tokens(&self) -> PathBuf {
        self.directory.join("tokens")
    }

    /// The settings of a node.
    pub(super) fn settings(&self) -> [(&'static str, String); 6] {
        let (cert, key) = (self.directory.join("node.pem"), self.directory.join("node.key"));
        [
            ("TLS_CERT", &cert),
            ("TLS_KEY", &key),
            ("PEER_TLS_CERT", &cert),
            ("PEER_TLS_KEY", &key),
            ("PEER_TLS_CA", &self.ca()),
            ("AUTH_FILE", &self.tokens()),
        ]
        .map(|(name, path)| (name, path.to_string_lossy().into_owned()))
    }
}
