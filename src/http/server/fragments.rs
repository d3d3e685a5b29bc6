//! Notices a raw `#` in a request's URL. `hyper` drops it with all that follows, so a request for the key
//! `a#b` would act on `a`.
//!
//! Nothing here parses HTTP. The socket looks for lines that end like such a request line, and withholds the
//! line break. When `hyper` asks for that, it has consumed all before it, so the connection knows whether the
//! line is part of a body. If not, it is the next request's first line, or one of its headers.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::HeaderMap;

/// What follows the URL in a request line, but for the last digit.
const PROTOCOL: &[u8] = b" HTTP/1.";

/// A search for `#`, the rest of a word, [`PROTOCOL`], a digit and a line break, across reads.
#[derive(Default)]
pub(super) struct FragmentSearch {
    /// The bytes that have matched since the word, if there was a `#`.
    matched: Option<usize>,
}

impl FragmentSearch {
    /// Continues up to the line break of the first match, and returns its index.
    pub(super) fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut index = 0;
        loop {
            let Some(matched) = self.matched else {
                index += memchr::memchr(b'#', &bytes[index..])?;
                self.matched = Some(0);
                continue;
            };

            let byte = *bytes.get(index)?;
            if matched > PROTOCOL.len() && matches!(byte, b'\r' | b'\n') {
                self.matched = None;
                return Some(index);
            }
            let is_next = PROTOCOL
                .get(matched)
                .map_or(matched == PROTOCOL.len() && byte.is_ascii_digit(), |next| *next == byte);
            let is_in_word = byte == b'#' || matched == 0 && !byte.is_ascii_whitespace();
            self.matched = if is_next { Some(matched + 1) } else { is_in_word.then_some(0) };
            index += 1;
        }
    }
}

/// The number of matches outside of bodies since the last request.
#[derive(Default)]
pub(super) struct FragmentCount(AtomicUsize);

impl FragmentCount {
    pub(super) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns true if the headers of the request that has just been parsed do not explain all matches.
    pub(super) fn take_for(&self, headers: &HeaderMap) -> bool {
        let count = self.0.swap(0, Ordering::Relaxed);
        let matching = headers.iter().filter(|(_, value)| {
            let mut search = FragmentSearch::default();
            search.find(value.as_bytes()).or_else(|| search.find(b"\n")).is_some()
        });
        count > 0 && count > matching.count()
    }
}
