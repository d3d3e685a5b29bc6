//! The docs match the code: settings, errors, routes, and the files and constants that they name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quorate::config::SETTINGS;
use quorate::replication::reason::Reason;

use crate::files::{files, read, root};
use crate::source::defined;

/// Cells of the tables in a page, row by row, without heads and rules.
fn rows(page: &str) -> Vec<Vec<String>> {
    let lines = page.lines().filter(|line| line.starts_with("| `"));
    // `\|` stands for a stroke within a cell.
    let cells = |line: &str| -> Vec<String> {
        let line = line.replace("\\|", "\u{1}");
        line.trim_matches('|').split('|').map(|cell| cell.trim().replace('\u{1}', "|")).collect()
    };
    lines.map(cells).collect()
}

/// Every setting is in the table with its default, and nothing else is.
fn check_settings(table: &str, settings: &[(&str, &str)]) -> Vec<String> {
    let rows = rows(table);
    let mut wrong = Vec::new();
    for (name, default) in settings {
        match rows.iter().find(|row| row[0] == format!("`{name}`")) {
            None => wrong.push(format!("{name} is not in the table")),
            Some(row) if default.is_empty() && !row[1].contains('`') => {}
            Some(row) if row[1] == format!("`{default}`") => {}
            Some(row) => wrong.push(format!("{name}: {} in the table, {default:?} in the code", row[1])),
        }
    }
    let is_known = |row: &Vec<String>| settings.iter().any(|(name, _)| row[0] == format!("`{name}`"));
    wrong.extend(rows.iter().filter(|row| !is_known(row)).map(|row| format!("{} is no setting", row[0])));
    wrong
}

/// What stands between single backticks in a page, paragraph by paragraph, outside of fenced blocks.
pub(crate) fn quoted(page: &str) -> Vec<String> {
    let prose = page.split("```").step_by(2);
    let paragraphs = prose.flat_map(|prose| prose.split("\n\n"));
    paragraphs.flat_map(|text| text.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

/// Files named in a page that are not there: links, quoted paths, quoted names of sources.
fn check_files(page: &str, from: &str, all: &BTreeSet<String>) -> Vec<String> {
    let links = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let links = links.filter(|link| !link.contains("://") && !link.starts_with('#')).map(|link| {
        let (mut file, mut directory) = (link.split('#').next().unwrap_or_default(), Path::new(from));
        while let Some(up) = file.strip_prefix("../") {
            (file, directory) = (up, directory.parent().unwrap_or(Path::new("")));
        }
        directory.join(file).to_string_lossy().into_owned()
    });
    let quoted: Vec<String> = quoted(page);
    let is_path = |text: &&String| {
        let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        let is_ours = ["src/", "tests/", "tools/", "ui/", "examples/", "docs/", "scripts/", ".ci/"]
            .iter()
            .any(|start| text.starts_with(start));
        is_plain && (is_ours || text.ends_with(".rs"))
    };
    let quoted = quoted.iter().filter(is_path).map(|path| path.trim_end_matches('/').to_owned());
    let exists = |path: &String| {
        let short = format!("/{path}");
        all.iter().any(|file| {
            file == path
                || file.starts_with(&format!("{path}/"))
                || path.ends_with(".rs") && file.ends_with(&short)
        })
    };
    links.chain(quoted).filter(|path| !exists(path)).map(|path| format!("{path} is not there")).collect()
}

/// Routes in a page: `POST /write`, `localhost:8000/read?…`.
fn check_routes(page: &str, routes: &BTreeSet<String>) -> Vec<String> {
    let starts = ["GET /", "POST /", "localhost:800"];
    let mut named = Vec::new();
    for start in starts {
        for rest in page.split(start).skip(1) {
            let rest =
                if start.ends_with('/') { rest } else { rest.split_once('/').map_or("", |(_, rest)| rest) };
            let is_path = |c: char| c.is_alphanumeric() || "./_{}".contains(c);
            let end = rest.find(|c: char| !is_path(c)).unwrap_or(rest.len());
            named.push(format!("/{}", rest[..end].trim_end_matches('/')));
        }
    }
    assert!(!named.is_empty(), "no route is named");
    let fits = |path: &String, route: &String| match route.split_once('{') {
        Some((fixed, _)) => path.starts_with(fixed),
        None => path == route,
    };
    named.retain(|path| !routes.iter().any(|route| fits(path, route)));
    named.into_iter().map(|route| format!("{route} is no route")).collect()
}

fn routes() -> BTreeSet<String> {
    let peers = quorate::wire::PeerPath::ALL.map(|path| path.as_str().to_owned());
    let http: String = files("src/http", ".rs").iter().map(read).collect();
    let starts = ["path = \"/", ".route(\"/"];
    let own = starts.iter().flat_map(|start| http.split(start).skip(1));
    own.filter_map(|rest| Some(format!("/{}", rest.split('"').next()?).replace("{*", "{")))
        .chain(peers)
        .collect()
}

/// Names in capitals that are neither settings nor constants of the code.
fn check_constants(page: &str, known: &BTreeSet<String>) -> Vec<String> {
    let is_constant =
        |text: &String| text.contains('_') && text.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let named = quoted(page).into_iter().filter(is_constant).filter(|name| !known.contains(name));
    named.map(|name| format!("{name} is neither a setting nor a constant")).collect()
}

fn all_files() -> BTreeSet<String> {
    let directories =
        ["src", "tests", "tools", "ui", "examples", "docs", "scripts", "contrib", "clients/rust", ".ci"];
    let nested = directories.iter().flat_map(|directory| files(directory, ""));
    let top = fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().path());
    let top = top.filter(|path| path.is_file()).map(|path| path.strip_prefix(root()).unwrap().to_owned());
    nested.chain(top).map(|path| path.to_string_lossy().into_owned()).collect()
}

/// The pages, each with the directory that its links start from.
fn pages() -> Vec<(String, String)> {
    let top = ["README.md", "CONTRIBUTING.md", "SECURITY.md", "CHANGELOG.md"].map(PathBuf::from);
    let all = top.into_iter().chain(files("docs", ".md"));
    all.map(|path| (read(&path), path.parent().unwrap().to_string_lossy().into_owned())).collect()
}

#[test]
fn the_docs_have_every_setting_with_its_default() {
    let settings: Vec<(&str, &str)> =
        SETTINGS.iter().map(|setting| (setting.name, setting.default)).collect();
    let wrong = check_settings(&read("docs/settings.md"), &settings);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    let table = "| name | default |\n|---|---|\n| `A` | `1` | x |\n| `B` | none | y |\n| `C` | `3` | z |\n";
    assert!(check_settings(table, &[("A", "1"), ("B", ""), ("C", "3")]).is_empty());
    assert_eq!(check_settings(table, &[("A", "2"), ("B", ""), ("C", "3")]).len(), 1, "another default");
    assert_eq!(check_settings(table, &[("A", "1"), ("B", "2"), ("C", "3")]).len(), 1, "a default left out");
    assert_eq!(check_settings(table, &[("A", "1"), ("B", "")]).len(), 1, "one that is no setting");
    assert_eq!(
        check_settings(table, &[("A", "1"), ("B", ""), ("C", "3"), ("D", "")]).len(),
        1,
        "one left out"
    );
}

#[test]
fn the_docs_have_every_reason_with_its_meaning() {
    let page = read("docs/http-api.md");
    for reason in Reason::ALL {
        let row = format!("| `{reason}` | {} | {} |\n", reason.meaning(), reason.stored().as_str());
        assert!(page.contains(&row), "docs/http-api.md lacks\n{row}");
    }
}

#[test]
fn what_the_docs_name_is_there() {
    let (all, routes) = (all_files(), routes());
    let wrong: Vec<String> = pages().iter().flat_map(|(page, from)| check_files(page, from, &all)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for page in ["README.md", "docs/tour.md", "docs/http-api.md"] {
        let wrong = check_routes(&read(page), &routes);
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    for page in ["see [x](docs/NO.md)", "see `src/no.rs`", "`no_such.rs`", "`tests/none/`"] {
        assert_eq!(check_files(page, "", &all).len(), 1, "{page}");
    }
    assert_eq!(check_files("[x](LICENSE)", "docs", &all).len(), 1, "links start from the page's directory");
    for page in ["[x](docs/tour.md#a)", "`src/http`", "`tally.rs`", "`tests/sim/`", "[w](https://a.b/c)"] {
        assert!(check_files(page, "", &all).is_empty(), "{page}");
    }
    for page in ["`GET /nothing`", "curl localhost:8000/nothing?x", "`GET /kv`", "`GET /read/k`"] {
        assert_eq!(check_routes(page, &routes).len(), 1, "{page}");
    }
    assert!(check_routes("POST /write localhost:8001/read?key=k GET /openapi.json", &routes).is_empty());
    assert!(check_routes("localhost:8000/kv/a/b GET /kv/{key}", &routes).is_empty());
}

#[test]
fn the_docs_name_only_existing_constants() {
    let chapters = files("docs/architecture", ".md");
    let page: String = chapters.iter().map(read).collect();
    let mut known = defined().clone();
    known.extend(SETTINGS.iter().map(|setting| setting.name.to_owned()));
    let wrong = check_constants(&page, &known);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(check_constants("`NO_SUCH` and `MAX_TAIL`", &known).len(), 1);
}

#[test]
fn ci_runs_the_test_command_of_the_readme() {
    assert!(read("README.md").lines().any(|line| line == "cargo test"));
    assert!(read("scripts/check.sh").lines().any(|line| line == "step cargo test"));
    assert!(read(".ci/run").lines().any(|line| line.ends_with(" scripts/test_full.sh")));
}
