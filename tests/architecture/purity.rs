//! The modules that make decisions have no clock, task, socket or log, so that they can be tested as plain functions.
//!
//! Such a file has the word `Pure` or `PURE` in the comment at its top.

use crate::files::{files, read};
use crate::source::Source;

const IMPURE: &[&str] = &[
    "async",
    "await",
    "Instant::now",
    "SystemTime",
    "UNIX_EPOCH",
    "tracing",
    "Transport",
    "TcpStream",
    "spawn",
];

fn is_marked(text: &str) -> bool {
    let comment = text.lines().take_while(|line| line.starts_with("//!"));
    comment
        .flat_map(|line| line.split(|c: char| !c.is_alphabetic()))
        .any(|word| word == "PURE" || word == "Pure")
}

fn check_pure(name: &str, text: &str) -> Vec<String> {
    let code = Source::parse(name, text).production;
    let is_named =
        |word: &str| code.words.contains(word) || code.paths.iter().any(|path| path.ends_with(word));
    let named = IMPURE.iter().filter(|word| is_named(word));
    named.map(|word| format!("{name} must be pure but names {word}")).collect()
}

#[test]
fn pure_files_have_no_side_effects() {
    let all = [files("src", ".rs"), files("tools", ".rs")].concat();
    let pure: Vec<_> =
        all.iter().map(|path| (path, read(path))).filter(|(_, text)| is_marked(text)).collect();
    assert!(pure.iter().any(|(path, _)| path.ends_with("recovery/decide.rs")), "the markers are not found");
    let wrong: Vec<String> =
        pure.iter().flat_map(|(path, text)| check_pure(&path.to_string_lossy(), text)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(is_marked("//! A.\n//! B. Pure: c.") && !is_marked("//! Impure.\n\n/// PURE."));
    assert_eq!(check_pure("x", "fn f() { Instant::now(); } // await").len(), 1);
    assert!(check_pure("x", "fn f(now: Instant) {}").is_empty());
    assert_eq!(check_pure("x", "async fn f() { g().await }").len(), 2);
    assert!(check_pure("x", "fn f() {} #[cfg(test)] mod tests { async fn g() {} }").is_empty());
    assert_eq!(check_pure("x", "#[cfg(test)] mod tests; fn f() { Instant::now(); }").len(), 1);
    assert_eq!(check_pure("x", "fn f() { assert!(Instant::now() > x); }").len(), 1);
}
