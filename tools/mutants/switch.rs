//! Compiles all mutants into one copy of the sources. A function that mutants change gets a body for each of them, and one
//! of these runs if its mutant is the active one:
//!
//! ```text
//! fn f() { if crate::mutants::is_active("a") { …with the bug a… } else if … else { …as it is… } }
//! ```
//!
//! Which one is active is read once per process, from a file: tests start nodes without an environment.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use crate::list::{self, Mutant, Source};

/// The file, in the root package's folder, that holds the id of the active mutant.
pub(crate) const ACTIVE: &str = "active-mutant";

const SWITCH: &str = r#"
/// Which of the mutants is active.
pub mod mutants {
    static ACTIVE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/ROOT/active-mutant")).unwrap_or_default()
    });

    /// Whether it is this one.
    pub fn is_active(id: &str) -> bool {
        *ACTIVE == id
    }
}
"#;

/// The sources with all mutants in them.
pub(crate) struct Switched {
    pub files: Vec<(PathBuf, String)>,
    /// The lines of each mutant's bodies, from 1, by which a compiler's error is traced to it.
    pub bodies: Vec<(PathBuf, Range<usize>, String)>,
}

impl Switched {
    /// The mutant whose body a place in a compiler's message is in.
    pub(crate) fn mutant_at(&self, span: &serde_json::Value) -> Option<&str> {
        let (file, line) = (span["file_name"].as_str()?, usize::try_from(span["line_start"].as_u64()?).ok()?);
        let mut bodies = self.bodies.iter();
        let (_, _, id) = bodies.find(|(path, lines, _)| path.as_os_str() == file && lines.contains(&line))?;
        Some(id)
    }
}

/// Puts `mutants` into the sources.
pub(crate) fn switch(sources: &[Source], mutants: &[Mutant]) -> Result<Switched, String> {
    // By source, function and mutant: the places to change, and the new texts.
    let mut changes: BTreeMap<(usize, usize, usize), BTreeMap<&str, Vec<_>>> = BTreeMap::new();
    for mutant in mutants {
        for edit in &mutant.edit {
            let place = list::place(sources, &edit.find)?;
            let function = function(sources, &place)?;
            let function = changes.entry((place.0, function.start, function.end)).or_default();
            function.entry(&mutant.id).or_default().push((place.1, &edit.replace));
        }
    }
    let mut switched = Switched { files: Vec::new(), bodies: Vec::new() };
    for (nth, source) in sources.iter().enumerate() {
        let (mut text, mut copied) = (String::new(), 0);
        for ((_, start, end), mutants) in changes.range((nth, 0, 0)..(nth + 1, 0, 0)) {
            text.push_str(&source.text[copied..*start]);
            text.push_str("{ ");
            for (id, edits) in mutants {
                let mut body = source.text[*start..*end].to_owned();
                let mut edits = edits.clone();
                // From the last to the first, so that the places before stay where they are.
                edits.sort_by_key(|(place, _)| std::cmp::Reverse(place.start));
                for (place, replace) in edits {
                    body.replace_range(place.start - start..place.end - start, replace);
                }
                let first_line = text.matches('\n').count() + 1;
                text.push_str(&format!("if crate::mutants::is_active(\"{id}\") {body} else "));
                let lines = first_line..text.matches('\n').count() + 2;
                switched.bodies.push((source.path.clone(), lines, (*id).to_owned()));
            }
            text.push_str(&source.text[*start..*end]);
            text.push_str(" }");
            copied = *end;
        }
        text.push_str(&source.text[copied..]);
        if source.path.ends_with("src/lib.rs") {
            // From the directory of this file's package.
            text.push_str(&SWITCH.replace("ROOT/", &"../".repeat(source.path.components().count() - 2)));
        }
        switched.files.push((source.path.clone(), text));
    }
    Ok(switched)
}

/// Returns the body, braces included, of the outermost function around a place.
pub(crate) fn function(
    sources: &[Source],
    (nth, place): &(usize, Range<usize>),
) -> Result<Range<usize>, String> {
    let source = &sources[*nth];
    let code = code_only(source.text.as_bytes());
    let mut at = 0;
    while let Some(found) = code[at..].windows(4).position(|four| four[1..] == *b"fn " && !is_word(four[0])) {
        at += found + 4;
        // The signature ends at the body, or at a semicolon in a trait; types like `[u8; 4]` have one in brackets.
        let Some(start) = end_of(&code, at, |byte| matches!(byte, b'{' | b';')) else { break };
        at = start + 1;
        if code[start] == b';' {
            continue;
        }
        let Some(end) = end_of(&code, at, |byte| byte == b'}') else { break };
        if start < place.start && place.end <= end {
            return Ok(start..end + 1);
        }
        at = end;
    }
    Err(format!("is not within one function of {}: {}", source.path.display(), &source.text[place.clone()]))
}

/// Returns where the first byte is that ends something, from `at` and outside of any brackets that open after it.
fn end_of(code: &[u8], at: usize, ends: impl Fn(u8) -> bool) -> Option<usize> {
    let mut depth = 0;
    for (nth, byte) in code.iter().enumerate().skip(at) {
        match byte {
            _ if depth == 0 && ends(*byte) => return Some(nth),
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Blanks comments and literals out, so that what is left can be read byte by byte.
fn code_only(text: &[u8]) -> Vec<u8> {
    let (mut code, mut at) = (text.to_vec(), 0);
    while at < text.len() {
        let opaque = opaque_len(&text[at..]).min(text.len() - at);
        code[at..at + opaque].fill(b' ');
        at += opaque.max(1);
    }
    code
}

/// Length of the comment or literal that begins here; 0 if none does.
fn opaque_len(text: &[u8]) -> usize {
    let end = |from: usize, pattern: &[u8]| {
        let found = text[from..].windows(pattern.len()).position(|window| window == pattern);
        found.map_or(text.len(), |at| from + at + pattern.len())
    };
    match text {
        [b'/', b'/', ..] => end(2, b"\n"),
        [b'/', b'*', ..] => end(2, b"*/"),
        [b'"', ..] => {
            let mut at = 1;
            while at < text.len() && text[at] != b'"' {
                at += if text[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        [b'r', rest @ ..] => {
            let hashes = rest.iter().take_while(|byte| **byte == b'#').count();
            match rest.get(hashes) {
                Some(b'"') => end(hashes + 2, &[b"\"", &rest[..hashes]].concat()),
                _ => 0,
            }
        }
        [b'\'', b'\\', _, ..] => end(3, b"'"),
        // A character, however many bytes it has; otherwise it is a lifetime.
        [b'\'', first, rest @ ..] => {
            let more = rest.iter().take_while(|byte| *first >= 0x80 && (0x80..0xc0).contains(*byte)).count();
            if rest.get(more) == Some(&b'\'') { more + 3 } else { 0 }
        }
        _ => 0,
    }
}

fn is_word(byte: u8) -> bool {
    byte == b'_' || byte.is_ascii_alphanumeric()
}

#[test]
fn a_body_is_found_whatever_its_literals_and_types_hold() {
    let text = r##"
trait T { fn declared(&self) -> [u8; 4]; }
fn before() { '}'; '\''; "}\"}"; r#"}"}"#; /* } */ }
// fn commented() {
fn wanted<'a>(it: &'a [u8; 2]) -> fn(u8) { { '}' } HERE }
"##;
    let sources = [Source::new(PathBuf::from("src/a.rs"), text.to_owned())];
    let body = function(&sources, &list::place(&sources, "HERE").unwrap()).unwrap();
    assert_eq!(&text[body], "{ { '}' } HERE }");
    let outside = list::place(&sources, "trait T").unwrap();
    assert!(function(&sources, &outside).is_err());
}
