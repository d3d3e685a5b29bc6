//! Where the nodes are and how a client proves who it is: from arguments, or else the variables of the `quorate` command.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use reqwest::ClientBuilder;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::Consistency;
use crate::client::NODES_PER_TIMEOUT;
use crate::error::{Result, invalid};
use crate::raw::{BaseUrl, Nodes, Notify, Token, Transport, Trust, http_builder, pem_sections, unquote};
use crate::{Client, TIME_MAX};

const URL_DEFAULT: &str = "127.0.0.1:8000";
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The settings of a [`Client`]. What is not given comes from the environment.
///
/// ```no_run
/// # fn example() -> quorate_client::Result<()> {
/// let store = quorate_client::Client::builder()
///     .urls(["https://a:8000", "https://b:8000"])
///     .ca("certs/ca.pem")
///     .token_file("/run/secrets/quorate")
///     .timeout(std::time::Duration::from_secs(30))
///     .build()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct Builder {
    urls: Option<Vec<String>>,
    timeout: Option<Duration>,
    consistency: Consistency,
    token: Option<String>,
    token_file: Option<PathBuf>,
    tls: TlsFiles,
    notify: Option<Notify>,
}

#[derive(Clone, Default)]
struct TlsFiles {
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl Builder {
    /// The nodes, or lists of them with commas (`QUORATE_URL`, or else `127.0.0.1:8000`). Without a scheme, a URL means `https` if there
    /// is a CA or a certificate.
    pub fn urls(self, urls: impl IntoIterator<Item = impl AsRef<str>>) -> Builder {
        Builder { urls: Some(urls.into_iter().map(|url| url.as_ref().to_owned()).collect()), ..self }
    }

    /// What reads reflect unless they say otherwise: [`Consistency::Latest`] by default.
    pub fn consistency(self, consistency: Consistency) -> Builder {
        Builder { consistency, ..self }
    }

    /// The deadline of a call, with all its retries: 10 s by default. One node gets a third of it, and the next one is asked too
    /// after 250 ms of silence. [`Client::with_timeout`] changes it for single calls.
    pub fn timeout(self, timeout: Duration) -> Builder {
        Builder { timeout: Some(timeout), ..self }
    }

    /// The bearer token (`QUORATE_TOKEN`).
    pub fn token(self, token: impl Into<String>) -> Builder {
        Builder { token: Some(token.into()), token_file: None, ..self }
    }

    /// A file with the token, which may change at any time (`QUORATE_TOKEN_FILE`).
    pub fn token_file(self, path: impl Into<PathBuf>) -> Builder {
        Builder { token: None, token_file: Some(path.into()), ..self }
    }

    /// A PEM file with the CAs to trust instead of the system's (`QUORATE_CA`). Like the next two files, it is read again when it
    /// changes.
    pub fn ca(mut self, path: impl Into<PathBuf>) -> Builder {
        self.tls.ca = Some(path.into());
        self
    }

    /// A client certificate in PEM (`QUORATE_CERT`).
    pub fn cert(mut self, path: impl Into<PathBuf>) -> Builder {
        self.tls.cert = Some(path.into());
        self
    }

    /// The certificate's private key, if that is not in the same file (`QUORATE_KEY`).
    pub fn key(mut self, path: impl Into<PathBuf>) -> Builder {
        self.tls.key = Some(path.into());
        self
    }

    /// Gets a line whenever a node is passed over or something is waited for, and must not block. By default the lines go to `tracing`,
    /// at the level `info`.
    pub fn on_notice(self, notify: impl Fn(&str) + Send + Sync + 'static) -> Builder {
        Builder { notify: Some(Arc::new(notify)), ..self }
    }

    /// Checks the settings and reads the files. It connects to nothing yet.
    pub fn build(self) -> Result<Client> {
        let file = |given: Option<PathBuf>, name| given.or_else(|| variable(name).map(PathBuf::from));
        let TlsFiles { ca, cert, key } = self.tls;
        let tls = TlsFiles {
            ca: file(ca, "QUORATE_CA"),
            cert: file(cert, "QUORATE_CERT"),
            key: file(key, "QUORATE_KEY"),
        };

        let lists =
            self.urls.unwrap_or_else(|| vec![variable("QUORATE_URL").unwrap_or_else(|| URL_DEFAULT.into())]);
        let texts = lists.iter().flat_map(|list| list.split(',')).filter(|text| !text.trim().is_empty());
        let parse = |text| {
            // The URL is not quoted, because it may hold a password.
            BaseUrl::parse_for(text, tls.ca.is_some() || tls.cert.is_some())
                .map_err(|problem| invalid(format!("a node's URL is wrong: {problem}")))
        };
        let urls = texts.map(parse).collect::<Result<Vec<_>>>()?;
        if urls.is_empty() {
            return Err(invalid("no URL names a node"));
        }

        let token = match (self.token, self.token_file) {
            (None, None) => (variable("QUORATE_TOKEN"), file(None, "QUORATE_TOKEN_FILE")),
            given => given,
        };
        let token = match token {
            (Some(token), _) => Some(checked_token(&token).map(Token::fixed)),
            (None, Some(path)) => Some(Token::reading(&path.clone(), move || read(&path, checked_token))),
            (None, None) => None,
        };

        let timeout = self.timeout.unwrap_or(TIMEOUT_DEFAULT).min(TIME_MAX);
        if timeout.is_zero() {
            return Err(invalid("the timeout must be above 0"));
        }
        let (token, is_https_only) =
            (token.transpose().map_err(invalid)?, urls.iter().all(BaseUrl::is_https));
        let files = Vec::from_iter(tls.paths().cloned());
        let transport = Transport::new(tls.into_loader(), token, is_https_only, timeout / NODES_PER_TIMEOUT)
            .map(Transport::terse);
        let notify = self
            .notify
            .unwrap_or_else(|| Arc::new(|line: &str| tracing::info!(target: "quorate_client", "{line}")));
        let nodes = Nodes::new(transport.map_err(invalid)?.watching(files), urls, false, notify);
        let mut client = Client::of(nodes, timeout);
        client.consistency = self.consistency;
        Ok(client)
    }
}

impl TlsFiles {
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.ca, &self.cert, &self.key].into_iter().flatten()
    }

    /// Keeps the last good configuration, because a new runtime needs one while the files are being replaced,
    /// or after a pipe was read.
    fn into_loader(self) -> impl Fn() -> Result<ClientBuilder, String> {
        let last: Mutex<Option<ClientConfig>> = Mutex::default();
        move || {
            let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
            let config = match last.take() {
                None => self.load()?,
                Some(good) if self.paths().all(|path| path.is_file()) => self.load().unwrap_or(good),
                Some(good) => good,
            };
            Ok(http_builder(last.insert(config).clone()))
        }
    }

    fn load(&self) -> Result<ClientConfig, String> {
        let mut trust = Trust::default();
        if let Some(ca) = &self.ca {
            let mut roots = RootCertStore::empty();
            trust.listed = read(ca, certificates)?;
            roots.add_parsable_certificates(trust.listed.clone());
            trust.roots = Arc::new(roots).into();
        }
        let builder = trust.into_builder()?;
        let Some(cert) = &self.cert else {
            return match self.key {
                Some(_) => Err("a private key needs its client certificate".into()),
                None => Ok(builder.with_no_client_auth()),
            };
        };
        let key = read(self.key.as_ref().unwrap_or(cert), |text| {
            PrivateKeyDer::from_pem_slice(pem_sections(text).as_bytes())
                .map_err(|_| "it has no unencrypted private key in PEM".into())
        })?;
        let config = builder.with_client_auth_cert(read(cert, certificates)?, key);
        config.map_err(|error| {
            format!("{}: the certificate cannot be used with its key: {error}", cert.display())
        })
    }
}

/// An empty variable counts as not set.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?.into_string().ok()?;
    Some(unquote(&value).unwrap_or(&value).trim().to_owned()).filter(|value| !value.is_empty())
}

/// Parses a file in UTF-8, or in UTF-16 as PowerShell writes it. The error names the file, and never quotes it.
fn read<T>(path: &Path, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, String> {
    let text = std::fs::read(path).map(|bytes| match bytes[..] {
        [0xff, 0xfe, ..] => String::from_utf16le_lossy(&bytes),
        [0xfe, 0xff, ..] => String::from_utf16be_lossy(&bytes),
        _ => String::from_utf8_lossy_owned(bytes),
    });
    text.map_err(|error| error.to_string())
        .and_then(|text| parse(&text))
        .map_err(|problem| format!("{}: {problem}", path.display()))
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_slice_iter(pem_sections(text).as_bytes()).collect::<Result<Vec<_>, _>>();
    found
        .ok()
        .filter(|found| !found.is_empty())
        .ok_or_else(|| "it has no whole certificate in PEM (BEGIN CERTIFICATE)".into())
}

/// The first line that is not empty.
fn checked_token(text: &str) -> Result<String, String> {
    let token = crate::raw::tokens_and_comments(text).0.first().copied().unwrap_or_default();
    match !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(token.to_owned()),
        false => Err("a token is one line of visible ASCII characters".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cause;

    /// Keeps out a comment that was sent as the token.
    #[test]
    fn the_token_of_a_file_is_its_first_line_that_is_no_comment() {
        assert_eq!(checked_token("\u{feff}# in production\r\n\n #old\nnew\nnext\n").unwrap(), "new");
        assert_eq!(checked_token("\n#only\n\n").unwrap(), "#only");
        assert!(checked_token("#one\n#two").is_err());
    }

    #[test]
    fn a_wrong_setting_is_named_before_any_request() {
        let local = || Client::builder().urls(["127.0.0.1:1"]);
        for (builder, part) in [
            (Client::builder().urls([" , "]), "no URL"),
            (Client::builder().urls(["a:1,ftp://b"]), "scheme ftp"),
            (local().timeout(Duration::ZERO), "above 0"),
            (local().token("two words"), "visible ASCII"),
            (local().token_file("/no/such/token"), "/no/such/token"),
            (local().ca(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")), "BEGIN CERTIFICATE"),
            (local().key("key.pem"), "needs its client certificate"),
        ] {
            let error = builder.build().unwrap_err();
            assert!(error.is(Cause::Invalid) && error.message().contains(part), "{error}");
        }
        assert!(local().timeout(Duration::MAX).build().is_ok());
        assert_eq!(checked_token("\u{feff}\r\n qt_1 \r\nqt_0\r\n").as_deref(), Ok("qt_1"));
    }
}
