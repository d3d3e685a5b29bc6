//! What the generated pages of the manual share.

use crate::files::{read, root};

pub(crate) const UPDATE: &str = "UPDATE_DOCS=1 cargo test --test architecture reference";

/// Plain text as Markdown. What is between backticks stays.
pub(crate) fn escaped(text: &str) -> String {
    let escape = |(nth, part): (usize, &str)| match nth % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    Vec::from_iter(text.split('`').enumerate().map(escape)).join("`")
}

/// Fails unless the page has this text. With `UPDATE_DOCS`, writes it first.
pub(crate) fn assert_current(page: &str, text: &str) {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(root().join(page), text).unwrap();
    }
    assert!(read(page) == text, "{page} is outdated: run `{UPDATE}`");
}
