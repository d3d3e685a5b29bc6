//! A bearer token, given as it is or in a file that may change.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::security::{Source, trim_token};

/// Clones share what they have read.
#[derive(Clone)]
pub(crate) struct Token {
    file: Option<Source>,
    /// The last two, the newest first.
    known: Arc<Mutex<[String; 2]>>,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

impl Token {
    pub(crate) fn fixed(token: impl AsRef<str>) -> Token {
        let token = trim_token(token.as_ref());
        Token { file: None, known: Arc::new(Mutex::new([token.into(), token.into()])) }
    }

    pub(crate) fn in_file(file: Source) -> Result<Token, String> {
        let first = Token::fixed(file.read_token()?);
        Ok(Token { file: Some(file), ..first })
    }

    /// The token to send. A file that is being replaced may be empty or missing for a moment, and then counts as unchanged.
    pub(crate) fn current(&self) -> String {
        let [newest, older] = &mut *self.known.lock();
        if let Some(Ok(read)) = self.file.as_ref().map(Source::read_token)
            && read != *newest
        {
            *older = std::mem::replace(newest, read);
        }
        newest.clone()
    }

    /// The token to try after a 401: the file may have changed meanwhile, or sooner than the node's.
    pub(super) fn other_than(&self, rejected: &str) -> Option<String> {
        self.current();
        self.known.lock().iter().find(|token| *token != rejected).cloned()
    }
}
