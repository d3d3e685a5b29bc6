//! The table in `docs/architecture/5-invariants.md` matches the assertions and tests that name its invariants.

use std::collections::BTreeSet;

use crate::docs::quoted;
use crate::files::{files, read};
use crate::source::defined;

fn is_invariant(id: &str) -> bool {
    let digits = id.strip_prefix(['Q', 'R', 'G']).unwrap_or_default();
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Tests named in the last cells of a table that are not there.
fn check_tests(table: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let numbered = table.lines().filter(|line| line.starts_with("| ") && line.contains('`'));
    let last = numbered.filter_map(|line| line.trim_end_matches(['|', ' ']).rsplit_once('|'));
    let named: Vec<String> =
        last.flat_map(|(_, cell)| quoted(cell)).filter(|name| !name.contains('/')).collect();
    assert!(!named.is_empty(), "no test is named");
    named
        .into_iter()
        .filter(|name| !tests.contains(name))
        .map(|name| format!("there is no test {name}"))
        .collect()
}

/// Ids of invariants that messages of assertions begin with: `"Q4: …"`.
fn asserted(source: &str) -> BTreeSet<String> {
    let starts = source.split('"').filter_map(|text| text.split_once(": ").map(|(id, _)| id));
    starts.filter(|id| is_invariant(id)).map(str::to_owned).collect()
}

/// Invariants and the tests that show them, as the last cells of a table name them.
fn shown_in_page(page: &str) -> BTreeSet<(String, String)> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    let rows = rows.filter(|(id, _)| is_invariant(id));
    let tests = rows.filter_map(|(id, row)| Some((id, row.trim_end_matches(['|', ' ']).rsplit_once('|')?.1)));
    tests.flat_map(|(id, cell)| quoted(cell).into_iter().map(|test| (id.to_owned(), test))).collect()
}

/// The same, as the comments of tests say it: `/// Shows Q4, Q7.` above the function and its attributes.
fn shown_in_tests(source: &str) -> BTreeSet<(String, String)> {
    let (mut found, mut ids) = (BTreeSet::new(), Vec::new());
    for line in source.lines().map(str::trim_start) {
        if let Some(shown) = line.strip_prefix("/// Shows ").and_then(|line| line.strip_suffix('.')) {
            ids = shown.split(", ").filter(|id| is_invariant(id)).collect();
        } else if let Some((_, rest)) = line.split_once("fn ").filter(|_| !line.starts_with("//")) {
            let name: String = rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            found.extend(ids.drain(..).map(|id| (id.to_owned(), name.clone())));
        }
    }
    found
}

#[test]
fn the_table_names_only_existing_tests() {
    let wrong = check_tests(&read("docs/architecture/5-invariants.md"), defined());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(
        check_tests("| 1 | rule | `no_such_test`, `imports_go_down_the_layers` |", defined()).len(),
        1
    );
}

#[test]
fn assertions_name_invariants_that_there_are() {
    let page = read("docs/architecture/5-invariants.md");
    let ids: BTreeSet<String> = files("src", ".rs").iter().flat_map(|path| asserted(&read(path))).collect();
    assert!(ids.len() > 20, "{ids:?}");
    for id in ids {
        assert!(page.contains(&format!("\n| {id} | ")), "{id} is not in the page");
    }
    assert_eq!(
        asserted(r#"assert!(a, "Q4: b"); panic!("c: d"); f("R: x")"#),
        BTreeSet::from(["Q4".to_owned()])
    );
}

#[test]
fn every_invariant_is_shown_by_the_tests_that_name_it() {
    let page = read("docs/architecture/5-invariants.md");
    let in_page = shown_in_page(&page);
    let sources = files("src", ".rs").into_iter().chain(files("tests", ".rs"));
    let in_tests: BTreeSet<_> = sources.flat_map(|path| shown_in_tests(&read(path))).collect();
    assert!(in_page.len() > 150);
    let differences: Vec<_> = in_page.symmetric_difference(&in_tests).collect();
    assert!(differences.is_empty(), "in the page or in the tests alone: {differences:?}");
    let ids = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(' ').next());
    for id in ids.filter(|id| is_invariant(id)) {
        assert!(in_page.iter().any(|(shown, _)| shown == id), "no test shows {id}");
    }

    let pairs = BTreeSet::from([("Q4".to_owned(), "a_b".to_owned()), ("R7".to_owned(), "a_b".to_owned())]);
    assert_eq!(shown_in_page("| Q4 | x | `a_b` |\n| R7 | y | `a_b` (z) |\n| id | z | `c` |"), pairs);
    assert_eq!(shown_in_tests("  /// Shows Q4, R7.\n  #[test]\n  fn a_b() {}\n  fn c() {}"), pairs);
}
