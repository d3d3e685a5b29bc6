//! Which module may import which, and where the large external crates may be used. Test code follows the same rules.

use std::collections::BTreeSet;

use crate::files::{files, read};
use crate::source::{Source, is_within, sources};

/// A module with its submodules, and its layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Component {
    layer: u32,
    path: &'static str,
    /// The external crate that the diagram names with it.
    dependency: Option<&'static str>,
}

const fn component(layer: u32, path: &'static str, dependency: Option<&'static str>) -> Component {
    Component { layer, path, dependency }
}

/// The diagram in `src/lib.rs`, from the top.
const COMPONENTS: &[Component] = &[
    component(7, "main", None),
    component(7, "cli", None),
    component(7, "internals", None),
    component(6, "bench", None),
    component(6, "node", None),
    component(5, "http", Some("axum")),
    component(4, "replication", None),
    component(4, "replication::quorum", None),
    component(4, "replication::raft", Some("openraft")),
    component(3, "machine", None),
    component(2, "storage", Some("rusqlite")),
    component(1, "wire", Some("reqwest")),
    component(1, "observe", Some("hdrhistogram")),
    component(1, "tasks", Some("tokio-util")),
    component(1, "timer", None),
    component(1, "config", Some("envy")),
    component(0, "store", None),
    component(0, "address", Some("url")),
    component(0, "net", None),
    component(0, "security", Some("rustls")),
    component(0, "reason", None),
    component(0, "mode", None),
    component(0, "input", None),
    component(0, "migration", None),
    component(0, "directory_sync", None),
    component(0, "units", None),
];

/// Imports on the same layer that are meant to be.
const NEIGHBOURS: &[(&str, &str)] = &[
    ("main", "cli"),
    ("store", "mode"),
    ("store", "units"),
    ("store", "input"),
    ("store", "migration"),
    ("security", "input"),
    ("security", "directory_sync"),
];

/// External crates that one module hides from all others, so that they can be replaced there.
const HOMES: &[(&str, &str)] = &[
    ("axum", "http"),
    ("hyper", "http"),
    ("reqwest", "wire"),
    ("openraft", "replication::raft"),
    ("rusqlite", "storage"),
    ("granit_parser", "cli"),
    ("toml", "cli"),
];

/// All of this crate that examples may use: they see the program as its users do.
const FOR_EXAMPLES: &[&str] = &["bench", "observe"];

fn component_of(path: &str) -> Option<&'static Component> {
    COMPONENTS
        .iter()
        .filter(|component| is_within(path, component.path))
        .max_by_key(|component| component.path.len())
}

fn imports(source: &Source) -> Vec<String> {
    source.all.imports().filter(|path| component_of(path).is_some()).map(str::to_owned).collect()
}

/// Imports go down, or stay within the file's own top module; the modes never import each other.
fn check_layers(source: &Source) -> Vec<String> {
    let Some(own) = component_of(&source.module) else { return Vec::new() };
    let top = |path: &str| path.split("::").next().unwrap_or_default().to_owned();
    let is_allowed = |target: &str| {
        let component = component_of(target).unwrap();
        let is_nested = top(own.path) == top(component.path)
            // Two components of one module, neither of which holds the other, are two modes.
            && (is_within(own.path, component.path) || is_within(component.path, own.path));
        component.layer < own.layer || is_nested || NEIGHBOURS.contains(&(own.path, component.path))
    };
    let wrong = imports(source).into_iter().filter(|target| !is_allowed(target));
    wrong.map(|target| format!("{} (layer {}) imports {target}", source.module, own.layer)).collect()
}

/// What the modes share knows no mode, and nothing below `Replication` knows that.
fn check_below_dispatcher(source: &Source) -> Vec<String> {
    if source.module == "replication" || !is_within(&source.module, "replication") {
        return Vec::new();
    }

    let own = component_of(&source.module);
    let is_other_mode = |path: &str| {
        component_of(path)
            .is_some_and(|target| target.path.starts_with("replication::") && Some(target) != own)
    };
    let wrong = source
        .production
        .imports()
        .filter(|path| is_within(path, "replication::Replication") || is_other_mode(path));
    wrong.map(|path| format!("{} imports {path}", source.module)).collect()
}

fn check_homes(source: &Source) -> Vec<String> {
    HOMES
        .iter()
        .filter(|(dependency, home)| !is_within(&source.module, home) && source.all.uses_crate(dependency))
        .map(|(dependency, home)| format!("{} names {dependency}, which lives in {home}", source.module))
        .collect()
}

fn check_outside(source: &Source) -> Vec<String> {
    let inside = imports(source)
        .into_iter()
        .filter(|path| !FOR_EXAMPLES.iter().any(|component| is_within(path, component)));
    inside.map(|path| format!("an example imports {path}")).collect()
}

/// The diagram: components by layer, `name [dependency] · name …` and then words; deeper lines are components within the one above.
fn drawn(lib: &str) -> BTreeSet<(u32, String, Option<String>)> {
    let lines = lib.lines().skip_while(|line| !line.starts_with("//! ```text")).skip(1);
    let mut components = BTreeSet::new();
    let (mut layer, mut outer) = (None, String::new());
    for line in lines.take_while(|line| !line.starts_with("//! ```")) {
        let line = line.strip_prefix("//! ").unwrap_or_default();
        if let Some(digit) = line.chars().next().and_then(|c| c.to_digit(10)) {
            layer = Some(digit);
        }
        let is_inner = line.starts_with("     ");
        let mut rest = line.trim_start_matches(|c: char| c.is_ascii_digit() || c == ' ');
        loop {
            let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
            let mut path = rest[..end].to_owned();
            if is_inner {
                path = format!("{outer}::{path}");
            } else {
                outer.clone_from(&path);
            }
            rest = rest[end..].trim_start();
            let dependency = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'));
            if let Some((_, after)) = dependency {
                rest = after.trim_start();
            }
            components.insert((
                layer.unwrap(),
                path,
                dependency.map(|(dependency, _)| dependency.to_owned()),
            ));
            match rest.strip_prefix('·') {
                Some(after) => rest = after.trim_start(),
                None => break,
            }
        }
    }
    components
}

fn check_all(check: impl Fn(&Source) -> Vec<String>) {
    let wrong: Vec<String> = sources().iter().flat_map(check).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn imports_go_down_the_layers() {
    check_all(check_layers);
    for (module, text) in [
        ("store", "use crate::wire::Epoch;"),
        ("store::entry", "use crate::address::PeerUrl;"),
        ("wire::client", "use crate::config::Limits;"),
        ("replication::quorum::link", "fn f() { crate::http::serve() }"),
        ("replication::quorum::link", "use super::super::super::http;"),
        ("replication", "use crate::{store::Entry, node::Node};"),
        ("http::routes::peer", "use crate::cli::Cli;"),
        ("cli", "use crate::main::x;"),
        ("node", "#[cfg(test)] mod tests { use crate::cli::bench; }"),
    ] {
        assert_eq!(check_layers(&Source::parse(module, text)).len(), 1, "{module}: {text}");
    }
    for (module, text) in [
        ("replication::quorum::link", "use crate::replication::outcome::Found; use crate::store::Entry;"),
        ("replication", "pub use quorum::Quorum; use self::quorum::X;"),
        ("main", "use quorate::cli::Cli;"),
    ] {
        assert!(check_layers(&Source::parse(module, text)).is_empty(), "{module}: {text}");
    }
}

#[test]
fn nothing_below_the_dispatcher_imports_it_or_a_mode() {
    // A test of a mode may run it through the dispatcher.
    check_all(
        |source| if source.module.contains("::tests") { Vec::new() } else { check_below_dispatcher(source) },
    );

    for (module, text, wrong) in [
        ("replication::capacity", "use super::Replication;", 1),
        ("replication::status::verdict", "use crate::replication::quorum::recovery::decide;", 1),
        ("replication::raft::read", "fn f() { crate::replication::Replication::read(); }", 1),
        ("replication::raft::read", "use super::Raft; use crate::replication::outcome::Found;", 0),
        ("replication", "use self::quorum::Leader;", 0),
    ] {
        assert_eq!(check_below_dispatcher(&Source::parse(module, text)).len(), wrong, "{module}: {text}");
    }
}

#[test]
fn each_external_crate_stays_in_its_modules() {
    check_all(check_homes);
    assert_eq!(check_homes(&Source::parse("replication::quorum::read", "use reqwest::Client;")).len(), 1);
    assert_eq!(check_homes(&Source::parse("cli", "fn f() { rusqlite::version(); }")).len(), 1);
    assert_eq!(check_homes(&Source::parse("wire", "#[derive(axum::extract::FromRef)] struct A;")).len(), 1);
    assert!(
        check_homes(&Source::parse("http::routes::peer", "use axum::Router; // reqwest::Client")).is_empty()
    );
}

#[test]
fn examples_see_the_program_from_outside() {
    for path in files("tools", ".rs") {
        let wrong = check_outside(&Source::parse("example", &read(&path)));
        assert!(wrong.is_empty(), "{}: {}", path.display(), wrong.join(", "));
    }
    assert_eq!(check_outside(&Source::parse("example", "use quorate::{observe::A, store::Store};")).len(), 1);
}

#[test]
fn the_diagram_in_lib_rs_is_this_table() {
    let table: BTreeSet<_> = COMPONENTS
        .iter()
        .map(|component| {
            (component.layer, component.path.to_owned(), component.dependency.map(str::to_owned))
        })
        .collect();
    let lib = read("src/lib.rs");
    assert_eq!(drawn(&lib), table);
    assert_ne!(drawn(&lib.replace("[reqwest]", "[ureq]")), table);
    assert_ne!(drawn(&lib.replace("//! 6  bench", "//! 5  bench")), table);
    // Every module of the crate has its component, and every component is a module.
    let declared: BTreeSet<String> = Source::parse("", &lib).production.modules;
    let top: BTreeSet<String> = COMPONENTS
        .iter()
        .map(|component| component.path.to_owned())
        .filter(|path| path != "main" && !path.contains("::"))
        .collect();
    assert_eq!(declared, top);
    for (home, dependency) in
        COMPONENTS.iter().filter_map(|component| Some((component.path, component.dependency?)))
    {
        let uses = |source: &Source| {
            is_within(&source.module, home) && source.all.uses_crate(&dependency.replace('-', "_"))
        };
        assert!(sources().iter().any(uses), "{home} does not use {dependency}");
    }
}
