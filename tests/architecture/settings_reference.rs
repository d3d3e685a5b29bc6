//! The tables at the end of `docs/settings.md` are generated from the definitions of the settings.

use quorate::config::{SETTINGS, Setting};

use crate::files::read;
use crate::generated::{UPDATE, assert_current, escaped};

const PAGE: &str = "docs/settings.md";

fn row(Setting { name, default, what, .. }: &Setting) -> String {
    let default = if default.is_empty() { String::new() } else { format!("`{default}`") };
    format!("| `{name}` | {default} | {} |\n", escaped(what).replace('|', "\\|"))
}

fn table(group: &[Setting]) -> String {
    let rows: String = group.iter().map(row).collect();
    format!("\n### {}\n\n| variable | default | meaning |\n|---|---|---|\n{rows}", group[0].group)
}

#[test]
fn the_reference_matches_the_settings() {
    let mark = format!("<!-- The rest is generated from src/config/raw.rs by: {UPDATE} -->\n");
    let page = read(PAGE);
    let (prose, _) = page.split_once(&mark).unwrap_or_else(|| panic!("{PAGE} lacks {mark}"));
    let tables: String = SETTINGS.chunk_by(|one, next| one.group == next.group).map(table).collect();
    assert_current(PAGE, &format!("{prose}{mark}{tables}"));
}
