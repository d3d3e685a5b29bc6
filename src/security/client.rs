//! The sending end of TLS, and what a command trusts: the CAs of `--ca`, or else those of the system.

use std::sync::Arc;

use quorate_client::raw::Trust;
use rustls::{ClientConfig, RootCertStore};

use super::Source;
use super::pem::{self, Identity};
use super::reload::File;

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
        let builder = trust.into_builder()?;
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
