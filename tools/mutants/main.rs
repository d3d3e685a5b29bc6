//! Known bugs, put back one at a time to show that a test catches each of them.
//!
//! `tests/mutants.toml` lists them as edits of the sources ([`list`]). All of them are compiled into one copy of the tree,
//! each behind a switch ([`switch`]), so that all their tests need one build ([`run`]).
//!
//! `scripts/mutants.sh` runs them; every `cargo test` checks that the list still fits the sources.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails, its helpers included")]

use std::path::Path;

mod list;
mod run;
mod switch;

/// The package, whose sources the list is about.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn the_list_fits_the_sources_and_the_tests() {
    let problems = list::check(root());
    assert!(problems.is_empty(), "tests/mutants.toml:\n{}", problems.join("\n"));
}

#[test]
#[ignore = "takes minutes: run scripts/mutants.sh"]
#[expect(clippy::disallowed_methods, reason = "the arguments of a test are no settings of the program")]
fn every_mutant_is_caught() {
    let arguments = std::env::var("MUTANTS").unwrap_or_default();
    if let Err(problem) = run::run(root(), &arguments) {
        panic!("{problem}");
    }
}
