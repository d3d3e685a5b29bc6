//! The options by which a command proves who it is, and checks who responds.

use clap::Args;

use crate::cli::CliError;
use crate::config::env_value;
use crate::wire::{ClientTls, Credentials, Source};

/// A token and certificates. An empty variable counts as not set.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Security")]
pub(in crate::cli) struct Identity {
    /// The bearer token [env: QUORATE_TOKEN=]. Commands that change the cluster prefer the cluster's [env: CLUSTER_TOKEN=]
    #[arg(id = "token", long = "token", value_name = "TOKEN", global = true)]
    pub token: Option<String>,
    /// Trust the CAs in this PEM file instead of the system's
    #[arg(
        id = "tls_ca",
        long = "ca",
        visible_alias = "cacert",
        value_name = "FILE",
        env = "QUORATE_CA",
        global = true
    )]
    ca: Option<String>,
    /// Show this client certificate (PEM)
    #[arg(id = "tls_cert", long = "cert", value_name = "FILE", env = "QUORATE_CERT", global = true)]
    cert: Option<String>,
    /// The private key of --cert [default: in the same file]
    #[arg(
        id = "tls_key",
        long = "key",
        visible_alias = "tls-key",
        value_name = "FILE",
        env = "QUORATE_KEY",
        global = true
    )]
    key: Option<String>,
    /// `CLUSTER_TOKEN` stands in for a missing token.
    #[arg(skip)]
    pub is_operator: bool,
}

impl Identity {
    /// Reads the files. With `is_https_only`, a node that is named by an `http` URL is asked over TLS too.
    pub(in crate::cli) fn credentials(&self, is_https_only: bool) -> Result<Credentials, CliError> {
        let source = |name, path: &Option<String>| {
            path.as_ref().filter(|path| !path.is_empty()).map(|path| Source { name, path: path.into() })
        };
        let (cert, key) = (source("--cert", &self.cert), source("--key", &self.key));
        if key.is_some() && cert.is_none() {
            return Err(CliError::Usage(
                "--key is the private key of a client certificate, and needs --cert".into(),
            ));
        }
        let identity = cert.as_ref().map(|cert| (cert, key.as_ref().unwrap_or(cert)));
        let tls = ClientTls::load(source("--ca", &self.ca).as_ref(), identity).map_err(CliError::Usage)?;
        // As it is, with any quotes: that is how nodes take it.
        let of_cluster = || {
            std::env::var_os("CLUSTER_TOKEN")?
                .into_string()
                .ok()
                .filter(|token| self.is_operator && !token.is_empty())
        };
        let token = self.token.clone().or_else(of_cluster).or_else(|| env_value("QUORATE_TOKEN"));
        Ok(Credentials { token: token.filter(|token| !token.is_empty()), tls: Some(tls), is_https_only })
    }
}
