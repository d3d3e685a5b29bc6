//! The options by which a command proves who it is, and checks who responds.

use std::path::{self, PathBuf};
use std::sync::{Arc, OnceLock};

use clap::Args;

use crate::cli::CliError;
use crate::config::env_value;
use crate::wire::{ClientTls, Credentials, Source, Token};

// A token and certificates. An empty variable counts as not set.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Security")]
pub(in crate::cli) struct Identity {
    /// The bearer token [env: QUORATE_TOKEN=]. Commands that change the cluster prefer the cluster's [env: CLUSTER_TOKEN=]
    #[arg(id = "token", long = "token", value_name = "TOKEN", global = true)]
    pub token: Option<String>,
    /// Read the token from this file, and again when it changes [env: QUORATE_TOKEN_FILE=]. Commands that change the cluster prefer the
    /// cluster's [env: CLUSTER_TOKEN_FILE=]
    #[arg(
        id = "token_file",
        long = "token-file",
        value_name = "FILE",
        global = true,
        conflicts_with = "token"
    )]
    pub token_file: Option<String>,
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
    /// Present this client certificate (PEM)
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
    /// Shared by all requests of the command, which so remember the file's last token.
    #[arg(skip)]
    file_token: Arc<OnceLock<Result<Token, String>>>,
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
        Ok(Credentials { token: self.token().map_err(CliError::Usage)?, tls: Some(tls), is_https_only })
    }

    pub(super) fn tls_files(&self) -> impl Iterator<Item = PathBuf> {
        [&self.ca, &self.cert, &self.key]
            .into_iter()
            .flatten()
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    }

    /// The options that name a file, with its absolute path. A pipe cannot be read again, and is left out.
    pub(super) fn files(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        let options = [
            ("--ca", &self.ca),
            ("--cert", &self.cert),
            ("--key", &self.key),
            ("--token-file", &self.token_file),
        ];
        let absolute = options
            .into_iter()
            .filter_map(|(option, path)| Some((option, path::absolute(path.as_ref()?).ok()?)));
        absolute.filter(|(_, path)| path.is_file())
    }

    /// Returns true if an option is about TLS, so that a URL without a scheme means `https`.
    pub(in crate::cli) fn expects_tls(&self) -> bool {
        [&self.ca, &self.cert].into_iter().flatten().any(|path| !path.is_empty())
    }

    /// Options come before variables, and at an operator the cluster's token before a client's.
    fn token(&self) -> Result<Option<Token>, String> {
        // With any quotes: that is how nodes take it.
        let of_cluster = std::env::var_os("CLUSTER_TOKEN").and_then(|token| token.into_string().ok());
        let sources = [
            (true, self.token.clone(), "--token-file", self.token_file.clone()),
            (
                self.is_operator,
                of_cluster.filter(|token| !token.trim().is_empty()),
                "CLUSTER_TOKEN_FILE",
                env_value("CLUSTER_TOKEN_FILE"),
            ),
            (true, env_value("QUORATE_TOKEN"), "QUORATE_TOKEN_FILE", env_value("QUORATE_TOKEN_FILE")),
        ];
        for (_, token, name, file) in sources.into_iter().filter(|(applies, ..)| *applies) {
            match (token, file) {
                (Some(token), _) => return Ok((!token.trim().is_empty()).then(|| Token::fixed(token))),
                (None, Some(path)) => {
                    let file = Source { name, path: path.into() };
                    let read = || Token::reading(&file.path.clone(), move || file.read_token());
                    return self.file_token.get_or_init(read).clone().map(Some);
                }
                (None, None) => {}
            }
        }
        Ok(None)
    }
}
