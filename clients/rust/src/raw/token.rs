//! A bearer token, given as it is or in a file that may change.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use reqwest::{RequestBuilder, Response};

type Read = dyn Fn() -> Result<String, String> + Send + Sync;

/// Clones share what they have read.
#[derive(Clone)]
pub struct Token {
    read: Option<Arc<Read>>,
    /// The last two, the newest first.
    known: Arc<Mutex<[String; 2]>>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

impl Token {
    pub fn fixed(token: impl AsRef<str>) -> Token {
        let token = trim_token(token.as_ref());
        Token { read: None, known: Arc::new(Mutex::new([token.into(), token.into()])) }
    }

    /// Calls `read` now, and again for each request if `path` is a regular file: a pipe would block.
    pub fn reading(
        path: &Path,
        read: impl Fn() -> Result<String, String> + Send + Sync + 'static,
    ) -> Result<Token, String> {
        let first = Token::fixed(read()?);
        Ok(if path.is_file() { Token { read: Some(Arc::new(read)), ..first } } else { first })
    }

    /// The token to send.
    pub fn current(&self) -> String {
        let [newest, _] = self.refresh();
        newest
    }

    /// A file that is being replaced may be empty or missing for a moment, and then counts as unchanged.
    fn refresh(&self) -> [String; 2] {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Ok(read)) = self.read.as_ref().map(|read| read())
            && read != known[0]
        {
            known[1] = std::mem::replace(&mut known[0], read);
        }
        known.clone()
    }

    /// Sends a request with the token as it is now. A 401 has done nothing, so the token's other version is tried: the file may have
    /// changed meanwhile, or sooner than the node's.
    pub async fn send(token: Option<&Token>, request: RequestBuilder) -> reqwest::Result<Response> {
        let Some(token) = token else { return request.send().await };
        let (sent, again) = (token.current(), request.try_clone());
        let response = request.bearer_auth(&sent).send().await?;
        let other = || token.refresh().into_iter().find(|other| *other != sent);
        match again.filter(|_| response.status() == 401).and_then(|again| Some(again.bearer_auth(other()?))) {
            Some(again) => again.send().await,
            None => Ok(response),
        }
    }
}

/// A token without what editors and `echo` put around it.
pub fn trim_token(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// The tokens in a file, and its comments: the lines that begin with `#`. An only line is a token in any case,
/// because a token may begin so.
pub fn tokens_and_comments(text: &str) -> (Vec<&str>, Vec<&str>) {
    let lines = Vec::from_iter(text.lines().map(trim_token).filter(|line| !line.is_empty()));
    lines.iter().partition(|line| lines.len() == 1 || !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn only_a_regular_file_is_read_again() {
        for (path, expected) in
            [(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"), "1"), ("/dev/null", "0")]
        {
            let reads = AtomicU32::new(0);
            let read = move || Ok(reads.fetch_add(1, Ordering::Relaxed).to_string());
            assert_eq!(Token::reading(Path::new(path), read).unwrap().current(), expected);
        }
    }
}
