//! Shows how two values differ: in a row of a list, or as a unified diff.

use quorate_client::envelope;

use super::formats::tree::pretty;
use super::line_diff;
use super::output::{COLUMN_CHARS_MAX, printable, shown_json};
use crate::store::consul::{Item, bytes_of};

/// Characters that a row shows before the first difference.
const CONTEXT_CHARS: usize = 20;

/// A value as a row shows it.
#[derive(PartialEq)]
struct Shown {
    /// For text in an envelope, that text as a string.
    json: String,
    /// Consul's.
    flags: u64,
}

impl Shown {
    fn of(json: &str) -> Shown {
        let Some(text) = envelope::unwrap(json).and_then(|bytes| String::from_utf8(bytes).ok()) else {
            return Shown::verbatim(json);
        };
        Shown { json: serde_json::Value::from(text).to_string(), flags: Item::parse(json, 0).flags }
    }

    fn verbatim(json: &str) -> Shown {
        Shown { json: json.to_owned(), flags: 0 }
    }

    fn is_long(&self) -> bool {
        self.json.chars().nth(COLUMN_CHARS_MAX).is_some()
    }

    /// As much as a column takes, from the character `start` on.
    fn excerpt(&self, start: usize) -> String {
        let mut rest = self.json.chars().skip(start);
        let mut excerpt = String::from_iter((start > 0).then_some('…'));
        excerpt += &shown_json(&String::from_iter(rest.by_ref().take(COLUMN_CHARS_MAX)));
        excerpt.extend(rest.next().map(|_| '…'));
        excerpt.extend((self.flags > 0).then(|| format!(" (flags {})", self.flags)));
        excerpt
    }
}

/// The start of a value.
pub(super) fn excerpt(json: &str) -> String {
    Shown::of(json).excerpt(0)
}

/// The parts of two values in which they begin to differ.
pub(super) fn excerpts(before: &str, after: &str) -> [String; 2] {
    let mut shown = [before, after].map(Shown::of);
    // Only their envelopes differ.
    if shown[0] == shown[1] && before != after {
        shown = [before, after].map(Shown::verbatim);
    }

    let [old, new] = &shown;
    let same = old.json.chars().zip(new.json.chars()).take_while(|(old, new)| old == new).count();
    let is_cut_off = old.json != new.json && (old.is_long() || new.is_long()) && same > 2 * CONTEXT_CHARS;
    let start = if is_cut_off { same - CONTEXT_CHARS } else { 0 };
    shown.map(|value| value.excerpt(start))
}

/// The diff of two values, of which one may be missing. It is empty if a row shows both whole.
pub(super) fn unified(values: [Option<&str>; 2], names: [&str; 2]) -> String {
    if !values.iter().flatten().any(|json| Shown::of(json).is_long()) {
        return String::new();
    }

    let texts = values.map(|json| json.map(text_of).unwrap_or_default());
    let mut lines = texts.clone().map(pretty_if_json);
    // Only their white space differs.
    if lines[0] == lines[1] {
        lines = texts;
    }

    let [old, new] = lines.map(|text| printable(&text));
    let ends_differ = values.iter().all(Option::is_some) && old.ends_with('\n') != new.ends_with('\n');
    line_diff::unified([&old, &new], names, ends_differ)
}

/// The text of a string or an envelope, and any other JSON as it is.
fn text_of(json: &str) -> String {
    String::from_utf8(bytes_of(json)).unwrap_or_else(|_| json.to_owned())
}

/// Text that has lines of its own keeps them.
fn pretty_if_json(text: String) -> String {
    if text.trim().contains('\n') { text } else { pretty(&text).unwrap_or(text) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Keeps out a row that shows the same text before and after.
    #[test]
    fn a_row_shows_where_two_values_differ() {
        let url = |name| format!(r#""postgres://shop@shop-db.eu-west-1.internal.example.com:5432/{name}""#);
        let ends = [r#"…al.example.com:5432/orders""#, r#"…al.example.com:5432/staging""#];
        assert_eq!(excerpts(&url("orders"), &url("staging")), ends);
        assert_eq!(excerpts("5432", "6432"), ["5432", "6432"]);

        let long = |middle| json!(format!("{0}{middle}{0}", "é".repeat(99))).to_string();
        let [before, after] = excerpts(&long("a"), &long("\u{9b}"));
        assert_eq!(before, format!("…{}a{}…", "é".repeat(20), "é".repeat(39)));
        assert!(after.contains(r"é\u009bé"), "{after}");

        let consul = r#"{"$text" :"80","$created":3}"#;
        assert_eq!(excerpts(consul, r#"{"$text" :"80","$flags":"7"}"#), [r#""80""#, r#""80" (flags 7)"#]);
        assert_eq!(excerpts(consul, r#""80""#), [consul, r#""80""#]);
    }

    #[test]
    fn a_diff_has_the_lines_of_text_and_of_pretty_json() {
        let diff = |before: &str, after: &str| unified([Some(before), Some(after)], ["old", "new"]);
        let filler = "x".repeat(60);
        assert_eq!(diff("1", "2"), "");

        let object = |number| format!(r#"{{"z":"{filler}","a":[{number}]}}"#);
        let expected = "   \"a\": [\n-    1.10\n+    1.1\n   ]\n }\n";
        assert!(diff(&object("1.10"), &object("1.1")).ends_with(expected));
        assert!(diff(&envelope::wrap(object("1.10").as_bytes()), &object("1.1")).ends_with(expected));
        assert!(diff(&object("1"), &object(" 1")).ends_with("[ 1]}\n"));

        let text = |line| json!(format!("{filler}\n{line}\n")).to_string();
        let expected = format!("--- old\n+++ new\n@@ -1,2 +1,2 @@\n {filler}\n-a\n+\\u001b[2J\\u000d\n");
        assert_eq!(diff(&text("a"), &text("\u{1b}[2J\r")), expected);
    }
}
