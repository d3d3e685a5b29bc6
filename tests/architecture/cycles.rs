//! No files import each other, directly or through others. A module and its submodules may, and so may test code.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Source, is_within, sources};

/// The file that defines what `path` names: its module, or a submodule from which that module re-exports it.
fn file_of<'a>(path: &str, sources: &[&'a Source]) -> Option<&'a str> {
    let outer = sources
        .iter()
        .filter(|source| is_within(path, &source.module))
        .max_by_key(|source| source.module.len())?;
    let item = path[outer.module.len()..].split("::").nth(1).unwrap_or_default();
    let definers = sources.iter().filter(|source| {
        is_within(&source.module, &outer.module) && source.production.defined.contains(item)
    });
    Some(&definers.min_by_key(|source| &source.module).unwrap_or(outer).module)
}

/// Every import that lies on a cycle.
fn cycles(sources: &[Source]) -> Vec<String> {
    let test_modules: Vec<&String> =
        sources.iter().flat_map(|source| source.all.modules.difference(&source.production.modules)).collect();
    let is_test = |source: &Source| test_modules.iter().any(|module| is_within(&source.module, module));
    let sources: Vec<&Source> = sources.iter().filter(|source| !is_test(source)).collect();
    let edges: BTreeMap<&str, BTreeSet<&str>> = sources
        .iter()
        .map(|source| {
            let own = source.module.as_str();
            let files = source.production.imports().filter_map(|path| file_of(path, &sources));
            (own, files.filter(|file| !is_within(file, own) && !is_within(own, file)).collect())
        })
        .collect();
    let reaches = |from: &str, to: &str| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(file) = next.pop() {
            if file == to {
                return true;
            }
            if seen.insert(file) {
                next.extend(&edges[file]);
            }
        }
        false
    };
    let pairs = edges.iter().flat_map(|(from, to)| to.iter().map(move |to| (*from, *to)));
    let in_cycles = pairs.filter(|(from, to)| reaches(to, from));
    in_cycles.map(|(from, to)| format!("{from} imports {to}, which needs {from}")).collect()
}

/// Keeps out a cycle through a module and its submodule, which `cycles` allows: every route needs these two.
#[test]
fn the_state_and_the_codec_import_no_route() {
    let is_shared = |module: &str| is_within(module, "http::state") || is_within(module, "http::codec");
    for source in sources().iter().filter(|source| is_shared(&source.module)) {
        let route = source.production.imports().find(|path| is_within(path, "http::routes"));
        assert_eq!(route, None, "{}", source.module);
    }
}

/// The rules of a quorum-mode leader need nothing that acts on them, so the search can run them all.
#[test]
fn the_quorum_leader_and_its_rules_do_not_import_each_other() {
    let order =
        ["recovery", "record", "leader", "link", "start"].map(|name| format!("replication::quorum::{name}"));
    let is_test = |source: &&Source| source.module.contains("::tests") || source.module.contains("::search");

    for source in sources().iter().filter(|source| !is_test(source)) {
        let Some(own) = order.iter().position(|module| is_within(&source.module, module)) else { continue };
        let is_above = |path: &str| order[own + 1..].iter().any(|module| is_within(path, module));
        assert_eq!(source.production.imports().find(|path| is_above(path)), None, "{}", source.module);
    }
}

#[test]
fn no_two_files_need_each_other() {
    assert_eq!(cycles(sources()), Vec::<String>::new());
    let cycle = [
        Source::parse("store", "pub use view::View;"),
        Source::parse("store::entry", "use super::feed; pub struct Entry;"),
        Source::parse("store::feed", "#[cfg(test)] mod tests; fn f() { super::View::new(); }"),
        Source::parse("store::view", "use super::entry::Entry; use super::other; pub struct View;"),
        Source::parse("store::other", "#[cfg(test)] mod tests { use super::super::feed; }"),
    ];
    assert_eq!(cycles(&cycle).len(), 3, "{:?}", cycles(&cycle));
    assert!(cycles(&cycle[..3]).is_empty(), "a module and what is in it");
}
