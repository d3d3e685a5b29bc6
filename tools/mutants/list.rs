//! The list of mutants, and the places in the sources that their edits name.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::switch;

/// A known bug.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    /// Its name: words in small letters, joined by hyphens.
    pub id: String,
    /// The id of what it breaks, from `docs/architecture/5-invariants.md`.
    pub invariant: String,
    /// What goes wrong.
    pub description: String,
    /// The tests that fail with it, as target and path: `lib::store::tests::…`, `sim::quorum::…`, `it::raft::…`.
    pub caught_by: Vec<String>,
    /// The changes that make it.
    pub edit: Vec<Edit>,
}

/// A change of one place in a function.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    /// Text that occurs once in all [`DIRECTORIES`], whatever its indentation.
    pub find: String,
    /// What stands there instead.
    pub replace: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    mutant: Vec<Mutant>,
}

/// Reads `tests/mutants.toml`.
pub(crate) fn read(root: &Path) -> Result<Vec<Mutant>, String> {
    let text = fs::read_to_string(root.join("tests/mutants.toml")).map_err(|error| error.to_string())?;
    toml::from_str::<List>(&text).map(|list| list.mutant).map_err(|error| error.to_string())
}

/// The directories that mutants may change.
pub(crate) const DIRECTORIES: [&str; 2] = ["src", "clients/rust/src"];

/// A file of one of them.
pub(crate) struct Source {
    /// Relative to the package.
    pub path: PathBuf,
    pub text: String,
    /// The text without indentation.
    flat: String,
    /// Where each byte of `flat` is in `text`.
    offsets: Vec<usize>,
}

impl Source {
    pub(crate) fn new(path: PathBuf, text: String) -> Source {
        let (mut flat, mut offsets, mut start) = (String::new(), Vec::new(), 0);
        for line in text.split_inclusive('\n') {
            let unindented = line.trim_start_matches(' ');
            let end = start + line.len();
            offsets.extend(end - unindented.len()..end);
            flat.push_str(unindented);
            start = end;
        }
        Source { path, text, flat, offsets }
    }
}

/// Reads all [`DIRECTORIES`].
pub(crate) fn sources(root: &Path) -> Vec<Source> {
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        Source::new(path.strip_prefix(root).unwrap().to_owned(), text)
    };
    DIRECTORIES.iter().flat_map(|directory| files(&root.join(directory))).map(read).collect()
}

/// Returns the files in a folder and below.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Returns the only place where `find` occurs: the index of the source and the bytes of its text.
pub(crate) fn place(sources: &[Source], find: &str) -> Result<(usize, Range<usize>), String> {
    let wanted = Source::new(PathBuf::new(), find.to_owned()).flat;
    let places: Vec<_> = sources
        .iter()
        .enumerate()
        .flat_map(|(nth, source)| source.flat.match_indices(&wanted).map(move |(at, _)| (nth, at)))
        .collect();
    match places[..] {
        [(nth, at)] if !wanted.is_empty() => {
            let offsets = &sources[nth].offsets[at..at + wanted.len()];
            Ok((nth, offsets[0]..offsets[offsets.len() - 1] + 1))
        }
        _ => Err(format!("occurs {} times in the sources, not once: {find}", places.len())),
    }
}

/// Returns what is wrong with the list, a line each.
pub(crate) fn check(root: &Path) -> Vec<String> {
    let mutants = match read(root) {
        Ok(mutants) => mutants,
        Err(problem) => return vec![problem],
    };
    let sources = sources(root);
    let mut ids = BTreeSet::new();
    let mut attacked = BTreeSet::new();
    let mut problems = Vec::new();
    let invariants = fs::read_to_string(root.join("docs/architecture/5-invariants.md")).unwrap();
    for Mutant { id, invariant, description, caught_by, edit } in &mutants {
        let mut report = |what: &str| problems.push(format!("{id}: {what}"));
        if !ids.insert(id) {
            report("the id is used twice");
        }
        if !attacked.insert(invariant) {
            report(&format!("{invariant} has a mutant already: a further bug needs only a regression test"));
        }
        if id.is_empty() || !id.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
            report("an id is made of small letters, digits and hyphens");
        }
        if invariant.is_empty() || description.is_empty() || caught_by.is_empty() || edit.is_empty() {
            report("invariant, description, caught_by or edit is empty");
        }
        if !invariants.contains(&format!("\n| {invariant} | ")) {
            report(&format!("docs/architecture/5-invariants.md has no invariant {invariant}"));
        }
        for Edit { find, replace } in edit {
            if find == replace {
                report(&format!("replaces a text by itself: {find}"));
            }
            if let Err(problem) = place(&sources, find).and_then(|place| switch::function(&sources, &place)) {
                report(&problem);
            }
        }
        for test in caught_by.iter().filter(|test| !exists(root, test)) {
            report(&format!("there is no test {test}"));
        }
    }
    problems
}

/// Whether the file that a test's path leads to has a function of its name.
fn exists(root: &Path, test: &str) -> bool {
    let parts: Vec<&str> = test.split("::").collect();
    let [target, modules @ .., name] = &parts[..] else { return false };
    let folder = match *target {
        "lib" => root.join("src"),
        "it" | "sim" => root.join("tests").join(target),
        _ => return false,
    };
    // The last modules may be written within a file.
    let file = (1..=modules.len()).rev().find_map(|depth| {
        let path = folder.join(modules[..depth].join("/"));
        [path.with_extension("rs"), path.join("mod.rs")].into_iter().find(|path| path.is_file())
    });
    let file = if modules.is_empty() { Some(folder.join("main.rs")) } else { file };
    file.is_some_and(|file| fs::read_to_string(file).unwrap().contains(&format!("fn {name}(")))
}
