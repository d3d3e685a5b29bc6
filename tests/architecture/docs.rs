//! The docs match the code: errors, routes, and the files, functions and constants that they name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quorate::config::SETTINGS;
use quorate::reason::Reason;

use crate::files::{files, read, root};
use crate::source::{Source, defined, module_of};

/// What stands between single backticks in a page, paragraph by paragraph, outside of fenced blocks.
pub(crate) fn quoted(page: &str) -> Vec<String> {
    let prose = page.split("```").step_by(2);
    let paragraphs = prose.flat_map(|prose| prose.split("\n\n"));
    paragraphs.flat_map(|text| text.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

/// Quoted paths and names of sources in a page that are not there. scripts/book.sh checks the links.
fn check_files(page: &str, all: &BTreeSet<String>) -> Vec<String> {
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
    quoted.filter(|path| !exists(path)).map(|path| format!("{path} is not there")).collect()
}

/// The text and the file of each link into `src/`.
fn source_links(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let links = page.split('[').filter_map(|rest| rest.split_once("]("));
    links
        .filter_map(|(text, rest)| Some((text, rest.split_once(')')?.0.trim_start_matches("../"))))
        .filter(|(_, path)| path.starts_with("src/"))
}

/// The text of a link into `src/` quotes the file last, because the link leads nowhere in the package. What
/// it quotes before that must be defined in this file, outside of its tests.
fn check_source_links(page: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for (text, path) in source_links(page) {
        let mut names = quoted(text);
        if !names.pop().is_some_and(|file| Path::new(path).ends_with(file)) {
            wrong.push(format!("the link [{text}] does not name its file, {path}"));
        } else if !root().join(path).is_file() {
            wrong.push(format!("{path} is not there"));
        } else {
            let defined = Source::parse(&module_of(Path::new(path)), &read(path)).production.defined;
            names.retain(|name| !defined.contains(name));
            wrong.extend(names.iter().map(|name| format!("{path} does not define {name}")));
        }
    }
    wrong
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

fn pages() -> Vec<String> {
    let top = ["README.md", "CONTRIBUTING.md", "SECURITY.md", "CHANGELOG.md"].map(PathBuf::from);
    top.into_iter().chain(files("docs", ".md")).map(read).collect()
}

#[test]
fn the_docs_have_every_reason_with_its_meaning() {
    let page = read("docs/http-api.md");
    for reason in Reason::ALL {
        let row = format!("| 503 `{reason}` | {} |\n", reason.meaning());
        assert!(page.contains(&row), "docs/http-api.md lacks\n{row}");
    }
}

#[test]
fn what_the_docs_name_is_there() {
    let (all, routes) = (all_files(), routes());
    let wrong: Vec<String> = pages().iter().flat_map(|page| check_files(page, &all)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for page in ["README.md", "docs/tour.md", "docs/http-api.md"] {
        let wrong = check_routes(&read(page), &routes);
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    for page in ["see `src/no.rs`", "`no_such.rs`", "`tests/none/`"] {
        assert_eq!(check_files(page, &all).len(), 1, "{page}");
    }
    for page in ["`src/http`", "`tally.rs`", "`tests/sim/`"] {
        assert!(check_files(page, &all).is_empty(), "{page}");
    }
    for page in ["`GET /nothing`", "curl localhost:8000/nothing?x", "`GET /kv`", "`GET /read/k`"] {
        assert_eq!(check_routes(page, &routes).len(), 1, "{page}");
    }
    assert!(check_routes("POST /write localhost:8001/read?key=k GET /openapi.json", &routes).is_empty());
    assert!(check_routes("localhost:8000/kv/a/b GET /kv/{key}", &routes).is_empty());
}

#[test]
fn links_to_sources_name_their_file_and_what_it_defines() {
    let wrong: Vec<String> = pages().iter().flat_map(|page| check_source_links(page)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(source_links(&read("docs/architecture/2-quorum.md")).count() >= 10);

    assert!(check_source_links("[`main` in `main.rs`](../src/main.rs), [a page](faq.md)").is_empty());
    for page in [
        "[`no.rs`](../src/no.rs)",
        "[the code](src/main.rs)",
        "[`lib.rs`](src/main.rs)",
        "[`main` and `submit` in `main.rs`](../../src/main.rs)",
    ] {
        assert_eq!(check_source_links(page).len(), 1, "{page}");
    }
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

/// The lines of a page's `sh` blocks that have a comment or define an alias, outside of here-documents.
fn unfit_for_zsh(page: &str) -> Vec<&str> {
    let blocks = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let commands = blocks.flat_map(|block| block.split("EOF").step_by(2)).flat_map(str::lines);
    commands.filter(|line| line.split(' ').any(|word| word == "alias" || word.starts_with('#'))).collect()
}

/// An interactive zsh takes a comment for arguments, and does not expand an alias in the paste that defines it.
#[test]
fn shell_blocks_have_no_comments_or_aliases() {
    let pages = pages();
    let wrong: Vec<&str> = pages.iter().flat_map(|page| unfit_for_zsh(page)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    let page = "# Title\n```sh\nalias a=b\ncat <<'EOF'\n# text\nEOF\nls # all\ncurl a/#b\n```";
    assert_eq!(unfit_for_zsh(page), ["alias a=b", "ls # all"]);
}
