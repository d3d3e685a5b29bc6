//! The invariants in `docs/architecture/5-invariants.md` match the assertions and tests that name them.

use std::collections::BTreeSet;

use crate::docs::quoted;
use crate::files::{files, read};
use crate::source::defined;

const PAGE: &str = "docs/architecture/5-invariants.md";

fn is_invariant(id: &str) -> bool {
    let digits = id.strip_prefix(['Q', 'R', 'G', 'V']).unwrap_or_default();
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// The ids that rows of the page's tables begin with.
fn listed(page: &str) -> BTreeSet<String> {
    let cells = page.lines().filter_map(|line| Some(line.strip_prefix("| ")?.split_once(" | ")?.0));
    cells.filter(|id| is_invariant(id)).map(str::to_owned).collect()
}

/// Tests that a page names and that do not exist. A test's name is told from a field's by having three words or more.
fn check_tests(page: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let is_test = |name: &String| {
        name.matches('_').count() >= 2 && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
    };
    let named: Vec<String> = quoted(page).into_iter().filter(is_test).collect();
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

/// The ids in `/// Shows Q4, Q7.`, once for each test below such a comment. A function that is no test, or that CI ignores, shows nothing.
fn shown(source: &str) -> Vec<String> {
    let (mut found, mut ids) = (Vec::new(), Vec::new());
    let (mut is_test, mut is_ignored) = (false, false);
    for line in source.lines().map(str::trim_start) {
        if let Some(shown) = line.strip_circumfix("/// Shows ", '.') {
            ids = shown.split(", ").filter(|id| is_invariant(id)).collect();
        } else if line.starts_with("#[") {
            is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            is_ignored |= line.starts_with("#[ignore") && !line.contains("scripts/test_full.sh");
        } else if line.contains("fn ") && !line.starts_with("//") {
            found.extend(ids.drain(..).filter(|_| is_test && !is_ignored).map(str::to_owned));
            (is_test, is_ignored) = (false, false);
        }
    }
    found
}

#[test]
fn the_table_names_only_existing_tests() {
    let wrong = check_tests(&read(PAGE), defined());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(
        check_tests("| 1 | rule | `no_such_test`, `imports_go_down_the_layers` |", defined()).len(),
        1
    );
}

#[test]
fn assertions_name_invariants_that_there_are() {
    let listed = listed(&read(PAGE));
    let ids: BTreeSet<String> = files("src", ".rs").iter().flat_map(|path| asserted(&read(path))).collect();
    assert!(ids.len() > 20, "{ids:?}");
    for id in ids {
        assert!(listed.contains(&id), "{id} is not in the page");
    }
    assert_eq!(
        asserted(r#"assert!(a, "Q4: b"); panic!("c: d"); f("R: x")"#),
        BTreeSet::from(["Q4".to_owned()])
    );
}

#[test]
fn every_invariant_is_shown_by_the_tests_that_name_it() {
    let sources = files("src", ".rs").into_iter().chain(files("tests", ".rs"));
    let evidence: Vec<String> = sources.flat_map(|path| shown(&read(path))).collect();
    assert!(evidence.len() > 250, "{}", evidence.len());
    let (in_page, in_tests) = (listed(&read(PAGE)), BTreeSet::from_iter(evidence));
    let differences: Vec<_> = in_page.symmetric_difference(&in_tests).collect();
    assert!(differences.is_empty(), "in the page or in the tests alone: {differences:?}");

    assert_eq!(listed("| Q4 | x |\n| id | R7 |"), BTreeSet::from(["Q4".to_owned()]));
    assert_eq!(shown("  /// Shows Q4, R7.\n  #[test]\n  fn a() {}\n  #[test]\n  fn b() {}"), ["Q4", "R7"]);
    assert!(shown("#[test]\nfn a() {}\n/// Shows Q4.\nfn b() {}").is_empty(), "no test");
    assert!(shown("/// Shows Q4.\n#[test]\n#[ignore]\nfn a() {}").is_empty(), "an ignored test");
}
